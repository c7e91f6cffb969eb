//! Finds the branches and registers whose majority of safekeepers is lost, and says what to do about lost safekeepers.

use super::disk::replace_command;
use super::survey::{Survey, is_written, survivors};
use crate::cluster::Cluster;
use crate::daemons::Daemon;
use crate::daemons::directory::Fault;
use crate::settings::safekeepers::{Role, joined, names};
use ironpage_agent::machine::quorum::spare;
use ironpage_endpoint::api::{Branch, Member};
use ironpage_endpoint::names::branch_in_words;
use std::collections::BTreeSet;

/// What has no majority even if every safekeeper that still has its directory runs.
pub struct Shortfall {
    /// The lost safekeepers that are missing for a majority.
    pub lost: BTreeSet<Member>,
    pub branches: Vec<Branch>,
    /// Whether the tenants' registers, which all staying safekeepers keep, are affected.
    pub has_registers: bool,
}

/// `branch 'dev'`, or `branch 'dev' and 4 more`.
pub fn some_branches<'a>(mut branches: impl Iterator<Item = &'a Branch>) -> Option<String> {
    let first = branches.next().map(|branch| branch_in_words(&branch.tenant, &branch.name))?;
    Some(match branches.count() {
        0 => first,
        more => format!("{first} and {more} more"),
    })
}

impl Shortfall {
    pub fn find(cluster: &Cluster, branches: &[Branch]) -> Option<Shortfall> {
        let (survivors, staying) = (survivors(cluster), cluster.settings.safekeepers.staying());
        let lacks = |members: &[Member]| spare(members, |id| survivors.contains(&id)) < 0;
        // The second set of a joint membership does not matter: the pageserver can always go back to the first.
        let branches: Vec<_> =
            branches.iter().filter(|branch| is_written(branch) && lacks(&branch.safekeepers)).cloned().collect();
        let has_registers = lacks(&staying);
        let members = branches.iter().flat_map(|branch| &branch.safekeepers).chain(staying.iter().filter(|_| has_registers));
        let lost: BTreeSet<_> = members.copied().filter(|id| !survivors.contains(id)).collect();
        (!lost.is_empty()).then_some(Shortfall { lost, branches, has_registers })
    }

    /// What does not work, to stand after the names of the lost safekeepers.
    pub fn what(&self) -> String {
        match some_branches(self.branches.iter()) {
            Some(branches) => format!("too few safekeepers are left for a majority, so {branches} cannot commit"),
            None => "too few safekeepers are left for a majority, so nothing is uploaded and new branches cannot commit".into(),
        }
    }

    pub fn way_out(&self, cluster: &Cluster) -> String {
        if cluster.installed().is_some() && !cluster.machine().manages_storage() {
            return "Put them back in the safekeeper list, \
                    or follow \"Lose a majority of safekeepers\" in docs/operations/by-hand.md"
                .into();
        }
        let abandon = format!("`ironpage safekeeper abandon {}`", joined(&self.lost, " "));
        if self.lost.is_subset(&cluster.settings.safekeepers.abandoned) {
            return format!("They are being abandoned; {abandon} shows how far that is");
        }
        format!(
            "If a disk is only not mounted, or in another safekeeper's place, put that right and run `ironpage up`. If they are \
             lost for good, {abandon} goes on without them, and gives up the commits that only they had. Stop nothing before that"
        )
    }

    pub fn in_words(&self, cluster: &Cluster) -> String {
        format!("without {}, {}. {}", names(&self.lost), self.what(), self.way_out(cluster))
    }
}

/// The way out if the pageserver's disk is lost too.
pub fn restore_in_words(cluster: &Cluster) -> String {
    let url = cluster.settings.bucket.as_ref().map_or_else(|| "URL".into(), |bucket| bucket.location(&cluster.dir).url);
    format!("run `ironpage down`, and then `ironpage restore --bucket {url}` with a new --dir")
}

/// Why safekeeper `id` cannot be replaced and what to do instead, if one of its branches has too many damaged copies.
pub fn damaged_majority(survey: &Survey, id: Member) -> Option<String> {
    let mut own = survey.branches.iter().filter(|branch| branch.safekeepers.contains(&id));
    let (branch, bad) = own.find_map(|branch| Some((branch, survey.without_good_majority(branch)?)))?;
    Some(format!(
        "a replacement needs a majority of good copies, which {} does not have. Put the original files of {} back, or \
         delete the branch if nobody needs it. Otherwise move the directories of these safekeepers away, which stops their other \
         branches too: `ironpage status` then shows what `ironpage safekeeper abandon` would give up. Stop nothing before that",
        branch_in_words(&branch.tenant, &branch.name),
        names(&bad)
    ))
}

/// What to do about one lost safekeeper.
pub fn way_out(cluster: &Cluster, daemon: &Daemon, fault: &Fault, shortfall: Option<&Shortfall>) -> String {
    if shortfall.is_some_and(|shortfall| shortfall.lost.contains(&daemon.id)) {
        return "Other safekeepers are lost too; see below".into();
    }
    if cluster.settings.safekeepers.get(daemon.id).is_some_and(|entry| entry.role == Role::Leaving) {
        return "It is leaving anyway; `ironpage safekeeper list` shows how far that is".into();
    }
    let replace = format!("{} puts a new safekeeper in its place", replace_command(daemon));
    match fault {
        Fault::Refused(_) => format!("If you have its current disk, put that back and run `ironpage up`. Otherwise {replace}"),
        _ => format!("If the disk is only not mounted, mount it and run `ironpage up`. Otherwise {replace}"),
    }
}
