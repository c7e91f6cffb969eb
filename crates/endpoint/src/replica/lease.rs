//! A replica's lease at the pageserver. It keeps the history that the replica reads, and carries its xmin and its lag. The answers
//! say where the branch's WAL is.

use super::Progress;
use super::watch::Watch;
use crate::api::{ApiCode, Branch};
use crate::creation;
use crate::error::{Error, Result};
use crate::log::{self, Level};
use crate::place::Place;
use crate::specification::{Source, Specification};
use ironpage_layout::Lsn;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::sync::{Arc, OnceLock};
use std::thread::JoinHandle;
use std::time::Duration;

const RENEW_EVERY: Duration = Duration::from_secs(1);
/// The pageserver may wait two seconds for the primary to heed a new xmin.
const PATIENCE: Duration = Duration::from_secs(3);

/// Renews the lease until this is dropped, and then gives it up.
pub struct Lease {
    why_lost: Arc<OnceLock<&'static str>>,
    renewing: Option<(Sender<()>, JoinHandle<()>)>,
}

struct Holder {
    source: Source,
    specification: Specification,
    /// The ids of the tenant and the branch.
    ids: [String; 2],
    progress: Arc<Progress>,
    /// The branch's safekeepers, for which `specification` has the roster.
    members: Vec<u64>,
    watch: Watch,
}

impl Lease {
    /// Also returns the pageserver's last record.
    pub fn take(source: &Source, specification: &Specification, place: &Place, progress: &Arc<Progress>) -> Result<(Lease, Lsn)> {
        let mut holder = Holder {
            source: source.clone(),
            specification: specification.clone(),
            ids: [place.tenant.to_string(), place.branch.id.to_string()],
            progress: progress.clone(),
            members: members_of(&place.branch),
            watch: Watch::new(place.identity(), progress),
        };
        let head = holder.renew()?;
        let (why_lost, (running, stopped)) = (Arc::new(OnceLock::new()), channel());
        let told = why_lost.clone();
        let thread = std::thread::spawn(move || {
            let mut has_failed = false;
            while stopped.recv_timeout(RENEW_EVERY) == Err(RecvTimeoutError::Timeout) {
                let renewed = holder.renew();
                match &renewed {
                    Err(Error::Api { code: ApiCode::OutOfRange, .. }) => {
                        _ = told.set("it is so far behind that the pageserver no longer has its pages");
                    }
                    Err(Error::Api { code: ApiCode::Conflict, .. }) => {
                        _ = told.set("the pageserver says that it may show a state that its branch has left");
                    }
                    Err(error) if !has_failed => log::write(Level::Warn, &format!("cannot report to the pageserver: {error}")),
                    _ => {}
                }
                has_failed = renewed.is_err();
            }
            // Otherwise the lease expires.
            if !has_failed {
                let [tenant, branch] = &holder.ids;
                let _ = holder.specification.api_with_patience(PATIENCE).end_replica(tenant, branch, &holder.specification.name);
            }
        });
        Ok((Lease { why_lost, renewing: Some((running, thread)) }, head))
    }

    /// Why the pageserver has refused to renew it for good.
    pub fn why_lost(&self) -> Option<&'static str> {
        self.why_lost.get().copied()
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Some((running, thread)) = self.renewing.take() {
            drop(running);
            let _ = thread.join();
        }
    }
}

impl Holder {
    fn renew(&mut self) -> Result<Lsn> {
        let ([tenant, branch], api) = (&self.ids, self.specification.api_with_patience(PATIENCE));
        let branch = api.renew_replica(tenant, branch, &self.specification.name, self.progress.report())?;
        if members_of(&branch) != self.members {
            self.specification.roster = (self.source)()?.roster;
        }
        let safekeepers = match branch.safekeepers.is_empty() {
            true => Vec::new(),
            false => creation::contacts(&self.specification, &branch)?.reachable().collect(),
        };
        // This machine's roster may not have a new safekeeper yet.
        if safekeepers.len() == members_of(&branch).len() {
            self.members = members_of(&branch);
        }
        self.watch.follow(&safekeepers);
        let peers = safekeepers.into_iter().map(|(_, peer)| peer).collect();
        self.progress.note_branch(branch.last_record_lsn, &branch.safekeepers, peers);
        Ok(branch.last_record_lsn)
    }
}

fn members_of(branch: &Branch) -> Vec<u64> {
    let all = std::collections::BTreeSet::from_iter(branch.safekeepers.iter().chain(&branch.next_safekeepers).copied());
    all.into_iter().collect()
}
