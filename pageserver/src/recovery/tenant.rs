//! Recovers one tenant, or finds out what that would lose.

use super::files::{self, Suspicions};
use super::rebuild::{Rebuild, folder_of};
use super::{Attempt, Loss, Outcome, Recovered, RecoveryError, bundles, remove_files};
use crate::metadata::{Record, TenantRecord, lacks_majority};
use crate::mirror::contents::Contents;
use crate::mirror::registers::Registers;
use crate::mirror::{MirrorError, attachment};
use crate::placement::generations;
use crate::planted::planted;
use crate::store::{StoreConfig, StoreError};
use crate::timeline::{Known, TimelineError, Timelines, TimelinesConfig, WaitError};
use ironpage_bucket::generation::{self, Claiming, Novelty};
use ironpage_layout::bucket::{Attachment, Claimant, Generation, Inventory, Item, Version};
use ironpage_layout::{TenantId, TimelineId};
use ironpage_map::PlacementNumber;
use ironpage_storage_api::bucket::{Recovery, Unrecovered};
use std::collections::BTreeMap;

/// So many damaged objects are named. The others are counted for each folder, so that the operator knows what to copy back.
const NAMED_MAX: usize = 10;
const FOLDERS_MAX: usize = 100;

/// What a tenant's recovery starts from.
struct Source<'a> {
    contents: &'a Contents<'a>,
    metadata: Inventory,
    generation: Generation,
    /// Whether a cluster map has placed the tenant here. A failover has no time to compare WAL.
    is_placed: bool,
}

/// The result of one try.
#[derive(Default)]
struct Built {
    recovered: Recovered,
    /// What the operator has to accept.
    losses: Vec<String>,
    lacks_layers: bool,
}

