//! Fills an empty directory from the bucket, before the pageserver opens it.
//!
//! For each `tenant`, `files` puts the manifests in place, `rebuild` makes the branches that have none, and `restore` gives all
//! branches new timelines if the safekeepers are gone too. A tenant that would lose anything to damage stays `unrecovered`, until the
//! operator has repaired the bucket or accepted the loss. The journal is written last. Until then a marker file says that the
//! directory has nothing of value, and any error or restart begins again.
//!
//! A pageserver with a cluster map starts empty instead, and recovers each tenant that the map gives it while it runs.

mod bundles;
mod files;
mod fork;
mod manifests;
mod rebuild;
mod restore;
mod tenant;
pub(crate) mod unrecovered;

pub(crate) use manifests::replace_manifests;

use crate::branches::now_us;
use crate::clean_stops::CleanStops;
use crate::metadata::{Invalid, Record, State, TenantState, Witness};
use crate::meter::Meter;
use crate::mirror::contents::Contents;
use crate::mirror::registers::Registers;
use crate::mirror::{BucketConfig, MirrorError, attachment};
use crate::pool::Pool;
use crate::timeline::{TimelineError, TimelinesConfig};
use crate::worker::Worker;
use ironpage_bucket::marker_files::{RECOVERING_FILE, RECOVERY_FILE, REFILLING_FILE};
use ironpage_bucket::owner::{Heartbeat, Verdict, verdict};
use ironpage_daemon::{info, warn};
use ironpage_io::backoff::Backoff;
use ironpage_io::futures::join;
use ironpage_io::time::{now, timeout};
use ironpage_io::{IoError, fs};
use ironpage_layout::TenantId;
use ironpage_layout::bucket::{Epoch, Name, Owner, Version};
use ironpage_layout::metadata::{JOURNAL_FILE, encode_journal};
use ironpage_layout::wire::admin::MAX_NAME;
use ironpage_map::PlacementNumber;
use ironpage_storage_api::bucket::{Recovery, Unrecovered};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Errors are shown once the recovery has taken this long. Before that, the safekeepers may just be starting.
const QUIET: Duration = Duration::from_secs(1);
/// A survey is announced once it has taken this long. A store that never answers causes no error for minutes.
const SLOW: Duration = Duration::from_secs(3);

/// Why a directory was not filled.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum RecoveryError {
    #[error(transparent)]
    Mirror(#[from] MirrorError),
    #[error(transparent)]
    Bucket(#[from] ironpage_bucket::Error),
    #[error(transparent)]
    Timeline(#[from] TimelineError),
    #[error(transparent)]
    Io(#[from] IoError),
    #[error(
        "it is empty, and the bucket {url} belongs to another cluster ({owner}). `ironpage restore` makes a cluster from a bucket"
    )]
    Taken { url: String, owner: Owner },
    #[error(
        "it is empty, and the bucket {url} has none of this cluster's data. Check that this is the right bucket, and that both disks are mounted"
    )]
    OtherBucket { url: String },
    #[error(
        "it is empty, and the safekeepers know none of the tenants in the bucket. If their disks are lost too, run `ironpage restore --bucket {url}` with a new directory"
    )]
    NoSafekeepers { url: String },
    #[error(
        "it is empty, and would take the tenants of the cluster's other pageservers: give it their setting `etcd` or `map`. If they are gone for good, delete {url}/{key}"
    )]
    MapExpected { url: String, key: String },
    #[error("the pageserver was started without --bucket")]
    NoBucket,
    #[error("the metadata in the bucket contradicts itself: {0}")]
    Contradiction(#[from] Invalid),
}

impl RecoveryError {
    fn may_pass(&self) -> bool {
        use RecoveryError::*;
        !matches!(
            self,
            Taken { .. }
                | OtherBucket { .. }
                | NoSafekeepers { .. }
                | MapExpected { .. }
                | Contradiction(_)
                | Mirror(MirrorError::Inventory { .. })
        )
    }
}

/// Whether a tenant may come back without what damage has taken from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Loss {
    Refused,
    Accepted,
}

/// One tenant whose files are in place. It has no records if it is deleted, or if nothing of it is left.
#[derive(Default)]
pub(crate) struct Recovered {
    pub records: Vec<Record>,
    pub report: Recovery,
}

type Outcome = Result<Recovered, Unrecovered>;

impl Recovered {
    /// Tenants are uploaded one by one, so a deleted one may come back beside a new one that has its name.
    fn rename_if_deleted(&mut self, state: &State) {
        if let Some([old, new]) = self.rename_if_taken(state, "deleted") {
            self.report.losses.push(format!("the deletion of an earlier tenant '{old}' is lost; it is back as '{new}'"));
        }
    }

