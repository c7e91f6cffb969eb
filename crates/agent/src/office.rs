//! Says whether this agent may act as the scheduler, and how far it can trust its records.
//!
//! In a new tenure it trusts none. Another scheduler may have changed any definition, so the control plane must confirm each. That one
//! may also have started any endpoint, so each is fenced before it starts, or counts as suspended.

use crate::record::Record;
use crate::watch::{TICK, Watch};
use ironpage_agent_wire::{Code, Refusal};
use ironpage_failover::Term;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

/// Requests wait this long for a lease that has just lapsed.
const PATIENCE: Duration = Duration::from_secs(4);

pub struct Office {
    watch: Arc<Watch>,
    /// Set once the agent has adopted the endpoints that run.
    tenure: OnceLock<Term>,
    is_confirmed: AtomicBool,
}

impl Office {
    pub fn new(watch: Arc<Watch>) -> Office {
        Office { watch, tenure: OnceLock::new(), is_confirmed: AtomicBool::new(true) }
    }

    pub fn open(&self, tenure: Term) {
        self.tenure.set(tenure).expect("a process has one tenure");
    }

    pub fn tenure(&self) -> Term {
        self.tenure.get().copied().unwrap_or_default()
    }

    pub fn is_held(&self) -> bool {
        self.tenure.get().is_some() && self.watch.lease().is_some()
    }

    /// Waits for a moment if the office may be held soon.
    pub fn enter(&self) -> Result<(), Refusal> {
        let began = Instant::now();
        while !self.is_held() {
            // A machine that cannot call the others is in a minority, but still gets the beats of their scheduler.
            let is_hopeless = self.other_scheduler().is_some() || self.watch.vacancy() >= PATIENCE || self.watch.is_in_minority();
            if let Some(why) = self.obstacle().filter(|_| is_hopeless) {
                return Err(Refusal::new(Code::CutOff, format!("this machine {why}")));
            }
            if began.elapsed() >= PATIENCE {
                return Err(Refusal::new(Code::Unavailable, "the scheduler is starting"));
            }
            std::thread::sleep(TICK);
        }
        Ok(())
    }

    fn other_scheduler(&self) -> Option<String> {
        let other = self.watch.scheduler().filter(|id| *id != self.watch.own && !self.watch.is_silent(*id))?;
        Some(self.watch.settings().contacts.remove(&other)?.name)
    }

    /// Why this machine lacks the lease.
    pub fn obstacle(&self) -> Option<String> {
        self.watch.lease().is_none().then(|| match self.other_scheduler() {
            _ if let Some(why) = self.watch.key_problem() => format!("cannot be the scheduler. {why}"),
            Some(name) => format!(
                "is not the scheduler at present, because machine {name} has taken over. That ends within a minute once this one reaches \
                 all machines, its pageserver and control plane run, and its disk is writable"
            ),
            None => "cannot be the scheduler, because it reaches no majority of the storage machines. Check the network, and run `ironpage up` on them".into(),
        })
    }

    /// Whether the control plane has sent all definitions in this tenure.
    pub fn is_confirmed(&self) -> bool {
        self.is_confirmed.load(SeqCst)
    }

    pub fn set_confirmed(&self, is_confirmed: bool) {
        self.is_confirmed.store(is_confirmed, SeqCst);
    }

    /// Whether a primary of an earlier scheduler may run somewhere.
    pub fn must_fence(&self, record: &Record) -> bool {
        self.tenure() != Term::default() && record.fenced_in != self.tenure() && record.definition.at.is_none()
    }
}

pub fn unconfirmed() -> Refusal {
    Refusal::new(
        Code::Unavailable,
        "another machine has become the scheduler, and waits for the control plane; see `ironpage status` on a server",
    )
}
