//! Adds a pageserver to this machine, and removes a drained one from the cluster.

use super::{AWAY_MAX, list, wait_until_listed};
use crate::cluster::Cluster;
use crate::daemons::{self, ANSWER_TIMEOUT, Daemon, State, launch};
use crate::error::{Error, Result};
use crate::settings::pageservers::{self, Entry};
use ironpage_agent::machine::registry::Registry;
use ironpage_agent_wire::machines::Role;
use ironpage_endpoint::api::ApiCode;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::{Error as EndpointError, interrupts, progress};
use ironpage_storage_api::pageservers::PURGING;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// Time between two attempts at a removal. Other commands get the cluster's lock meanwhile.
const PURGE_PAUSE: Duration = Duration::from_secs(1);
/// Time between two lines that say that the wait goes on.
const PRINT_EVERY: Duration = Duration::from_secs(60);

/// Returns the new pageserver's id. Its directory is below `data_dir`, or else in the cluster's.
pub fn add(dir: &Path, data_dir: Option<&Path>) -> Result<u64> {
    let (mut cluster, _lock) = Cluster::locked_with_daemons(dir)?;
    let instead = match cluster.machine().manages_storage() {
        true => "let a machine join with the role pageserver",
        false => {
            "give the new machine's pageserver the setting `etcd`, and start it; docs/operations/pageservers.md has the steps"
        }
    };
    if cluster.installed().is_some() {
        return Err(Error::Refused(format!("`pageserver add` does not work on an installed cluster: {instead}")));
    }
    let (programs, signals, first) = (Programs::find()?, interrupts::catch()?, daemons::pageserver(&cluster));
    let stopped = || Error::Refused(format!("{} does not run: run `ironpage up` first", first.name()));
    let process = first.process()?.ok_or_else(stopped)?;
    // Endpoints of an earlier release could not follow their tenant.
    let problem =
        list(&cluster)?.pageservers.into_iter().find(|row| row.id == first.id).and_then(|row| row.problems.into_iter().next());
    if let Some(problem) = problem {
        return Err(Error::Refused(format!("no pageserver was added: {problem}")));
    }
    if cluster.settings.bucket.is_none() {
        return Err(Error::Refused(
            "tenants move through the bucket, and the cluster has none yet: run `ironpage restart` first".into(),
        ));
    }
    // Neither the first map nor the new pageserver's row could be written.
    let states = daemons::states(&daemons::safekeepers(&cluster), ANSWER_TIMEOUT)?;
    if states.iter().filter_map(State::reply).count() <= states.len() / 2 {
        return Err(Error::Refused(
            "no pageserver was added, because no majority of the safekeepers answers: `ironpage status` says what to do".into(),
        ));
    }
    programs.check_daemons()?;
    let id = cluster.pageservers_mut().highest_id + 1;
    let outside = data_dir.map(|parent| new_directory(&cluster, parent, id)).transpose()?;
    let [port_offset, http_offset] = cluster.free_pageserver_offsets()?;
    if !launch::has_map(&process) {
        cluster.save()?;
        progress::line(&format!("{} restarts with a cluster map; reads wait for it, and no session ends", first.name()));
        launch::restart(&cluster, &first, &programs, &signals)?;
    }
    if let Some(why) = wait_until_listed(&cluster, &signals)? {
        return Err(Error::Refused(format!("no pageserver was added: {why}")));
    }
    let entry = Entry { id, port_offset, http_offset, outside };
    let daemon = Daemon::added_pageserver(&cluster, &entry);
    let pageservers = cluster.pageservers_mut();
    pageservers.highest_id = id;
    pageservers.added.push(entry);
    cluster.save()?;
    let started = launch::spawn(&daemon, &cluster, &programs).and_then(|process| daemon.wait_ready(&process, &signals));
    started.and_then(|()| wait_until_listed(&cluster, &signals)?.map_or(Ok(id), |why| Err(Error::Refused(why)))).inspect_err(
        |_| {
            progress::line(&format!(
                "{} is added, but is not ready. `ironpage pageserver remove {id}` takes it out again",
                daemon.name()
            ));
        },
    )
}

