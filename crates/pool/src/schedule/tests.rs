use super::*;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

/// Backends and waiters are numbers.
struct World {
    schedule: Schedule<u32, u32>,
    now: Instant,
    permits: Arc<AtomicUsize>,
    /// The waiters that have got a slot, which stands for the backend with the waiter's number.
    slots: BTreeMap<u32, Slot>,
}

struct Counted(Arc<AtomicUsize>);

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_add(1, Relaxed);
    }
}

fn login(role: &str) -> Arc<Login> {
    Arc::new(Login { role: role.into(), database: Vec::new(), secret: Vec::new() })
}

impl World {
    fn new(size: usize, permits: usize) -> World {
        let permits = Arc::new(AtomicUsize::new(permits));
        let free = permits.clone();
        let ask = move || {
            free.try_update(Relaxed, Relaxed, |count| count.checked_sub(1)).ok()?;
            Some(Box::new(Counted(free.clone())) as Permit)
        };
        World { schedule: Schedule::new(size, Box::new(ask)), now: Instant::now(), permits, slots: BTreeMap::new() }
    }

    /// The answers since the last call. Each backend that is granted is running from now on.
    fn answers(&mut self) -> String {
        let mut words = Vec::new();
        while !self.schedule.answers.is_empty() {
            let (waiter, answer) = self.schedule.answers.remove(0);
            words.push(format!("{waiter}:{}", answer.as_ref().map_or("Full".into(), |(_, grant)| format!("{grant:?}"))));
            if let Some((slot, _)) = answer {
                self.schedule.note(&slot, Status { phase: Phase::Running, pins: Pins::NONE, pid: waiter }, self.now);
                self.slots.insert(waiter, slot);
            }
        }
        words.join(" ")
    }

    fn ask(&mut self, role: &str, waiters: impl IntoIterator<Item = u32>) -> String {
        for waiter in waiters {
            self.schedule.enqueue(&login(role), Stamp::new(), Turn::Last, waiter, self.now);
        }
        self.answers()
    }

    fn note(&mut self, waiter: u32, phase: Phase, pins: Pins) -> String {
        self.schedule.note(&self.slots[&waiter], Status { phase, pins, pid: waiter }, self.now);
        self.answers()
    }

    fn give_back(&mut self, waiter: u32) -> String {
        self.schedule.give_back(&self.slots.remove(&waiter).unwrap(), waiter, Stamp::new(), self.now);
        self.answers()
    }

    fn after(&mut self, milliseconds: u64) -> String {
        self.now += Duration::from_millis(milliseconds);
        self.schedule.tick(self.now);
        self.answers()
    }
}

const LOCK: Pins = Pins(1);

#[test]
fn clients_wait_in_order_for_the_backends_of_their_group() {
    let mut world = World::new(2, 10);
    assert_eq!(world.ask("a", 1..=4), "1:Open 2:Open");
    assert_eq!(world.ask("b", [5]), "5:Open");
    assert_eq!([world.give_back(2), world.give_back(5), world.give_back(1)], ["3:Ready(2)", "", "4:Ready(1)"]);
    assert_eq!((world.schedule.backends(), world.permits.load(Relaxed)), (3, 9));
}

#[test]
fn a_session_gets_the_backend_that_has_its_state() {
    let (mut world, stamp) = (World::new(2, 0), Stamp::new());
    world.ask("a", 1..=2);
    world.schedule.give_back(&world.slots[&1], 1, stamp, world.now);
    world.give_back(2);
    assert_eq!(world.schedule.lend_at_once(&login("a"), stamp, world.now).unwrap().1, 1);
}

#[test]
fn pinned_backends_are_replaced_up_to_the_limit_and_then_clients_are_refused() {
    let mut world = World::new(1, 1);
    assert_eq!(world.ask("a", 1..=3), "1:Open");
    assert_eq!(world.note(1, Phase::Idle, LOCK), "2:Open");
    // The second backend may still come back.
    assert_eq!(world.after(60_000), "");
    assert_eq!(world.note(2, Phase::Idle, LOCK), "");
    assert_eq!(world.ask("a", [4]), "");
    assert_eq!([world.after(100), world.after(900)], ["3:Full", "4:Full"]);
    assert_eq!(world.schedule.kept().map(|kept| kept.pid).collect::<Vec<_>>(), [1, 2]);
    world.schedule.free(&world.slots[&1], world.now);
    assert_eq!(world.permits.load(Relaxed), 1);
}

