//! `ironpage safekeeper replace`: a new safekeeper takes the seat of another, and so gets exactly its branches.

use super::change::{Change, Changed, Outcome, Wait};
use super::damage::check_copies;
use super::shortfall::{Shortfall, damaged_majority, some_branches};
use crate::error::{Error, Result};
use crate::settings::safekeepers::{Entry, Role, name, names};
use ironpage_agent::machine::quorum::spare;
use ironpage_endpoint::api::Member;
use ironpage_endpoint::progress;
use std::path::{Path, PathBuf};

pub fn replace(dir: &Path, id: Member, disks: &[PathBuf], wait: Wait) -> Result<Changed> {
    let mut change = Change::begin(dir)?;
    let entry = change.set().find(id)?;
    let successor = entry.as_ref().filter(|entry| !entry.role.stays()).and_then(|entry| change.set().successor(entry));
    let added = match (successor.map(|successor| successor.id), entry) {
        (Some(successor), _) => {
            progress::line(&format!("{} is already being replaced by {}", name(id), name(successor)));
            vec![successor]
        }
        (None, Some(entry)) if entry.role.is_in_roster() => {
            check_majorities(&change, &entry)?;
            let added = change.start_safekeepers(&[Some(entry.clone())], disks)?;
            change.commit((&added, Role::Staying), &[entry], |_| {})?;
            progress::line(&format!("{} takes the place of {}", names(&added), name(id)));
            added
        }
        _ => {
            progress::line(&format!("{} has already left the cluster", name(id)));
            Vec::new()
        }
    };
    change.conclude(Outcome { added, removed: vec![id], ..Outcome::default() }, wait)
}

/// A branch or register can only move off `leaver` while a majority of its present members works, and another one has its WAL.
pub(crate) fn check_majorities(change: &Change, leaver: &Entry) -> Result<()> {
    let Change { cluster, survey, .. } = change;
    let refused = |why: String| Err(Error::Refused(format!("cannot move the branches off {}: {why}", name(leaver.id))));
    let shortfall = Shortfall::find(cluster, &survey.branches);
    let is_affected =
        |it: &Shortfall| it.has_registers || it.branches.iter().any(|branch| branch.safekeepers.contains(&leaver.id));
    if let Some(shortfall) = shortfall.filter(is_affected) {
        return refused(shortfall.in_words(cluster));
    }
    if let Some(why) = damaged_majority(survey, leaver.id) {
        return refused(why);
    }
    let own = survey.branches.iter().filter(|branch| branch.safekeepers.contains(&leaver.id));
    let short = some_branches(own.filter(|branch| spare(&branch.safekeepers, |id| survey.has(id, branch)) < 0));
    let registers =
        (spare(&change.set().staying(), |id| survey.answers(id)) < 0).then(|| "the tenants' generation records".to_string());
    let Some(short) = short.or(registers) else { return check_copies(cluster, survey, leaver.id) };
    let down = change.set().in_roster().filter(|entry| !survey.answers(entry.id) && !change.is_lost(entry));
    let down = names(down.map(|entry| &entry.id));
    let otherwise =
        if cluster.machine().manages_storage() { " there. If their data is lost, see `ironpage safekeeper abandon`" } else { "" };
    refused(format!("no majority of the safekeepers answers for {short}. First start {down} with `ironpage up`{otherwise}"))
}
