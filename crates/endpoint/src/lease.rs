//! The lease of a read-only endpoint: a branch of kind snapshot, which holds the moment that the endpoint shows. Nobody
//! writes to it.
//!
//! The endpoint's supervisor renews the snapshot's time to live as long as it runs. So if the supervisor is killed, the
//! snapshot expires by itself. No safekeeper ever hears of it. A confined endpoint sleeps and wakes without being asked, so its
//! snapshot is kept in between.

use crate::api::{Api, ApiCode, At, Branch, Created, Kind, NewBranch, Reach};
use crate::error::{Error, Result};
use crate::log;
use crate::progress;
use crate::specification::{Point, Specification};
use ironpage_storage_api::catalog::Catalog;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::time::Duration;

/// How long a snapshot lives without renewal: long enough for a restart of the pageserver, or a time when this machine
/// is busy. Tests that wait for its end set a shorter time in the environment.
const TTL_SECONDS: u64 = 300;
const TTL_VARIABLE: &str = "IRONPAGE_LEASE_SECONDS";
/// How often the snapshot is renewed within that time.
const RENEWALS: u32 = 15;
/// How long one renewal may take; the next one is not far.
const RENEW_PATIENCE: Duration = Duration::from_secs(10);
/// How long a stop waits for the pageserver to delete the snapshot. Without that, it expires.
const RELEASE_PATIENCE: Duration = Duration::from_secs(10);
/// What the names of snapshots begin with.
pub const PREFIX: &str = "at-";
/// Longest name of a branch.
const NAME_LENGTH_MAX: usize = 63;

fn ttl_seconds() -> u64 {
    let asked = std::env::var(TTL_VARIABLE).ok().and_then(|text| text.parse().ok());
    asked.filter(|seconds| (1..=TTL_SECONDS).contains(seconds)).unwrap_or(TTL_SECONDS)
}

/// Name of the branch that is the endpoint's lease.
pub fn snapshot_name(endpoint: &str) -> Result<String> {
    let name = format!("{PREFIX}{endpoint}");
    match name.len() <= NAME_LENGTH_MAX {
        true => Ok(name),
        false => Err(Error::Refused(format!(
            "the name '{endpoint}' is too long for a read-only endpoint: {} characters at most",
            NAME_LENGTH_MAX - PREFIX.len()
        ))),
    }
}

/// Whether the branch is the lease of that endpoint.
pub fn is_lease_of(branch: &Branch, endpoint: &Specification) -> bool {
    branch.kind == Kind::Snapshot
        && endpoint.point().is_some()
        && branch.tenant == endpoint.tenant
        && branch.name.strip_prefix(PREFIX) == Some(&endpoint.name)
}

/// Makes the snapshot of a new start from the branch `from` (a name or an id), as it is now or as it was `at`. Deletes
/// a snapshot that an earlier start left.
pub fn create(api: &Api, tenant: &str, endpoint: &str, from: &str, at: Option<At>) -> Result<Created> {
    let name = snapshot_name(endpoint)?;
    remove_if_there(api, tenant, &name)?;
    let new = NewBranch { ttl_seconds: Some(ttl_seconds()), ..NewBranch::new(&name, Kind::Snapshot, from, at) };
    api.create_branch(tenant, &new)
}

/// Renews and returns the endpoint's snapshot. Makes it again if it has expired.
pub fn obtain(endpoint: &Specification, point: Point) -> Result<Branch> {
    let (api, name) = (endpoint.api(), snapshot_name(&endpoint.name)?);
    if let Some(there) = api.find_branch(&endpoint.tenant, &name)?
        && is_of(&there, point)
    {
        match api.set_ttl(&endpoint.tenant, &there.id.to_string(), Some(ttl_seconds())) {
            Err(Error::Api { code: ApiCode::NotFound, .. }) => {}
            renewed => return renewed,
        }
    }
    let from = point.timeline.to_string();
    let made = create(&api, &endpoint.tenant, &endpoint.name, &from, Some(At::Lsn(point.lsn))).map_err(|error| match error {
        Error::Api { code: ApiCode::OutOfRange, message, .. } if endpoint.confinement.is_none() => Error::Endpoint(format!(
            "the point in time that it showed is gone, because a read-only endpoint keeps it only while it runs. {message}. \
             `ironpage endpoint start {0} --at MOMENT` shows another, and `ironpage endpoint delete {0}` removes the endpoint",
            endpoint.name
        )),
        other => other,
    })?;
    if !is_of(&made.branch, point) {
        return Err(Error::Endpoint(format!(
            "the history of branch '{}' no longer contains {}: a snapshot would show {} instead",
            endpoint.branch, point.lsn, made.lsn
        )));
    }
    Ok(made.branch)
}

