//! Decides when a daemon reads its files to find damage, paces that, and remembers the position and the findings across restarts.
//!
//! The daemon provides a *walk*, which offers all its files to a [`Walk`] in the order of their names. A *pass* is a walk that
//! checks every file. A *recheck* is a walk that only checks suspects and earlier findings, and may run beside a pass.

#[cfg(test)]
mod tests;
mod walk;

pub use walk::{Outcome, Walk};

use crate::problems::{Ongoing, Problems};
use crate::{debug, info, warn};
use ironpage_io::fs;
use ironpage_io::futures::race;
use ironpage_io::sync::{Notify, Permits, Watch};
use ironpage_io::time::{Instant, now, timeout, wall_clock};
use ironpage_layout::NodeId;
use ironpage_layout::wire::admin::Trouble;
use ironpage_storage_api::scrub::{Area, Finding, Pass, Report};
use ironpage_telemetry::metrics::{Metric, Page};
use serde::{Deserialize, Serialize};
use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

/// A daemon without an earlier pass begins one after this time.
const FIRST_PASS_AFTER: Duration = Duration::from_secs(3600);
/// The time of day may jump, so it is read again this often.
const CLOCK_PERIOD: Duration = Duration::from_secs(600);
/// The pause between two rechecks doubles while findings remain.
const RECHECK_MIN: Duration = Duration::from_secs(5);
const RECHECK_MAX: Duration = Duration::from_secs(900);
/// Number of findings that are kept, and of those in a report.
const FINDINGS_MAX: usize = 1000;
const SHOWN_MAX: usize = 50;

const AGE: Metric = Metric("scrub_age_seconds", "Time since the end of the last pass, or else since the daemon's start.");
const PERIOD: Metric = Metric("scrub_period_seconds", "Time between two passes; 0 if they are turned off.");
const DAMAGED: Metric = Metric("scrub_damaged_files", "Damaged files that could not be repaired yet.");
const UNCHECKED: Metric = Metric("scrub_unchecked", "Files or tenants that the last pass could not check.");
const BYTES: Metric = Metric("scrub_bytes_total", "Bytes that the scrub has checked.");
const REPAIRS: Metric = Metric("scrub_repairs_total", "Damaged files that were replaced by a good copy.");

#[derive(Clone, Copy, Debug)]
pub struct Pace {
    /// From the beginning of one pass to that of the next. With zero, passes only run on order.
    pub period: Duration,
    pub bytes_per_second: u64,
}

impl Default for Pace {
    fn default() -> Pace {
        Pace::of_days(DAYS, MIB_PER_SECOND)
    }
}

impl Pace {
    pub fn of_days(days: u16, mib_per_second: u32) -> Pace {
        Pace { period: Duration::from_secs(u64::from(days) * 86_400), bytes_per_second: u64::from(mib_per_second) << 20 }
    }
}

const DAYS: u16 = 7;
const MIB_PER_SECOND: u32 = 16;

// The settings that both daemons have.
#[derive(clap::Args, Clone, Copy)]
pub struct ScrubSettings {
    /// Days between two passes of the scrub, which reads the data in --dir, and repairs damage. With 0, only `ironpage scrub` does.
    #[arg(long, value_name = "DAYS", default_value_t = DAYS)]
    pub scrub_days: u16,
    /// How fast a pass in the background reads.
    #[arg(long, value_name = "MIB", default_value_t = MIB_PER_SECOND, value_parser = clap::value_parser!(u32).range(1..))]
    pub scrub_mib_per_second: u32,
}

impl ScrubSettings {
    pub fn pace(self) -> Pace {
        Pace::of_days(self.scrub_days, self.scrub_mib_per_second)
    }
}

/// The contents of the file `scrub-AREA.json`. It is only a hint: without it, a pass finds everything again.
#[derive(Default, Serialize, Deserialize)]
struct Saved {
    running: Option<Pass>,
    /// The name of the file that the running pass has checked last.
    position: String,
    last: Option<Pass>,
    /// By the name of a file, or by the beginning of the names of a group.
    findings: BTreeMap<String, Finding>,
}

