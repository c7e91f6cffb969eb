//! Compares the pages in a source's files with the same pages redone from its WAL.
//!
//! ```text
//! source's files ── pg_read_binary_file ──> page, changed last at P ───┐
//! pageserver     ── GetPages at max(P, C) ──> page as its WAL makes it ┴─> equal, under Postgres's masks
//! ```
//!
//! The source continues to work meanwhile. The pages on its disk are from the past, and the pageserver can show the
//! past. C is where redo of the source's last checkpoint begins. All changes up to C are in the source's files. So a
//! page whose LSN P lies before C must not have changed between P and C: if its WAL says that it did, the page has lost
//! a write. The source is only read from.
//!
//! With a short history window, max(P, C) may be collected before the comparison begins. The page is then compared with
//! its newest state, and counts as unsettled if it has changed again since.

mod catalogue;
mod comparison;
mod connect;
mod disk;
mod doubt;
mod history;
mod pace;
mod report;

pub use report::{Difference, Report};

use crate::config::Config;
use crate::error::{Error, Result};
use crate::state::State;
use catalogue::{Catalogue, Persistence, Relation, Shared};
use comparison::difference;
use disk::Disk;
use doubt::Doubt;
use history::History;
use ironpage_layout::postgres::checksum;
use ironpage_layout::postgres::page::{Page, is_new, lsn};
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::MAX_PAGES;
use ironpage_layout::{BlockNumber, Fork, Lsn};
use ironpage_storage_client::Identity;
use pace::Pace;

/// What is to be looked at, and how fast.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Request {
    /// All databases if `None`.
    pub database: Option<String>,
    /// A relation of `database`, which is compared with its indexes and its TOAST table.
    pub relation: Option<String>,
    pub pages_per_second: u32,
}

/// A verification under way.
struct Verification {
    disk: Disk,
    history: History,
    pace: Pace,
    report: Report,
    /// Where the base backup began. Pages that were not changed since then are still those of the backup.
    start_lsn: Lsn,
    /// Older states cannot be requested.
    readable_lsn: Lsn,
}

/// A fork under way.
#[derive(Clone, Copy)]
struct Reading<'a> {
    relation: &'a Relation,
    fork: Fork,
    /// All changes up to here are in the source's files.
    settled: Lsn,
    /// Pages that were last changed before this position are compared as of this position.
    at: Lsn,
}

/// Looks at the pages of the source that is followed. An error means that not all could be looked at.
pub fn verify(config: &Config, request: &Request) -> Result<Report> {
    let state = State::read(&config.dir)?;
    let copy = state.copy.filter(|copy| copy.imported).ok_or_else(|| {
        let tenant = &config.settings.tenant;
        Error::Refused(format!("tenant '{tenant}' has nothing to compare with yet: `ironpage status` shows how far its copy is"))
    })?;
    let damaged = || Error::Refused("state.json is damaged; follow anew into another tenant".into());
    let parsed = |text: &str| text.parse::<Lsn>().map_err(|_| damaged());
    let identity = Identity {
        tenant: config.tenant,
        timeline: copy.timeline.parse().map_err(|_| damaged())?,
        system_id: copy.system_id,
        postgres_version: copy.postgres_version,
    };
    let mut verification = Verification {
        disk: Disk::connect(&config.settings.source, copy.system_id, state.lineage.timeline())?,
        history: History::connect(&config.pageserver, identity)?,
        pace: Pace::new(request.pages_per_second),
        report: Report::default(),
        start_lsn: parsed(&copy.start_lsn)?,
        readable_lsn: parsed(&copy.readable_lsn)?,
    };
    verification.run(&config.settings.source, request)?;
    Ok(verification.report)
}

impl Verification {
    fn run(&mut self, conninfo: &str, request: &Request) -> Result<()> {
        let databases = self.disk.databases(request.database.as_deref())?;
        let mut shared = Shared::Wanted;
        for database in databases {
            if let (Some(wanted), false) = (&request.database, database.allows_connections) {
                let why = "takes no connections, and one is needed to find its files";
                return Err(Error::Refused(format!("database '{wanted}' {why}: nothing was compared")));
            }
            if !database.allows_connections {
                self.report.databases_closed.push(database.name);
                continue;
            }
            let mut catalogue = Catalogue::new(conninfo, &database.name, request.relation.as_deref(), shared);
            loop {
                let relations = match catalogue.next_batch() {
                    Err(_) if request.database.is_none() && !self.disk.has_database(&database.name)? => {
                        self.report.databases_gone.push(database.name);
                        break;
                    }
                    batch => batch?,
                };
                let Some(relations) = relations else {
                    shared = Shared::Seen;
                    break;
                };
                for relation in relations {
                    self.relation(&relation)?;
                    if self.report.is_full() {
                        return Ok(());
                    }
                }
            }
        }
        Ok(())
    }

