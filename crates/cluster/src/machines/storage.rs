//! The part of a machine's drain and removal that concerns its safekeeper and its pageserver.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::managed;
use crate::pageserver::moves::{self, Wait};
use crate::pageserver::{self, resize};
use crate::safekeeper::survey::Survey;
use crate::safekeeper::{change, on_machines};
use ironpage_agent::machine::registry::{Drain, Registry};
use ironpage_agent::machine::storage::plan::{Duty, Site};
use ironpage_endpoint::progress;
use ironpage_storage_api::pageservers::{self as api, Pageserver};

/// `None` for a machine without storage.
pub fn site(cluster: &Cluster, name: &str) -> Result<Option<Site>> {
    let machine = cluster.machine();
    let registry = machine.manages_storage().then(|| Registry::read(&machine)).transpose()?;
    Ok(registry.and_then(|registry| registry.storage.as_ref()?.site(registry.id_of(name)?).cloned()))
}

/// The site's pageserver as the cluster map has it, and whether another one could take its tenants.
fn pageserver_of(cluster: &Cluster, site: &Site) -> Result<Option<(Pageserver, bool)>> {
    let Some(duty) = site.pageserver.filter(|duty| duty.is_active() && cluster.map().is_some()) else { return Ok(None) };
    let (own, others): (Vec<_>, Vec<_>) = pageserver::list(cluster)?.pageservers.into_iter().partition(|row| row.id == duty.id);
    Ok(own.into_iter().next().map(|own| (own, others.iter().any(|row| !row.is_draining))))
}

/// The only pageserver keeps its tenants, and so does one that is down, unless the drain is forced.
pub fn drain(cluster: &Cluster, site: &Site, how: Drain, wait: Wait) -> Result<()> {
    match pageserver_of(cluster, site)? {
        Some((row, true)) => {
            moves::drain(cluster, row.id, api::Drain { force: how == Drain::Forced && row.load.is_none() }, wait).map(drop)
        }
        _ => Ok(()),
    }
}

pub fn cancel_drain(cluster: &Cluster, site: &Site) -> Result<()> {
    if let Some((row, _)) = pageserver_of(cluster, site)?.filter(|(row, _)| row.is_draining) {
        cluster.api().cancel_drain(row.id)?;
        progress::line("its pageserver takes tenants again; `ironpage pageserver rebalance` gives it its share");
    }
    Ok(())
}

fn listed_safekeeper(cluster: &Cluster, site: &Site) -> Option<Duty> {
    site.safekeeper.filter(|duty| cluster.settings.has_main && cluster.settings.safekeepers.get(duty.id).is_some())
}

/// Whether the other safekeepers are too few without this site's.
pub fn is_needed(cluster: &Cluster, site: &Site) -> bool {
    let set = &cluster.settings.safekeepers;
    listed_safekeeper(cluster, site).is_some_and(|duty| set.staying().iter().filter(|id| **id != duty.id).count() < set.copies)
}

/// Refuses the forced removal of a safekeeper that works, if a majority needs it.
pub fn check_majority(cluster: &Cluster, site: &Site) -> Result<()> {
    let Some(duty) = listed_safekeeper(cluster, site) else { return Ok(()) };
    let survey = Survey::take(cluster)?;
    if survey.answers(duty.id) { on_machines::check_others(cluster, &survey, duty.id) } else { Ok(()) }
}

/// Refuses a planned removal before it changes anything, if the site's safekeeper could not leave.
pub fn check_successors(cluster: &Cluster, site: &Site) -> Result<()> {
    let Some(duty) = listed_safekeeper(cluster, site) else { return Ok(()) };
    let (survey, staying) = (Survey::take(cluster)?, cluster.settings.safekeepers.staying());
    match staying.iter().find(|id| survey.answers(duty.id) && !survey.answers(**id)) {
        Some(id) => {
            Err(Error::Refused(format!("safekeeper-{id} would stay, but does not answer: repair or remove that one first")))
        }
        None => Ok(()),
    }
}

/// Takes the daemons of a drained machine out of the cluster, while they still work.
pub fn vacate(cluster: &Cluster, site: &Site) -> Result<()> {
    if let Some((row, _)) = pageserver_of(cluster, site)? {
        resize::remove(&cluster.dir, row.id)?;
    }
    listed_safekeeper(cluster, site)
        .map_or(Ok(()), |duty| on_machines::remove(&cluster.dir, duty.id, None, change::Wait::UntilMoved)?.ready)
}

/// Completes a removal. A forced one moves the tenants only now, because the earlier etcd may have needed the machine.
pub fn after_removal(cluster: &Cluster, site: &Site) -> Result<()> {
    if let Some(duty) = site.safekeeper.filter(|_| is_needed(cluster, site)) {
        progress::line(&format!(
            "WARNING: safekeeper-{} has no successor, so branches survive one failure less. The next machine that joins with the role safekeeper takes its place",
            duty.id
        ));
    }
    let rest = || {
        managed::wait_for_etcd(&cluster.machine(), None)?;
        let Some((row, _)) = pageserver_of(cluster, site)? else { return Ok(()) };
        moves::drain(cluster, row.id, api::Drain { force: true }, Wait::UntilDone)?;
        resize::remove(&cluster.dir, row.id)
    };
    rest().map_err(|error| {
        let next = site.pageserver.map(|Duty { id, .. }| {
            format!("\nIf `ironpage pageserver list` still has pageserver {id}, drain it with --force later, and remove it")
        });
        Error::Refused(format!("the machine is removed, but {error}{}", next.unwrap_or_default()))
    })
}
