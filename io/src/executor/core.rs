//! One core: its driver, its tasks, and the turns in which they run.

mod files;

use std::cell::{Cell, RefCell, RefMut};
use std::collections::VecDeque;
use std::future::Future;
use std::pin::{Pin, pin};
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::SystemTime;

use super::operation::{Outcome, Payload};
use super::remote::Remote;
use super::room::Waiters;
use super::slab::{Completed, Removed, Scheduled, Slab, Stage};
use super::task::{MAIN, Polling, TaskFuture, Tasks, Wake};
use super::timers::{TimerKey, Timers};
use crate::cores::{Exchange, Locals, Seat, Threads};
use crate::driver::{Completion, Driver, NO_OFFSET, Names, Op, Sockets, Token, Wait};
use crate::error::{Errno, Error};
use crate::fs::Directories;
use crate::metrics::{Metrics, Report, STALL, Stall, Stalls, TaskName};
use crate::sched::{DeviceModel, Scheduler};
use crate::sync::mailbox::Queued;
use crate::time::{Instant, sleep_until};

thread_local! {
    static CURRENT: RefCell<Option<Rc<Core>>> = const { RefCell::new(None) };
}

/// The state of a core. Dropping a future or payload, polling and waking can all call back into the core. So every borrow of a
/// cell must end before any of these.
pub(crate) struct Core {
    driver: RefCell<Box<dyn Driver>>,
    tasks: RefCell<Tasks>,
    ready: RefCell<VecDeque<Arc<Wake>>>,
    /// Tasks that yielded to all others and to arrived completions. They become ready again after the turn.
    yielded: RefCell<Vec<Waker>>,
    timers: RefCell<Timers>,
    operations: RefCell<Slab>,
    /// Decides when file operations begin.
    scheduler: RefCell<Scheduler<Token>>,
    /// Set if the core shares its disk with others.
    seat: RefCell<Option<Seat>>,
    /// Bytes that background operations have written since the last flush, unless the seat counts them.
    unflushed: Cell<u64>,
    waiters: RefCell<Waiters>,
    /// File operations that the next enter hands to the kernel.
    begun: RefCell<Vec<Token>>,
    /// When the completions of the last turn were reaped.
    reaped: Cell<Instant>,
    /// File operations that wait for room in the driver, oldest first. Some tokens may belong to removed operations.
    backlog: RefCell<VecDeque<Token>>,
    /// Number of file operations that the driver has but the kernel has not.
    gathered: Cell<usize>,
    /// All other operations since the last turn. Some tokens may belong to removed operations.
    others: RefCell<VecDeque<Token>>,
    /// Cancel requests that the driver had no room for.
    cancels: RefCell<VecDeque<Token>>,
    completions: RefCell<Vec<Completion>>,
    metrics: RefCell<Metrics>,
    on_stall: Option<fn(&Stall)>,
    remote: Arc<Remote>,
    pub(crate) directories: Directories,
    pub(crate) exchange: Exchange,
    pub(crate) threads: Threads,
    pub(crate) locals: Locals,
    /// Limit for operations in flight that end by themselves.
    capacity: usize,
}

/// The core of this thread. Dropping it ends the core.
pub(super) struct Entered(Rc<Core>);

/// When dropped, makes the thread's previous core current again.
pub(super) struct Resumed(Option<Rc<Core>>);

impl Drop for Resumed {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

impl Core {
    pub(super) fn enter(driver: Box<dyn Driver>, model: DeviceModel, on_stall: Option<fn(&Stall)>) -> Result<Entered, Error> {
        if Self::try_current().is_some() {
            return Err(Error::Nested);
        }
        let remote = Remote::new().map_err(|errno| Error::Ring { step: "eventfd", errno })?;
        let (capacity, now) = (driver.capacity(), driver.now());
        let core = Rc::new(Core {
            driver: RefCell::new(driver),
            tasks: RefCell::default(),
            ready: RefCell::default(),
            yielded: RefCell::default(),
            timers: RefCell::default(),
            operations: RefCell::default(),
            scheduler: RefCell::new(Scheduler::new(model)),
            seat: RefCell::default(),
            unflushed: Cell::new(0),
            waiters: RefCell::default(),
            begun: RefCell::default(),
            reaped: Cell::new(now),
            backlog: RefCell::default(),
            gathered: Cell::new(0),
            others: RefCell::default(),
            cancels: RefCell::default(),
            completions: RefCell::default(),
            metrics: RefCell::default(),
            on_stall,
            remote: Arc::new(remote),
            directories: Directories::default(),
            exchange: Exchange::default(),
            threads: Threads::default(),
            locals: Locals::default(),
            capacity,
        });
        CURRENT.set(Some(core.clone()));
        Ok(Entered(core))
    }

