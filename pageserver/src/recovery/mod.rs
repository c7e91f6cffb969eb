//! Fills an empty directory from the bucket, before the pageserver opens it.
//!
//! `files` puts a tenant's manifests in place, `rebuild` makes the branches that only the metadata has, and `restore` gives all
//! branches new timelines if the safekeepers are gone too. The journal is written last. Until then a marker file says that the
//! directory has nothing of value, and any error or restart begins again.

mod files;
mod rebuild;
mod restore;

use crate::branches::now_us;
use crate::metadata::{Invalid, Record, State, TenantState};
use crate::mirror::contents::Contents;
use crate::mirror::registers::Registers;
use crate::mirror::{BucketConfig, MirrorError, attachment};
use crate::pool::Pool;
use crate::store::StoreConfig;
use crate::timeline::{Known, TimelineError, Timelines, TimelinesConfig};
use crate::worker::Worker;
use ironpage_api::bucket::{Recovery, Restored};
use ironpage_bucket::generation::{self, Claiming, Novelty};
use ironpage_bucket::marks::{RECOVERING_FILE, RECOVERY_FILE};
use ironpage_bucket::owner::{Heartbeat, Verdict, verdict};
use ironpage_daemon::{info, warn};
use ironpage_io::backoff::Backoff;
use ironpage_io::time::timeout;
use ironpage_io::{IoError, fs};
use ironpage_layout::TenantId;
use ironpage_layout::bucket::{Attachment, Claimant, Name, Owner, Version};
use ironpage_layout::metadata::{JOURNAL_FILE, encode_journal};
use rebuild::Rebuild;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

const RETRY_MIN: Duration = Duration::from_millis(20);
const RETRY_MAX: Duration = Duration::from_secs(5);
/// Errors are shown once the pause is this long. Before that, the safekeepers may just be starting.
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
    #[error("the metadata in the bucket contradicts itself: {0}")]
    Contradiction(#[from] Invalid),
}

impl RecoveryError {
    fn may_pass(&self) -> bool {
        use RecoveryError::*;
        !matches!(
            self,
            Taken { .. } | OtherBucket { .. } | NoSafekeepers { .. } | Contradiction(_) | Mirror(MirrorError::Inventory { .. })
        )
    }
}

/// One tenant. It has no records if it is deleted or lost.
#[derive(Default)]
struct Recovered {
    records: Vec<Record>,
    restored: Vec<Restored>,
}

struct Attempt<'a> {
    config: &'a TimelinesConfig,
    bucket: &'a BucketConfig,
    worker: &'a Worker,
    pool: &'a Pool,
    /// The tenants that have a register at some safekeeper.
    registered: BTreeSet<TenantId>,
    /// The last sign of life of the cluster that had the bucket before.
    heartbeat: Option<Heartbeat>,
    report: Recovery,
}

