//! Carries out requests at the simulated store: late, wrongly or not at all, if it has troubles.

use super::keys::Keys;
use super::model::{Seat, Site};
use super::objects::{Objects, flipped, item_of};
use super::plan::{Encryption, Forgets, Plan, Rot, Trouble};
use super::{Event, Events, Shared};
use crate::random::Random;
use ironpage_bucket::encryption::SUFFIX;
use ironpage_bucket::{Bytes, Executor, Failure, Listed, Page, Pending, Put};
use ironpage_io::driver::simulator::Machine;
use ironpage_io::time::{Instant, now, sleep, sleep_until};
use ironpage_layout::bucket::{Inventory, Item};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Bound, Range};
use std::rc::Rc;
use std::time::Duration;

/// No client waits this long for its first attempt at a small request.
const LATE_MS_MIN: u64 = 5000;

/// The store that all clusters of a run share.
pub struct Store {
    pub objects: Objects,
    /// Each with its end, and the one machine that it affects, if it does not affect all.
    pub troubles: Vec<(Trouble, Instant, Option<Machine>)>,
    /// Writes and deletions that were sent, by the time at which they happen. They outlive their senders.
    under_way: BTreeMap<(Instant, u64), Change>,
    /// The objects that were written without a key, in a run with encryption.
    unencrypted: BTreeSet<String>,
    requests: u64,
    flips: u64,
    ignores_conditions: bool,
    page_length: usize,
    late_ms_max: u64,
    random: Random,
    events: Events,
}

struct Change {
    key: String,
    /// `None` for a deletion.
    write: Option<(Bytes, Put)>,
    is_late: bool,
    /// Shared with the sender for as long as that waits.
    result: Rc<Cell<Option<Result<(), Failure>>>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Request {
    Read,
    Write,
    Deletion,
}

/// The fate of one request.
#[derive(Default)]
struct Fate {
    /// The times of the request's way, and of the answer's.
    there: Duration,
    back: Duration,
    is_refused: bool,
    is_late: bool,
    loses_answer: bool,
    flips: bool,
}

impl Fate {
    /// Makes the request arrive after its timeout.
    fn delay(&mut self, ms_max: u64, random: &mut Random) {
        (self.there, self.is_late) = (Duration::from_millis(random.between(LATE_MS_MIN, ms_max)), true);
    }
}

impl Store {
    pub fn new(plan: &Plan, mut random: Random, events: Events) -> Store {
        Store {
            // Five minutes, if the grace period is six.
            objects: Objects::new(plan.grace() * 5 / 6, Keys::new(plan), events.clone()),
            troubles: Vec::new(),
            under_way: BTreeMap::new(),
            unencrypted: BTreeSet::new(),
            requests: 0,
            flips: 0,
            ignores_conditions: plan.ignores_conditions,
            page_length: random.pick(&[15, 1000]),
            late_ms_max: LATE_MS_MIN + 4 * plan.grace_ms,
            random,
            events,
        }
    }

    /// Carries out the changes that are due.
    pub fn catch_up(&mut self, now: Instant) {
        while let Some(entry) = self.under_way.first_entry().filter(|entry| entry.key().0 <= now) {
            let ((at, _), change) = entry.remove_entry();
            self.objects.settle(at);
            if change.is_late && Rc::strong_count(&change.result) == 1 {
                self.events.note(if change.write.is_some() { Event::LateWrite } else { Event::LateDeletion });
            }
            change.result.set(Some(self.carry_out(change.key, change.write, at)));
        }
        self.objects.settle(now);
        self.troubles.retain(|(_, end, _)| *end > now);
    }

    fn carry_out(&mut self, key: String, write: Option<(Bytes, Put)>, at: Instant) -> Result<(), Failure> {
        let exists = self.objects.present.contains_key(&key);
        let Some((bytes, how)) = write else {
            self.objects.change(key.clone(), None, at);
            self.objects.check_deletion(&key);
            self.events.count(Event::Deletion, exists.into());
            return Ok(());
        };
        if exists && how == Put::New {
            if !self.ignores_conditions {
                self.events.note(Event::ConditionRefused);
                return Err(Failure::Exists);
            }
            self.events.note(Event::ConditionIgnored);
        }
        self.objects.change(key, Some(bytes), at);
        Ok(())
    }