    /// A tenant that waits for its metadata cannot reserve its name, so a clash after the repair is no sign of a deletion or a loss.
    pub fn avoid_names_of(&mut self, state: &State) {
        if let Some([old, new]) = self.rename_if_taken(state, "recovered") {
            self.report.damage.push(format!("tenant '{old}' is back as '{new}', because another tenant has its name now"));
        }
    }

    /// Returns the old name and the new one.
    fn rename_if_taken(&mut self, state: &State, label: &str) -> Option<[String; 2]> {
        let Some(Record::Tenant(tenant)) = self.records.first_mut() else { return None };
        state.tenant_named(&tenant.name)?;
        let suffix = format!("-{label}-{:.16}", tenant.id.to_string());
        let name = format!("{:.*}{suffix}", MAX_NAME - suffix.len(), tenant.name);
        self.report.restored.iter_mut().for_each(|branch| branch.tenant = name.clone());
        Some([std::mem::replace(&mut tenant.name, name.clone()), name])
    }
}

struct Attempt<'a> {
    config: &'a TimelinesConfig,
    bucket: &'a BucketConfig,
    worker: &'a Worker,
    pool: &'a Pool,
    /// The tenants that have a register at some safekeeper.
    registered: BTreeSet<TenantId>,
    /// The last signs of life of the earlier clusters that were the last to write some tenant.
    heartbeats: BTreeMap<Epoch, Heartbeat>,
    /// Those of these clusters whose heartbeat is missing or damaged.
    unheard: Vec<Owner>,
    /// The tenants that the bucket had at the last heartbeat, if that says so.
    expected: Option<BTreeSet<TenantId>>,
}

/// Does nothing if the directory has data, or if there is no bucket. Waits for as long as the bucket or the safekeepers are away.
pub async fn recover(config: &TimelinesConfig, worker: &Worker, pool: &Pool) -> Result<(), RecoveryError> {
    let (dir, marker, Some(bucket)) = (&config.dir, config.dir.join(RECOVERING_FILE), &config.store.bucket) else {
        return Ok(());
    };
    let (mut backoff, begun, mut shown) = (Backoff::new(RETRY_MIN, RETRY_MAX), now(), None::<String>);
    while !fs::exists(dir.join(JOURNAL_FILE)).await? && (fs::exists(&marker).await? || tenant_dirs(dir).await?.is_empty()) {
        match Attempt::new(config, bucket, worker, pool).run(shown.as_deref()).await {
            Err(error) if error.may_pass() => {
                if begun.elapsed() >= QUIET {
                    let text = format!("its directory is empty, and it waits to find out what belongs there: {error}");
                    announce(dir, &text).await?;
                    if shown.replace(error.to_string()) != shown {
                        warn!("{text}");
                    }
                }
                backoff.wait().await;
            }
            result => result?,
        }
    }
    if fs::exists(&marker).await? {
        // A killed process may have left the journal unflushed.
        fs::sync_dir_anew(dir).await?;
        fs::remove_file(&marker).await?;
        fs::sync_dir(dir).await?;
    }
    Ok(())
}

/// Makes one attempt for a single tenant, while the pageserver runs. The caller writes its records.
pub(crate) async fn recover_again(
    config: &TimelinesConfig,
    worker: &Worker,
    pool: &Pool,
    (tenant, placement): (TenantId, Option<PlacementNumber>),
    loss: Loss,
) -> Result<Outcome, RecoveryError> {
    // The replayed WAL was counted when it was written.
    let mut config = config.clone();
    config.store.meter = Meter::default();
    let bucket = config.store.bucket.as_ref().ok_or(RecoveryError::NoBucket)?;
    let mut attempt = Attempt::new(&config, bucket, worker, pool);
    let newest = match placement {
        Some(_) => attempt.survey_one(tenant).await?,
        None => attempt.survey().await?.remove(&tenant).unwrap_or_default(),
    };
    attempt.recover_tenant((tenant, placement), newest, loss).await
}

/// Removes what an attempt has made for a tenant that the journal does not have.
pub(crate) async fn remove_files(dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    attachment::remove(dir, tenant).await?;
    CleanStops::below(dir).remove_tenant(tenant).await?;
    if fs::exists(dir.join(tenant.to_string())).await? {
        fs::remove_dir_all(dir.join(tenant.to_string())).await?;
    }
    Ok(())
}