    /// The core of this thread. Panics if there is none.
    pub(crate) fn current() -> Rc<Core> {
        Self::try_current().expect("this thread runs no core: call it from within ironpage_io::run")
    }

    pub(crate) fn try_current() -> Option<Rc<Core>> {
        CURRENT.try_with(|current| current.borrow().clone()).ok().flatten()
    }

    /// Makes this core the thread's current one until the guard is dropped. For owners of several cores, which run them in turns.
    pub(super) fn resume(core: &Rc<Core>) -> Resumed {
        Resumed(CURRENT.replace(Some(core.clone())))
    }

    /// Leaves the thread without a core until the guard is dropped.
    pub(super) fn suspend() -> Resumed {
        Resumed(CURRENT.take())
    }

    /// Whether a task could run right now.
    pub(super) fn is_ready(&self) -> bool {
        !self.ready.borrow().is_empty() || !self.yielded.borrow().is_empty() || !self.remote.tasks().is_empty()
    }

    pub(crate) fn owns(&self, remote: &Arc<Remote>) -> bool {
        Arc::ptr_eq(&self.remote, remote)
    }

    pub(crate) fn now(&self) -> Instant {
        self.driver.borrow().now()
    }

    pub(crate) fn wall_clock(&self) -> SystemTime {
        self.driver.borrow().wall_clock()
    }

    pub(crate) fn random(&self) -> u64 {
        self.driver.borrow_mut().random()
    }

    pub(crate) fn names<T>(&self, call: impl FnOnce(&mut dyn Names) -> T) -> T {
        call(self.driver.borrow_mut().names())
    }

    pub(crate) fn sockets<T>(&self, call: impl FnOnce(&mut dyn Sockets) -> T) -> T {
        call(self.driver.borrow_mut().sockets())
    }

    pub(crate) fn start_simulated(&self, main: TaskFuture) {
        self.driver.borrow_mut().start_core(main);
    }

    // Tasks.

    pub(super) fn spawn(&self, name: TaskName, future: TaskFuture) -> Arc<Wake> {
        let wake = self.tasks.borrow_mut().insert(name, future, &self.remote);
        self.ready.borrow_mut().push_back(wake.clone());
        wake
    }

    pub(super) fn make_ready(&self, wake: Arc<Wake>) {
        self.ready.borrow_mut().push_back(wake);
    }

    /// Wakes the task after the next turn.
    pub(super) fn wake_later(&self, waker: Waker) {
        self.yielded.borrow_mut().push(waker);
    }

    pub(super) fn abort(&self, wake: &Arc<Wake>) {
        let future = self.tasks.borrow_mut().abort(wake);
        drop(future);
    }

    /// Polls a task. Returns its name, or `None` if the task is gone.
    fn run_task(&self, wake: &Arc<Wake>) -> Option<TaskName> {
        let Polling::Task(mut future, waker, name) = self.tasks.borrow_mut().begin(wake) else { return None };
        match future.as_mut().poll(&mut Context::from_waker(&waker)) {
            Poll::Ready(()) => {
                self.tasks.borrow_mut().finished(wake);
                drop(future);
            }
            Poll::Pending => {
                let aborted = self.tasks.borrow_mut().pending(wake, future);
                drop(aborted);
            }
        }
        Some(name)
    }

    /// Records that a task ran from `before` to `after`. Returns the start of the next task's time.
    pub(super) fn ran(&self, task: TaskName, before: Instant, after: Instant) -> Instant {
        let held = after.saturating_duration_since(before);
        let mut metrics = self.metrics.borrow_mut();
        metrics.polls += 1;
        if held <= STALL {
            return after;
        }
        let report = metrics.stalls.add(after, task, held);
        drop(metrics);
        match report {
            _ if self.on_stall.is_none() => {}
            Report::Now => self.report_stalls(Stalls::report),
            Report::At(time) => {
                let later = async move {
                    sleep_until(time).await;
                    Core::current().report_stalls(Stalls::report_awaited);
                };
                self.spawn(TaskName::Named("stalls"), Box::pin(later));
            }
            Report::Awaited => {}
        }
        // The time that the report took does not count for the next task.
        self.now()
    }

    fn report_stalls(&self, take: impl FnOnce(&mut Stalls, Instant) -> Vec<Stall>) {
        let stalls = take(&mut self.metrics.borrow_mut().stalls, self.now());
        if let Some(on_stall) = self.on_stall {
            stalls.iter().for_each(on_stall);
        }
    }