    /// Also ends the requests that are under way.
    pub fn cut_power(&mut self, forgets: Forgets, now: Instant) {
        self.catch_up(now);
        self.under_way.clear();
        self.objects.cut_power(forgets, now, &mut self.random);
    }

    pub fn damage(&mut self, now: Instant) {
        self.catch_up(now);
        self.objects.damage(&mut self.random);
    }

    pub fn rot(&mut self, rot: Rot, now: Instant) {
        self.catch_up(now);
        self.objects.rot(rot, &mut self.random);
    }

    fn fate(&mut self, sender: Machine, request: Request) -> Fate {
        self.catch_up(now());
        let (random, events) = (&mut self.random, &self.events);
        let [there, back] = [(); 2].map(|()| Duration::from_micros(random.between(200, 15_000)));
        let mut fate = Fate { there, back, ..Fate::default() };
        for (trouble, ..) in self.troubles.iter().filter(|(_, _, only)| only.is_none_or(|only| only == sender)) {
            match trouble {
                Trouble::Down => {
                    events.note(Event::RefusedWhileDown);
                    return Fate { there, is_refused: true, ..Fate::default() };
                }
                Trouble::Fails if random.chance(400) => {
                    events.note(Event::FailedRequest);
                    fate.is_refused = true;
                }
                Trouble::Slow => {
                    events.note(Event::SlowRequest);
                    let ms_max = random.pick(&[300, 1000, 3000]);
                    [fate.there, fate.back] = [(); 2].map(|()| Duration::from_millis(random.below(ms_max)));
                }
                Trouble::Late if request != Request::Read && random.chance(400) => fate.delay(self.late_ms_max, random),
                Trouble::DeletesLate if request == Request::Deletion && random.chance(300) => {
                    fate.delay(self.late_ms_max, random)
                }
                Trouble::LosesAnswers => fate.loses_answer |= random.chance(400),
                Trouble::FlipsReads => fate.flips |= random.chance(300),
                Trouble::Fails | Trouble::Late | Trouble::DeletesLate => {}
            }
        }
        fate
    }
}

/// One pageserver process's way to the store.
pub struct Connection {
    shared: Rc<Shared>,
    site: Rc<Site>,
    seat: Rc<Seat>,
    /// Whether another cluster had the bucket already when the process started.
    is_intruder: bool,
    /// Whether it has read an inventory back after it lost the tenant. One task reads back and deletes in turn, so any later
    /// deletion was chosen after the loss, and no check can have allowed it.
    has_read_too_late: Cell<bool>,
}

fn passing<T>(what: &str) -> Result<T, Failure> {
    Err(Failure::Passing(what.into()))
}

impl Connection {
    pub fn new(shared: Rc<Shared>, site: Rc<Site>, seat: Rc<Seat>) -> Connection {
        Connection { is_intruder: site.has_lost_bucket.get(), has_read_too_late: Cell::new(false), shared, site, seat }
    }

    /// Whether this is the encrypted form of an object that was written without a key.
    fn is_copy(&self, key: &str) -> bool {
        key.strip_suffix(SUFFIX).is_some_and(|plain| self.shared.store.borrow().unencrypted.contains(plain))
    }

    async fn change(&self, key: &str, write: Option<(Bytes, Put)>) -> Result<(), Failure> {
        let (store, result) = (&self.shared.store, Rc::new(Cell::new(None)));
        if self.is_intruder {
            assert!(write.is_some(), "a cluster that was replaced deletes {key}");
            assert!(store.borrow().objects.has_lost_owner, "a cluster that was replaced writes {key}");
        }
        assert!(
            !self.seat.lacks_started_branch.get() || item_of(key).is_none(),
            "a pageserver whose journal has lost a started branch {} {key}",
            if write.is_some() { "writes" } else { "deletes" }
        );
        let request = if write.is_some() { Request::Write } else { Request::Deletion };
        let fate = store.borrow_mut().fate(self.seat.machine, request);
        let at = now() + fate.there;
        if !fate.is_refused {
            let store = &mut *store.borrow_mut();
            store.requests += 1;
            let change = Change { key: key.into(), write, is_late: fate.is_late, result: result.clone() };
            store.under_way.insert((at, store.requests), change);
        }
        sleep_until(at).await;
        store.borrow_mut().catch_up(now());
        self.answer(&fate, result.take().unwrap_or_else(|| passing("503 Service Unavailable"))).await
    }