impl Attempt<'_> {
    /// Leaves no file of a tenant that it does not recover. Without an attachment, nobody touches that tenant's objects.
    ///
    /// The lack of a key is never accepted as a loss, because the operator may only have named the wrong key file. A tenant that the
    /// map has placed here fails instead, and is tried again: this machine may get a new key a moment after the others.
    pub async fn recover_tenant(
        &self,
        (tenant, placement): (TenantId, Option<PlacementNumber>),
        newest: Version,
        loss: Loss,
    ) -> Result<Outcome, RecoveryError> {
        let (bucket, mut name) = (&self.bucket.bucket, tenant.to_string());
        bucket.forget_keys(tenant);
        let result = self.try_tenant((tenant, placement), newest, (loss, &mut name)).await;
        if let Err(RecoveryError::Timeline(fork @ TimelineError::TwoHistories { .. })) = &result {
            remove_files(&self.config.dir, tenant).await?;
            return Ok(Err(Unrecovered {
                has_two_histories: true,
                ..Unrecovered::damaged(tenant, name, vec![fork.to_string()])
            }));
        }
        match bucket.lacking_key(tenant).filter(|_| placement.is_none() && !matches!(result, Ok(Ok(_)))) {
            None => result,
            Some(why) => {
                remove_files(&self.config.dir, tenant).await?;
                Ok(Err(Unrecovered { lacks_key: true, ..Unrecovered::damaged(tenant, name, vec![why]) }))
            }
        }
    }

    /// Sets `known_name` if the safekeepers have it.
    async fn try_tenant(
        &self,
        (tenant, placement): (TenantId, Option<PlacementNumber>),
        newest: Version,
        (loss, known_name): (Loss, &mut String),
    ) -> Result<Outcome, RecoveryError> {
        let (registers, epoch) = (Registers::new(self.pool, tenant), self.bucket.owner.epoch);
        let novelty = match self.registered.contains(&tenant) {
            _ if newest.epoch >= epoch => Novelty::Old,
            true => Novelty::Listed,
            false => Novelty::New,
        };
        let ((above, at_most), claimant) = (generations(placement), Claimant(ironpage_io::random()));
        let claiming = Claiming { claimant, novelty, above: above.max(newest.generation), at_most, copied: None };
        let ownership = match generation::claim(&registers, claiming).await.map_err(|it| MirrorError::of_claim(it, placement)) {
            // The registers of a deleted tenant stay behind when safekeepers are replaced.
            Err(MirrorError::NoQuorum { .. }) if self.is_purged(tenant).await? => return Ok(Ok(Recovered::default())),
            ownership => ownership?,
        };
        let (copy, unread) = match registers.fetch(&ownership).await {
            // The bucket usually has metadata that is at least as new.
            Err(error @ MirrorError::DamagedCopies { version, .. }) => (registers.peek().await?.1, Some((version, error))),
            copy => (copy?, None),
        };
        let generation = ownership.claim().generation;
        if let Some(Record::Tenant(record)) = copy.as_ref().and_then(|copy| copy.records.first()) {
            known_name.clone_from(&record.name);
        }
        // Only from now on is it certain that nobody deletes what the listing shows.
        let contents = Contents::list(&self.bucket.bucket, tenant).await?;
        // A tenant that the safekeepers know as deleted needs no key.
        let is_deleted = copy.as_ref().is_some_and(|copy| copy.records.is_empty() && copy.version >= contents.newest_version());
        let all = [copy, if is_deleted { None } else { contents.newest_metadata().await? }];
        let is_expected = self.expected.as_ref().map(|expected| expected.contains(&tenant));
        let has_only = |is_of_kind: fn(&Item) -> bool| contents.lengths.keys().all(is_of_kind);
        let (name, Built { mut recovered, mut losses, .. }) =
            match all.into_iter().flatten().max_by_key(|metadata| metadata.version) {
                Some(metadata) => {
                    let source = Source { contents: &contents, metadata, generation, is_placed: placement.is_some() };
                    match source.metadata.records.first() {
                        Some(Record::Tenant(record)) => {
                            self.bucket.bucket.open_keys(tenant).await?;
                            let mut built = self.best_build(&source, record, loss).await?;
                            let newer = unread.filter(|(version, _)| *version > source.metadata.version);
                            built.losses.extend(newer.map(|(_, error)| with_older_metadata(&error, loss)));
                            (record.name.clone(), built)
                        }
                        _ => (tenant.to_string(), Built::default()),
                    }
                }
                // Layers go up first, and no commit is taken before the rest.
                None if is_expected != Some(true) && has_only(|item| matches!(item, Item::Layer(..))) => {
                    return Ok(Ok(Recovered::default()));
                }
                // The last inventory is all that stays of a deleted tenant.
                None if is_expected == Some(false) && has_only(|item| matches!(item, Item::Inventory(_))) => {
                    (tenant.to_string(), Built { losses: Vec::new(), ..without_metadata(&contents) })
                }
                None => (tenant.to_string(), without_metadata(&contents)),
            };
        losses.extend(self.interrupted_abandon(&recovered.records, loss));
        let report = &mut recovered.report;
        if !losses.is_empty() && loss == Loss::Refused && !planted("loss-accepted-silently") {
            remove_files(&self.config.dir, tenant).await?;
            let reasons = [std::mem::take(&mut report.damage), losses].concat();
            return Ok(Err(Unrecovered::damaged(tenant, name, reasons)));
        }
        report.losses.extend(losses);
        report.damage.extend(bundles::fetch(&contents, &recovered.records, &self.config.dir).await?);
        for text in report.losses.iter_mut().chain(&mut report.damage) {
            *text = format!("tenant '{name}': {text}");
        }
        let version = Version { epoch, generation, sequence: 0 };
        attachment::write(&self.config.dir, tenant, Attachment { copied: version, uploaded: version, is_purged: false }).await?;
        Ok(Ok(recovered))
    }

    /// `safekeeper abandon` counts the pageserver's commits as kept. Until a branch has moved, no other copy of them may exist.
    fn interrupted_abandon(&self, records: &[Record], loss: Loss) -> Option<String> {
        let abandoned = self.pool.roster()?.abandoned;
        let mut names = records.iter().filter_map(|record| match record {
            Record::Branch(branch) if lacks_majority(branch, &abandoned) => Some(&branch.name),
            _ => None,
        });
        let first = names.next()?;
        let more = Some(names.count()).filter(|count| *count > 0).map(|count| format!(" and {count} more")).unwrap_or_default();
        let advice = if loss == Loss::Refused { " (if you have that, stop the pageserver and put it back instead)" } else { "" };
        Some(format!(
            "branch '{first}'{more} may lack commits that `safekeeper abandon` reported as kept, and that only the pageserver's \
             former directory had{advice}"
        ))
    }

    async fn is_purged(&self, tenant: TenantId) -> Result<bool, MirrorError> {
        let contents = Contents::list(&self.bucket.bucket, tenant).await?;
        Ok(contents.lengths.len() == 1 && contents.newest_metadata().await?.is_some_and(|last| last.records.is_empty()))
    }

    /// Tries without any loss first. Begins again whenever a confirmed layer turns out to be lost. Less is lost if a branch may stay
    /// without some layers, so that is also tried for a refusal, which has to say what its acceptance would cost.
    async fn best_build(&self, source: &Source<'_>, record: &TenantRecord, loss: Loss) -> Result<Built, RecoveryError> {
        let (mut suspicions, mut allowed, mut refusal) = (Suspicions::default(), Loss::Refused, None);
        loop {
            remove_files(&self.config.dir, record.id).await?;
            match self.build(source, record, (allowed, &mut suspicions)).await {
                Ok(None) => {}
                Ok(Some(built)) if built.losses.is_empty() || allowed == Loss::Accepted || !built.lacks_layers => {
                    return Ok(built);
                }
                Ok(built) => (allowed, refusal) = (Loss::Accepted, built.filter(|_| loss == Loss::Refused)),
                Err(RecoveryError::Timeline(error)) if is_lasting(&error) && loss == Loss::Refused => {
                    return Ok(refusal.unwrap_or(Built { losses: vec![error.to_string()], ..Built::default() }));
                }
                Err(error) => return refusal.ok_or(error),
            }
        }
    }

    /// Returns `None` after it has added to the suspicions.
    async fn build(
        &self,
        source: &Source<'_>,
        record: &TenantRecord,
        (loss, suspicions): (Loss, &mut Suspicions),
    ) -> Result<Option<Built>, RecoveryError> {
        let Source { contents, metadata, generation, is_placed } = source;
        let (dir, first_sequence) = (self.config.dir.join(record.id.to_string()), generation.first_sequence());
        let findings = files::lay_down(contents, &metadata.records, (&dir, first_sequence), (loss, suspicions)).await?;
        let config =
            TimelinesConfig { store: StoreConfig { first_sequence, ..self.config.store.clone() }, ..self.config.clone() };
        let timelines = Timelines::open(config, self.worker.clone(), Known::Of(record.id)).await?;
        let (mut rebuild, mut report) =
            (Rebuild::new(record, &metadata.records, contents, findings, timelines), Recovery::default());
        let result = match (rebuild.avoid_lost_layers(suspicions).await, metadata.version) {
            (Err(error), _) => Err(error),
            (_, old) if old.epoch < self.bucket.owner.epoch => {
                rebuild.restore(old, self.heartbeats.get(&old.epoch), &mut report).await
            }
            _ => {
                let checked = if *is_placed { Ok(()) } else { Box::pin(rebuild.refuse_forks(self.pool)).await };
                if checked.is_ok() { rebuild.complete(&self.pool.addresses()).await } else { checked }
            }
        };
        let is_setback =
            result.as_ref().err().and_then(owner_of_lost_layer).is_some_and(|owner| suspicions.raise(owner, rebuild.reader));
        let records = match rebuild.finish(result, &dir).await {
            Err(_) if is_setback => return Ok(None),
            records => records?,
        };
        let Rebuild { mut findings, losses, notes, .. } = rebuild;
        report.losses = notes;
        let is_unread = |item: &&Item| matches!(item, Item::Metadata(version) if *version > metadata.version);
        findings.damage.extend(contents.lengths.keys().filter(is_unread));
        report.damage = named(contents, findings.damage);
        report.damage.extend(
            self.missing_inventory(contents, metadata.version)
                .map(|item| format!("{}, so the last changes to branches and settings may be undone", fault_of(contents, item))),
        );
        if contents.inventories().next().is_none() && (records.len() > 1 || !losses.is_empty()) {
            report.damage.push(no_inventory(contents));
        } else if !findings.has_complete_inventory && !losses.is_empty() {
            // An earlier inventory that was removed leaves no trace, and may be all that is needed.
            report.damage.push(format!("{} has no tenant manifest whose objects are all intact", inventories_of(contents)));
        }
        Ok(Some(Built { recovered: Recovered { records, report }, losses, lacks_layers: findings.lacks_layers }))
    }

    /// The inventory that the last heartbeat names, if it is absent and newer than the metadata that is `used`.
    fn missing_inventory(&self, contents: &Contents<'_>, used: Version) -> Option<Item> {
        let heard = self.heartbeats.get(&used.epoch)?.inventories.iter().find(|it| it.tenant == contents.tenant)?;
        let version = Version { epoch: used.epoch, generation: heard.generation, sequence: heard.sequence };
        Some(Item::Inventory(version)).filter(|item| version > used && !contents.lengths.contains_key(item))
    }
}