/// Does nothing if the directory has data, or if there is no bucket. Waits for as long as the bucket or the safekeepers are away.
pub async fn recover(config: &TimelinesConfig, worker: &Worker, pool: &Pool) -> Result<(), RecoveryError> {
    let (dir, marker, Some(bucket)) = (&config.dir, config.dir.join(RECOVERING_FILE), &config.store.bucket) else {
        return Ok(());
    };
    let (mut backoff, mut said) = (Backoff::new(RETRY_MIN, RETRY_MAX), String::new());
    while !fs::exists(dir.join(JOURNAL_FILE)).await? && (fs::exists(&marker).await? || tenant_dirs(dir).await?.is_empty()) {
        let (registered, report) = (BTreeSet::new(), Recovery::default());
        match (Attempt { config, bucket, worker, pool, registered, heartbeat: None, report }).run().await {
            Err(error) if error.may_pass() => {
                let text = format!("its directory is empty, and it waits to find out what belongs there: {error}");
                if backoff.pause() >= QUIET {
                    announce(dir, &text).await?;
                    if std::mem::replace(&mut said, text) != said {
                        warn!("{said}");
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

async fn announce(dir: &Path, text: &str) -> Result<(), IoError> {
    fs::write_atomic(dir.join(RECOVERING_FILE), format!("{text}\n").as_bytes()).await
}

async fn tenant_dirs(dir: &Path) -> Result<Vec<String>, IoError> {
    Ok(fs::read_dir(dir).await?.into_iter().filter(|name| name.parse::<TenantId>().is_ok()).collect())
}

impl Attempt<'_> {
    async fn run(mut self) -> Result<(), RecoveryError> {
        let dir = &self.config.dir;
        let (tenants, mut all) = (self.survey_aloud().await?, Vec::new());
        for name in tenant_dirs(dir).await?.iter().map(String::as_str).chain([attachment::DIR_NAME]) {
            if fs::exists(dir.join(name)).await? {
                fs::remove_dir_all(dir.join(name)).await?;
            }
        }
        for (number, (tenant, newest)) in (1..).zip(&tenants) {
            let text = format!("recovering tenant {number} of {} from {}", tenants.len(), self.bucket.bucket.url());
            info!("{text}");
            announce(dir, &text).await?;
            all.push(self.recover_tenant(*tenant, *newest).await?);
        }
        let state = self.combine(all)?;
        if !tenants.is_empty() {
            self.report.time_us = now_us();
            self.report.losses.iter().for_each(|loss| warn!("{loss}"));
            let json = serde_json::to_vec_pretty(&self.report).expect("a report has only numbers and text");
            fs::write_atomic(dir.join(RECOVERY_FILE), &json).await?;
        }
        Ok(fs::write_atomic(dir.join(JOURNAL_FILE), &encode_journal(&state.records(), 1).0).await?)
    }

    /// Tenants are uploaded one by one, so a deleted one may come back beside a new one that has its name.
    fn combine(&mut self, mut all: Vec<Recovered>) -> Result<State, Invalid> {
        let mut state = State::default();
        all.sort_by_key(|one| match one.records.first() {
            Some(Record::Tenant(tenant)) => Some((tenant.state == TenantState::Deleting, Reverse(tenant.created_at_us))),
            _ => None,
        });
        for Recovered { mut records, restored } in all {
            let Some(Record::Tenant(tenant)) = records.first_mut() else { continue };
            if state.tenant_named(&tenant.name).is_some() {
                let name = format!("{:.38}-deleted-{:.16}", tenant.name, tenant.id.to_string());
                self.report
                    .losses
                    .push(format!("the deletion of an earlier tenant '{}' is lost; it is back as '{name}'", tenant.name));
                tenant.name = name;
            }
            self.report.restored.extend(restored.into_iter().map(|branch| Restored { tenant: tenant.name.clone(), ..branch }));
            state.apply(&records)?;
        }
        Ok(state)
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
        let last_writer = tenants.values().map(|newest| newest.epoch).filter(|epoch| *epoch < ours.epoch).max();
        if let Some(owner) = owners.into_iter().rfind(|owner| Some(owner.epoch) == last_writer) {
            self.heartbeat = bucket.heartbeat(owner).await?;
        }
        self.registered = registered;
        Ok(tenants)
    }

    async fn is_purged(&self, tenant: TenantId) -> Result<bool, MirrorError> {
        let contents = Contents::list(&self.bucket.bucket, tenant).await?;
        Ok(contents.lengths.len() == 1 && contents.newest_metadata().await?.is_some_and(|last| last.records.is_empty()))
    }

    async fn recover_tenant(&mut self, tenant: TenantId, newest: Version) -> Result<Recovered, RecoveryError> {
        let (registers, epoch) = (Registers::new(self.pool, tenant), self.bucket.owner.epoch);
        let novelty = match self.registered.contains(&tenant) {
            _ if newest.epoch >= epoch => Novelty::Old,
            true => Novelty::Listed,
            false => Novelty::New,
        };
        let claiming = Claiming { claimant: Claimant(ironpage_io::random()), novelty, above: newest.generation, copied: None };
        let tenure = match generation::claim(&registers, claiming).await.map_err(MirrorError::from) {
            // The registers of a deleted tenant stay behind when safekeepers are replaced.
            Err(MirrorError::NoQuorum { .. }) if self.is_purged(tenant).await? => return Ok(Recovered::default()),
            tenure => tenure?,
        };
        let (claim, copy) = (tenure.claim(), registers.fetch(&tenure).await?);
        // Only from now on is it certain that nobody deletes what the listing shows.
        let contents = Contents::list(&self.bucket.bucket, tenant).await?;
        let all = [copy, contents.newest_metadata().await?];
        let Some(metadata) = all.into_iter().flatten().max_by_key(|metadata| metadata.version) else {
            let loss = format!("tenant {tenant} is lost: the bucket has objects of it, which stay there, but no intact metadata");
            self.report.losses.extend((!contents.lengths.is_empty()).then_some(loss));
            return Ok(Recovered::default());
        };
        let (version, mut records) = (Version { epoch, generation: claim.generation, sequence: 0 }, Vec::new());
        if let Some(Record::Tenant(record)) = metadata.records.first() {
            let (dir, first_sequence) = (self.config.dir.join(tenant.to_string()), claim.generation.first_sequence());
            let losses = files::lay_down(&contents, &dir, first_sequence).await?;
            let store = StoreConfig { first_sequence, ..self.config.store.clone() };
            let timelines =
                Timelines::open(TimelinesConfig { store, ..self.config.clone() }, self.worker.clone(), Known::Of(tenant)).await?;
            let is_restore = metadata.version.epoch < epoch;
            let safekeepers = &if is_restore { Default::default() } else { self.pool.addresses() };
            let mut rebuild = Rebuild::new(record, &metadata.records, timelines, safekeepers, losses);
            let result = match is_restore {
                true => rebuild.restore(&contents, self.heartbeat.as_ref(), &mut self.report).await,
                false => rebuild.complete().await,
            };
            // Without an attachment, nobody touches the objects of a tenant that is lost as a whole.
            let Some(rebuilt) = rebuild.finish(result, &dir, &mut self.report).await? else { return Ok(Recovered::default()) };
            records = rebuilt;
        }
        attachment::write(&self.config.dir, tenant, Attachment { copied: version, uploaded: version, is_purged: false }).await?;
        Ok(Recovered { records, restored: std::mem::take(&mut self.report.restored) })
    }
}
