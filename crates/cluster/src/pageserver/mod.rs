//! `ironpage pageserver`, and `ironpage tenant move`. `resize` adds and removes pageservers, and `moves` orders moves of tenants and
//! waits for them. The pageservers do the work, so an interrupted command stops none of it.

pub mod moves;
pub mod resize;

use crate::cluster::{Cluster, copy_of_map};
use crate::daemons::{self, ANSWER_TIMEOUT, State};
use crate::error::{Error, Result};
use crate::managed;
use ironpage_agent::machine::registry::Registry;
use ironpage_agent::machine::storage::orders;
use ironpage_endpoint::api::{Api, ApiCode};
use ironpage_endpoint::sys::{Signals, Woken};
use ironpage_endpoint::{Error as EndpointError, progress};
use ironpage_map::Map;
use ironpage_storage_api::pageservers::{ATTACHING, Drain, Pageservers, Rebuilt};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

/// How long a pageserver that has started may take to appear in the map.
const LISTED_WAIT: Duration = Duration::from_secs(15);
const LOOK_EVERY: Duration = Duration::from_millis(20);
/// How long the pageserver that a waiting command asks may be away, for example during its restart.
const AWAY_MAX: Duration = Duration::from_secs(30);

pub fn list(cluster: &Cluster) -> Result<Pageservers> {
    let old = || Error::Refused("the running pageserver is of an earlier release: run `ironpage restart` first".into());
    let mut listing = cluster.api().pageservers()?.ok_or_else(old)?;
    // Without a map, a pageserver does not know at which addresses it is reached.
    for row in listing.pageservers.iter_mut().filter(|row| row.address.is_empty()) {
        (row.address, row.http) = (cluster.pageserver().address.to_string(), cluster.pageserver_http().address.to_string());
    }
    Ok(listing)
}

/// Refuses a new place for the map at which no member of etcd listens.
pub(crate) fn check_etcd(urls: &str) -> Result<()> {
    let addresses = urls.split(',').flat_map(|url| url.trim_start_matches("http://").trim_end_matches('/').to_socket_addrs());
    if addresses.flatten().any(|address| TcpStream::connect_timeout(&address, ANSWER_TIMEOUT).is_ok()) {
        return Ok(());
    }
    Err(Error::Refused(format!("no etcd listens at {urls}, and nothing was changed: start it, or correct --etcd")))
}

/// Asks the running pageserver of this machine that has the newest copy of the map, because only a copy names the other pageservers.
/// A pageserver without a copy would take all tenants, so such a host asks a joined machine's.
pub fn rebuild_map(cluster: &Cluster) -> Result<Rebuilt> {
    let plan = cluster.map().is_none().then(|| managed::plan(&cluster.machine())).transpose()?.flatten();
    let mut joined = plan.map(|plan| plan.joined_pageservers()).unwrap_or_default().into_iter();
    if let Some(peer) = joined.find(|peer| Api::with_patience(peer.clone(), ANSWER_TIMEOUT).check_map().is_ok()) {
        return Ok(Api::new(peer).rebuild_map()?);
    }
    let answers = |daemon: &daemons::Daemon| matches!(daemon.state(ANSWER_TIMEOUT), Ok(State::Running(..)));
    let running = daemons::local_pageservers(cluster).into_iter().filter(answers);
    let newest = running.rev().max_by_key(|daemon| copy_of_map(&daemon.dir).map(|map| map.version));
    Ok(newest.and_then(|daemon| daemon.http).map_or_else(|| cluster.api(), Api::new).rebuild_map()?)
}

/// Has the agents start a new etcd, and waits until that has the map.
pub fn replace_etcd(cluster: &Cluster) -> Result<Rebuilt> {
    let machine = cluster.machine();
    if managed::plan(&machine)?.is_none_or(|plan| plan.etcd.is_none()) {
        return Err(Error::Refused("--new-etcd only replaces an etcd that `ironpage init` has started".into()));
    }
    Registry::change(&machine, orders::new_etcd)?;
    managed::wait_for_etcd(&machine, None)?;
    Ok(Rebuilt { was_lost: true, ..rebuild_map(cluster)? })
}