    pub(crate) fn metrics(&self) -> RefMut<'_, Metrics> {
        self.metrics.borrow_mut()
    }

    // Timers.

    pub(crate) fn set_timer(&self, before: Option<TimerKey>, deadline: Instant, waker: &Waker) -> TimerKey {
        let (key, replaced) = self.timers.borrow_mut().set(before, deadline, waker);
        drop(replaced);
        key
    }

    pub(crate) fn clear_timer(&self, key: TimerKey) {
        let waker = self.timers.borrow_mut().clear(key);
        drop(waker);
    }

    fn fire_timers(&self) {
        let now = self.now();
        loop {
            let due = self.timers.borrow_mut().pop_due(now);
            match due {
                Some(waker) => waker.wake(),
                None => return,
            }
        }
    }

    // Operations.

    /// # Safety
    /// As `Operation::submit`.
    pub(super) unsafe fn submit(&self, op: Op, payload: Box<dyn Payload>) -> Token {
        let token = self.operations.borrow_mut().insert(op, payload, Scheduled::No);
        self.others.borrow_mut().push_back(token);
        token
    }

    /// Submits file operations in order, as long as there is room. Returns false if the driver's queue is full.
    ///
    /// Operations go to the disk a few at a time, even while tasks are still running. Otherwise the disk would be idle until all
    /// ready tasks have run, and would then have much to do while the core has nothing (docs/decisions/0015).
    fn submit_backlog(&self) -> bool {
        let mut backlog = self.backlog.borrow_mut();
        while let Some(&token) = backlog.front() {
            // Operations that wait for a peer do not count. There can be as many as there are sockets, and they hold nothing that
            // other operations need, so they must not keep the disk idle.
            if self.operations.borrow().bounded_in_flight() >= self.capacity {
                return true;
            }
            if !self.submit_to_driver(token) {
                return false;
            }
            backlog.pop_front();
            self.gathered.set(self.gathered.get() + 1);
            if self.gathered.get() >= GATHERED_MAX {
                self.push_gathered();
            }
        }
        true
    }

    /// Submits all operations that are not on files. File operations go first, so that the disk does not have to wait while the
    /// core sends to many peers.
    fn submit_others(&self) -> bool {
        let mut others = self.others.borrow_mut();
        if !others.is_empty() && self.gathered.get() > 0 {
            self.push_gathered();
        }
        while let Some(&token) = others.front() {
            if !self.submit_to_driver(token) {
                return false;
            }
            others.pop_front();
        }
        true
    }

    /// Returns false if the driver's queue is full. Does nothing if the operation was removed.
    fn submit_to_driver(&self, token: Token) -> bool {
        let mut operations = self.operations.borrow_mut();
        let Some(op) = operations.get(token).map(|entry| entry.op) else { return true };
        // SAFETY: the entry owns what op refers to (contract of Operation::submit) and stays
        // in the slab until its last completion, whatever happens to the future.
        let submitted = unsafe { self.driver.borrow_mut().submit(token, &op) }.is_ok();
        if submitted {
            operations.mark_in_flight(token);
        }
        submitted
    }

    fn push_gathered(&self) {
        self.gathered.set(0);
        self.hand_over(self.now());
        // If this fails, the enter at the end of the turn fails too, and reports the error.
        let _ = self.driver.borrow_mut().turn(Wait::Submit);
    }

    /// Returns the outcome if the operation has ended. Otherwise stores the waker.
    pub(super) fn take_outcome(&self, token: Token, waker: &Waker) -> Option<(Box<dyn Payload>, Outcome)> {
        let mut operations = self.operations.borrow_mut();
        let entry = operations.get(token).expect("a token lives as long as its operation");
        if entry.stage == Stage::Done {
            return operations.remove(token).map(|removed| (removed.payload, removed.outcome));
        }
        let replaced = match &mut entry.waker {
            Some(old) if old.will_wake(waker) => None,
            old => old.replace(waker.clone()),
        };
        drop(operations);
        drop(replaced);
        None
    }

    /// The future of an operation was dropped.
    pub(super) fn orphan(&self, token: Token) {
        let removed = self.operations.borrow_mut().remove(token);
        if let Some(Removed { stage, mut payload, outcome, scheduled }) = removed {
            match scheduled {
                Scheduled::No => {}
                Scheduled::Waiting(class) => {
                    self.scheduler.borrow_mut().withdraw(class, token);
                    self.wake_waiter(class);
                }
                Scheduled::Released(ticket) => self.scheduler.borrow_mut().undo(&ticket),
            }
            if stage == Stage::Done {
                payload.orphaned(outcome);
            }
            return;
        }
        let mut operations = self.operations.borrow_mut();
        let Some(entry) = operations.get(token) else { return };
        entry.orphan = true;
        let waker = entry.waker.take();
        // This cannot call back into the core: it only changes the payload's own state.
        entry.payload.abandoned();
        let unbounded = entry.op.is_unbounded();
        drop(operations);
        drop(waker);
        if unbounded {
            self.cancel(token);
        }
    }

