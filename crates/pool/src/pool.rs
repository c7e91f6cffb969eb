//! What the clients of one endpoint share: the schedule with its idle backends, and the definitions of statements.

use crate::backend::Backend;
use crate::definitions::Definitions;
use crate::lock;
use crate::memory::Memory;
use crate::pins::Pins;
use crate::schedule::{Grant, Login, Permit, Phase, Schedule, Slot, Status, Ticket, Turn};
use crate::session::Stamp;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use tokio::sync::{Notify, oneshot, watch};

const TICK: Duration = Duration::from_millis(100);
/// For the long requests of clients that wait. This is apart from the memory for sessions, whose shortage would pin them for good.
const WAITING_REQUESTS_BYTES_MAX: usize = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Mode {
    /// A client gives its backend back after each transaction, unless the session is pinned.
    Transaction,
    /// It keeps its backend.
    Session,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Limits {
    pub mode: Mode,
    /// How many backends the clients of one [`Login`] use at once, apart from pinned ones.
    pub size: usize,
    /// An idle backend is closed after this time.
    pub idle_time: Duration,
}

/// The pool's present state, for people.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Census {
    pub clients: usize,
    pub waiting_clients: usize,
    pub backends: usize,
    /// What the sessions keep in the pool.
    pub state_bytes: usize,
    /// The longest pinned first.
    pub pinned: Vec<Pinned>,
    /// When a session last began or ended a transaction.
    pub used_at: Instant,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Pinned {
    pub pid: u32,
    pub role: String,
    pub database: String,
    pub reasons: Pins,
    pub since: Instant,
}

/// `None` if the endpoint is at its limit, and all its backends are pinned.
type Granted = Option<(Lease, Grant<Box<Backend>>)>;

pub struct Pool {
    state: Mutex<State>,
    /// Notified when a client begins to wait.
    has_work: Notify,
    /// While this is set, each backend closes after its transaction, so that Postgres can stop without ending a session.
    pub is_winding_down: AtomicBool,
    pub(crate) mode: watch::Sender<Mode>,
    pub(crate) definitions: Arc<Definitions>,
    pub(crate) waiting_requests: Arc<Memory>,
}

struct State {
    schedule: Schedule<Box<Backend>, oneshot::Sender<Granted>>,
    idle_time: Duration,
    clients: usize,
    used_at: Instant,
}

impl Pool {
    /// `ask_for_permit` is called, under the pool's lock, for each backend beyond `limits.size`. Somebody must run
    /// [`Pool::maintain`].
    pub fn new(limits: Limits, memory: Arc<Memory>, ask_for_permit: impl Fn() -> Option<Permit> + Send + 'static) -> Arc<Pool> {
        let schedule = Schedule::new(limits.size, Box::new(ask_for_permit));
        let state = Mutex::new(State { schedule, idle_time: limits.idle_time, clients: 0, used_at: Instant::now() });
        Arc::new(Pool {
            state,
            has_work: Notify::new(),
            is_winding_down: AtomicBool::new(false),
            mode: watch::Sender::new(limits.mode),
            definitions: Definitions::new(memory),
            waiting_requests: Memory::new(WAITING_REQUESTS_BYTES_MAX),
        })
    }

    pub fn set_limits(self: &Arc<Self>, limits: Limits) {
        self.change(|state, _| (state.idle_time, state.schedule.size) = (limits.idle_time, limits.size));
        self.mode.send_if_modified(|mode| std::mem::replace(mode, limits.mode) != limits.mode);
    }

    pub fn census(&self) -> Census {
        let state = lock(&self.state);
        let pinned = state.schedule.kept().map(|kept| Pinned {
            pid: kept.pid,
            role: kept.login.role.clone(),
            database: String::from_utf8_lossy(&kept.login.database).into(),
            reasons: kept.reasons,
            since: kept.since,
        });
        let mut pinned: Vec<_> = pinned.collect();
        pinned.sort_by_key(|pinned| pinned.since);
        Census {
            clients: state.clients,
            waiting_clients: state.schedule.waiters(),
            backends: state.schedule.backends(),
            state_bytes: self.definitions.memory.used(),
            pinned,
            used_at: state.used_at,
        }
    }

    /// Closes idle backends that have ended or timed out, and keeps the queues moving. It never returns, and needs no timer while
    /// there is no backend.
    pub async fn maintain(self: &Arc<Self>) -> std::convert::Infallible {
        loop {
            let (expired, is_empty) = self.change(|State { schedule, idle_time, .. }, now| {
                let expired =
                    schedule.take_expired(*idle_time, now, |backend| backend.is_silent() && !self.is_winding_down.load(Relaxed));
                schedule.tick(now);
                (expired, schedule.backends() + schedule.waiters() == 0)
            });
            expired.into_iter().for_each(|(slot, backend)| drop(tokio::spawn(self.lease(slot).close(backend))));
            if is_empty {
                self.has_work.notified().await;
            }
            tokio::time::sleep(TICK).await;
        }
    }

    /// Closes an idle backend, so that a permit comes back. Returns false if the pool holds no permit, or has no idle backend.
    pub async fn give_up_permit(self: &Arc<Self>) -> bool {
        let holds_permits = lock(&self.state).schedule.holds_permits();
        holds_permits && self.close_longest_idle().await
    }

    pub(crate) fn has_open_backends(&self) -> bool {
        lock(&self.state).schedule.has_open_backends()
    }

    pub(crate) async fn close_longest_idle(self: &Arc<Self>) -> bool {
        let Some((slot, backend)) = self.change(|state, now| state.schedule.take_longest_idle(now)) else { return false };
        self.lease(slot).close(backend).await;
        true
    }

    /// Answers go out after the lock is released, because a lease that nobody receives takes the lock when it is dropped.
    fn change<T>(self: &Arc<Self>, change: impl FnOnce(&mut State, Instant) -> T) -> T {
        let mut state = lock(&self.state);
        let done = change(&mut state, Instant::now());
        let answers = std::mem::take(&mut state.schedule.answers);
        drop(state);
        for (waiter, answer) in answers {
            let _ = waiter.send(answer.map(|(slot, grant)| (self.lease(slot), grant)));
        }
        done
    }

    fn lease(self: &Arc<Self>, slot: Slot) -> Lease {
        Lease { pool: self.clone(), slot: Some(slot), noted: None }
    }
}

/// One client's right to ask the pool for backends.
pub struct Member {
    pub pool: Arc<Pool>,
    pub login: Arc<Login>,
}

impl Member {
    pub fn new(pool: &Arc<Pool>, login: Login) -> Member {
        lock(&pool.state).clients += 1;
        Member { pool: pool.clone(), login: Arc::new(login) }
    }

    /// `stamp` is that of the client's session.
    pub fn lend_at_once(&self, stamp: Stamp) -> Option<(Lease, Box<Backend>)> {
        let (slot, backend) = self.pool.change(|state, now| {
            state.used_at = now;
            state.schedule.lend_at_once(&self.login, stamp, now)
        })?;
        Some((self.pool.lease(slot), backend))
    }

    pub async fn wait(&self, stamp: Stamp, turn: Turn) -> Granted {
        let (sender, receiver) = oneshot::channel();
        let ticket = self.pool.change(|state, now| state.schedule.enqueue(&self.login, stamp, turn, sender, now));
        self.pool.has_work.notify_one();
        let mut in_queue = InQueue { member: self, ticket: Some(ticket) };
        let granted = receiver.await;
        in_queue.ticket = None;
        granted.ok().flatten()
    }
}

impl Drop for Member {
    fn drop(&mut self) {
        lock(&self.pool.state).clients -= 1;
    }
}

/// Takes a waiter out of its queue if it gives up.
struct InQueue<'a> {
    member: &'a Member,
    ticket: Option<Ticket>,
}

