//! Looks at the disks in every round of upkeep, evicts layers, and sets the limit on writes.

use super::eviction::{Census, Demand};
use super::limit::{self, Backlog};
use super::{Limit, default_reserve, evicts, reserve};
use crate::branches::Branches;
use crate::metadata::{BranchRecord, BranchState};
use crate::mirror::BucketConfig;
use crate::receiver::administer;
use ironpage_daemon::cli::Address;
use ironpage_daemon::problems::Ongoing;
use ironpage_daemon::{info, warn};
use ironpage_io::fs::{self, Space};
use ironpage_io::futures::{race, try_join_all};
use ironpage_io::time::{Instant, now, sleep};
use ironpage_layout::members::{Members, Membership};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{DISK_FREE_BYTES, DISK_TOTAL_BYTES, Status, StatusReply, Trouble};
use ironpage_layout::{Lsn, NodeId, TenantId, Term, TimelineId};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::time::Duration;

/// Eviction keeps so many times the reserve free.
const WATERMARK_RESERVES: u64 = 2;
/// While there is plenty of room, the layers are counted only every so many rounds.
const CENSUS_ROUNDS: u64 = 30;
/// A speed is the average of about so many rounds.
const SPEED_ROUNDS: u64 = 4;
/// The limit shows in the status for so many rounds after writers last reached it.
const TROUBLE_ROUNDS: u64 = 5;
const ANSWER_MAX: Duration = Duration::from_secs(2);

struct Watch<'a> {
    branches: &'a Branches,
    bucket: &'a BucketConfig,
    /// The safekeeper whose disk decides about a quorum.
    safekeeper: &'a Cell<Option<(NodeId, Space)>>,
    rounds: u64,
    holdup_since: Option<Instant>,
    /// Each timeline's end of WAL at `looked_at`, and its speed in bytes per second.
    writers: BTreeMap<(TenantId, TimelineId), (Lsn, u64)>,
    looked_at: Instant,
    low_disk: Option<Ongoing>,
    /// With the last round in which writers reached the limit.
    limited: Option<(Ongoing, u64)>,
}

/// Runs for ever, unless the bucket is on the pageserver's disk.
pub async fn keep_room(branches: Branches) {
    let (config, safekeeper) = (branches.timelines().store_config(), Cell::new(None));
    let Some(bucket) = &config.bucket else { return };
    if !evicts(config) {
        // Layers are missing there only after a recovery, and come back as they are read.
        loop {
            let spare = |space: Space| space.free_bytes.saturating_sub(WATERMARK_RESERVES * reserve(config, space));
            branches.timelines().caches().downloads.begin_round(own_space(&branches).await.map_or(u64::MAX, spare));
            sleep(config.upkeep_period).await;
        }
    }
    let mut watch = Watch {
        branches: &branches,
        bucket,
        safekeeper: &safekeeper,
        rounds: 0,
        holdup_since: None,
        writers: BTreeMap::new(),
        looked_at: now(),
        low_disk: None,
        limited: None,
    };
    let rounds = async {
        loop {
            watch.round().await;
            sleep(config.upkeep_period).await;
        }
    };
    // A safekeeper that does not answer must not delay eviction.
    let questions = async {
        loop {
            if !bucket.safekeepers_share_disk {
                safekeeper.set(disk_of_quorum(&branches).await.or(safekeeper.get()));
            }
            sleep(config.upkeep_period).await;
        }
    };
    race(rounds, questions).await;
}