    fn cancel(&self, token: Token) {
        self.cancels.borrow_mut().push_back(token);
        self.submit_cancels();
    }

    fn submit_cancels(&self) -> bool {
        let mut cancels = self.cancels.borrow_mut();
        let mut driver = self.driver.borrow_mut();
        while let Some(&token) = cancels.front() {
            if driver.cancel(token).is_err() {
                return false;
            }
            cancels.pop_front();
        }
        true
    }

    /// `entered` is the time at which this turn entered the kernel.
    fn reap(&self, entered: Instant) {
        let mut completions = std::mem::take(&mut *self.completions.borrow_mut());
        self.driver.borrow_mut().reap(&mut completions);
        let (before, now) = (self.reaped.get(), self.now());
        self.reaped.set(now);
        self.with_seat(Seat::listen);
        for completion in completions.drain(..) {
            let (completed, ticket) = self.operations.borrow_mut().complete(&completion);
            if let Some(ticket) = ticket {
                // An operation may have ended while tasks were running, before this turn entered the kernel. So the time in which
                // the core was busy does not count.
                let busy = entered.saturating_duration_since(before.max(ticket.begun));
                let took = now.saturating_duration_since(ticket.begun).saturating_sub(busy);
                self.scheduler.borrow_mut().complete(now, &ticket, took);
                self.metrics.borrow_mut().completed(&ticket, took);
            }
            match completed {
                Completed::Partly | Completed::Wake(None) => {}
                Completed::Wake(Some(waker)) => waker.wake(),
                Completed::Orphan(mut payload, outcome) => payload.orphaned(outcome),
            }
        }
        *self.completions.borrow_mut() = completions;
        self.tell_others(Seat::tell_background);
        self.release_foreground();
    }

    // The turn.

    fn turn(&self) -> Result<(), Error> {
        self.metrics.borrow_mut().turns += 1;
        self.exchange.send_all();
        let submitted = self.submit_cancels() && self.submit_backlog() && self.submit_others();
        self.release();
        let submitted = submitted && self.submit_backlog();
        let has_tasks = !self.ready.borrow().is_empty() || !self.yielded.borrow().is_empty();
        let idle = submitted && !has_tasks && self.remote.tasks().prepare_sleep();
        let entered = self.now();
        self.hand_over(entered);
        let wait = match self.next_deadline() {
            _ if !idle => Wait::Poll,
            Some(deadline) => Wait::Until(deadline),
            None => Wait::Completion,
        };
        self.gathered.set(0);
        let turned = self.driver.borrow_mut().turn(wait);
        if idle {
            self.remote.tasks().awake();
        }
        turned.map_err(|errno| Error::Ring { step: "enter", errno })?;
        self.reap(entered);
        self.fire_timers();
        while let Some(task) = self.remote.tasks().pop() {
            self.make_ready(task);
        }
        let yielded = std::mem::take(&mut *self.yielded.borrow_mut());
        yielded.into_iter().for_each(Waker::wake);
        Ok(())
    }

    /// Receives wake-ups from other threads, with a read that ends when the bell rings. A turn that blocks then returns.
    async fn listen(remote: Arc<Remote>) {
        loop {
            let count = Box::new(0u64);
            let payload = Bell { count: Box::into_raw(count), _remote: remote.clone() };
            let op = Op::Read { fd: remote.bell(), buf: payload.count.cast(), len: 8, offset: NO_OFFSET };
            // SAFETY: the payload owns the eight bytes and keeps the eventfd open.
            let operation = unsafe { super::Operation::submit(op, payload) };
            let (outcome, _) = operation.await;
            if outcome.result < 0 && !Errno(-outcome.result).is_transient() {
                return;
            }
        }
    }
}

/// The place where the kernel stores the number of rings.
struct Bell {
    count: *mut u64,
    _remote: Arc<Remote>,
}

impl Payload for Bell {}

impl Drop for Bell {
    fn drop(&mut self) {
        // SAFETY: from Box::into_raw, freed only here.
        drop(unsafe { Box::from_raw(self.count) });
    }
}

/// If tasks keep submitting file operations, they go to the kernel in groups of this size. A few operations cost little more than
/// one, because the disk is notified once for all of them.
const GATHERED_MAX: usize = 3;

