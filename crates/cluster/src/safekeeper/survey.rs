//! Which safekeepers work, which branches they have, and so how many more failures each branch survives.

use crate::catalogue;
use crate::cluster::Cluster;
use crate::daemons::{self, Daemon, State};
use crate::error::Result;
use ironpage_agent::machine::copies::LISTED_TIMELINES_MAX;
use ironpage_agent::machine::quorum;
use ironpage_endpoint::api::{Branch, Kind, Member};
use ironpage_layout::TimelineId;
use ironpage_layout::wire::admin::{StatusReply, TimelineStatus, Trouble};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// How long a busy safekeeper may take to answer before a change counts it as down.
const PATIENCE: Duration = Duration::from_secs(5);

#[derive(Clone, Default)]
pub struct Survey {
    /// The branches that safekeepers keep.
    pub branches: Vec<Branch>,
    /// For each safekeeper that answers: its timelines, and whether it can store more of each.
    answers: BTreeMap<Member, BTreeMap<TimelineId, bool>>,
    /// The branches that moved or were deleted while the safekeepers were asked.
    changed: BTreeSet<TimelineId>,
    /// The copies that a running safekeeper refuses because of their files.
    damaged: BTreeSet<(Member, TimelineId)>,
    /// The safekeepers whose directories are not lost.
    survivors: BTreeSet<Member>,
}

/// The timelines that a safekeeper cannot use because of their files. If its whole disk is full or fails, that says more.
pub fn damaged_copies(reply: &StatusReply) -> impl Iterator<Item = &TimelineStatus> {
    let disk_works =
        reply.troubles.iter().all(|trouble| ["disk has lost WAL", Trouble::UNREPAIRED].contains(&trouble.what.as_str()));
    reply.timelines.iter().filter(move |timeline| disk_works && !timeline.stopped.is_empty())
}

/// The safekeepers of the list whose directories are not lost.
pub fn survivors(cluster: &Cluster) -> BTreeSet<Member> {
    daemons::safekeepers(cluster).iter().filter(|daemon| daemon.fault().is_none()).map(|daemon| daemon.id).collect()
}

/// Whether safekeepers keep the branch.
pub fn is_written(branch: &Branch) -> bool {
    !branch.safekeepers.is_empty() && branch.kind != Kind::Archive
}

impl Survey {
    pub fn take(cluster: &Cluster) -> Result<Survey> {
        let branches = catalogue::branches(cluster)?;
        let safekeepers: Vec<Daemon> = daemons::safekeepers(cluster).into_iter().filter(|it| it.fault().is_none()).collect();
        let states = daemons::states(&safekeepers, PATIENCE)?;
        Ok(Survey::new(cluster, &branches, states.iter().filter_map(State::reply)))
    }

