//! Brings a tenant back from the bucket alone. Each timeline becomes an archive that ends where its WAL in the bucket does, and a
//! new timeline continues it under the branch's name. So nothing that the old cluster still writes can ever be picked up.

use super::rebuild::Rebuild;
use crate::branches::{micros, now_us, random_id, to_unix_us};
use crate::metadata::{BranchKind, BranchRecord, BranchState, Former, MAX_FORMERS, Replacement, archived};
use crate::timeline::{At, Keepers, NewBranch, Timeline, TimelineError};
use ironpage_bucket::owner::{Head, Heartbeat};
use ironpage_layout::bucket::{Item, Version};
use ironpage_layout::{Lsn, TimelineId};
use ironpage_storage_api::bucket::{Recovery, Restored};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

impl Rebuild<'_> {
    /// `version` is that of the metadata. Commits that the old cluster had not uploaded yet go only into the report.
    pub async fn restore(
        &mut self,
        version: Version,
        heartbeat: Option<&Heartbeat>,
        report: &mut Recovery,
    ) -> Result<(), TimelineError> {
        self.find_forgotten_branches(version);
        let heads = heartbeat.iter().flat_map(|last| &last.heads).filter(|head| head.tenant == self.tenant.id);
        for Head { timeline, lsn, .. } in heads.filter(|head| self.branches.iter().all(|branch| branch.timeline != head.timeline))
        {
            self.notes.push(format!("timeline {timeline} had commits up to {lsn}, but is not in the last metadata. Its branch was just created or deleted"));
        }
        // Snapshots belong to endpoints, which are gone.
        self.branches.retain(|branch| branch.kind != BranchKind::Snapshot);
        let ends = self.replay_all().await?;
        let (mut successors, mut shortened) = (BTreeMap::new(), Vec::new());
        for branch in self.branches.clone().iter().filter(|branch| is_in_use(branch)) {
            let Some((from, lsn)) = ends.get(&branch.timeline).filter(|(from, lsn)| *lsn >= from.first_readable_lsn()) else {
                self.report_lost(branch);
                continue;
            };
            let (successor, last_commit_us) = self.succeed(branch, from, *lsn).await?;
            let heard = heartbeat.iter().flat_map(|last| &last.heads).find(|head| head.timeline == branch.timeline);
            let id = branch.timeline;
            let [committed, confirmed] = [&self.findings.committed, &self.findings.wal_confirmed].map(|it| it.get(&id).copied());
            let known = self.contents.wal_of(id).into_keys().map(|piece| piece.end).chain(heard.map(|head| head.lsn));
            let (tenant, lsn) = (self.tenant.name.clone(), successor.start_lsn);
            let known_lsn = known.chain(committed).chain(confirmed).fold(branch.start_lsn.max(lsn), Lsn::max);
            // Uploads overtake each other. So after a crash, a gap is only damage if the store is known to have taken that WAL, as
            // it has for an object that is cut short. Without a heartbeat, no crash is known.
            let cut = self.contents.wal_of(id).into_iter().filter(|(piece, length)| piece.length() != *length);
            let stored = cut.map(|(piece, _)| piece.end).chain(confirmed).chain(heard.map(|head| head.stored_lsn)).max();
            let uploaded = if heartbeat.is_none_or(|last| last.is_last) { known_lsn } else { stored.unwrap_or_default() };
            if from.id() == id {
                self.note_missing_wal(id, lsn, uploaded);
            }
            if known_lsn > lsn {
                shortened.push(format!("branch '{}' ends at {lsn}, and loses its commits up to {known_lsn}", branch.name));
            }
            let was_followed = branch.kind == BranchKind::Follow;
            report.restored.push(Restored { tenant, branch: branch.name.clone(), lsn, last_commit_us, known_lsn, was_followed });
            successors.insert(branch.timeline, successor);
        }
        if !self.findings.damage.is_empty() || !self.findings.has_inventory || !self.cut.is_empty() {
            self.losses.extend(shortened);
        }
        let expires_at_us = now_us().saturating_add(micros(self.tenant.history()));
        for branch in &mut self.branches {
            (branch.safekeepers, branch.assignment) = (Vec::new(), None);
            if is_in_use(branch) {
                *branch = archived(branch, expires_at_us);
            }
        }
        let parent_of = |branch: &BranchRecord| Some(successors.get(&branch.parent?)?.timeline);
        self.branches.extend(successors.values().map(|branch| BranchRecord { parent: parent_of(branch), ..branch.clone() }));
        Ok(())
    }

    /// The objects of a timeline that the metadata lacks would be deleted. That is wrong if newer metadata had it.
    fn find_forgotten_branches(&mut self, version: Version) {
        let is_newer_lost =
            self.contents.lengths.keys().any(|item| matches!(item, Item::Inventory(it) | Item::Metadata(it) if *it > version));
        let written = self.contents.lengths.keys().filter_map(|item| if let Item::Wal(id, _) = item { Some(*id) } else { None });
        for id in written.collect::<BTreeSet<_>>().into_iter().filter(|id| self.branches.iter().all(|it| it.timeline != *id)) {
            if is_newer_lost || self.contents.manifests_of(id).any(|manifest| manifest > version) {
                self.losses.push(format!("timeline {id} has commits, but no intact metadata has its branch"));
            }
        }
    }

    /// Replays all archived WAL. Returns the timeline and the LSN from which each branch continues. For a branch that began after
    /// the last archived WAL of its ancestor, that is the end of the ancestor.
    async fn replay_all(&mut self) -> Result<BTreeMap<TimelineId, (Rc<Timeline>, Lsn)>, TimelineError> {
        let (missing, mut ends) = (self.missing(), BTreeMap::<_, (Rc<Timeline>, Lsn)>::new());
        for branch in self.branches.clone() {
            let id = branch.timeline;
            let is_there = !missing.contains(&id) || self.make(&branch).await?;
            // An archive of an earlier restore gets only the WAL that its readers need. Its old cluster may have added more.
            let archived = self.contents.wal_of(id).into_keys().map(|piece| piece.end).max().filter(|_| is_in_use(&branch));
            // No record has to end where a segment does, so that would be mistaken for damage.
            let archived = archived.map(|end| if end == end.segment_start() { end + 1 } else { end });
            let end = match self.get(id) {
                Some(timeline) => Some((timeline.clone(), self.replay(&timeline, archived.unwrap_or_default()).await?)),
                None if is_there => continue,
                None => None,
            };
            let end = end.filter(|(_, lsn)| lsn.is_valid()).or_else(|| {
                self.lost.insert(id);
                let (from, lsn) =
                    ends.get(&branch.ancestor?).filter(|(from, _)| !from.is_deleted() && !self.dropped.contains(&id))?;
                let lsn = if Some(from.id()) == branch.ancestor { self.end_of(from) } else { *lsn };
                Some((from.clone(), lsn.min(branch.mark?)))
            });
            ends.extend(end.map(|end| (id, end)));
        }
        Ok(ends)
    }

    /// Makes the timeline that continues a branch. Also returns the time of its last commit.
    pub async fn succeed(
        &mut self,
        branch: &BranchRecord,
        from: &Rc<Timeline>,
        lsn: Lsn,
    ) -> Result<(BranchRecord, Option<i64>), TimelineError> {
        self.reader = branch.timeline;
        let nobody = Keepers::default();
        let point = match lsn == from.store().last_record_lsn() {
            true => self.timelines.branch_point(from, nobody, At::Head).await?,
            false => from.last_mark(lsn).await?,
        };
        let new = NewBranch { timeline: TimelineId(random_id()), name: branch.name.clone() };
        let timeline = self.timelines.branch(from, &[], new, &point).await?;
        let last_commit_us = timeline.time_at(point.lsn).await?.map(to_unix_us);
        let mut formers = branch.formers.clone();
        let until_us = [formers.last().map(|last| last.until_us), last_commit_us].into_iter().flatten().fold(now_us(), i64::max);
        formers.extend((formers.len() < MAX_FORMERS).then_some(Former {
            timeline: branch.timeline,
            until_us,
            by: Replacement::Restore,
        }));
        let record = BranchRecord {
            timeline: timeline.id(),
            kind: if branch.kind == BranchKind::Backup { BranchKind::Backup } else { BranchKind::Branch },
            ancestor: Some(point.ancestor),
            mark: Some(point.mark),
            start_lsn: point.lsn,
            readable_lsn: point.lsn,
            prev_record_lsn: point.prev_record_lsn,
            safekeepers: Vec::new(),
            assignment: None,
            formers,
            ..branch.clone()
        };
        Ok((record, last_commit_us))
    }
}

fn is_in_use(branch: &BranchRecord) -> bool {
    branch.state == BranchState::Active && branch.kind != BranchKind::Archive
}
