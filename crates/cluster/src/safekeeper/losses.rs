//! What remains of the branches whose majority is lost: what is kept, what is certainly lost, and what may be lost.

use crate::catalogue;
use crate::cluster::Cluster;
use crate::error::Result;
use crate::settings::safekeepers::names;
use crate::time;
use ironpage_agent::machine::hosted;
use ironpage_endpoint::api::{Api, Member, text};
use ironpage_endpoint::names::branch_in_words;
use ironpage_endpoint::progress;
use ironpage_endpoint::state::{State, committed_without_quorum};
use ironpage_layout::{Lsn, Term, TimelineId};
use ironpage_storage_api::Replica;
use ironpage_storage_api::moves::{Loss, Losses};
use serde::Serialize;
use std::collections::BTreeSet;
use std::time::Duration;

/// How long the pageserver may take. It asks the survivors about each branch.
const PATIENCE: Duration = Duration::from_secs(20);
/// Number of branches without a certain loss that the text describes.
const DESCRIBED_MAX: usize = 10;

/// What `abandon` does to one branch.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct BranchLoss {
    pub tenant: String,
    pub name: String,
    #[serde(with = "text")]
    pub id: TimelineId,
    #[serde(with = "text")]
    kept_lsn: Lsn,
    /// RFC 3339: the time of the last commit that the pageserver has. A survivor or the bucket may have later ones.
    kept_time: Option<String>,
    /// The WAL from `kept_lsn` to here was acknowledged, and only the lost safekeepers had it.
    #[serde(with = "text::option")]
    certainly_lost_to_lsn: Option<Lsn>,
    /// Whether later commits may have been acknowledged as well.
    more_may_be_lost: bool,
    /// Members that do not answer, and may have more.
    pub silent: Vec<Member>,
    /// A running read replica that shows commits beyond `kept_lsn`.
    replica_ahead: Option<String>,
    /// The logical replication slots, which are dropped.
    slots: Vec<String>,
    /// Whether a Postgres still runs that has the WAL beyond `kept_lsn`. It sends that to a survivor as soon as one accepts it.
    #[serde(skip)]
    has_running_writer: bool,
}

/// What one endpoint that wrote to the branch knows.
#[derive(Clone, Copy)]
struct Witness {
    term: Term,
    /// How far it had acknowledged commits when it lost its quorum.
    acknowledged: Option<Lsn>,
}

/// The branches that have no majority without `lost`, those with a certain loss first.
pub(crate) fn ask(cluster: &Cluster, lost: &BTreeSet<Member>) -> Result<Vec<BranchLoss>> {
    let Losses { branches } = Api::with_patience(cluster.pageserver_http(), PATIENCE).losses(lost)?;
    let (hosted, known) = (hosted::all(&cluster.machine()), catalogue::branches(cluster)?);
    let writers = cluster.settings.endpoints.iter().chain(&hosted).filter(|endpoint| endpoint.at.is_none());
    let states: Vec<State> =
        writers.filter_map(|endpoint| State::read(&cluster.machine().paths(endpoint)).ok().flatten()).collect();
    let witness = |state: &State| match committed_without_quorum(state) {
        Some((term, lsn)) => Witness { term, acknowledged: Some(lsn) },
        None => Witness { term: Term(state.term), acknowledged: None },
    };
    let account = |loss: Loss| {
        let witnesses: Vec<_> = states.iter().filter(|state| state.timeline == Some(loss.id)).map(witness).collect();
        let has_running_writer = states.iter().any(|state| state.timeline == Some(loss.id) && state.is_up());
        let branch = known.iter().find(|branch| branch.id == loss.id);
        let slots = branch.iter().flat_map(|branch| &branch.slots).map(|slot| slot.name.clone()).collect();
        let replicas = branch.map_or(&[][..], |branch| &branch.replicas);
        BranchLoss { has_running_writer, slots, ..BranchLoss::new(loss, &witnesses, replicas) }
    };
    let mut accounts: Vec<_> = branches.into_iter().map(account).collect();
    accounts.sort_by_key(|it| (it.certainly_lost_to_lsn.is_none(), it.tenant.clone(), it.name.clone()));
    Ok(accounts)
}

