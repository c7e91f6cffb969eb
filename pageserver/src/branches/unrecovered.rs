//! Tenants that a recovery has left in the bucket, because they would not have come back whole. The journal does not have them, so
//! nothing of them is served, uploaded or deleted. The operator has each recovered again while the pageserver runs.

use super::transit::remove_aside;
use super::{BranchError, Branches, known_to};
use crate::metadata::{MetadataError, Record, State};
use crate::recovery::{self, Loss, Recovered, unrecovered};
use ironpage_daemon::{info, warn};
use ironpage_io::sync::Watch;
use ironpage_io::time::timeout;
use ironpage_io::{IoError, fs, spawn};
use ironpage_layout::TenantId;
use ironpage_storage_api::bucket::Unrecovered;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

/// How long a request waits for the recovery, which then goes on in the background.
const RECOVERY_WAIT: Duration = Duration::from_secs(30);

/// Gets the end of an attempt. An error is one that may pass. Otherwise the tenant is served, or has new reasons.
type Attempt = Watch<Option<Result<(), String>>>;

pub(super) struct Waiting {
    tenants: RefCell<BTreeMap<TenantId, Unrecovered>>,
    attempts: RefCell<BTreeMap<TenantId, Attempt>>,
}

/// How far a recovery is when its request is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Recovering {
    /// The tenant is served, unless nothing of it was left.
    Done(TenantId),
    GoesOn,
}

impl Waiting {
    /// Also completes or undoes the attempts that the last process has not finished.
    pub async fn load(dir: &Path, state: &State) -> Result<Waiting, IoError> {
        let mut tenants = BTreeMap::new();
        for tenant in unrecovered::read_all(dir).await? {
            if state.tenant(tenant.id).is_some() {
                unrecovered::remove(dir, tenant.id).await?;
            } else {
                recovery::remove_files(dir, tenant.id).await?;
                warn!("{tenant}");
                tenants.insert(tenant.id, tenant);
            }
        }
        Ok(Waiting { tenants: RefCell::new(tenants), attempts: RefCell::default() })
    }

    /// Its file must be there already.
    pub fn insert(&self, tenant: Unrecovered) {
        self.tenants.borrow_mut().insert(tenant.id, tenant);
    }

    /// Forgets a tenant that belongs to another pageserver now.
    pub async fn remove(&self, dir: &Path, tenant: TenantId) -> Result<(), IoError> {
        if fs::exists(dir.join(unrecovered::DIR_NAME).join(tenant.to_string())).await? {
            unrecovered::remove(dir, tenant).await?;
        }
        self.tenants.borrow_mut().remove(&tenant);
        Ok(())
    }
}

impl Branches {
    pub fn unrecovered(&self) -> Vec<Unrecovered> {
        self.shared.unrecovered.tenants.borrow().values().cloned().map(|tenant| self.with_way_back(tenant)).collect()
    }

    /// A tenant that has failed to move still has its files at its former owner.
    fn with_way_back(&self, mut tenant: Unrecovered) -> Unrecovered {
        if let Some(former) = self.placements().and_then(|placements| placements.of(tenant.id)?.former) {
            let name = &tenant.name;
            tenant.reasons.push(format!(
                "if pageserver {former} still has its disk, `ironpage tenant move {name} --to {former}` takes the tenant back without a loss"
            ));
        }
        tenant
    }

    pub(crate) fn is_unrecovered(&self, tenant: TenantId) -> bool {
        self.shared.unrecovered.tenants.borrow().contains_key(&tenant)
    }

    fn find_unrecovered(&self, name_or_id: &str) -> Option<Unrecovered> {
        let is_meant = |tenant: &&Unrecovered| tenant.name == name_or_id || name_or_id.parse() == Ok(tenant.id);
        self.shared.unrecovered.tenants.borrow().values().find(is_meant).cloned()
    }

    /// Clients must not hear that such a tenant does not exist, because they would take it for deleted.
    pub fn refuse_unrecovered(&self, name_or_id: &str) -> Result<(), BranchError> {
        let found = self.find_unrecovered(name_or_id).filter(|_| self.tenant(name_or_id).is_err());
        found.map_or(Ok(()), |tenant| Err(BranchError::Unrecovered(self.with_way_back(tenant))))
    }

