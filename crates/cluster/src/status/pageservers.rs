//! Combines what several pageservers say, and finds the problems of the cluster map and of moves.

use super::problems::Problem;
use crate::daemon_kind::Kind;
use crate::daemons::{ANSWER_TIMEOUT, Daemon};
use crate::settings::pageservers;
use ironpage_endpoint::api::{Api, Report};
use ironpage_layout::wire::admin::StatusReply;
use ironpage_storage_api::pageservers::Pageservers;
use std::collections::BTreeMap;

/// A pageserver that answers.
type Answer<'a> = (&'a Daemon, StatusReply);

/// The first reply, with the timelines of all. `None` if no pageserver answers.
pub fn merged(answers: &[Answer<'_>]) -> Option<StatusReply> {
    let timelines = answers.iter().flat_map(|(_, reply)| reply.timelines.iter().cloned()).collect();
    answers.first().map(|(_, first)| StatusReply { timelines, ..first.clone() })
}

pub fn report(answers: &[Answer<'_>]) -> Report {
    let mut all = Report::default();
    for (daemon, _) in answers {
        let Some(report) = daemon.http.clone().and_then(|http| Api::with_patience(http, ANSWER_TIMEOUT).report().ok()) else {
            continue;
        };
        let named = |notice| if answers.len() > 1 { format!("{}: {notice}", daemon.name()) } else { notice };
        all.notices.extend(report.notices.into_iter().map(named));
        all.deleted_branches.extend(report.deleted_branches);
    }
    all
}

/// A problem that several pageservers report appears once. One that does not answer is reported as that.
pub fn problems(listing: &Pageservers) -> Vec<Problem> {
    let mut subjects = BTreeMap::<&str, Vec<String>>::new();
    for row in listing.pageservers.iter().filter(|row| row.load.is_some()) {
        row.problems.iter().for_each(|problem| subjects.entry(problem).or_default().push(pageservers::name(row.id)));
    }
    let problem = |(text, subjects): (&str, Vec<String>)| {
        let (what, way_out) =
            text.split_once(". ").unwrap_or((text, "It keeps trying; `ironpage pageserver list` shows the moves"));
        Problem::new(subjects.join(", "), what, way_out)
    };
    subjects.into_iter().map(problem).collect()
}

/// Finds pageservers that run although the map lacks them, and silent ones that only the map knows.
pub fn mismatches(listing: &Pageservers, daemons: &[Daemon], answers: &[Answer<'_>]) -> Vec<Problem> {
    // A pageserver that cannot read the map lists only itself, and reports that.
    let is_complete = listing.pageservers.iter().all(|row| row.load.is_none() || row.problems.is_empty());
    let is_unlisted = |id: &u64| is_complete && listing.pageservers.iter().all(|row| row.id != *id);
    let unlisted = answers.iter().map(|(daemon, _)| daemon.id).filter(is_unlisted);
    let is_known = |id| daemons.iter().any(|daemon| daemon.kind == Kind::Pageserver && daemon.id == id);
    let unknown = listing.pageservers.iter().filter(|row| row.load.is_none() && !is_known(row.id)).map(|row| row.id);
    let problem = |id, what, way_out: String| Problem::new(pageservers::name(id), what, way_out);
    let add_or_remove =
        |id| format!("`ironpage restart` adds it again, and `ironpage pageserver remove {id}` removes it for good");
    let remove =
        |id| format!("If it is gone, run `ironpage pageserver drain {id} --force` and `ironpage pageserver remove {id}`");
    let unlisted = unlisted.map(|id| problem(id, "runs, but is not in the cluster map", add_or_remove(id)));
    unlisted.chain(unknown.map(|id| problem(id, "is in the cluster map, but does not answer", remove(id)))).collect()
}

pub fn notice(listing: &Pageservers) -> Option<String> {
    let count = Some(listing.moves.len()).filter(|count| *count > 0)?;
    Some(format!("tenants that are moving to another pageserver: {count}. `ironpage pageserver list` shows their steps"))
}

/// Names the draining pageservers that have tenants without a move.
pub fn stalled_drains(listing: &Pageservers) -> impl Iterator<Item = String> {
    let moves_of = |id| listing.moves.iter().filter(|moving| [moving.from, moving.to].contains(&id)).count();
    listing.pageservers.iter().filter(move |row| row.is_draining && row.tenants > moves_of(row.id)).map(|row| {
        let name = pageservers::name(row.id);
        format!("{name} is draining, but keeps some tenants: run `ironpage pageserver drain {}` again, or cancel it", row.id)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_storage_api::pageservers::{Load, Pageserver};

    #[test]
    fn a_silent_pageserver_is_reported_beside_the_problem_of_another() {
        let row = |id, load| Pageserver {
            id,
            address: String::new(),
            http: String::new(),
            is_draining: false,
            tenants: 0,
            secondaries: 0,
            load,
            problems: vec!["a problem".into()],
        };
        let listing = Pageservers { pageservers: vec![row(1, Some(Load::default())), row(2, None)], ..Pageservers::default() };
        let subjects: Vec<_> = mismatches(&listing, &[], &[]).into_iter().map(|problem| problem.subject).collect();
        assert_eq!(subjects, ["pageserver-2"]);
    }
}