/// Most rounds in one turn. Each round runs the tasks that the round before made ready.
const ROUNDS_MAX: usize = 4;

/// The waker of a core's main future, which is not a task.
pub(super) struct Root {
    wake: Arc<Wake>,
    waker: Waker,
}

impl Entered {
    pub(super) fn run<F: Future>(self, main: impl FnOnce() -> F) -> Result<F::Output, Error> {
        let root = self.start();
        let mut main = pin!(main());
        loop {
            if let Some(output) = self.step(&root, main.as_mut())? {
                return Ok(output);
            }
        }
    }

    /// Prepares the core for its first turn.
    pub(super) fn start(&self) -> Root {
        let core = &*self.0;
        core.spawn(TaskName::Named("doorbell"), Box::pin(Core::listen(core.remote.clone())));
        let wake = Arc::new(Wake { slot: MAIN, queued: Queued::new(), remote: core.remote.clone() });
        core.make_ready(wake.clone());
        Root { waker: Waker::from(wake.clone()), wake }
    }

    /// Runs one turn. Returns the output of `main` once it is done.
    pub(super) fn step<F: Future + ?Sized>(&self, root: &Root, mut main: Pin<&mut F>) -> Result<Option<F::Output>, Error> {
        let core = &*self.0;
        // Most tasks are made ready by other tasks, so run several rounds: the operations that they begin then go to the kernel
        // in this turn. The number of rounds is limited, because completions are waiting.
        for _ in 0..ROUNDS_MAX {
            let ready = core.ready.borrow().len();
            if ready == 0 {
                break;
            }
            if let Some(output) = self.round(ready, root, main.as_mut()) {
                return Ok(Some(output));
            }
        }
        core.turn()?;
        Ok(None)
    }

    /// Runs the first `ready` tasks. Returns the output of `main` once it is done.
    fn round<F: Future + ?Sized>(&self, ready: usize, root: &Root, mut main: Pin<&mut F>) -> Option<F::Output> {
        let core = &*self.0;
        let mut before = core.now();
        for _ in 0..ready {
            let task = core.ready.borrow_mut().pop_front()?;
            task.queued.unmark();
            let name = if !Arc::ptr_eq(&task, &root.wake) {
                core.run_task(&task)
            } else if let Poll::Ready(output) = main.as_mut().poll(&mut Context::from_waker(&root.waker)) {
                return Some(output);
            } else {
                Some(TaskName::Named("main"))
            };
            if let Some(name) = name {
                before = core.ran(name, before, core.now());
            }
        }
        None
    }

    /// The core. It is the thread's current one only while a guard of [`Core::resume`] exists.
    pub(super) fn core(&self) -> &Rc<Core> {
        &self.0
    }
}

impl Drop for Entered {
    /// Ends the core: drops the tasks, then waits until the kernel is done with every operation.
    fn drop(&mut self) {
        let core = &self.0;
        // Runs even if a task panics while it is dropped.
        let _end = End(core);
        let panicked = core.threads.stop();
        core.exchange.close();
        // Dropping a task may spawn others or submit operations. The next round drops those.
        loop {
            let futures = core.tasks.borrow_mut().take_all();
            if futures.is_empty() && !core.locals.clear() {
                break;
            }
            drop(futures);
        }
        // The alarm of a core that panicked this late was never read, and the daemon must not seem to have ended well.
        if let Some(id) = panicked.filter(|_| !std::thread::panicking()) {
            panic!("core {id} has ended: it panicked");
        }
    }
}

/// The final steps of ending a core.
struct End<'a>(&'a Core);

impl Drop for End<'_> {
    fn drop(&mut self) {
        self.0.ready.borrow_mut().clear();
        drop(self.0.yielded.take());
        drop(self.0.timers.borrow_mut().take_all());
        self.0.drain();
        self.0.remote.tasks().close();
        CURRENT.set(None);
    }
}

impl Core {
    /// Cancels the operations that wait for peers, and lets file operations finish.
    fn drain(&self) {
        let waiting = self.operations.borrow().unbounded_in_flight();
        self.cancels.borrow_mut().extend(waiting);
        while self.operations.borrow().in_flight() > 0 {
            self.submit_cancels();
            let turned = self.driver.borrow_mut().turn(Wait::Completion);
            if let Err(errno) = turned {
                // The slab then leaks the memory that the kernel may still use.
                eprintln!("io_uring_enter failed at the end of a core, its buffers are leaked: {errno}");
                return;
            }
            self.reap(self.now());
        }
    }
}