    /// The `branches` must have been listed before the safekeepers gave their `replies`.
    pub fn new<'a>(cluster: &Cluster, branches: &[Branch], replies: impl Iterator<Item = &'a StatusReply> + Clone) -> Survey {
        let timelines = |reply: &StatusReply| reply.timelines.iter().map(|it| (it.timeline, it.stopped.is_empty())).collect();
        let mut survey = Survey {
            branches: branches.iter().filter(|branch| is_written(branch)).cloned().collect(),
            damaged: replies.clone().flat_map(|reply| damaged_copies(reply).map(|it| (reply.node.0, it.timeline))).collect(),
            survivors: survivors(cluster),
            answers: replies.map(|reply| (reply.node.0, timelines(reply))).collect(),
            changed: BTreeSet::new(),
        };
        // A safekeeper may have deleted its copy because it was told to. Then the branch has changed since it was listed.
        if survey.answers.keys().any(|id| survey.missing_at(*id).next().is_some())
            && let Ok(later) = catalogue::branches(cluster)
        {
            let later: BTreeMap<_, _> = later.iter().map(|branch| (branch.id, branch.safekeepers_revision)).collect();
            let changed = survey.branches.iter().filter(|branch| later.get(&branch.id) != Some(&branch.safekeepers_revision));
            survey.changed = changed.map(|branch| branch.id).collect();
        }
        survey
    }

    /// Notes that a safekeeper has the timeline, but stores no more of it.
    pub fn discount(&mut self, id: Member, timeline: TimelineId) {
        self.answers.entry(id).or_default().insert(timeline, false);
    }

    pub fn answers(&self, id: Member) -> bool {
        self.answers.contains_key(&id)
    }

    /// Whether the safekeeper can store more of the branch. `None` if it does not have the branch.
    fn state(&self, timelines: &BTreeMap<TimelineId, bool>, branch: &Branch) -> Option<bool> {
        let is_unknown = timelines.len() >= LISTED_TIMELINES_MAX || self.changed.contains(&branch.id);
        timelines.get(&branch.id).copied().or(is_unknown.then_some(true))
    }

    /// Whether the safekeeper runs and has the branch, even if its disk is full.
    pub fn has(&self, id: Member, branch: &Branch) -> bool {
        self.answers.get(&id).and_then(|timelines| self.state(timelines, branch)).is_some()
    }

    /// The same, unless the safekeeper refuses its copy because of damage.
    pub fn has_usable(&self, id: Member, branch: &Branch) -> bool {
        self.has(id, branch) && !self.damaged.contains(&(id, branch.id))
    }

    /// The branches of which a running safekeeper is a member, and that it does not have.
    pub fn missing_at(&self, id: Member) -> impl Iterator<Item = &Branch> {
        self.branches.iter().filter(move |branch| self.answers(id) && branch.safekeepers.contains(&id) && !self.has(id, branch))
    }

    /// The running safekeepers whose copy of the branch is damaged or missing, if no majority is left without them. A replacement
    /// cannot work then, because it needs a majority.
    pub fn without_good_majority(&self, branch: &Branch) -> Option<Vec<Member>> {
        let is_bad = |id| self.damaged.contains(&(id, branch.id)) || (self.answers(id) && !self.has(id, branch));
        let bad: Vec<_> = branch.safekeepers.iter().copied().filter(|id| is_bad(*id)).collect();
        let spare = quorum::spare(&branch.safekeepers, |id| self.survivors.contains(&id) && !is_bad(id));
        (spare < 0 && !bad.is_empty()).then_some(bad)
    }

    /// How many more safekeepers may fail before commits stop. Negative if they have stopped, and `None` if no safekeeper keeps
    /// the branch.
    pub fn failures_survived(&self, branch: &Branch) -> Option<i64> {
        let works = |id| self.answers.get(&id).and_then(|timelines| self.state(timelines, branch)) == Some(true);
        quorum::spare_of(branch, works).filter(|_| is_written(branch))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branch::sample::sample;

    #[test]
    fn a_joint_membership_tolerates_as_many_failures_as_its_weaker_set() {
        let mut branch = sample(1, "dev", None, None);
        let has = |works| BTreeMap::from([(branch.id, works)]);
        // Safekeeper 4 has a full disk, 5 has lost the branch, and 6 is down.
        let answers = BTreeMap::from([(1, has(true)), (2, has(true)), (3, has(true)), (4, has(false)), (5, BTreeMap::new())]);
        let survey = Survey { answers, ..Survey::default() };
        let cases: [(&[Member], &[Member], _); 6] = [
            (&[], &[], None),
            (&[1, 2, 3], &[], Some(1)),
            (&[1, 2, 3], &[1, 2, 4], Some(0)),
            (&[1, 2, 5], &[1, 2, 3], Some(0)),
            (&[1, 2, 3, 4, 6], &[], Some(0)),
            (&[1, 5, 6], &[], Some(-1)),
        ];
        for (members, next, expected) in cases {
            (branch.safekeepers, branch.next_safekeepers) = (members.to_vec(), next.to_vec());
            assert_eq!(survey.failures_survived(&branch), expected, "{members:?} and {next:?}");
        }
    }
}
