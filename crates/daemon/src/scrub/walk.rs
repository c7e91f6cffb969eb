//! One walk over a daemon's files: which of them it checks, and what becomes of the results.

use super::{FINDINGS_MAX, Scrub};
use crate::error;
use ironpage_io::time::{now, timeout};
use ironpage_io::yield_now;
use ironpage_storage_api::scrub::{Finding, Pass};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

/// For the pace, a small file counts as this large, because each costs a request.
const FILE_BYTES_MIN: u64 = 256 << 10;
const SAVE_PERIOD: Duration = Duration::from_secs(60);

/// The result of a check. Each text is a whole message, which names the file.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Outcome {
    Intact,
    /// The file was trimmed, replaced or deleted meanwhile.
    NotNeeded,
    /// Another daemon is in charge of the file now, or has the file and does not answer. Damage that was found earlier stays.
    Moved,
    Repaired(String),
    Damaged {
        message: String,
        tables: Vec<String>,
    },
    Unchecked(String),
}

pub struct Walk<'a> {
    scrub: &'a Scrub,
    scope: Scope,
    /// The findings that this walk has not come across yet. A finding that is still here at the end belongs to a deleted file.
    unseen: RefCell<BTreeSet<String>>,
}

enum Scope {
    Pass { from: String, orders: u64 },
    Recheck(BTreeSet<String>),
}