/// Adds a tenant that was recovered later to the report of the directory's recovery.
pub(crate) async fn add_to_report(dir: &Path, tenant: TenantId, of_tenant: Recovery) -> Result<(), IoError> {
    let json = fs::read(dir.join(RECOVERY_FILE)).await.unwrap_or_default();
    let mut report = serde_json::from_slice(&json).unwrap_or_else(|_| Recovery { time_us: now_us(), ..Recovery::default() });
    report.unrecovered.retain(|other| other.id != tenant);
    add(&mut report, of_tenant);
    write_report(dir, &report).await
}

fn add(report: &mut Recovery, of_tenant: Recovery) {
    of_tenant.damage.iter().chain(&of_tenant.losses).for_each(|text| warn!("{text}"));
    report.restored.extend(of_tenant.restored);
    report.losses.extend(of_tenant.losses);
    report.damage.extend(of_tenant.damage);
}

async fn write_report(dir: &Path, report: &Recovery) -> Result<(), IoError> {
    fs::write_atomic(dir.join(REFILLING_FILE), b"").await?;
    fs::write_atomic(dir.join(RECOVERY_FILE), &serde_json::to_vec_pretty(report).expect("a report has only numbers and text"))
        .await
}

async fn announce(dir: &Path, text: &str) -> Result<(), IoError> {
    fs::write_atomic(dir.join(RECOVERING_FILE), format!("{text}\n").as_bytes()).await
}

async fn tenant_dirs(dir: &Path) -> Result<Vec<String>, IoError> {
    Ok(fs::read_dir(dir).await?.into_iter().filter(|name| name.parse::<TenantId>().is_ok()).collect())
}

impl<'a> Attempt<'a> {
    fn new(config: &'a TimelinesConfig, bucket: &'a BucketConfig, worker: &'a Worker, pool: &'a Pool) -> Self {
        let (registered, heartbeats, unheard, expected) = Default::default();
        Attempt { config, bucket, worker, pool, registered, heartbeats, unheard, expected }
    }

    /// An attempt can take long to fail, so its announcements repeat why the one before has failed.
    async fn run(mut self, last_failure: Option<&str>) -> Result<(), RecoveryError> {
        let dir = &self.config.dir;
        let tenants = if self.bucket.placements.is_some() { BTreeMap::new() } else { self.survey_aloud().await? };
        let mut all = Vec::new();
        for name in tenant_dirs(dir).await?.iter().map(String::as_str).chain([attachment::DIR_NAME, unrecovered::DIR_NAME]) {
            if fs::exists(dir.join(name)).await? {
                fs::remove_dir_all(dir.join(name)).await?;
            }
        }
        let last = self.heartbeats.values().next_back();
        let mut report = Recovery {
            last_seen_us: last.map(|last| last.time_us),
            had_stopped: last.is_some_and(|last| last.is_last),
            ..Recovery::default()
        };
        let url = self.bucket.bucket.url().trim_end_matches('/');
        let unheard = |owner: &Owner| {
            format!(
                "{url}/{} is missing or damaged, so the loss of the last commits or of a whole tenant would not show",
                owner.heartbeat_key()
            )
        };
        add(&mut report, Recovery { damage: self.unheard.iter().map(unheard).collect(), ..Recovery::default() });
        for (number, (tenant, newest)) in (1..).zip(&tenants) {
            let text = format!("recovering tenant {number} of {} from {}", tenants.len(), self.bucket.bucket.url());
            info!("{text}");
            announce(dir, &last_failure.map_or(text.clone(), |why| format!("{text}. The last attempt has failed: {why}")))
                .await?;
            match self.recover_tenant((*tenant, None), *newest, Loss::Refused).await? {
                Ok(recovered) => all.push(recovered),
                Err(tenant) => {
                    unrecovered::write(dir, &tenant).await?;
                    report.unrecovered.push(tenant);
                }
            }
        }
        // Of two tenants with one name, the newer one keeps it.
        all.sort_by_key(|one| match one.records.first() {
            Some(Record::Tenant(tenant)) => Some((tenant.state == TenantState::Deleting, Reverse(tenant.created_at_us))),
            _ => None,
        });
        let mut state = State::default();
        for mut recovered in all {
            recovered.rename_if_deleted(&state);
            state.apply(&recovered.records)?;
            add(&mut report, recovered.report);
        }
        if !tenants.is_empty() {
            write_report(dir, &Recovery { time_us: now_us(), ..report }).await?;
        }
        Witness::of(dir).remove().await?;
        Ok(fs::write_atomic(dir.join(JOURNAL_FILE), &encode_journal(&state.records(), 1).0).await?)
    }