/// A line for each branch with a certain loss, and for the first others.
pub fn in_words(accounts: &[BranchLoss]) -> Vec<String> {
    let certain = accounts.iter().filter(|account| account.certainly_lost_to_lsn.is_some()).count();
    let (described, rest) = accounts.split_at(accounts.len().min(certain + DESCRIBED_MAX));
    let rest = (!rest.is_empty()).then(|| {
        let (count, unsure) = (rest.len(), rest.iter().filter(|account| account.more_may_be_lost).count());
        format!("{count} more branches lose nothing for certain, and {unsure} of them may; `ironpage status --json` lists all")
    });
    described.iter().map(BranchLoss::in_words).chain(rest).collect()
}

impl BranchLoss {
    fn new(loss: Loss, witnesses: &[Witness], replicas: &[Replica]) -> BranchLoss {
        // A replica applies only committed WAL.
        let applied = replicas.iter().map(|replica| replica.applied_lsn);
        let known = witnesses.iter().filter_map(|witness| witness.acknowledged).chain(applied).fold(loss.known_lsn, Lsn::max);
        let ahead = replicas.iter().filter(|replica| !replica.silent && replica.applied_lsn > loss.kept_lsn);
        // The lost safekeepers alone may have elected a later primary than the survivors know, so the endpoints' terms count too.
        let last_term = witnesses.iter().map(|witness| witness.term).fold(Term(loss.term), Term::max);
        let is_exact = witnesses.iter().any(|witness| witness.term == last_term && witness.acknowledged.is_some());
        BranchLoss {
            tenant: loss.tenant,
            name: loss.name,
            id: loss.id,
            kept_lsn: loss.kept_lsn,
            kept_time: loss.last_commit_us.map(time::utc),
            certainly_lost_to_lsn: (known > loss.kept_lsn && loss.silent.is_empty()).then_some(known),
            more_may_be_lost: !is_exact || (known > loss.kept_lsn && !loss.silent.is_empty()),
            silent: loss.silent,
            replica_ahead: ahead.max_by_key(|replica| replica.applied_lsn).map(|replica| replica.name.clone()),
            slots: Vec::new(),
            has_running_writer: false,
        }
    }

    pub(crate) fn may_shrink(&self) -> bool {
        self.has_running_writer && self.certainly_lost_to_lsn.is_some()
    }

    /// Takes over what is kept according to a later account, for which the endpoint was stopped. Returns whether that is more.
    pub(crate) fn update(&mut self, later: &[BranchLoss]) -> bool {
        (self.has_running_writer, self.replica_ahead) = (false, None);
        let Some(later) = later.iter().find(|it| it.id == self.id && it.kept_lsn > self.kept_lsn) else { return false };
        (self.kept_lsn, self.kept_time) = (later.kept_lsn, later.kept_time.clone());
        self.certainly_lost_to_lsn = self.certainly_lost_to_lsn.filter(|end| *end > later.kept_lsn);
        true
    }

