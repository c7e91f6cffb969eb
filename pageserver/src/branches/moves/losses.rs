//! Finds out what remains of a branch whose majority is lost: at the surviving safekeepers, here, and in the bucket.

use super::{Branches, assignment_of};
use crate::branches::{BranchError, to_unix_us};
use crate::metadata::{BranchRecord, lacks_majority};
use crate::mirror::contents::Contents;
use crate::mirror::in_parallel;
use crate::receiver::{Event, Source, WalSource};
use crate::timeline::Timeline;
use ironpage_consensus::mover::Answer;
use ironpage_io::time::timeout;
use ironpage_layout::members::{Members, Membership};
use ironpage_layout::wire::member::Report;
use ironpage_layout::{Lsn, NodeId, TenantId, Term};
use ironpage_storage_api::moves::{Loss, Losses};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// Number of branches that are looked at at the same time.
const LOOKS_MAX: usize = 16;
/// How long a survivor may take for the next chunk of WAL.
const CHUNK_MAX: Duration = Duration::from_secs(5);

pub(super) struct Remains {
    /// The safekeeper whose log contains everything that is known of the branch, and what it says about that log.
    pub survivor: Option<(NodeId, Report)>,
    /// The safekeepers that are not lost and may have a copy, and those among them that do not answer.
    pub others: Members,
    pub silent: Members,
    /// The pageserver can ingest committed WAL up to here. In the bucket, that may end within a record.
    pub reachable: Lsn,
    /// Commits up to here are known to have existed.
    pub known: Lsn,
    pub term: Term,
}

impl Branches {
    /// What would remain of each branch that has no majority without the `lost` safekeepers.
    pub async fn losses(&self, lost: Members) -> Result<Losses, BranchError> {
        let (state, losses) = (self.state(), RefCell::new(Vec::new()));
        let is_hit = |branch: &&std::rc::Rc<BranchRecord>| lacks_majority(branch, &lost);
        for tenant in BTreeSet::from_iter(state.branches().filter(is_hit).map(|branch| branch.tenant)) {
            let contents = self.list_bucket(tenant).await?;
            let tenant_name = state.tenant(tenant).map(|tenant| tenant.name.clone()).unwrap_or_default();
            let look = async |branch: &std::rc::Rc<BranchRecord>| {
                let timeline = self.timeline(branch)?;
                let remains = self.remains(branch, &timeline, lost, contents.as_ref()).await?;
                // Only this process may have some of what is reported as kept. A full disk must not prevent the report.
                if remains.survivor.is_none() {
                    let _ = timeline.store().flush().await;
                }
                // The report names the slots that the branch's listing shows.
                let _ = timeline.look_at_slots().await;
                let last_commit = timeline.time_at(timeline.store().last_record_lsn()).await.ok().flatten();
                let kept_lsn = remains.survivor.map_or(remains.reachable, |(_, report)| report.end.lsn);
                losses.borrow_mut().push(Loss {
                    tenant: tenant_name.clone(),
                    name: branch.name.clone(),
                    id: branch.timeline,
                    kept_lsn,
                    last_commit_us: last_commit.map(to_unix_us),
                    known_lsn: remains.known.max(kept_lsn).max(timeline.known_commits()),
                    term: remains.term.0,
                    survivor: remains.survivor.map(|(node, _)| node.0),
                    silent: remains.silent.iter().map(|node| node.0).collect(),
                });
                Ok::<_, BranchError>(())
            };
            in_parallel(state.branches_of(tenant).filter(is_hit), LOOKS_MAX, look).await?;
        }
        let mut branches = losses.into_inner();
        branches.sort_by(|a, b| (&a.tenant, &a.name).cmp(&(&b.tenant, &b.name)));
        Ok(Losses { branches })
    }