/// A removal deletes the directory, so it must be a new one.
fn new_directory(cluster: &Cluster, parent: &Path, id: u64) -> Result<PathBuf> {
    let dir = std::fs::canonicalize(parent).at("find", parent)?.join(pageservers::name(id));
    if let Some(outer) = data_directories(cluster).find(|outer| dir.starts_with(outer)) {
        return Err(Error::Refused(format!(
            "{} has other data of this cluster: give a --data-dir outside of it",
            outer.display()
        )));
    }
    if !dir.parent().is_some_and(Path::is_dir) || dir.symlink_metadata().is_ok() {
        return Err(Error::Refused(format!("cannot make a new directory {}: give another --data-dir", dir.display())));
    }
    Ok(dir)
}

/// The directories of the daemons and of the bucket, without links.
fn data_directories(cluster: &Cluster) -> impl Iterator<Item = PathBuf> {
    let bucket = cluster.settings.bucket.as_ref().and_then(|bucket| bucket.location(&cluster.dir).directory());
    daemons::with_retired(cluster).into_iter().map(|daemon| daemon.dir).chain(bucket).flat_map(std::fs::canonicalize)
}

/// Takes a pageserver without tenants out of the map. If it runs on this machine, stops it and deletes its directory.
pub fn remove(dir: &Path, id: u64) -> Result<()> {
    // When the pageserver has last said that the removal must wait, and the time of the last line about that.
    let (began, mut answered_at, mut said_at) = (Instant::now(), None::<Instant>, None::<Instant>);
    loop {
        match try_to_remove(dir, id) {
            Err(Error::Endpoint(EndpointError::Api { message, .. })) if message.ends_with(PURGING) => {
                answered_at = Some(Instant::now());
                if said_at.is_none() {
                    progress::line(&format!(
                        "waiting, because {message}. That takes twice the bucket's grace period (12 minutes with a store's default), \
                         and needs the store. It gets no new tenants meanwhile; `ironpage pageserver drain {id} --cancel` calls the \
                         removal off"
                    ));
                    said_at = answered_at;
                } else if said_at.is_some_and(|at| at.elapsed() >= PRINT_EVERY) {
                    progress::line(&format!("still waiting after {} min", began.elapsed().as_secs() / 60));
                    said_at = answered_at;
                }
            }
            Err(Error::Endpoint(
                EndpointError::ApiUnreachable { .. } | EndpointError::Api { code: ApiCode::Unavailable, .. },
            )) if answered_at.is_some_and(|at| at.elapsed() < AWAY_MAX) => {}
            result => return result,
        }
        std::thread::sleep(PURGE_PAUSE);
        if Cluster::open(dir)?.map().is_some_and(|map| map.pageservers().any(|row| row.id.0 == id && !row.is_draining)) {
            return Err(Error::Refused(format!("pageserver {id} stays, because another command has cancelled its drain")));
        }
    }
}

fn try_to_remove(dir: &Path, id: u64) -> Result<()> {
    let (mut cluster, _lock) = Cluster::locked_with_daemons(dir)?;
    if id == daemons::pageserver(&cluster).id {
        return Err(Error::Refused(format!(
            "pageserver {id} cannot be removed, because commands and endpoints ask it where their tenants are. `ironpage pageserver \
             drain {id}` leaves it without tenants"
        )));
    }
    let local = daemons::local_pageservers(&cluster).into_iter().find(|daemon| daemon.id == id);
    if let Some(dir) = local.as_ref().and_then(|daemon| daemon.dir.canonicalize().ok())
        && let Some(inner) = data_directories(&cluster).find(|inner| *inner != dir && inner.starts_with(&dir))
    {
        return Err(Error::Refused(format!("the removal would also delete {}: move that data elsewhere first", inner.display())));
    }
    match cluster.api().remove_pageserver(id) {
        // It has never started, or an earlier command was interrupted.
        Err(EndpointError::Api { code: ApiCode::NotFound, .. }) if local.is_some() => {}
        removed => removed?,
    }
    let Some(daemon) = local else {
        let machine = cluster.machine();
        if machine.manages_storage() {
            let retire = |registry: &mut Registry| Ok(registry.storage.as_mut().map(|plan| plan.retire(Role::Pageserver, id)));
            return Ok(Registry::change(&machine, retire).map(drop)?);
        }
        progress::line("run `systemctl disable --now ironpage-pageserver` on its machine, or it joins again at its next start");
        return Ok(());
    };
    daemon.kill()?;
    daemons::directory::remove_or_empty(&daemon.dir)?;
    daemon.remove_logs();
    cluster.pageservers_mut().added.retain(|entry| entry.id != id);
    cluster.save()
}