pub struct Scrub {
    area: Area,
    pace: Pace,
    path: PathBuf,
    saved: RefCell<Saved>,
    is_loaded: Watch<bool>,
    started: Instant,
    saved_at: Cell<Instant>,
    saving: Permits,
    /// The file lacks findings, because it could not be written. See [`Scrub::marker`].
    has_unsaved: Cell<bool>,
    /// Number of orders that have begun a pass. Each ends the pass before it.
    orders: Watch<u64>,
    suspects: RefCell<BTreeSet<String>>,
    suspected: Notify,
    /// One file is checked at a time.
    turn: Permits,
    checking: RefCell<Option<String>>,
    problems: Problems,
    problem: RefCell<Option<Ongoing>>,
    bytes: Cell<u64>,
    repairs: Cell<u64>,
    later_repairs: RefCell<Vec<String>>,
}

impl Scrub {
    /// `dir` is the daemon's directory.
    pub fn new(area: Area, pace: Pace, dir: &Path, problems: Problems) -> Scrub {
        Scrub {
            area,
            pace,
            path: dir.join(format!("scrub-{}.json", area.name())),
            saved: RefCell::default(),
            is_loaded: Watch::new(false),
            started: now(),
            saved_at: Cell::new(now()),
            saving: Permits::new(1),
            has_unsaved: Cell::new(false),
            orders: Watch::new(0),
            suspects: RefCell::default(),
            suspected: Notify::new(),
            turn: Permits::new(1),
            checking: RefCell::default(),
            problems,
            problem: RefCell::default(),
            bytes: Cell::new(0),
            repairs: Cell::new(0),
            later_repairs: RefCell::default(),
        }
    }

