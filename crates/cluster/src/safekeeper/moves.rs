//! How far the pageserver has moved the branches and registers.

use crate::cluster::Cluster;
use crate::daemons;
use crate::error::{Error, Result};
use crate::settings::safekeepers::{self, Role, Set};
use ironpage_endpoint::api::{Api, Member};
use ironpage_endpoint::names::branch_in_words;
use ironpage_storage_api::moves::Moves;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
const OBSTACLES_MAX: usize = 3;
/// The pageserver's log has the rest.
const OBSTACLE_CHARS_MAX: usize = 300;

#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub struct Progress {
    /// Number of branches that safekeepers keep.
    branches: usize,
    pub branches_left: usize,
    pub registers_left: usize,
    pub obstacles: Vec<String>,
}

/// `None` if the pageserver is of an earlier release, or was started without a roster.
pub fn ask(cluster: &Cluster) -> Result<Option<Moves>> {
    if !daemons::any_runs(cluster) {
        return Err(Error::Refused(
            "the cluster is stopped, and its pageserver moves the branches: run `ironpage up` first".into(),
        ));
    }
    let moves: Option<Moves> = Api::with_patience(cluster.pageserver_http(), ANSWER_TIMEOUT).moves()?;
    Ok(moves.filter(|moves| moves.serial.is_some()))
}

/// Whether a branch or a register may still depend on the safekeeper.
pub fn need(moves: &Moves, id: Member) -> bool {
    moves.safekeepers.iter().any(|load| load.id == id && (load.branches > 0 || load.registers > 0))
        || moves.branches.iter().any(|branch| branch.members.contains(&id) || branch.wanted.contains(&id))
        // The members of a register that has not settled may be unknown.
        || !moves.registers.is_empty()
}

fn shortened(text: String) -> String {
    match text.char_indices().nth(OBSTACLE_CHARS_MAX) {
        Some((end, _)) => format!("{}...", &text[..end]),
        None => text,
    }
}

impl Progress {
    pub fn of(moves: &Moves) -> Progress {
        let branches = moves.branches.iter().map(|branch| (&branch.obstacle, branch_in_words(&branch.tenant, &branch.name)));
        let registers =
            moves.registers.iter().map(|it| (&it.obstacle, format!("the generation record of tenant '{}'", it.tenant)));
        let mut held_up = BTreeMap::<&String, Vec<String>>::new();
        for (obstacle, subject) in branches.chain(registers).filter_map(|(obstacle, subject)| Some((obstacle.as_ref()?, subject)))
        {
            held_up.entry(obstacle).or_default().push(subject);
        }
        let in_words = |(obstacle, subjects): (&String, Vec<String>)| match subjects.as_slice() {
            [first, _, ..] => format!("{first} and {} more: {obstacle}", subjects.len() - 1),
            _ => format!("{}: {obstacle}", subjects.concat()),
        };
        Progress {
            branches: moves.written_branches,
            branches_left: moves.branches.len(),
            registers_left: moves.registers.len(),
            obstacles: held_up.into_iter().take(OBSTACLES_MAX).map(in_words).map(shortened).collect(),
        }
    }

    /// `None` unless a change is under way, or a branch is not where the roster wants it.
    pub(crate) fn of_change(set: &Set, moves: &Moves) -> Option<Progress> {
        (!set.is_settled() || moves.branches.iter().any(|branch| branch.members != branch.wanted)).then(|| Progress::of(moves))
    }

    pub(crate) fn is_done(&self) -> bool {
        self.branches_left == 0 && self.registers_left == 0
    }

    pub(crate) fn counts(&self) -> String {
        let in_place = self.branches.saturating_sub(self.branches_left);
        let registers =
            Some(self.registers_left).filter(|left| *left > 0).map(|left| format!("; generation records to move: {left}"));
        format!("{in_place} of {} branches are in place{}", self.branches, registers.unwrap_or_default())
    }

    pub fn in_words(&self) -> String {
        self.obstacles.iter().fold(self.counts(), |text, obstacle| format!("{text}; {obstacle}"))
    }

    /// The same, after what is being changed.
    pub fn note(&self, set: &Set) -> String {
        let changing = set.list.iter().filter(|entry| ![Role::Staying, Role::Reserved].contains(&entry.role));
        let mut changes: Vec<_> =
            changing.map(|entry| format!("{} is {}", safekeepers::name(entry.id), entry.role.word())).collect();
        if changes.is_empty() {
            changes.push("branches are moving to other safekeepers".into());
        }
        format!("{}: {}", changes.join(", "), self.in_words())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_storage_api::moves::{Load, MovingBranch, MovingGenerationRecord};

    fn branch(name: &str, members: [Member; 3], obstacle: Option<&str>) -> MovingBranch {
        let (tenant, id, obstacle) = ("main".into(), Default::default(), obstacle.map(String::from));
        MovingBranch { tenant, name: name.into(), id, members: members.into(), wanted: vec![1, 2, 4], obstacle }
    }

    #[test]
    fn equal_obstacles_are_named_once() {
        let branches = vec![
            branch("a", [1, 2, 3], Some("4 is silent")),
            branch("b", [1, 2, 3], Some("4 is silent")),
            branch("c", [1, 2, 3], None),
        ];
        let progress = Progress::of(&Moves { written_branches: 9, branches, ..Moves::default() });
        assert_eq!(progress.in_words(), "6 of 9 branches are in place; branch 'a' and 1 more: 4 is silent");
    }

    #[test]
    fn a_safekeeper_is_needed_while_any_membership_may_include_it() {
        let load = |branches, registers| Moves { safekeepers: vec![Load { id: 3, branches, registers }], ..Moves::default() };
        assert!(!need(&load(0, 0), 3) && need(&load(1, 0), 3) && need(&load(0, 1), 3) && !need(&load(1, 1), 5));
        assert!(need(&Moves { branches: vec![branch("a", [1, 2, 3], None)], ..load(0, 0) }, 3));
        assert!(!need(&Moves { branches: vec![branch("a", [1, 2, 5], None)], ..load(0, 0) }, 3));
        assert!(need(
            &Moves { registers: vec![MovingGenerationRecord { tenant: "main".into(), obstacle: None }], ..load(0, 0) },
            3
        ));
    }
}
