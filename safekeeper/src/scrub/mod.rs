//! Reads the committed WAL of all timelines to find damage, and repairs it from peers.
//!
//! The schedule ([`Scrub`]) runs on the first core, and each file is checked on the home of its timeline. A check takes no lock and
//! loads no timeline: it notes the `extent` of the committed WAL, whose bytes never change, and decodes the `records` of one
//! `segment`. If they are damaged, it fetches the segment from another `source`, and decodes that too. Only the last step,
//! [`Registry::repair`], excludes trims, deletions and the writer. A load after a crash uses the same check for the `end` of the
//! committed WAL.

mod end;
mod extent;
mod records;
mod segment;
mod source;
#[cfg(test)]
mod tests;

pub use end::check_end;
pub use extent::Extent;

use crate::error::Error;
use crate::registry::{Id, Registry};
use crate::{control, home, status};
use ironpage_daemon::scrub::{Outcome, Pace, Scrub, Walk};
use ironpage_io::cores::{self, CoreId};
use ironpage_io::spawn;
use ironpage_layout::Lsn;
use ironpage_layout::lsn::segment_file_name;
use ironpage_storage_api::scrub::Area;
use std::rc::Rc;

/// The files that the schedule writes to the data directory.
pub const FILE_NAMES: [&str; 2] = ["scrub-wal.json", "scrub-wal.json.tmp"];

/// Gives the first core its schedule.
pub fn prepare(registry: &Registry, pace: Pace) {
    cores::set_local(Rc::new(Scrub::new(Area::Wal, pace, &registry.dir, registry.context.troubles.clone())));
}

/// Only for the first core.
pub fn schedule() -> Rc<Scrub> {
    cores::local().expect("the first core gets the schedule before the daemon listens")
}

/// Runs for ever.
pub async fn run(registry: Rc<Registry>) {
    schedule().run(async |walk| offer_files(&registry, walk).await).await;
}

/// Has a file of a timeline checked at once, or all its files if `file` is empty. Any core may call this.
pub fn suspect(id: Id, file: &str) {
    let name = name(id, file);
    let bytes = name.len();
    let tell = move || {
        if let Some(scrub) = cores::local::<Scrub>() {
            scrub.suspect(name);
        }
    };
    if CoreId::FIRST.is_current() { tell() } else { cores::post(CoreId::FIRST, bytes, tell) }
}

fn name((tenant, timeline): Id, file: &str) -> String {
    format!("{tenant}/{timeline}/{file}")
}

async fn offer_files(registry: &Rc<Registry>, walk: &Walk<'_>) {
    let mut ids = match registry.list_directories().await {
        Ok(ids) => ids,
        Err(error) => return walk.skip(String::new(), format!("the timelines cannot be listed: {error}")),
    };
    // The list lacks a loaded timeline whose directory is missing.
    ids.extend(home::visit_all(async |home| status::loaded_ids(&home)).await.concat());
    ids.sort_unstable();
    ids.dedup();
    let extent_of = |id| home::visit(registry, id, async move |home| home.extent(id).await);
    let all_bytes = async {
        let mut bytes = 0;
        for id in &ids {
            bytes += extent_of(*id).await.map_or(0, |extent| extent.commit_lsn.since(extent.begin));
        }
        bytes
    };
    walk.expect(all_bytes).await;
    for id in ids.into_iter().filter(|id| walk.wants(&name(*id, ""))) {
        match extent_of(id).await {
            Ok(extent) => {
                let mut covered = Lsn::INVALID;
                for number in extent.segments() {
                    let check = async {
                        let checked = at_home(registry, id, async move |home| segment::check(&home, id, number, covered).await);
                        let Some((outcome, end)) = checked.await else { return outcome_of(id, &Error::Stopping) };
                        covered = end;
                        outcome
                    };
                    let part = extent.part(number);
                    walk.check(name(id, &segment_file_name(number)), part.end.since(part.start), check).await;
                }
            }
            // The last check reports a missing control file.
            Err(error) if error.is_absence() => {}
            Err(error) => walk.skip(name(id, ""), format!("the WAL of timeline {} cannot be checked: {error}", id.1)),
        }
        // This name comes last, so a timeline whose segments were just repaired is usable again by now.
        let check = at_home(registry, id, async move |home| check_timeline(&home, id).await);
        let check = async { check.await.unwrap_or_else(|| outcome_of(id, &Error::Stopping)) };
        walk.check(name(id, control::FILE_NAME), 0, check).await;
    }
}

/// A check has a task of its own, because a repair that was dropped would release its locks while its write is in flight.
/// `None` if the daemon is stopping.
async fn at_home<F>(registry: &Rc<Registry>, id: Id, check: impl FnOnce(Rc<Registry>) -> F + Send + 'static) -> Option<F::Output>
where
    F: Future<Output: Send> + 'static,
{
    let detached = async move |home| spawn(check(home)).await.ok();
    home::visit(registry, id, detached).await
}

async fn check_timeline(registry: &Registry, id: Id) -> Outcome {
    let mut checked = registry.check_usable(id).await;
    if checked.is_err() {
        // A single read may have gone wrong.
        checked = registry.check_usable(id).await;
    }
    match checked {
        Ok(None) => Outcome::Intact,
        Ok(Some(path)) => Outcome::Repaired(format!("{} was damaged, and was written again from memory", path.display())),
        Err(error) => outcome_of(id, &error),
    }
}

/// The outcome of a check that has ended with an error.
fn outcome_of((tenant, timeline): Id, error: &Error) -> Outcome {
    let damaged = |message| Outcome::Damaged { message, tables: Vec::new() };
    match error {
        _ if error.is_absence() => Outcome::NotNeeded,
        Error::Io(_) if error.is_damage() => damaged(format!("{error}; {}", crate::error::replaced(None))),
        _ if error.is_damage() => damaged(error.to_string()),
        _ => Outcome::Unchecked(format!("timeline {timeline} of tenant {tenant} cannot be checked: {error}")),
    }
}