    fn relation(&mut self, relation: &Relation) -> Result<()> {
        self.count_free_space_pages(relation)?;
        let (count, forks): (_, &[Fork]) = match (relation.persistence, relation.kind) {
            (Persistence::Permanent, Rmgr::Heap) => (&mut self.report.relations, &[Fork::Main, Fork::Vm]),
            (Persistence::Permanent, _) => (&mut self.report.relations, &[Fork::Main]),
            // Of unlogged relations, WAL only has the init forks, with which they begin after a crash.
            (Persistence::Unlogged, _) => (&mut self.report.relations_unlogged, &[Fork::Init]),
            (Persistence::Temporary, _) => (&mut self.report.relations_temporary, &[]),
        };
        *count += 1;
        let settled = self.disk.settled()?;
        let at = settled.max(self.readable_lsn);
        self.history.wait_for(at)?;
        for fork in forks {
            self.fork(Reading { relation, fork: *fork, settled, at })?;
        }
        Ok(())
    }

    /// Reads the file, because asking for its size would wait for a lock on the relation.
    fn count_free_space_pages(&mut self, relation: &Relation) -> Result<()> {
        let mut blocks = 0;
        while let Some(pages) = self.disk.pages(relation, Fork::Fsm, BlockNumber(blocks), MAX_PAGES)? {
            let count = (pages.len() / PAGE_SIZE) as u32;
            blocks += count;
            self.pace.after(count);
            if count < MAX_PAGES {
                break;
            }
        }
        self.report.free_space_pages += u64::from(blocks);
        Ok(())
    }

    fn fork(&mut self, reading: Reading<'_>) -> Result<()> {
        let mut first = 0;
        loop {
            let pages = self.disk.pages(reading.relation, reading.fork, BlockNumber(first), MAX_PAGES)?;
            if pages.is_none() && first == 0 {
                // Not each table has a visibility map. Any other fork that is not there was dropped, or lost.
                return if reading.fork == Fork::Vm { Ok(()) } else { self.settle(reading, BlockNumber(0), None) };
            }
            let pages = pages.unwrap_or_default();
            let count = (pages.len() / PAGE_SIZE) as u32;
            self.report.tell(reading.relation, first);
            let blocks = self.run_of_pages(reading, BlockNumber(first), &pages)?;
            if self.report.is_full() {
                return Ok(());
            }
            first += count;
            if count == MAX_PAGES {
                self.pace.after(count);
                continue;
            }
            // A visibility map may be too short, because nobody relies on missing bits.
            if blocks > first && reading.fork != Fork::Vm {
                self.settle(reading, BlockNumber(first), None)?;
            }
            self.pace.after(count);
            return Ok(());
        }
    }

    /// Compares `pages`, which were read from `first` on. Returns how many blocks the fork had, according to its WAL.
    fn run_of_pages(&mut self, reading: Reading<'_>, first: BlockNumber, pages: &[u8]) -> Result<u32> {
        let Reading { relation, fork, at, .. } = reading;
        let (pages, _) = pages.as_chunks::<PAGE_SIZE>();
        let count = (pages.len() as u32).clamp(1, MAX_PAGES);
        let redone = self.history.pages(relation.rel, fork, first, count, at)?;
        let is_newer = |page: &Page| lsn(page) > at;
        // No page on disk can be newer than the end of the WAL. One that claims to be is damaged.
        let end = if pages.iter().any(is_newer) { self.disk.wal_end()? } else { at };
        let newest = pages.iter().map(lsn).filter(|lsn| *lsn <= end).max().unwrap_or(at);
        self.history.wait_for(newest)?;
        let mut doubtful = Vec::new();
        for ((block, page), then) in (first.0..).map(BlockNumber).zip(pages).zip(&redone.pages) {
            self.report.pages += 1;
            self.report.pages_copied += u64::from(block.0 < redone.blocks && !is_new(page) && lsn(page) < self.start_lsn);
            let is_sound = lsn(page) <= end && checksum::verify(page, block, self.disk.checksums).is_ok();
            let own;
            let (then, is_collected) = if is_sound && is_newer(page) {
                own = self.history.page(relation.rel, fork, block, lsn(page))?;
                (&*own.page, own.is_newer)
            } else {
                (then, redone.is_newer)
            };
            if is_sound && is_collected && lsn(then) > lsn(page).max(at) {
                self.report.pages_unsettled += 1;
            } else if !is_sound || difference(relation.kind, fork, block, page, then).is_some() {
                doubtful.push((block, *page));
            } else if is_new(page) && !is_new(&self.history.page(relation.rel, fork, block, self.history.known())?.page) {
                // A block that was added after the checkpoint is all zeros until the server writes it.
                self.report.pages_unsettled += 1;
            }
        }
        for (block, page) in doubtful {
            self.settle(reading, block, Some(Box::new(page)))?;
        }
        Ok(redone.blocks)
    }

    /// Looks again at a page that seems to differ, and notes the result.
    fn settle(&mut self, reading: Reading<'_>, block: BlockNumber, page: Option<Box<Page>>) -> Result<()> {
        match self.doubt(reading, block, page)? {
            Doubt::Same => {}
            Doubt::Unsettled => self.report.pages_unsettled += 1,
            Doubt::NotLogged => self.report.pages_not_logged += 1,
            Doubt::Gone => self.report.relations_gone += 1,
            Doubt::Differs(difference) => self.report.add(difference),
        }
        Ok(())
    }
}