/// Gives the tenants of an earlier host's pageserver to the others, and takes it out of the map.
pub(crate) fn succeed_earlier_hosts(cluster: &Cluster, signals: &Signals) -> Result<()> {
    let machine = cluster.machine();
    for id in managed::plan(&machine).ok().flatten().map(|plan| plan.lost_pageservers).unwrap_or_default() {
        if list(cluster)?.pageservers.iter().any(|row| row.id == id) {
            progress::line(&format!("the other pageservers take the tenants of pageserver {id}, which was on the earlier host"));
            cluster.api().drain(id, Drain { force: true })?;
            if !managed::wait(Some(signals), || Ok(list(cluster)?.moves.iter().all(|moving| moving.from != id)))? {
                progress::line(
                    "WARNING: some tenants have not arrived yet: see `ironpage pageserver list`, and then repeat this command",
                );
                continue;
            }
            cluster.api().remove_pageserver(id)?;
        }
        Registry::change(&machine, |registry| Ok(registry.storage.as_mut().map(|plan| plan.lost_pageservers.remove(&id))))?;
    }
    Ok(())
}

/// Whether this is an installed cluster whose pageservers do not take their safekeeper list from this machine's file.
pub(crate) fn ignores_own_roster(cluster: &Cluster) -> bool {
    let map = cluster.installed().and_then(|_| cluster.map());
    map.is_some_and(|map| map.safekeepers().is_none_or(|list| list.source.0 != cluster.pageserver_id()))
}

/// Makes all pageservers use the safekeeper list that this machine's endpoints use. That changes with the pageserver host.
pub(crate) fn share_roster(cluster: &Cluster) -> Result<()> {
    match ignores_own_roster(cluster).then(|| cluster.api().share_safekeeper_list()) {
        // Pageservers of an earlier release each read their own file.
        None | Some(Err(EndpointError::Api { code: ApiCode::NotFound, .. })) => Ok(()),
        Some(result) => Ok(result?),
    }
}

/// The same for a start, which must also work without the map's store.
pub(crate) fn share_roster_or_warn(cluster: &Cluster) {
    if let Err(error) = share_roster(cluster) {
        progress::line(&format!("WARNING: {error}. Then repeat this command"));
    }
}

/// Waits until the map has the present addresses of this machine's running pageservers. Returns why it does not, if that lasts.
pub(crate) fn wait_until_listed(cluster: &Cluster, signals: &Signals) -> Result<Option<String>> {
    let (began, mut running) = (Instant::now(), daemons::local_pageservers(cluster));
    running.retain(|daemon| matches!(daemon.process(), Ok(Some(_))));
    loop {
        let Some(listing) = cluster.api().pageservers()?.filter(|listing| listing.map.is_some()) else { return Ok(None) };
        let (map, problem) =
            (cluster.map().unwrap_or_default(), listing.pageservers.iter().flat_map(|it| &it.problems).next().cloned());
        if running.iter().all(|daemon| is_listed(daemon.id, daemon.peer.address.port(), &map, &listing)) {
            return Ok(None);
        }
        if began.elapsed() > LISTED_WAIT {
            return Ok(Some(
                problem.unwrap_or("a pageserver has not entered itself into the cluster map; its log says why".into()),
            ));
        }
        if let Woken::Signal(_) = signals.wait(None, LOOK_EVERY) {
            return Err(EndpointError::Interrupted.into());
        }
    }
}

/// Both must have it: a pageserver writes its copy of a new map before it answers with that, and always lists itself.
fn is_listed(id: u64, port: u16, copy: &Map, listing: &Pageservers) -> bool {
    copy.pageservers().any(|row| (row.id.0, row.address.port()) == (id, port))
        && listing.pageservers.iter().any(|row| row.id == id && row.address.ends_with(&format!(":{port}")))
}

/// A pageserver with a map recovers its tenants while it runs. This waits for one of them, and leaves errors to the next request.
pub(crate) fn wait_until_attached(cluster: &Cluster, tenant: &str, signals: &Signals) -> Result<()> {
    let is_attaching =
        |error| matches!(error, EndpointError::Api { code: ApiCode::Unavailable, message, .. } if message.ends_with(ATTACHING));
    while cluster.map().is_some() && cluster.api().tenant(tenant).is_err_and(is_attaching) {
        progress::line(&format!("waiting for tenant '{tenant}', which its pageserver recovers from the bucket"));
        if signals.take().is_some() {
            return Err(EndpointError::Interrupted.into());
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_pageserver_counts_as_listed_only_once_the_api_shows_it() {
        let row = r#"[{"id":2,"address":"127.0.0.1:7","http":"127.0.0.1:8","is_draining":false,"tenants":0,"secondaries":0,"problems":[]}]"#;
        let copy = Map::new(Default::default(), serde_json::from_str(row).unwrap(), Vec::new()).unwrap();
        let listing = Pageservers { pageservers: serde_json::from_str(row).unwrap(), ..Pageservers::default() };
        assert!(is_listed(2, 7, &copy, &listing));
        assert!(!is_listed(2, 7, &copy, &Pageservers::default()) && !is_listed(2, 7, &Map::default(), &listing));
    }
}
