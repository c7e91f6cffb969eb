//! A timeline on the other cores.
//!
//! The *main* timeline is on the first core. Another core gets a *part* when it first serves the timeline: a `Timeline` around its
//! part of the store, without a head. It knows the term, and whether the timeline is deleted. For all else it asks the main one.

use super::{Above, Timeline};
use crate::planted::planted;
use crate::store::StoreId;
use ironpage_daemon::info;
use ironpage_io::cores::{self, CoreId};
use ironpage_io::time::sleep;
use ironpage_layout::Term;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

/// The timelines of one core, by their stores.
#[derive(Default)]
struct Registry {
    mains: RefCell<BTreeMap<StoreId, Weak<Timeline>>>,
    parts: RefCell<BTreeMap<StoreId, Rc<Timeline>>>,
}

fn find(id: StoreId) -> Option<Rc<Timeline>> {
    let registry = cores::local::<Registry>()?;
    let part = registry.parts.borrow().get(&id).cloned();
    part.or_else(|| registry.mains.borrow().get(&id)?.upgrade())
}

/// Deltas that the current core's parts have applied natively.
pub fn native_deltas_of_parts() -> u64 {
    cores::local::<Registry>().map_or(0, |registry| registry.parts.borrow().values().map(|part| part.native_deltas()).sum())
}

impl Timeline {
    /// The timeline of this store on the current core. `None` if it is gone.
    pub async fn here(id: StoreId) -> Option<Rc<Timeline>> {
        let core = cores::current();
        if find(id).is_none() && core != CoreId::FIRST {
            cores::call(CoreId::FIRST, async move || find(id).inspect(|main| main.add_part(core)).is_some()).await;
        }
        find(id)
    }

    pub(super) fn register(self: &Rc<Self>) {
        let (registry, id) = (cores::local_or_default::<Registry>(), self.store.id());
        match self.store.is_part() {
            true => drop(registry.parts.borrow_mut().insert(id, self.clone())),
            false => drop(registry.mains.borrow_mut().insert(id, Rc::downgrade(self))),
        }
    }

    fn add_part(&self, core: CoreId) {
        if self.parts.borrow().contains(&core) {
            return;
        }
        self.parts.borrow_mut().push(core);
        self.store.add_part(core);
        let (id, worker, term, is_deleted) = (self.store.id(), self.worker.for_another_core(), self.term(), self.is_deleted());
        let is_detached = self.is_detached();
        cores::post(core, 0, move || {
            let store = id.here().expect("the main timeline keeps its store");
            let part = Timeline::start(store, worker(), Above::default(), (None, None)).expect("only a head can be invalid");
            part.term.set(term);
            part.deleted.set(is_deleted);
            part.detached.set(is_detached);
        });
    }

    /// Makes each part run `change`, before it gets any value that is put later.
    pub(super) fn tell_parts(&self, change: impl FnOnce(&Timeline) + Copy + Send + 'static) {
        let id = self.store.id();
        for core in self.parts.borrow().iter() {
            cores::post(*core, 0, move || find(id).map_or((), |part| change(&part)));
            cores::send_now(*core);
        }
    }

    /// Waits until all parts have applied what they were told so far.
    pub(super) async fn wait_for_parts(&self) {
        let parts = self.parts.borrow().clone();
        cores::call_each(parts, async || ()).await;
        self.store.wait_for_parts().await;
    }

    /// Runs `work` with the main timeline. `None` if that is gone.
    pub(super) async fn ask_main<F>(&self, work: impl FnOnce(Rc<Timeline>) -> F + Send + 'static) -> Option<F::Output>
    where
        F: Future<Output: Send> + 'static,
    {
        let id = self.store.id();
        cores::call(CoreId::FIRST, async move || Some(work(find(id)?).await)).await
    }

    /// Learns a term. From now on, leaders with lower terms are fenced: on each core before that has any later WAL.
    pub fn learn_term(&self, term: Term) {
        assert!(!self.store.is_part(), "parts learn terms from the main timeline");
        if term > self.term.get() {
            info!("timeline {}: term {term} leads, lower ones are fenced", self.id());
            self.term.set(term);
            self.tell_parts(move |part| match planted("term-reaches-a-core-late") {
                false => part.term.set(term),
                true => learn_late(part.store.id(), term),
            });
        }
    }

    /// Learns the term of a request, on any core. Once this returns, all cores refuse lower ones.
    pub async fn accept_term(&self, term: Term) {
        if term > self.term() {
            let learn = async move |main: Rc<Timeline>| {
                main.learn_term(term);
                main.wait_for_parts().await;
            };
            Box::pin(self.ask_main(learn)).await;
        }
    }
}

fn learn_late(id: StoreId, term: Term) {
    drop(ironpage_io::spawn(async move {
        sleep(Duration::from_millis(50)).await;
        find(id).inspect(|part| part.term.update(|known| known.max(term)));
    }));
}

impl Drop for Timeline {
    fn drop(&mut self) {
        let id = self.store.id();
        if let Some(registry) = cores::local::<Registry>().filter(|_| !self.store.is_part()) {
            registry.mains.borrow_mut().remove(&id);
            let remove = move || drop(cores::local::<Registry>().and_then(|registry| registry.parts.borrow_mut().remove(&id)));
            self.parts.get_mut().iter().for_each(|core| cores::post(*core, 0, remove));
        }
    }
}