fn with_older_metadata(cause: &MirrorError, loss: Loss) -> String {
    let what = "branches that were created, restored or first started after its last upload may be lost, with their commits";
    match loss {
        Loss::Refused => format!("{what}, because {cause}"),
        Loss::Accepted => what.into(),
    }
}

fn without_metadata(contents: &Contents<'_>) -> Built {
    let items = contents.lengths.keys().copied().filter(|item| matches!(item, Item::Inventory(_) | Item::Metadata(_)));
    let damage = Some(named(contents, items)).filter(|named| !named.is_empty()).unwrap_or_else(|| vec![no_inventory(contents)]);
    let losses = vec!["all branches are lost, because no intact metadata is left".into()];
    let report = Recovery { damage, ..Recovery::default() };
    Built { recovered: Recovered { records: Vec::new(), report }, losses, lacks_layers: false }
}

fn no_inventory(contents: &Contents<'_>) -> String {
    format!("{} is empty", inventories_of(contents))
}

fn inventories_of(contents: &Contents<'_>) -> String {
    format!("{}/tenants/{}/inventories/", contents.bucket.url().trim_end_matches('/'), contents.tenant)
}

fn named(contents: &Contents<'_>, items: impl IntoIterator<Item = Item>) -> Vec<String> {
    let mut items = items.into_iter();
    let mut named: Vec<String> = items.by_ref().take(NAMED_MAX).map(|item| fault_of(contents, item)).collect();
    let mut folders = BTreeMap::<String, usize>::new();
    for key in items.map(|item| item.key(contents.tenant)) {
        *folders.entry(key.rsplit_once('/').map_or(key.as_str(), |(folder, _)| folder).into()).or_default() += 1;
    }
    let (url, mut folders) = (contents.bucket.url().trim_end_matches('/'), folders.into_iter());
    let counted = |(folder, count)| format!("{url}/{folder}/ has more missing or damaged objects ({count})");
    named.extend(folders.by_ref().take(FOLDERS_MAX).map(counted));
    named.extend(Some(folders.len()).filter(|more| *more > 0).map(|more| format!("so have other folders ({more})")));
    named
}