    /// `None` without a bucket.
    pub(super) async fn list_bucket(&self, tenant: TenantId) -> Result<Option<Contents<'_>>, BranchError> {
        let Some(config) = &self.timelines().store_config().bucket else { return Ok(None) };
        Contents::list(&config.bucket, tenant).await.map(Some).map_err(|error| BranchError::Unknowable { why: error.to_string() })
    }

    pub(super) async fn remains(
        &self,
        branch: &BranchRecord,
        timeline: &Timeline,
        lost: Members,
        contents: Option<&Contents<'_>>,
    ) -> Result<Remains, BranchError> {
        if let Some(fork) = self.mirrors().fork_of(timeline) {
            return Err(BranchError::Unknowable { why: fork.to_string() });
        }
        let assignment = assignment_of(branch).map_err(|why| BranchError::Unknowable { why })?;
        let is_left = |node: &NodeId| !lost.has(*node) && self.pool().address(*node).is_some();
        let members: Members = assignment.membership.ids().filter(is_left).collect();
        let round = self.announce(branch, Membership::default(), members.to_vec()).await;
        let reports = || members.ids().filter_map(|node| Some((node, round.report(node)?)));
        let ingested = timeline.store().last_record_lsn();
        let committed = reports().map(|(_, report)| report.commit_lsn).fold(ingested, Lsn::max);
        // The pieces are sorted by their beginnings.
        let pieces = contents.map(|contents| contents.wal_of(branch.timeline)).unwrap_or_default();
        let whole: Vec<_> = pieces.iter().filter(|(piece, length)| piece.length() == **length).map(|(piece, _)| piece).collect();
        let reachable = whole.iter().fold(committed, |end, piece| if piece.begin <= end { end.max(piece.end) } else { end });
        let heard = timeline.committed_lsn().max(reachable).max(self.read_by_others(timeline));
        let intact = whole.iter().map(|piece| piece.end).fold(heard, Lsn::max);
        // The name of an object that is cut short still tells how far commits have gone.
        let known = pieces.keys().map(|piece| piece.end).fold(intact, Lsn::max);
        let mut survivor = reports().max_by_key(|(_, report)| report.end).filter(|(_, report)| report.end.lsn >= known);
        if let Some((node, report)) = survivor
            && !self.continues(timeline, (node, report), intact).await?
        {
            survivor = None;
        }
        Ok(Remains {
            survivor,
            others: members.ids().chain(assignment.untold.ids().filter(is_left)).collect(),
            silent: members.ids().filter(|node| round.answers.get(node) == Some(&Answer::Silent)).collect(),
            reachable,
            known,
            term: reports().map(|(_, report)| report.term).fold(timeline.term(), Term::max),
        })
    }

    /// Whether a survivor's log is certain to have the WAL that was committed up to `known`. A survivor that missed an election may
    /// have other bytes at the same positions.
    async fn continues(&self, timeline: &Timeline, (node, report): (NodeId, Report), known: Lsn) -> Result<bool, BranchError> {
        // Each commit position came here together with a term, and the leaders of all later terms have that WAL.
        let heard = if timeline.term() <= report.accepted { timeline.heard().commit_lsn } else { Lsn::INVALID };
        let certain = report.commit_lsn.max(heard);
        if certain >= known {
            return Ok(true);
        }
        self.equals_archive(timeline, (node, report.accepted), certain..known)
            .await
            .map_err(|why| BranchError::Unknowable { why })
    }

    /// Whether the bucket has this WAL, with the same bytes as the safekeeper's log of `term`.
    async fn equals_archive(&self, timeline: &Timeline, (node, term): (NodeId, Term), wal: Range<Lsn>) -> Result<bool, String> {
        let address = self.pool().address(node).ok_or_else(|| format!("safekeeper {node} has left the cluster"))?;
        let opened = Source::open_log_of(term, &address, &timeline.hello(), wal.clone()).await;
        let (mut source, mut archive) = (opened.map_err(|error| error.to_string())?, WalSource::new(timeline, &[], wal.end));
        let mut at = wal.start;
        while at < wal.end {
            let theirs = match timeout(CHUNK_MAX, source.next()).await {
                Ok(Event::Wal { begin, bytes, .. }) if begin == at && bytes.len() as u64 <= wal.end.since(at) => bytes,
                Ok(Event::Ended(why) | Event::Trimmed(why)) => return Err(why),
                _ => return Err(format!("safekeeper {node} does not send its WAL from {at} on")),
            };
            match archive.read_range(at..at + theirs.len() as u64).await {
                Ok(ours) if ours == theirs => at = at + theirs.len() as u64,
                Ok(_) | Err(crate::timeline::TimelineError::WalGone { .. }) => return Ok(false),
                Err(error) => return Err(error.to_string()),
            }
        }
        Ok(true)
    }
}