impl Watch<'_> {
    async fn round(&mut self) {
        let branches = self.branches;
        let space = own_space(branches).await.unwrap_or(Space { free_bytes: i64::MAX as u64, total_bytes: 0 });
        let reserve = reserve(branches.timelines().store_config(), space);
        // Memory layers will be on the disk soon.
        let memory_bytes = branches.timelines().all().iter().map(|timeline| timeline.store().memory_bytes() as u64).sum();
        let watermark = reserve.saturating_mul(WATERMARK_RESERVES).saturating_add(memory_bytes);
        let free_bytes = space.free_bytes + self.evict((space.free_bytes as i64).saturating_sub_unsigned(watermark)).await;
        self.note_low_disk(free_bytes < reserve);

        let (backlog, free_bytes) = (self.backlog(), free_bytes + branches.room().evictable_bytes());
        // Writers never take half of the reserve. If other files have, only ingest has to wait, and the safekeepers keep the WAL.
        let own = (self.bucket.safekeepers_share_disk || free_bytes >= reserve / 2)
            .then(|| (limit::room(free_bytes.saturating_sub(memory_bytes), reserve, backlog), "the pageserver".to_string()));
        // The writers of all pageservers fill the same safekeepers.
        let owners = branches.placements().map_or(0, |placements| placements.other_owners().len()) as u64 + 1;
        let of_quorum = self.safekeeper.get().map(|(node, space)| {
            (limit::room(space.free_bytes, default_reserve(space), backlog) / owners, format!("safekeeper {node}"))
        });
        let speeds = self.measure_speeds();
        self.set_limit(own.into_iter().chain(of_quorum).min().and_then(|(room, owner)| {
            let why = format!("the disk of {owner} has only {} MB left for data that waits for the bucket", room / 1_000_000);
            Some(Limit { bytes_per_s: limit::bytes_per_s(room, backlog)?, why, speed: speeds.values().sum(), speeds })
        }));
        self.rounds += 1;
    }

    /// `spare_bytes` are the free bytes beyond the watermark. Returns the bytes that it has freed.
    async fn evict(&self, mut spare_bytes: i64) -> u64 {
        let (branches, downloads) = (self.branches, &self.branches.timelines().caches().downloads);
        let (bytes_max, download_bytes) = (branches.timelines().store_config().layer_bytes_max, downloads.refused_bytes());
        let is_tight = bytes_max.is_some() || spare_bytes < download_bytes as i64 || branches.room().limit.borrow().is_some();
        let mut freed = 0;
        if is_tight || self.rounds.is_multiple_of(CENSUS_ROUNDS) {
            let census = Census::take(branches).await;
            spare_bytes = bytes_max.map_or(spare_bytes, |max| spare_bytes.min(max as i64 - census.local_bytes as i64));
            let evictable_bytes = census.evictable_bytes();
            freed = census.evict(branches, Demand { spare_bytes, download_bytes, round: downloads.round() }).await;
            branches.room().evictable_bytes.set(evictable_bytes - freed);
        }
        downloads.begin_round(freed.saturating_add_signed(spare_bytes));
        freed
    }

    fn backlog(&mut self) -> Backlog {
        let (branches, mirrors) = (self.branches, self.branches.mirrors());
        let is_held_up = branches.state().tenants().any(|tenant| mirrors.holdup(tenant.id).is_some());
        self.holdup_since = is_held_up.then(|| self.holdup_since.unwrap_or_else(now));
        Backlog {
            wal_bytes: mirrors.untrimmable_bytes(branches),
            holdup: self.holdup_since.map(|since| since.elapsed()),
            grace: self.bucket.grace,
        }
    }

    /// The speeds of the timelines that write.
    fn measure_speeds(&mut self) -> BTreeMap<(TenantId, TimelineId), u64> {
        let (before, seconds) = (std::mem::take(&mut self.writers), self.looked_at.elapsed().as_secs_f64().max(0.001));
        for timeline in self.branches.timelines().all() {
            let (key, end) = ((timeline.tenant(), timeline.id()), timeline.committed_lsn());
            let average = |(start, speed): &(Lsn, u64)| {
                ((end.since(*start) as f64 / seconds) as u64 + speed * (SPEED_ROUNDS - 1)) / SPEED_ROUNDS
            };
            self.writers.insert(key, (end, before.get(&key).map_or(0, average)));
        }
        self.looked_at = now();
        self.writers.iter().filter(|(_, (_, speed))| *speed > 0).map(|(key, (_, speed))| (*key, *speed)).collect()
    }

    fn note_low_disk(&mut self, is_low: bool) {
        if is_low && self.low_disk.is_none() {
            warn!(
                "the disk of {} is running low, and has no more layers that the bucket has confirmed",
                self.branches.dir().display()
            );
            self.low_disk = Some(self.branches.troubles().begin(Trouble::NOTHING_TO_EVICT));
        } else if !is_low && self.low_disk.take().is_some() {
            info!("the disk has enough free space again");
        }
    }

    fn set_limit(&mut self, limit: Option<Limit>) {
        self.branches.room().limit.replace(limit);
        match (self.branches.room().notice(), &mut self.limited) {
            (Some(_), Some((_, round))) => *round = self.rounds,
            (Some(notice), None) => {
                warn!("{notice}");
                self.limited = Some((self.branches.troubles().begin(Trouble::WRITES_LIMITED), self.rounds));
            }
            (None, Some((_, round))) if *round + TROUBLE_ROUNDS <= self.rounds => {
                info!("writers are no longer slowed down for the bucket");
                self.limited = None;
            }
            (None, _) => {}
        }
    }
}