#[test]
fn a_queue_that_does_not_move_gets_further_backends() {
    let mut world = World::new(2, 10);
    world.ask("a", 1..=7);
    world.note(1, Phase::Idle, Pins::NONE);
    assert_eq!([world.after(900), world.after(100)], ["", "3:Open"]);
    assert_eq!([world.after(2900), world.after(100)], ["", "4:Open"]);
    // A queue that moves gets none, however long the other transactions are.
    for (done, next) in [(4, "5:Ready(4)"), (5, "6:Ready(5)")] {
        assert_eq!([world.after(2000), world.give_back(done)], ["", next]);
    }
    assert_eq!(world.give_back(1), "");
}

#[test]
fn the_last_of_a_long_queue_behind_a_lock_gets_a_backend_soon() {
    let mut world = World::new(20, 100);
    world.ask("a", 1..=100);
    let further: Vec<_> = (0..8).map(|_| world.after(3000).split_whitespace().count()).collect();
    assert_eq!(further, [1, 2, 4, 8, 16, 20, 20, 9]);
}

#[test]
fn a_busy_group_does_not_starve_another_at_the_limit() {
    let mut world = World::new(1, 0);
    world.ask("a", 1..=4);
    assert_eq!([world.ask("b", [9]), world.give_back(1)], ["", "2:Ready(1)"]);
    assert_eq!([world.after(100), world.give_back(2)], ["", "3:Ready(2)"]);
    assert_eq!([world.after(100), world.give_back(3)], ["", "9:Replace(3)"]);
    assert_eq!(world.give_back(9), "4:Replace(9)");
}

#[test]
fn a_group_waits_for_its_own_backends_after_postgres_has_refused_another() {
    let mut world = World::new(2, 0);
    world.ask("a", [1]);
    world.schedule.enqueue(&login("a"), Stamp::new(), Turn::Last, 2, world.now);
    let (slot, _) = world.schedule.answers.pop().unwrap().1.unwrap();
    assert!(world.schedule.note_refusal(&slot, world.now));
    world.schedule.free(&slot, world.now);
    assert_eq!([world.ask("a", 2..=3), world.give_back(1), world.after(1000)], ["", "2:Ready(1)", "3:Open"]);
}

#[test]
fn surplus_backends_are_closed_early_and_the_others_when_they_time_out_or_end() {
    let mut world = World::new(2, 5);
    world.ask("a", 1..=3);
    world.note(1, Phase::Idle, LOCK);
    (1..=3).for_each(|waiter| _ = world.give_back(waiter));
    let mut expired = |seconds, ended| {
        let now = world.now + Duration::from_secs(seconds);
        let expired = world.schedule.take_expired(Duration::from_secs(60), now, |backend| *backend != ended);
        expired.iter().for_each(|(slot, _)| world.schedule.free(slot, now));
        expired.into_iter().map(|(_, backend)| backend).collect::<Vec<_>>()
    };
    assert_eq!(
        [expired(4, 0), expired(5, 0), expired(6, 3), expired(59, 0), expired(60, 0)],
        [vec![], vec![1], vec![3], vec![], vec![2]]
    );
    world.after(0);
    assert!(world.schedule.groups.is_empty() && world.permits.load(Relaxed) == 5);
}

#[test]
fn nobody_is_refused_while_pins_come_and_go_or_a_backend_is_closing() {
    let mut world = World::new(1, 0);
    world.ask("a", 1..=4);
    for (holder, next) in [(1, "2:Ready(1)"), (2, "3:Ready(2)")] {
        assert_eq!([world.note(holder, Phase::Idle, LOCK), world.after(900), world.give_back(holder)], ["", "", next]);
    }
    assert_eq!([world.note(3, Phase::Closing, Pins::NONE), world.after(2000)], ["", ""]);
    world.schedule.free(&world.slots[&3], world.now);
    assert_eq!(world.answers(), "4:Open");
}

#[test]
fn sessions_that_keep_their_backends_count_as_pinned_at_the_limit() {
    let mut world = World::new(1, 1);
    world.ask("a", 1..=3);
    assert_eq!([world.note(1, Phase::Kept, Pins::NONE), world.after(1000)], ["", "2:Open"]);
    assert_eq!([world.note(2, Phase::Kept, Pins::NONE), world.after(1000)], ["", "3:Full"]);
    assert!(world.schedule.kept().all(|kept| kept.reasons == Pins::SESSION_MODE));
}

#[test]
fn tells_a_pool_that_waits_for_its_endpoint_from_a_busy_one() {
    let mut world = World::new(1, 0);
    assert_eq!(world.ask("a", [1, 2]), "1:Open");
    assert!(world.schedule.has_open_backends());
    world.note(1, Phase::Opening, Pins::NONE);
    assert!(!world.schedule.has_open_backends());
}