    /// Runs for ever.
    pub async fn run(&self, offer_files: impl AsyncFn(&Walk<'_>)) {
        self.load().await;
        race(Box::pin(self.keep_passing(&offer_files)), Box::pin(self.keep_rechecking(&offer_files))).await;
    }

    /// Begins a pass at full speed, unless such a pass runs already.
    pub async fn order(&self) {
        self.is_loaded.wait_for(|it| *it).await;
        if !self.saved.borrow().running.as_ref().is_some_and(|pass| pass.is_ordered) {
            self.begin(Pass { is_ordered: true, ..Pass::default() });
            self.orders.set(self.orders.get() + 1);
        }
    }

    /// Has a file or a group of files checked at once. One with a finding keeps its turn, so this may be called at every read.
    pub fn suspect(&self, name: String) {
        let mut suspects = self.suspects.borrow_mut();
        if !self.saved.borrow().findings.contains_key(&name) && suspects.len() < FINDINGS_MAX && suspects.insert(name) {
            self.suspected.notify_all();
        }
    }

    /// Whether the file is damaged, or may turn out to be in a moment. Its other copies must stay then.
    pub fn doubts(&self, name: impl FnOnce() -> String) -> bool {
        let (saved, suspects, checking) = (self.saved.borrow(), self.suspects.borrow(), self.checking.borrow());
        if saved.findings.is_empty() && suspects.is_empty() && checking.is_none() {
            return !self.is_loaded.get();
        }
        let name = name();
        saved.findings.contains_key(&name) || suspects.contains(&name) || *checking == Some(name)
    }

    /// Counts a repair. A check need not call this, because it returns [`Outcome::Repaired`].
    pub fn note_repair(&self, message: String) {
        warn!("scrub: {message}");
        self.repairs.update(|count| count + 1);
        let (mut saved, mut later) = (self.saved.borrow_mut(), self.later_repairs.borrow_mut());
        let shown = match &mut saved.running {
            Some(pass) => {
                pass.repaired = pass.repaired.saturating_add(1);
                &mut pass.repairs
            }
            None => &mut *later,
        };
        shown.extend((shown.len() < SHOWN_MAX).then_some(message));
    }

    pub fn findings(&self) -> Vec<Finding> {
        self.saved.borrow().findings.values().cloned().collect()
    }

    /// Takes over the findings of another daemon, and checks their files again. Returns false if there is no room for all.
    pub async fn adopt(&self, findings: Vec<Finding>) -> bool {
        self.is_loaded.wait_for(|it| *it).await;
        if self.saved.borrow().findings.len() + findings.len() > FINDINGS_MAX {
            return false;
        }
        self.saved.borrow_mut().findings.extend(findings.into_iter().map(|finding| (finding.file.clone(), finding)));
        self.show_findings();
        self.save().await;
        true
    }

    /// Drops findings that are no longer this daemon's concern.
    pub async fn forget(&self, findings: &[Finding]) {
        findings.iter().for_each(|finding| drop(self.saved.borrow_mut().findings.remove(&finding.file)));
        self.show_findings();
        self.save().await;
    }

    pub async fn report(&self, node: NodeId) -> Report {
        self.is_loaded.wait_for(|it| *it).await;
        let saved = self.saved.borrow();
        let (damaged, unchecked): (Vec<_>, Vec<_>) = saved.findings.values().partition(|finding| finding.is_damage);
        Report {
            node: node.0,
            area: self.area,
            running: saved.running.clone(),
            last: saved.last.clone(),
            damaged: damaged.len() as u64,
            unchecked: unchecked.len() as u64,
            findings: damaged.into_iter().chain(unchecked).take(SHOWN_MAX).cloned().collect(),
            later_repairs: self.later_repairs.borrow().clone(),
        }
    }

    pub fn add_metrics(&self, page: &mut Page) {
        let (saved, labels) = (self.saved.borrow(), &[("area", self.area.name())]);
        let since = saved.last.as_ref().and_then(|pass| pass.ended_ms).or(saved.running.as_ref().map(|pass| pass.began_ms));
        let damaged = saved.findings.values().filter(|finding| finding.is_damage).count();
        page.set(AGE, labels, since.map_or(self.started.elapsed(), distance_to).as_secs() as f64);
        page.set(PERIOD, labels, self.pace.period.as_secs() as f64);
        page.set(DAMAGED, labels, damaged as f64);
        page.set(UNCHECKED, labels, (saved.findings.len() - damaged) as f64);
        page.set(BYTES, labels, self.bytes.get() as f64);
        page.set(REPAIRS, labels, self.repairs.get() as f64);
    }

    async fn keep_passing(&self, offer_files: &impl AsyncFn(&Walk<'_>)) {
        loop {
            let orders = self.orders.get();
            if self.saved.borrow().running.is_none() {
                match self.time_to_next_pass() {
                    Duration::ZERO => self.begin(Pass::default()),
                    left => _ = timeout(left.min(CLOCK_PERIOD), self.orders.wait_for(|it| *it != orders)).await,
                }
                continue;
            }
            let walk = Walk::of_pass(self);
            self.save().await;
            offer_files(&walk).await;
            if self.orders.get() == orders {
                walk.end();
                self.end_pass();
                self.save().await;
            }
        }
    }

    fn time_to_next_pass(&self) -> Duration {
        match &self.saved.borrow().last {
            _ if self.pace.period.is_zero() => Duration::MAX,
            Some(last) => self.pace.period.saturating_sub(distance_to(last.began_ms)),
            None => FIRST_PASS_AFTER.min(self.pace.period).saturating_sub(self.started.elapsed()),
        }
    }

    fn begin(&self, pass: Pass) {
        self.later_repairs.take();
        let mut saved = self.saved.borrow_mut();
        (saved.running, saved.position) = (Some(Pass { began_ms: unix_ms(), ..pass }), String::new());
    }

    fn end_pass(&self) {
        let mut saved = self.saved.borrow_mut();
        let Some(pass) = saved.running.take() else { return };
        let (area, left) = (self.area.name(), saved.findings.len());
        info!("scrub ({area}): {} files checked, {} repaired, {left} damaged or not checked", pass.files, pass.repaired);
        saved.last = Some(Pass { ended_ms: Some(unix_ms()), ..pass });
    }

    async fn keep_rechecking(&self, offer_files: &impl AsyncFn(&Walk<'_>)) {
        let (mut pause, mut due) = (RECHECK_MIN, now() + RECHECK_MIN);
        loop {
            let (mut names, has_findings) = (self.suspects.take(), !self.saved.borrow().findings.is_empty());
            let is_due = has_findings && now() >= due;
            names.extend(self.saved.borrow().findings.keys().filter(|_| is_due).cloned());
            if !names.is_empty() {
                let (walk, before) = (Walk::of_recheck(self, names), self.saved.borrow().findings.clone());
                offer_files(&walk).await;
                walk.end();
                if self.has_unsaved.get() || before != self.saved.borrow().findings {
                    self.save().await;
                }
            } else if has_findings {
                let _ = timeout(due - now(), self.suspected.notified()).await;
            } else {
                self.suspected.notified().await;
            }
            if is_due || !has_findings {
                pause = if is_due { RECHECK_MAX.min(2 * pause) } else { RECHECK_MIN };
                due = now() + pause;
            }
        }
    }

    /// Call this after each change of the findings.
    fn show_findings(&self) {
        let has_damage = self.saved.borrow().findings.values().any(|finding| finding.is_damage);
        self.problem.replace(has_damage.then(|| self.problems.begin(Trouble::UNREPAIRED)));
        self.suspected.notify_all();
    }

    async fn load(&self) {
        let read = match fs::read(&self.path).await {
            Err(error) if error.is_not_found() => Ok(Saved::default()),
            Err(error) => Err(error.to_string()),
            Ok(json) => serde_json::from_slice(&json).map_err(|error| format!("{}: {error}", self.path.display())),
        };
        match read {
            Ok(saved) => drop(self.saved.replace(saved)),
            Err(why) => {
                warn!("the scrub begins anew, because it cannot read its earlier findings: {why}");
                self.begin(Pass::default());
            }
        }
        // Earlier releases have saved the name only as the key.
        self.saved.borrow_mut().findings.iter_mut().for_each(|(name, finding)| finding.file.clone_from(name));
        self.saved.borrow_mut().running.take_if(|pass| !pass.is_ordered && self.pace.period.is_zero());
        if fs::exists(self.marker()).await.unwrap_or(false) {
            warn!("the scrub begins anew, because it could not save its findings before the last stop");
            self.has_unsaved.set(true);
            self.begin(Pass { is_ordered: true, ..Pass::default() });
        }
        self.show_findings();
        self.is_loaded.set(true);
    }

    async fn save(&self) {
        let _turn = self.saving.take().await;
        self.saved_at.set(now());
        let json = serde_json::json!(*self.saved.borrow()).to_string();
        // The daemon reports a full or broken disk anyway.
        match fs::write_atomic(&self.path, json.as_bytes()).await {
            Ok(()) if self.has_unsaved.get() => {
                self.has_unsaved.set(fs::remove_file(self.marker()).await.is_err_and(|it| !it.is_not_found()))
            }
            Ok(()) => {}
            Err(error) if self.saved.borrow().findings.is_empty() => debug!("the position of the scrub is not saved: {error}"),
            Err(error) => {
                if !self.has_unsaved.replace(true) {
                    warn!("the findings of the scrub are not saved: {error}");
                }
                let options = fs::Options { write: true, create: true, ..fs::Options::default() };
                if let (Ok(_), Some(dir)) = (fs::File::open(self.marker(), options).await, self.path.parent()) {
                    let _ = fs::sync_dir(dir).await;
                }
            }
        }
    }

    /// An empty file, for which a full disk still has room. It makes the next start find the unsaved damage again.
    fn marker(&self) -> PathBuf {
        self.path.with_extension("unsaved")
    }
}

fn unix_ms() -> u64 {
    wall_clock().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
}

/// A time far in the future counts as old, so that a clock that was wrong once does not prevent passes.
fn distance_to(time_ms: u64) -> Duration {
    Duration::from_millis(unix_ms().abs_diff(time_ms))
}
