//! The way of a file operation from its task through the scheduler to the driver.

use std::cell::RefMut;

use super::super::operation::Payload;
use super::super::room::Waiters;
use super::super::slab::Scheduled;
use super::Core;
use crate::cores::{CoreId, Seat};
use crate::driver::{Op, Token};
use crate::metrics::{ClassSnapshot, Snapshot};
use crate::sched::{Class, DeviceModel, FLUSH_EVERY, Request, Scheduler, Ticket};
use crate::time::Instant;

impl Core {
    /// # Safety
    /// As `Operation::submit`.
    pub(in crate::executor) unsafe fn submit_file(&self, class: Class, op: Op, payload: Box<dyn Payload>) -> Token {
        let token = self.operations.borrow_mut().insert(op, payload, Scheduled::Waiting(class));
        let (kind, bytes) = op.load();
        let taken = self.scheduler.borrow_mut().submit(self.now(), Request { id: token, class, kind, bytes });
        assert!(taken.is_ok(), "an operation of class {class} was begun without a place in its queue");
        self.release_foreground();
        token
    }

    /// Moves an operation that has not begun yet to a more urgent class.
    pub(in crate::executor) fn raise(&self, token: Token, class: Class) {
        let mut operations = self.operations.borrow_mut();
        let Some(Scheduled::Waiting(waits_as)) = operations.get(token).map(|entry| &mut entry.scheduled) else { return };
        let before = std::mem::replace(waits_as, class);
        drop(operations);
        self.scheduler.borrow_mut().move_to(class, self.now(), before, token);
        self.release_foreground();
        self.wake_waiter(before);
    }

    /// Starts the file operations that are due. This runs after the tasks have run and their messages are on the way. So
    /// background operations reach the disk after page reads that arrive at the same moment, and do not delay any answer: handing
    /// a write of 128 KiB to a kernel worker takes 0.1 ms.
    pub(super) fn release(&self) {
        self.with_seat(Seat::listen);
        self.release_by(|scheduler, now| match &mut *self.seat.borrow_mut() {
            Some(seat) => seat.next(scheduler, now),
            None => scheduler.next(now),
        });
        self.tell_others(Seat::tell);
    }

    /// Makes this core share its disk, through the seat that `join` returns.
    pub(crate) fn share_disk(&self, join: impl FnOnce(&mut Scheduler<Token>) -> Seat) {
        *self.seat.borrow_mut() = Some(join(&mut self.scheduler.borrow_mut()));
    }

    /// Does nothing if the daemon has one core.
    pub(super) fn with_seat<T>(&self, act: impl FnOnce(&mut Seat, &mut Scheduler<Token>, Instant) -> T) -> Option<T> {
        self.seat.borrow_mut().as_mut().map(|seat| act(seat, &mut self.scheduler.borrow_mut(), self.now()))
    }

    /// Calls `tell`, and wakes the core that it returns.
    pub(super) fn tell_others(&self, tell: fn(&mut Seat, &mut Scheduler<Token>, Instant) -> Option<CoreId>) {
        if let Some(next) = self.with_seat(tell).flatten() {
            self.exchange.wake(next);
        }
    }

    /// Starts only WAL operations and page reads, which need not wait for the tasks.
    pub(super) fn release_foreground(&self) {
        self.release_by(Scheduler::next_foreground);
    }

    fn release_by(&self, next: impl Fn(&mut Scheduler<Token>, Instant) -> Option<(Token, Ticket)>) {
        let now = self.now();
        let mut released = false;
        loop {
            let next = next(&mut self.scheduler.borrow_mut(), now);
            let Some((token, ticket)) = next else { break };
            released = true;
            let mut operations = self.operations.borrow_mut();
            let Some(entry) = operations.get(token) else { unreachable!("a removed operation waits for nothing") };
            entry.scheduled = Scheduled::Released(ticket);
            drop(operations);
            self.begun.borrow_mut().push(token);
            let mut backlog = self.backlog.borrow_mut();
            match ticket.class {
                // WAL goes ahead of everything that the driver has no room for yet.
                Class::Wal => backlog.push_front(token),
                _ => backlog.push_back(token),
            }
            drop(backlog);
            self.wake_waiter(ticket.class);
        }
        if released {
            self.submit_backlog();
        }
    }

    /// Whether an operation that begins now finds room in its queue, without overtaking one that has waited.
    pub(in crate::executor) fn has_room(&self, class: Class) -> bool {
        self.has_room_at_all(class) && self.waiters.borrow().is_empty(class)
    }

    pub(in crate::executor) fn has_room_at_all(&self, class: Class) -> bool {
        self.scheduler.borrow().has_room(class)
    }

    pub(in crate::executor) fn waiters(&self) -> RefMut<'_, Waiters> {
        self.waiters.borrow_mut()
    }

    /// Wakes the first operation that waits for room, if there is room.
    pub(in crate::executor) fn wake_waiter(&self, class: Class) {
        let first = self.waiters.borrow().first(class);
        if let Some(waker) = first
            && self.has_room_at_all(class)
        {
            waker.wake();
        }
    }

    pub(crate) fn piece_bytes(&self, class: Class) -> u32 {
        self.scheduler.borrow().piece_bytes(class, self.now())
    }

    /// Counts the bytes that background operations write. Returns whether it is time to flush them ([`FLUSH_EVERY`]).
    pub(crate) fn is_flush_due(&self, written: usize) -> bool {
        if let Some(seat) = &*self.seat.borrow() {
            return seat.is_flush_due(written as u64);
        }
        let unflushed = self.unflushed.get() + written as u64;
        let is_due = unflushed >= FLUSH_EVERY;
        self.unflushed.set(if is_due { 0 } else { unflushed });
        is_due
    }

    pub(crate) fn with_model<T>(&self, look: impl FnOnce(&DeviceModel) -> T) -> T {
        look(self.scheduler.borrow().model())
    }

    /// Records the time for the file operations that are now handed to the kernel.
    pub(super) fn hand_over(&self, now: Instant) {
        let mut operations = self.operations.borrow_mut();
        for token in self.begun.borrow_mut().drain(..) {
            if let Some(entry) = operations.get(token)
                && let Scheduled::Released(ticket) = &mut entry.scheduled
            {
                ticket.begun = now;
            }
        }
    }

    /// When the core has to act even if no operation ends: at a timer, or when a file operation is due.
    pub(in crate::executor) fn next_deadline(&self) -> Option<Instant> {
        let (scheduler, now) = (self.scheduler.borrow(), self.now());
        let wakes = self.seat.borrow().as_ref().map_or_else(|| scheduler.wakes_at(now), |seat| seat.wakes_at(&scheduler, now));
        let timer = self.timers.borrow().next_deadline();
        timer.into_iter().chain(wakes).min()
    }

    /// The part of the metrics that the core itself knows.
    pub(crate) fn snapshot(&self) -> Snapshot {
        let scheduler = self.scheduler.borrow();
        let class = |class| {
            let (queued, in_flight) = (scheduler.queued(class) as u64, scheduler.in_flight(class).into());
            ClassSnapshot { queued, in_flight, ..ClassSnapshot::default() }
        };
        Snapshot {
            classes: Class::ALL.map(class),
            in_flight: self.operations.borrow().in_flight() as u64,
            backlog: self.backlog.borrow().len() as u64,
            tasks: self.tasks.borrow().len() as u64,
            background_share: scheduler.background_share() / 1000,
            ..Snapshot::default()
        }
    }
}
