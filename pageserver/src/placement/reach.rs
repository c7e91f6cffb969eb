//! Checks that this pageserver reaches the safekeepers and the bucket, so that it gets no tenant that it cannot serve.
//!
//! A pageserver without tenants uses neither, and so would not notice their loss.

use super::Placements;
use crate::branches::Branches;
use crate::mirror::registers::Registers;
use ironpage_daemon::{info, warn};
use ironpage_io::time::{Instant, now, sleep, timeout};
use std::cell::{Cell, RefCell};
use std::time::Duration;

/// Time between two checks, and the same after a failure or while a move waits for this pageserver.
const PERIOD: Duration = Duration::from_secs(5);
const URGENT_PERIOD: Duration = Duration::from_secs(1);
/// How long a good check lets moves begin.
const VALID_FOR: Duration = Duration::from_secs(3);
const BUCKET_WAIT: Duration = Duration::from_secs(10);
/// How long a report waits to see whether a failure is over.
const RECHECK_WAIT: Duration = Duration::from_millis(300);
/// Pause for each row between two looks at the map.
const PAUSE_PER_TENANT: Duration = Duration::from_micros(50);

#[derive(Default)]
pub(crate) struct Reach {
    safekeepers_failure: RefCell<Option<String>>,
    bucket_failure: RefCell<Option<String>>,
    /// When both have last answered, if a move waited then.
    confirmed_at: Cell<Option<Instant>>,
}

impl Reach {
    /// Whether a tenant's owner may begin to hand it over.
    pub(super) fn is_confirmed(&self) -> bool {
        self.confirmed_at.get().is_some_and(|at| at.elapsed() < VALID_FOR)
    }

    pub async fn safekeepers_problem(&self, branches: &Branches) -> Option<String> {
        if self.safekeepers_failure.borrow().is_some() {
            let _ = timeout(RECHECK_WAIT, self.check_safekeepers(branches)).await;
        }
        self.safekeepers_failure.borrow().clone()
    }

    pub fn bucket_problem(&self) -> Option<String> {
        self.bucket_failure.borrow().clone()
    }

    async fn check_safekeepers(&self, branches: &Branches) -> bool {
        let failure = Registers::reach_majority(branches.pool()).await.err().map(|why| {
            format!("no majority of the safekeepers answers it ({why}). Start the safekeepers, and check that its machine reaches them. \
                 If it stays cut off, `ironpage pageserver drain ID --force` takes its tenants away")
        });
        match (self.safekeepers_failure.replace(failure.clone()), &failure) {
            (None, Some(why)) => warn!("this pageserver takes no tenants, because {why}"),
            (Some(_), None) => info!("a majority of the safekeepers answers again"),
            _ => {}
        }
        failure.is_none()
    }

    async fn check_bucket(&self, branches: &Branches) -> bool {
        let failure = timeout(BUCKET_WAIT, bucket_failure(branches)).await;
        let failure = failure.unwrap_or_else(|_| Some(format!("the store has not answered for {} s", BUCKET_WAIT.as_secs())));
        let failure =
            failure.map(|why| format!("it cannot use the bucket ({why}). Check the store, and that its machine reaches it"));
        self.bucket_failure.replace(failure);
        self.bucket_failure.borrow().is_none()
    }
}

/// Why this pageserver does not see the cluster's bucket.
pub(super) async fn bucket_failure(branches: &Branches) -> Option<String> {
    let Some(config) = &branches.timelines().store_config().bucket else { return Some("it has no bucket".into()) };
    match config.bucket.owners().await {
        Ok(owners) if owners.contains(&config.owner) => None,
        Ok(_) => Some(format!("{} is not the cluster's bucket", config.bucket.url())),
        Err(error) => Some(error.to_string()),
    }
}

pub(super) async fn run(branches: Branches, placements: Placements) {
    let (reach, own) = (placements.reach(), placements.node());
    let is_awaited = || {
        let map = placements.map();
        map.tenants().map(|it| it.placement()).any(|row| row.owner != own && row.destination() == own && row.next.is_none())
    };
    loop {
        let was_awaited = is_awaited();
        let has_failed = reach.safekeepers_failure.borrow().is_some() || reach.bucket_problem().is_some();
        let is_due = has_failed || placements.map().pageservers().count() > 1;
        let is_good = !is_due || reach.check_safekeepers(&branches).await & reach.check_bucket(&branches).await;
        reach.confirmed_at.set((was_awaited && is_good).then(now));
        let change = async {
            while is_awaited() == was_awaited {
                placements.changed().await;
                sleep(PAUSE_PER_TENANT * placements.map().tenants().count() as u32).await;
            }
        };
        let _ = timeout(if was_awaited || !is_good { URGENT_PERIOD } else { PERIOD }, change).await;
    }
}