/// The WAL of a gap within a segment may have been in any number of objects, so their names are not known. A restore also knows of
/// commits from manifests and later WAL, so absent WAL may never have had an object.
fn fault_of(contents: &Contents<'_>, item: Item) -> String {
    match item {
        Item::Wal(id, gap) if !contents.lengths.contains_key(&item) => {
            let (folder, segment) = (folder_of(contents, id), gap.begin.segment_file_name());
            let what = match gap.is_segment() {
                true => contents.fault_of(item),
                false => format!("{folder}wal/ is missing the WAL from {} to {} (objects {segment}*)", gap.begin, gap.end),
            };
            format!("{what}: either the bucket has lost that WAL, or it was never uploaded")
        }
        _ => contents.fault_of(item),
    }
}

fn owner_of_lost_layer(error: &TimelineError) -> Option<TimelineId> {
    let StoreError::LostLayer { path, .. } = error.of_store()? else { return None };
    path.ancestors().nth(2)?.file_name()?.to_str()?.parse().ok()
}

/// Whether the error comes from what the bucket has of this tenant, so that the others should not wait for it.
fn is_lasting(error: &TimelineError) -> bool {
    use StoreError::{Collected, Layer, LostLayer, NoAncestor};
    matches!(
        error,
        TimelineError::Damaged { .. } | TimelineError::OutOfRange { .. } | TimelineError::Wait(WaitError::Deleted { .. })
    ) || matches!(error.of_store(), Some(Collected { .. } | Layer { .. } | LostLayer { .. } | NoAncestor { .. }))
}