    /// Like [`Attempt::survey`], but says what it waits for if that takes long, unless an earlier attempt has said more.
    async fn survey_aloud(&mut self) -> Result<BTreeMap<TenantId, Version>, RecoveryError> {
        let (dir, url) = (&self.config.dir, self.bucket.bucket.url());
        let mut survey = std::pin::pin!(self.survey());
        if let Ok(result) = timeout(SLOW, &mut survey).await {
            return result;
        }
        if !fs::exists(dir.join(RECOVERING_FILE)).await? {
            let text = format!("its directory is empty, and it waits for answers from the safekeepers and the bucket {url}");
            warn!("{text}");
            announce(dir, &text).await?;
        }
        survey.await
    }

    /// Finds the newest version of a tenant that the map knows. That says what the list of all tenants would, at a constant cost.
    async fn survey_one(&mut self, tenant: TenantId) -> Result<Version, RecoveryError> {
        let (bucket, ours, url) = (&self.bucket.bucket, self.bucket.owner, self.bucket.bucket.url().to_string());
        let (owners, contents) =
            join(async { Ok::<_, MirrorError>(bucket.owners().await?) }, Contents::list(bucket, tenant)).await?;
        let newest = contents.newest_version();
        if (Epoch(1)..ours.epoch).contains(&newest.epoch) {
            // A restore needs the heartbeats, and new safekeepers may not know the tenant.
            return Ok(self.survey().await?.remove(&tenant).unwrap_or_default());
        }
        match verdict(ours, &owners) {
            Verdict::Taken(owner) => return Err(RecoveryError::Taken { url, owner }),
            Verdict::Free if newest.epoch != ours.epoch => return Err(RecoveryError::OtherBucket { url }),
            _ => {}
        }
        (self.registered, self.expected) = (BTreeSet::from([tenant]), Some(BTreeSet::from([tenant])));
        Ok(newest)
    }

    /// Finds all tenants, each with its newest version in the bucket. A new cluster has none.
    async fn survey(&mut self) -> Result<BTreeMap<TenantId, Version>, RecoveryError> {
        let (bucket, ours, url) = (&self.bucket.bucket, self.bucket.owner, self.bucket.bucket.url().to_string());
        let (registered, owners) = (Registers::tenants(self.pool).await?, bucket.owners().await?);
        let mut tenants: BTreeMap<_, _> = registered.iter().map(|tenant| (*tenant, Version::default())).collect();
        for name in bucket.list(Name::PREFIX).await?.iter().filter_map(|object| Name::parse(&object.key)) {
            let newest = tenants.entry(name.tenant).or_default();
            *newest = name.item.version().unwrap_or_default().max(*newest);
        }
        let has_ours = tenants.values().any(|newest| newest.epoch == ours.epoch);
        match verdict(ours, &owners) {
            Verdict::Taken(owner) => return Err(RecoveryError::Taken { url, owner }),
            Verdict::Free if !has_ours && !tenants.is_empty() => return Err(RecoveryError::OtherBucket { url }),
            _ if has_ours && registered.is_empty() => return Err(RecoveryError::NoSafekeepers { url }),
            _ => {}
        }
        let lacks_map = self.bucket.placements.is_none();
        let map_expected = |key| RecoveryError::MapExpected { url: url.trim_end_matches('/').into(), key };
        if has_ours
            && lacks_map
            && let Some(key) = bucket.further_heartbeat(ours).await?
        {
            return Err(map_expected(key));
        }
        let has_written = |owner: &Owner| owner.epoch < ours.epoch && tenants.values().any(|newest| newest.epoch == owner.epoch);
        for owner in owners.iter().copied().filter(has_written) {
            match bucket.heartbeat(owner).await?.filter(|heartbeat| heartbeat.unheard.is_empty()) {
                Some(heartbeat) => drop(self.heartbeats.insert(owner.epoch, heartbeat)),
                None => self.unheard.push(owner),
            }
        }
        for owner in owners.into_iter().rev() {
            if let Some(last) = bucket.heartbeat(owner).await? {
                if owner == ours && last.has_map && lacks_map {
                    return Err(map_expected(ours.heartbeat_key()));
                }
                self.expected = last
                    .tenants
                    .filter(|_| last.unheard.is_empty())
                    .map(|tenants| tenants.into_iter().map(|tenant| tenant.0).collect());
                break;
            }
        }
        for tenant in self.expected.iter().flatten() {
            tenants.entry(*tenant).or_default();
        }
        self.registered = registered;
        Ok(tenants)
    }
}