impl<'a> Walk<'a> {
    pub(super) fn of_pass(scrub: &'a Scrub) -> Walk<'a> {
        let saved = scrub.saved.borrow();
        let unseen = RefCell::new(saved.findings.keys().filter(|name| **name >= saved.position).cloned().collect());
        Walk { scrub, scope: Scope::Pass { from: saved.position.clone(), orders: scrub.orders.get() }, unseen }
    }

    pub(super) fn of_recheck(scrub: &'a Scrub, names: BTreeSet<String>) -> Walk<'a> {
        Walk { scrub, unseen: RefCell::new(names.clone()), scope: Scope::Recheck(names) }
    }

    /// Whether this walk checks any file whose name begins with `prefix`.
    pub fn wants(&self, prefix: &str) -> bool {
        match &self.scope {
            Scope::Pass { from, orders } => {
                *orders == self.scrub.orders.get() && (prefix >= from.as_str() || from.starts_with(prefix))
            }
            Scope::Recheck(names) => names.iter().any(|name| name.starts_with(prefix) || prefix.starts_with(name)),
        }
    }

    /// Takes the bytes of all files, for the progress. Only a pass asks for them.
    pub async fn expect(&self, bytes: impl Future<Output = u64>) {
        if let Scope::Pass { .. } = self.scope {
            let bytes = bytes.await;
            // After a restart, the daemon may not know all of its files yet.
            self.with_pass(|pass, _| pass.expected_bytes = pass.expected_bytes.max(bytes));
        }
    }

    /// Runs `check` if the walk wants this file, and then pauses. The caller should hold nothing that others wait for meanwhile.
    pub async fn check(&self, name: String, bytes: u64, check: impl Future<Output = Outcome>) {
        if !self.wants(&name) {
            return;
        }
        let (scrub, turn) = (self.scrub, self.scrub.turn.take().await);
        scrub.checking.replace(Some(name.clone()));
        let (begun, outcome) = (now(), Box::pin(check).await);
        scrub.checking.take();
        let is_counted = !matches!(outcome, Outcome::NotNeeded | Outcome::Moved | Outcome::Unchecked(_));
        let bytes = if is_counted { bytes } else { 0 };
        scrub.bytes.update(|sum| sum + bytes);
        let is_ordered = self.with_pass(|pass, position| {
            (pass.files, pass.bytes) = (pass.files.saturating_add(is_counted.into()), pass.bytes.saturating_add(bytes));
            position.clone_from(&name);
            pass.is_ordered
        });
        // Reads depend on a suspect, so its repair is not paced.
        let is_urgent =
            matches!(&self.scope, Scope::Recheck(names) if names.contains(&name) && !matches!(outcome, Outcome::Damaged { .. }));
        let is_news = self.note(name, outcome);
        drop(turn);
        if is_news || is_ordered.is_some() && scrub.saved_at.get().elapsed() >= SAVE_PERIOD {
            scrub.save().await;
        }
        if is_urgent || is_ordered == Some(true) {
            return yield_now().await;
        }
        let share = Duration::from_secs_f64(bytes.max(FILE_BYTES_MIN) as f64 / scrub.pace.bytes_per_second as f64);
        let is_ended = |now: &u64| matches!(self.scope, Scope::Pass { orders, .. } if orders != *now);
        let _ = timeout(share.saturating_sub(begun.elapsed()), scrub.orders.wait_for(is_ended)).await;
    }

    /// Notes that the files whose names begin with `prefix` cannot be checked now. Their findings stay, and rechecks try again.
    pub fn skip(&self, prefix: String, why: String) {
        self.unseen.borrow_mut().retain(|name| !name.starts_with(&prefix));
        // A recheck of single files must not grow into one of their whole group.
        let is_whole = !matches!(&self.scope, Scope::Recheck(names) if !names.iter().any(|name| prefix.starts_with(name)));
        if is_whole && self.wants(&prefix) {
            self.note(prefix, Outcome::Unchecked(why));
        }
    }

    /// Like [`Outcome::Moved`], for the files that the walk was not offered, and whose names `has_moved` accepts.
    pub fn leave_out(&self, has_moved: impl Fn(&str) -> bool) {
        let saved = self.scrub.saved.borrow();
        self.unseen.borrow_mut().retain(|name| !has_moved(name) || !saved.findings.get(name).is_some_and(|it| it.is_damage));
    }

    /// Returns whether damage is new.
    fn note(&self, name: String, outcome: Outcome) -> bool {
        if let Outcome::Repaired(message) = &outcome {
            self.scrub.note_repair(message.clone());
        }
        let mut saved = self.scrub.saved.borrow_mut();
        self.unseen.borrow_mut().remove(&name);
        let old = saved.findings.remove(&name);
        let (had_finding, old_damage) = (old.is_some(), old.filter(|old| old.is_damage));
        let is_news = old_damage.is_none() && matches!(outcome, Outcome::Damaged { .. });
        let new = match outcome {
            Outcome::Intact | Outcome::NotNeeded | Outcome::Repaired(_) => None,
            Outcome::Moved => old_damage,
            Outcome::Damaged { message, tables } => Some(Finding { file: name.clone(), is_damage: true, message, tables }),
            Outcome::Unchecked(message) => {
                old_damage.or(Some(Finding { file: name.clone(), is_damage: false, message, tables: Vec::new() }))
            }
        };
        if let Some(new) = new.as_ref().filter(|_| is_news) {
            error!("scrub: {}", new.message);
        }
        let has_room = saved.findings.len() < FINDINGS_MAX || had_finding;
        match new {
            Some(new) if has_room => drop(saved.findings.insert(name, new)),
            // Every name begins with the empty one, so rechecks come to the files that have no finding of their own.
            Some(Finding { is_damage, .. }) => {
                let is_first = self.unseen.borrow_mut().remove("");
                let is_damage = is_damage || !is_first && saved.findings.get("").is_some_and(|rest| rest.is_damage);
                let message = format!("there are more than {FINDINGS_MAX} findings; the log names each damaged file");
                saved.findings.insert(String::new(), Finding { file: String::new(), is_damage, message, tables: Vec::new() });
            }
            None if had_finding => {}
            None => return false,
        }
        drop(saved);
        self.scrub.show_findings();
        is_news && has_room
    }

    pub(super) fn end(self) {
        let unseen = self.unseen.into_inner();
        self.scrub.saved.borrow_mut().findings.retain(|name, _| !unseen.contains(name));
        self.scrub.show_findings();
    }

    /// `change` gets the pass and its position, unless this is a recheck, or an order has ended the pass.
    fn with_pass<T>(&self, change: impl FnOnce(&mut Pass, &mut String) -> T) -> Option<T> {
        let saved = &mut *self.scrub.saved.borrow_mut();
        let is_current = matches!(self.scope, Scope::Pass { orders, .. } if orders == self.scrub.orders.get());
        Some(change(saved.running.as_mut().filter(|_| is_current)?, &mut saved.position))
    }
}