/// The roles and databases that a read-only endpoint shows. Its moment may have left the branch's history, so the snapshot comes first.
pub fn catalog(api: &Api, tenant: &str, endpoint: &str, point: Point) -> Result<Catalog> {
    match api.find_branch(tenant, &snapshot_name(endpoint)?)?.filter(|there| is_of(there, point)) {
        Some(snapshot) => api.catalog(tenant, &snapshot.id.to_string(), None),
        None => api.catalog(tenant, &point.timeline.to_string(), Some(point.lsn)),
    }
}

/// Makes the snapshot of a stopped endpoint last until its next start. The endpoint's own token does not allow that. If this fails, the
/// next start makes another snapshot, or says why it cannot.
pub fn keep(endpoint: &Specification) {
    let Some(point) = endpoint.point() else { return };
    let kept = obtain(endpoint, point).and_then(|it| endpoint.api().set_ttl(&endpoint.tenant, &it.id.to_string(), None));
    if let Err(error) = kept {
        log::write(log::Level::Warn, &format!("endpoint {} may lose its point in time while asleep: {error}", endpoint.name));
    }
}

/// Deletes the snapshot of an endpoint that does not run.
pub fn release(endpoint: &Specification) -> Result<()> {
    let api = endpoint.api_with_patience(RELEASE_PATIENCE);
    remove_if_there(&api, &endpoint.tenant, &snapshot_name(&endpoint.name)?)
}

/// Deletes the snapshot of an endpoint whose supervisor may have been killed. If that fails, the snapshot expires by itself.
pub fn release_of_stopped(endpoint: &Specification) {
    if endpoint.point().is_some()
        && let Err(error) = release(endpoint)
    {
        progress::line(&format!("endpoint {}: cannot delete its snapshot, which expires by itself: {error}", endpoint.name));
    }
}

/// The moment that a snapshot shows.
pub fn point_of(snapshot: &Branch) -> Result<Point> {
    let timeline = snapshot.ancestor_id.ok_or_else(|| {
        Error::Endpoint(format!("the pageserver does not say which branch snapshot '{}' was made from", snapshot.name))
    })?;
    Ok(Point { timeline, lsn: snapshot.start_lsn })
}

fn is_of(snapshot: &Branch, point: Point) -> bool {
    snapshot.kind == Kind::Snapshot && snapshot.start_lsn == point.lsn && snapshot.ancestor_id == Some(point.timeline)
}

/// Deletes a snapshot. Any other branch of that name is a user's data and stays; creating the snapshot then fails, and says why.
fn remove_if_there(api: &Api, tenant: &str, name: &str) -> Result<()> {
    match api.find_branch(tenant, name)? {
        Some(there) if there.kind == Kind::Snapshot => match api.delete_branch(tenant, &there.id.to_string(), Reach::Alone) {
            Err(Error::Api { code: ApiCode::NotFound, .. }) => Ok(()),
            done => done,
        },
        _ => Ok(()),
    }
}

/// Renews a snapshot until dropped.
pub struct Renewal {
    gone: Arc<AtomicBool>,
    #[expect(dead_code, reason = "its drop ends the thread")]
    running: Sender<()>,
}

impl Renewal {
    pub fn start(endpoint: &Specification, snapshot: &Branch) -> Renewal {
        let (running, stopped) = channel::<()>();
        let gone = Arc::new(AtomicBool::new(false));
        let (endpoint, snapshot, told) = (endpoint.clone(), snapshot.clone(), Arc::clone(&gone));
        std::thread::spawn(move || {
            let id = snapshot.id.to_string();
            let mut troubled = false;
            let every = Duration::from_secs(ttl_seconds()) / RENEWALS;
            while stopped.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                match endpoint.api_with_patience(RENEW_PATIENCE).set_ttl(&endpoint.tenant, &id, Some(ttl_seconds())) {
                    Ok(_) => troubled = false,
                    Err(Error::Api { code: ApiCode::NotFound, .. }) => {
                        told.store(true, Ordering::Relaxed);
                        return;
                    }
                    Err(error) if !troubled => {
                        log::write(
                            log::Level::Warn,
                            &format!("cannot renew snapshot '{}': {error}; trying again", snapshot.name),
                        );
                        troubled = true;
                    }
                    Err(_) => {}
                }
            }
        });
        Renewal { gone, running }
    }

    /// Whether the snapshot does not exist any more.
    pub fn is_gone(&self) -> bool {
        self.gone.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_leaves_room_for_the_prefix() {
        assert_eq!(snapshot_name("report").unwrap(), "at-report");
        assert_eq!(snapshot_name(&"a".repeat(60)).unwrap().len(), 63);
        let error = snapshot_name(&"a".repeat(61)).unwrap_err().to_string();
        assert!(error.contains("60 characters at most"), "{error}");
    }
}
