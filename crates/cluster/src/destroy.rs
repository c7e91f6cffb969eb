//! `ironpage destroy`: stops the cluster and deletes all its data.

use crate::cluster::storage::{SETTINGS_FILE, SPARE_FILE};
use crate::cluster::{CA_DIR, CREDENTIALS_LINK, Cluster, LOCK_FILE};
use crate::daemons::{self, Daemon};
use crate::down::Uploads;
use crate::error::Result;
use crate::safekeeper::disk;
use crate::settings::bucket::BUCKET_DIR;
use crate::settings::pageservers::MAP_FILES;
use crate::{bucket, down, follow};
use ironpage_bucket::owner::{Verdict, verdict};
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::{files, progress};
use ironpage_layout::bucket::Owner;
use std::fs;
use std::path::PathBuf;

/// Removes everything that `up` and its processes made, and the directory too if nothing else is in it.
pub fn destroy(cluster: &Cluster) -> Result<()> {
    cluster.refuse_if_installed("`destroy`", "follow \"Empty a machine\"")?;
    let uploads = down::stop_all(cluster, Stop::Immediate, Uploads::of(cluster))?;
    follow::tell_of_slots(cluster);
    let compute_dir = &cluster.settings.compute_dir;
    for entry in &cluster.settings.safekeepers.list {
        disk::remove(&Daemon::safekeeper(cluster, entry), entry)?;
    }
    files::remove_untrusted(&compute_dir.join("endpoints"))?;
    let mut ours: Vec<_> = daemons::local_pageservers(cluster).into_iter().map(|pageserver| pageserver.dir).collect();
    ours.extend(cluster.settings.pageservers.iter().flat_map(|_| MAP_FILES.map(|name| cluster.dir.join(name))));
    if let Some((urls, bucket)) =
        cluster.settings.pageservers.as_ref().and_then(|it| it.etcd.as_ref()).zip(cluster.settings.bucket.as_ref())
    {
        progress::line(&format!(
            "etcd is left alone: `etcdctl --endpoints {urls} del --prefix /ironpage/{}/` removes the map",
            bucket.owner
        ));
    }
    ours.extend(["access", "servers", "template"].map(|name| compute_dir.join(name)));
    ours.extend([cluster.logs(), cluster.run(), cluster.dir.join("follow")]);
    ours.extend(cluster.settings.control.iter().flat_map(|_| [cluster.dir.join("control"), compute_dir.join("services")]));
    if cluster.settings.tls {
        ours.extend([CREDENTIALS_LINK, CA_DIR].map(|name| cluster.dir.join(name)));
    }
    if cluster.computes_elsewhere() {
        ours.push(compute_dir.clone());
    }
    ours.extend(own_bucket(cluster));
    if let Some(url) = bucket::url_if_outside(cluster) {
        progress::line(&format!(
            "the bucket {url} is left alone: delete it yourself, or bring the cluster back with `ironpage restore --bucket {url}`"
        ));
        if uploads == Uploads::Unfinished {
            progress::line("warning: the last uploads did not finish, so the bucket may lack commits");
        }
    }
    // A killed command may have left its new `cluster.json` behind.
    let names = fs::read_dir(&cluster.dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let is_temporary = |name: &str| {
        let parts = name.strip_suffix(".tmp").and_then(|name| name.rsplit_once('.'));
        parts.is_some_and(|(file, pid)| [SETTINGS_FILE, SPARE_FILE].contains(&file) && pid.parse::<u32>().is_ok())
    };
    ours.extend(names.filter(|name| name.to_str().is_some_and(is_temporary)).map(|name| cluster.dir.join(name)));
    // Remove `cluster.json` last: without it, an interrupted `destroy` could not be repeated.
    ours.extend([SPARE_FILE, SETTINGS_FILE, LOCK_FILE].map(|name| cluster.dir.join(name)));
    for path in ours {
        daemons::directory::remove_or_empty(&path)?;
    }
    match fs::remove_dir(&cluster.dir) {
        Ok(()) => progress::line(&format!("{} is gone", cluster.dir.display())),
        Err(_) => progress::line(&format!("the cluster is gone; {} holds other files and stays", cluster.dir.display())),
    }
    Ok(())
}

/// The bucket in the cluster's directory, unless a restore has made it the home of another cluster or is still reading it.
fn own_bucket(cluster: &Cluster) -> Option<PathBuf> {
    let (ours, dir) = (cluster.settings.bucket.as_ref()?.owner, cluster.dir.join(BUCKET_DIR));
    let entries = fs::read_dir(dir.join(Owner::PREFIX)).into_iter().flatten().flatten();
    let owners: Vec<Owner> = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    let why = match verdict(ours, &owners) {
        Verdict::Taken(other) if other.epoch > ours.epoch => "another cluster has taken it over",
        _ if cluster.settings.restore.is_some() && !owners.is_empty() => "the restore from it has not finished",
        _ => return Some(dir),
    };
    progress::line(&format!("the bucket {} is left alone, because {why}", dir.display()));
    None
}