impl Drop for InQueue<'_> {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket {
            lock(&self.member.pool.state).schedule.withdraw(&self.member.login, ticket);
        }
    }
}

/// Holds a backend's place in the schedule. Dropping it frees the place.
pub struct Lease {
    pool: Arc<Pool>,
    /// `None` once the backend is given back.
    slot: Option<Slot>,
    noted: Option<Status>,
}

impl Lease {
    fn change<T>(&self, change: impl FnOnce(&mut State, &Slot, Instant) -> T) -> T {
        self.pool.change(|state, now| change(state, self.slot.as_ref().expect("it has its slot until its end"), now))
    }

    pub fn note(&mut self, status: Status) {
        if self.noted.replace(status) != Some(status) {
            self.change(|state, slot, now| {
                // The end of a session is no use, however long it was idle.
                state.used_at = if status.phase.is_idle() { now } else { state.used_at };
                state.schedule.note(slot, status, now);
            });
        }
    }

    /// Returns whether the client can wait for another backend of its group instead.
    pub fn note_refusal(&self) -> bool {
        self.change(|state, slot, now| state.schedule.note_refusal(slot, now))
    }

    /// The backend must be outside a transaction, and hold nothing that the pool has not stored.
    pub fn give_back(mut self, backend: Box<Backend>) {
        if !backend.can_serve_again(Instant::now()) || self.pool.is_winding_down.load(Relaxed) {
            return drop(tokio::spawn(self.close(backend)));
        }
        self.change(|state, slot, now| {
            let stamp = backend.contents.stamp;
            state.used_at = now;
            state.schedule.give_back(slot, backend, stamp, now);
        });
        self.slot = None;
    }

    pub async fn close(mut self, backend: Box<Backend>) {
        self.note(Status { phase: Phase::Closing, pins: Pins::NONE, pid: backend.pid() });
        backend.close().await;
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if self.slot.is_some() {
            self.change(|state, slot, now| state.schedule.free(slot, now));
        }
    }
}
