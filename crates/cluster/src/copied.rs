//! A cluster's directory that was copied or moved.

use crate::cluster::{Cluster, compute_dir};
use crate::error::{Error, Result};
use crate::follow::follower;
use crate::safekeeper::disk;
use crate::settings::bucket::BUCKET_DIR;
use crate::settings::file::DirIdentity;
use crate::{bucket, processes};
use ironpage_agent::machine::control::ControlSettings;
use ironpage_agent::machine::hosted;
use ironpage_endpoint::random::random;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{files, progress};
use std::path::Path;

/// Refuses a copy of a cluster whose bucket is elsewhere. Such a copy lacks data, and must not share the original's bucket.
/// The same goes for safekeepers on other disks.
pub(crate) fn check(dir: &Path) -> Result<()> {
    let Err(Error::Copied { dir, from }) = Cluster::open(dir) else { return Ok(()) };
    let copy = Cluster::read(&dir)?;
    refuse_installed_copy(&copy, &from)?;
    if copy.settings.pageservers.as_ref().is_some_and(|it| it.etcd.is_some() || it.added.iter().any(|it| it.outside.is_some())) {
        return Err(Error::Refused(format!(
            "{} is a copy of the cluster in {}, and would share its etcd or a pageserver's directory. In an empty directory, \
             `ironpage restore --bucket URL --to URL` makes a copy from the bucket",
            dir.display(),
            from.display()
        )));
    }
    if let Some(link) = disk::shared_links(&copy, &from).first() {
        return Err(Error::Refused(format!(
            "{} is a copy of the cluster in {}, and its link {} leads to a safekeeper of the original. Copy the stopped \
             cluster again with `cp -aL`, which follows links",
            dir.display(),
            from.display(),
            link.display()
        )));
    }
    let Some(url) = bucket::url_if_outside(&copy) else { return Ok(()) };
    Err(Error::Refused(format!(
        "{} is a copy of the cluster in {}, and two clusters cannot share the bucket {url}. In an empty directory, \
         `ironpage restore --bucket {url} --to URL` makes a copy with its own bucket; without --to, it replaces the original",
        dir.display(),
        from.display()
    )))
}

/// If `dir` is a copy of another cluster's directory, makes it a cluster of its own. What the copied files say about
/// processes, and about the place of Postgres's files, is true of the original only.
pub fn make_independent(dir: &Path) -> Result<()> {
    if let Ok(cluster) = Cluster::read(dir)
        && !cluster.settings.place.dir.exists()
        && let Some(name) = processes::first_running(&cluster)?
    {
        let (dir, from) = (cluster.dir.display(), cluster.settings.place.dir.display());
        return Err(Error::Refused(format!(
            "{dir} was moved from {from} while {name} was running, which still needs its files there: move it back and run `ironpage down` first"
        )));
    }
    if !matches!(Cluster::open(dir), Err(Error::Copied { .. })) {
        warn_if_put_back(dir);
        return Ok(());
    }
    let _lock = Cluster::lock(dir)?;
    let Err(Error::Copied { from, .. }) = Cluster::open(dir) else { return Ok(()) };
    let mut cluster = Cluster::read(dir)?;
    refuse_installed_copy(&cluster, &from)?;
    progress::line(&format!("{} is a copy of {}: it is a cluster of its own now", cluster.dir.display(), from.display()));
    for follower in follower::all(&cluster).iter().filter(|follower| follower.should_run()) {
        let tenant = &follower.tenant;
        progress::line(&format!(
            "the copy's follower of tenant {tenant} is not started, because the original's uses the same replication slot"
        ));
    }
    follower::all(&cluster).iter().try_for_each(|follower| follower.leave_slot_to_original())?;
    progress::line(
        "any subscriptions are disabled in the copy, because they would take the publisher's changes from the original",
    );
    let mut number = [0; 4];
    random(&mut number)?;
    cluster.settings.copy = Some(u32::from_le_bytes(number));
    files::remove_if_there(&cluster.run())?;
    disk::shared_links(&cluster, &from).iter().try_for_each(|link| files::remove_if_there(link))?;
    // The original may have moved, so that its links are not recognised. Never delete what they lead to.
    cluster.settings.safekeepers.list.iter_mut().for_each(|entry| entry.outside = None);
    cluster.settings.safekeepers.paused = Default::default();
    // Only `destroy` gets here with these. It must not delete what belongs to the original.
    if let Some(pageservers) = &mut cluster.settings.pageservers {
        pageservers.etcd = None;
        pageservers.added.iter_mut().for_each(|entry| entry.outside = None);
    }
    if bucket::url_if_outside(&cluster).is_some() {
        files::remove_if_there(&cluster.dir.join(BUCKET_DIR))?;
    }
    if let Some(bucket) = &mut cluster.settings.bucket {
        (bucket.outside, bucket.next_owner) = (None, None);
    }
    cluster.settings.control.iter_mut().try_for_each(ControlSettings::choose_users)?;
    if let Some(control) = &mut cluster.settings.control {
        // The joined machines stay with the original.
        (control.relay, control.ca_dir) = (None, None);
        files::remove_if_there(&ironpage_agent::machine::registry::Registry::path(&cluster.machine()))?;
        // These directories belong to the original's users, and a start would keep them.
        let hosted = hosted::all(&cluster.machine()).into_iter().map(|it| cluster.dir.join("endpoints").join(it.name));
        hosted.map(|dir| dir.join("socket")).try_for_each(|dir| files::remove_if_there(&dir))?;
    }
    cluster.settings.compute_dir = compute_dir(&cluster.dir, &Owner::of_postgres()?)?;
    cluster.settings.place = DirIdentity::of(&cluster.dir)?;
    cluster.save()
}

/// A copy at the original's path takes the original's place. This only warns, because the copy may be current, and because some
/// file systems give a directory another inode at each mount.
fn warn_if_put_back(dir: &Path) {
    if let Ok(cluster) = Cluster::read(dir)
        && let Ok(here) = DirIdentity::of(&cluster.dir)
        && here.dir == cluster.settings.place.dir
        && here.inode != cluster.settings.place.inode
    {
        progress::line(&format!(
            "warning: {} seems to have been put back from a copy. If the cluster has run since that was made, subscriptions skip \
             the changes that they received meanwhile: drop them, empty their tables, and create them again",
            here.dir.display()
        ));
    }
}

/// A copy has no data of its own, and would control the original's daemons.
fn refuse_installed_copy(cluster: &Cluster, from: &Path) -> Result<()> {
    let (dir, from) = (cluster.dir.display(), from.display());
    let refusal = || {
        Error::Refused(format!(
            "{dir} is a copy of the installed cluster in {from}, and has none of its data. Remove it by hand; for a real copy, \
             run `ironpage restore --bucket URL --to URL`"
        ))
    };
    cluster.installed().map_or(Ok(()), |_| Err(refusal()))
}