    async fn read<T>(&self, look: impl FnOnce(&mut Store, &Fate) -> Result<T, Failure>) -> Result<T, Failure> {
        let store = &self.shared.store;
        let fate = store.borrow_mut().fate(self.seat.machine, Request::Read);
        sleep(fate.there).await;
        store.borrow_mut().catch_up(now());
        let result = if fate.is_refused { passing("503 Service Unavailable") } else { look(&mut store.borrow_mut(), &fate) };
        self.answer(&fate, result).await
    }

    async fn answer<T>(&self, fate: &Fate, result: Result<T, Failure>) -> Result<T, Failure> {
        sleep(fate.back).await;
        if fate.loses_answer {
            self.shared.events.note(Event::AnswerLost);
            return passing("connection reset");
        }
        result
    }
}

impl Executor for Connection {
    fn put<'a>(&'a self, key: &'a str, bytes: Bytes, how: Put) -> Pending<'a, ()> {
        if let Some(Item::Inventory(_)) = item_of(key) {
            match Inventory::decode(&self.shared.store.borrow().objects.plain(key, &bytes)) {
                Ok(inventory) if !self.is_copy(key) => self.seat.check_inventory(&inventory),
                Ok(_) => {}
                // The store may just have forgotten the keyring.
                Err(error) => assert!(key.ends_with(SUFFIX) && self.shared.store.borrow().objects.has_lost, "{key}: {error}"),
            }
        }
        if item_of(key).is_some() && !key.ends_with(SUFFIX) && self.shared.plan.encryption != Encryption::Never {
            self.shared.store.borrow_mut().unencrypted.insert(key.into());
        }
        Box::pin(self.change(key, Some((bytes, how))))
    }

    fn get<'a>(&'a self, key: &'a str, range: Option<Range<u64>>) -> Pending<'a, Bytes> {
        if let Some(Item::Inventory(_)) = item_of(key) {
            self.has_read_too_late.set(self.site.has_deposed(&self.seat) || self.site.has_lost_bucket.get());
        }
        Box::pin(self.read(move |store, fate| {
            let whole = &store.objects.present.get(key).ok_or(Failure::NotFound)?.bytes;
            let within = |offset: u64| whole.len().min(offset as usize);
            let bytes = range.map_or_else(|| whole.clone(), |range| whole.slice(within(range.start)..within(range.end)));
            if !fate.flips || bytes.is_empty() {
                return Ok(bytes);
            }
            // The bits take turns, because the same wrong bytes twice in a row count as damage at rest.
            store.flips += 1;
            store.events.note(Event::FlipInTransit);
            Ok(flipped(&bytes, store.flips, &mut store.random))
        }))
    }

    fn list<'a>(&'a self, prefix: &'a str, next: Option<&'a str>) -> Pending<'a, Page> {
        Box::pin(self.read(move |store, _| {
            let from = next.map_or(Bound::Included(prefix), Bound::Excluded);
            let all = store.objects.present.range::<str, _>((from, Bound::Unbounded));
            let listed = all.take_while(|(key, _)| key.starts_with(prefix)).take(store.page_length);
            let objects: Vec<_> =
                listed.map(|(key, object)| Listed { key: key.clone(), length: object.bytes.len() as u64 }).collect();
            let next = objects.last().filter(|_| objects.len() == store.page_length).map(|last| last.key.clone());
            Ok(Page { objects, archived: Vec::new(), next })
        }))
    }

    fn delete<'a>(&'a self, key: &'a str) -> Pending<'a, ()> {
        assert!(!self.seat.awaits_operator.get(), "{key} is deleted, although the operator has not accepted the loss");
        let may_not_know = self.site.has_lost_bucket.get() && self.shared.store.borrow().objects.has_lost_owner;
        assert!(!self.has_read_too_late.get() || may_not_know, "a pageserver that has lost the tenant chooses to delete {key}");
        Box::pin(self.change(key, None))
    }
}