    /// Tries again, or waits for the attempt that runs already. It is no error if the tenant is served.
    pub async fn recover(&self, name_or_id: &str, loss: Loss) -> Result<Recovering, BranchError> {
        let Some(Unrecovered { id, name, .. }) = self.find_unrecovered(name_or_id) else {
            return Ok(Recovering::Done(self.tenant(name_or_id)?.id));
        };
        let begin = || {
            let (branches, attempt) = (self.clone(), Attempt::new(None));
            let end = attempt.clone();
            drop(spawn(async move {
                let result = Box::pin(branches.attempt_recovery(id, loss)).await;
                branches.shared.unrecovered.attempts.borrow_mut().remove(&id);
                end.set(Some(result.map_err(|error| error.to_string())));
            }));
            attempt
        };
        let attempt = self.shared.unrecovered.attempts.borrow_mut().entry(id).or_insert_with(begin).clone();
        match timeout(RECOVERY_WAIT, attempt.changed(0)).await {
            Ok((_, Some(Ok(())))) => self.refuse_unrecovered(&id.to_string()).map(|()| Recovering::Done(id)),
            Ok((_, Some(Err(why)))) => Err(BranchError::RecoveryFailed { name, why }),
            _ => Ok(Recovering::GoesOn),
        }
    }

    async fn attempt_recovery(&self, tenant: TenantId, loss: Loss) -> Result<(), BranchError> {
        // The next start may find the records of an earlier attempt in the journal, and then needs its files.
        if let Some(error) = self.failure() {
            return Err(error.into());
        }
        let (timelines, tenants) = (self.timelines(), &self.shared.unrecovered.tenants);
        let (_visit, placed) = (self.visit(tenant)?, (tenant, self.own_placement(tenant)?));
        let outcome = recovery::recover_again(timelines.config(), timelines.worker(), self.pool(), placed, loss).await;
        let mut recovered = match outcome.map_err(Box::new)? {
            Ok(recovered) => recovered,
            Err(still) => {
                unrecovered::write(self.dir(), &still).await.map_err(MetadataError::from)?;
                tenants.borrow_mut().insert(tenant, still);
                return Ok(());
            }
        };
        recovered.avoid_names_of(&self.state());
        let Recovered { records, report } = recovered;
        if !records.is_empty() {
            self.take_in(tenant, &records).await?;
        }
        // A start removes this file by itself if the journal has the tenant. Otherwise it would stop the deletion of the objects.
        if let Err(error) = unrecovered::remove(self.dir(), tenant).await
            && records.is_empty()
        {
            return Err(MetadataError::from(error).into());
        }
        tenants.borrow_mut().remove(&tenant);
        info!("tenant {tenant} is recovered");
        self.begin_to_serve(tenant).await;
        if let Err(error) = recovery::add_to_report(self.dir(), tenant, report).await {
            warn!("the report of the recovery lacks tenant {tenant}: {error}");
        }
        Ok(())
    }

    /// Starts the background work for a tenant that has come from the bucket.
    pub(super) async fn begin_to_serve(&self, tenant: TenantId) {
        self.mirrors().start(self, tenant);
        self.remove_deleting();
        self.shared.moves.attached.notify_all();
        self.room().ask_for_refill();
        if let Err(error) = remove_aside(self.dir(), tenant).await {
            warn!("the outdated files of tenant {tenant} stay: {error}");
        }
    }

    /// The timelines are there before the records. Otherwise an upload or a deletion could take them for gone.
    pub(super) async fn take_in(&self, tenant: TenantId, records: &[Record]) -> Result<(), BranchError> {
        let opened = self.timelines().open_tenant(tenant, &known_to(&State::default().with(records)?)).await?;
        let add = |_: &State| {
            opened.iter().for_each(|timeline| self.timelines().add(timeline.clone()));
            Ok::<_, MetadataError>((records.to_vec(), ()))
        };
        if let Err(error) = self.shared.journal.change(add).await {
            for timeline in &opened {
                self.timelines().close(timeline).await;
            }
            return Err(error.into());
        }
        self.shared.leases.begin(&State::default().with(records)?);
        opened.into_iter().for_each(|timeline| self.start_receiver(timeline));
        Ok(())
    }
}