    fn in_words(&self) -> String {
        let time = self.kept_time.as_ref().map(|time| format!(" (at least until the commit at {time})")).unwrap_or_default();
        let mut parts = vec![format!("kept up to {}{time}", self.kept_lsn)];
        if let Some(end) = self.certainly_lost_to_lsn {
            let bytes = progress::bytes(end.since(self.kept_lsn));
            let unless = if self.may_shrink() { ", unless its running endpoint still passes them to a survivor" } else { "" };
            parts.push(format!("certainly lost: the commits from there to {end} ({bytes} of WAL){unless}"));
        }
        parts.push(match (self.more_may_be_lost, self.certainly_lost_to_lsn) {
            (true, _) => "may be lost: anything later".into(),
            (false, Some(_)) => "nothing else is lost, because its endpoint acknowledged nothing later".into(),
            (false, None) => "nothing is lost, because its endpoint acknowledged nothing later".into(),
        });
        if !self.silent.is_empty() {
            parts.push(format!("more may be at {}, from which there is no answer", names(&self.silent)));
        }
        if let Some(name) = &self.replica_ahead {
            parts.push(format!("read replica {name} shows later commits until `abandon` stops it, so copy their rows first"));
        }
        if !self.slots.is_empty() {
            parts.push(format!("`abandon` drops its replication slots: {}", self.slots.join(", ")));
        }
        format!("{}: {}", branch_in_words(&self.tenant, &self.name), parts.join("; "))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn loss(known: u64) -> Loss {
        Loss {
            tenant: "main".into(),
            name: "dev".into(),
            id: TimelineId::default(),
            kept_lsn: Lsn(0x100),
            last_commit_us: None,
            known_lsn: Lsn(known),
            term: 5,
            survivor: Some(3),
            silent: Vec::new(),
        }
    }

    #[test]
    fn only_the_last_primary_can_tell_that_nothing_else_is_lost() {
        let witness = |term, lsn: Option<u64>| Witness { term: Term(term), acknowledged: lsn.map(Lsn) };
        for (known, witnesses, certain, may) in [
            (0x100, vec![], None, true),
            (0x180, vec![], Some(0x180), true),
            (0x100, vec![witness(5, Some(0x100))], None, false),
            (0x100, vec![witness(5, Some(0x200))], Some(0x200), false),
            (0x100, vec![witness(6, Some(0x200)), witness(5, None)], Some(0x200), false),
            (0x100, vec![witness(4, Some(0x200))], Some(0x200), true),
            (0x100, vec![witness(5, Some(0x100)), witness(6, None)], None, true),
        ] {
            let account = BranchLoss::new(loss(known), &witnesses, &[]);
            assert_eq!((account.certainly_lost_to_lsn, account.more_may_be_lost), (certain.map(Lsn), may), "{account:?}");
        }
    }

    #[test]
    fn what_a_replica_has_applied_is_certainly_lost_and_only_a_running_one_is_named() {
        for (applied, silent, certain, is_named) in
            [(0x100, false, None, false), (0x200, false, Some(0x200), true), (0x200, true, Some(0x200), false)]
        {
            let replica = Replica { name: "r".into(), applied_lsn: Lsn(applied), lag_bytes: 0, lag_ms: 0, xmin: None, silent };
            let account = BranchLoss::new(loss(0x100), &[], &[replica]);
            assert_eq!(account.certainly_lost_to_lsn, certain.map(Lsn));
            assert_eq!(account.in_words().contains("read replica r shows"), is_named, "{}", account.in_words());
        }
    }

    #[test]
    fn no_loss_is_certain_while_a_survivor_is_silent() {
        let account = BranchLoss::new(
            Loss { silent: vec![3], ..loss(0x200) },
            &[Witness { term: Term(5), acknowledged: Some(Lsn(0x200)) }],
            &[],
        );
        assert_eq!(
            account.in_words(),
            "branch 'dev': kept up to 0/100; may be lost: anything later; more may be at safekeeper-3, from which there is no answer"
        );
    }

    #[test]
    fn many_branches_are_summed_up_but_no_certain_loss_is_left_out() {
        let accounts: Vec<_> =
            (0..500).map(|number| BranchLoss::new(loss(if number < 20 { 0x200 } else { 0x100 }), &[], &[])).collect();
        let lines = in_words(&accounts);
        assert_eq!((lines.len(), lines.iter().filter(|line| line.contains("certainly lost")).count()), (31, 20));
        assert!(lines[30].starts_with("470 more branches"), "{}", lines[30]);
    }
}