/// `None` if the disk does not say.
async fn own_space(branches: &Branches) -> Option<Space> {
    fs::space(branches.dir()).await.ok().filter(|space| space.total_bytes > 0)
}

/// The fullest disk that the quorum of some branch needs. One full safekeeper stops no commit, so it slows down none either.
async fn disk_of_quorum(branches: &Branches) -> Option<(NodeId, Space)> {
    let safekeepers = branches.pool().addresses();
    let Ok(answers) = try_join_all(safekeepers.iter().map(async |address| Ok::<_, Infallible>(disk_of(address).await))).await;
    let mut disks: Vec<_> = answers.into_iter().flatten().collect();
    disks.sort_by_key(|(_, space)| std::cmp::Reverse(space.free_bytes));
    let state = branches.state();
    let memberships =
        state.branches().filter(|branch| branch.state == BranchState::Active).filter_map(|branch| membership_of(branch));
    let of_branches = branches.pool().roster().and_then(|_| limiting_disk(&disks, memberships));
    of_branches.or(disks.get(safekeepers.len() / 2).copied())
}

fn membership_of(branch: &BranchRecord) -> Option<Membership> {
    match &branch.assignment {
        Some(assignment) => Some(assignment.membership),
        None => Members::try_from_iter(branch.safekeepers.iter().copied()).map(Membership::first),
    }
}

/// Each membership commits on the quorum that has the most free space. Returns the fullest disk of these quorums.
fn limiting_disk(disks: &[(NodeId, Space)], memberships: impl Iterator<Item = Membership>) -> Option<(NodeId, Space)> {
    let disk = |node| disks.iter().find(|(owner, _)| *owner == node).copied();
    let limits = memberships.filter_map(|membership| membership.reached(|node| Some((disk(node)?.1.free_bytes, node))));
    disk(limits.min()?.1)
}

async fn disk_of(address: &Address) -> Option<(NodeId, Space)> {
    let asked = administer(address, TenantId::default(), ANSWER_MAX, async |reader, writer| {
        writer.send(Kind::Status, 1, Term(0), |out| Status::WITHOUT_TIMELINES.encode(out)).await?;
        let reply = StatusReply::decode(reader.expect(&[Kind::StatusReply], "StatusReply").await?.payload);
        reply.map_err(|error| reader.malformed(error))
    });
    let (node, reply) = asked.await.ok()?;
    let counter = |wanted| reply.counters.iter().find(|(name, _)| name == wanted).map(|(_, value)| *value);
    Some((
        node,
        Space { free_bytes: counter(DISK_FREE_BYTES)?, total_bytes: counter(DISK_TOTAL_BYTES).filter(|bytes| *bytes > 0)? },
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_full_disks_of_five_slow_writers_only_if_one_branch_has_both() {
        let disks = [10, 20, 500, 600, 700].map(|free_bytes| Space { free_bytes, total_bytes: 1000 });
        let disks: Vec<_> = (1..).map(NodeId).zip(disks).collect();
        let limit = |sets: &[[u64; 3]]| {
            let memberships = sets.iter().map(|set| Membership::first(set.map(NodeId).into_iter().collect()));
            limiting_disk(&disks, memberships).map(|(node, _)| node.0)
        };
        assert_eq!(
            [limit(&[[1, 3, 4], [2, 4, 5]]), limit(&[[3, 4, 5], [1, 2, 5]]), limit(&[[1, 8, 9]])],
            [Some(3), Some(2), None]
        );
    }
}
