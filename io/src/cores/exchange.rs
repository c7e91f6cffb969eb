//! Moves batches of messages between cores. Each core has one inbox, which is the only thing that the others touch.

use super::CoreId;
use super::inbox::Inbox;
use super::link::{Batch, Link};
use crate::collections::Map;
use crate::executor::{Core, spawn_named, yield_now};
use crate::sync::{Notify, OneReceiver, OneSender, oneshot};
use std::any::Any;
use std::cell::{Cell, OnceCell, RefCell};
use std::marker::PhantomData;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

/// What a message costs beside its data.
const MESSAGE_BYTES: usize = 64;
/// Bytes of messages that a core runs before its other tasks get a turn.
const BYTES_PER_TURN: usize = 256 << 10;

type Answer = Box<dyn Any + Send>;

enum Message {
    Run(Box<dyn FnOnce() + Send>),
    Reply(u64, Answer),
}

/// A batch and its sender.
type Delivery = (CoreId, Batch<Message>);

/// The inboxes of all cores of a daemon.
#[derive(Clone)]
pub(super) struct Inboxes(Arc<[Inbox<Delivery>]>);

impl Inboxes {
    pub fn new(count: usize) -> Inboxes {
        Inboxes((0..count).map(|_| Inbox::new()).collect())
    }

    fn deliver(&self, from: CoreId, to: CoreId, batch: Batch<Message>) {
        self.0[to.index()].push((from, batch));
    }

    /// Makes core `to` run `message`, without batches and accounting. For threads that run no core, or no longer.
    pub fn interrupt(&self, to: CoreId, message: impl FnOnce() + Send + 'static) {
        self.deliver(to, to, Batch { messages: vec![Message::Run(Box::new(message))], bytes: 0, taken: 0 });
    }
}

/// One core's side of all links.
#[derive(Default)]
pub(crate) struct Exchange {
    id: Cell<CoreId>,
    /// Not set if the daemon has one core.
    inboxes: OnceCell<Inboxes>,
    links: RefCell<Vec<Link<Message>>>,
    /// Whether a link may have a batch to send.
    is_dirty: Cell<bool>,
    /// The core is ending, and sends nothing any more.
    is_closed: Cell<bool>,
    /// Messages from this core to itself that have not run yet.
    own_messages: Cell<usize>,
    /// The calls that wait for a reply, by their numbers.
    calls: RefCell<Map<u64, OneSender<Answer>>>,
    next_number: Cell<u64>,
    /// Notified when a queue has room again, and when a reservation may be possible.
    freed: Notify,
}

impl Exchange {
    pub(super) fn join(&self, id: CoreId, inboxes: Inboxes) {
        self.id.set(id);
        *self.links.borrow_mut() = inboxes.0.iter().map(|_| Link::new()).collect();
        assert!(self.inboxes.set(inboxes).is_ok(), "a daemon starts its cores once");
    }

    pub(super) fn id(&self) -> CoreId {
        self.id.get()
    }

    pub(super) fn count(&self) -> usize {
        self.inboxes.get().map_or(1, |inboxes| inboxes.0.len())
    }

    fn take_number(&self) -> u64 {
        self.next_number.replace(self.next_number.get() + 1)
    }

    pub(super) fn post(&self, to: CoreId, bytes: usize, message: Box<dyn FnOnce() + Send>) {
        if self.is_closed.get() {
            drop(message);
        } else if to == self.id() {
            self.own_messages.update(|count| count + 1);
            drop(spawn_named("message", async {
                Core::current().exchange.own_messages.update(|count| count - 1);
                message()
            }));
        } else {
            self.push(to, MESSAGE_BYTES + bytes, Message::Run(message));
        }
    }

    pub(super) fn drop_on(&self, to: CoreId, bytes: usize, value: impl Send + 'static) {
        if to != self.id() && !self.is_closed.get() {
            self.links.borrow_mut()[to.index()].push_patient(MESSAGE_BYTES + bytes, Message::Run(Box::new(|| drop(value))));
            self.is_dirty.set(true);
        }
    }

    fn push(&self, to: CoreId, bytes: usize, message: Message) {
        let mut links = self.links.borrow_mut();
        links[to.index()].push(bytes, message);
        let is_full = links[to.index()].is_batch_full();
        drop(links);
        self.is_dirty.set(true);
        if is_full {
            self.send(to);
        }
    }

    pub(super) fn send(&self, to: CoreId) {
        let batch = self.links.borrow_mut().get_mut(to.index()).and_then(Link::take_batch);
        if let Some((inboxes, batch)) = self.inboxes.get().zip(batch) {
            inboxes.deliver(self.id(), to, batch);
        }
    }

    /// Makes core `to` take a turn, without a message.
    pub(crate) fn wake(&self, to: CoreId) {
        self.inboxes.get().inspect(|inboxes| inboxes.0[to.index()].wake());
    }

    /// Called at the end of each turn.
    pub(crate) fn send_all(&self) {
        if self.is_dirty.take() {
            (0..self.count() as u16).for_each(|to| self.send(CoreId(to)));
        }
    }

    pub(super) fn has_room(&self, to: CoreId) -> bool {
        self.links.borrow().get(to.index()).is_none_or(Link::has_room)
    }

    pub(super) async fn wait_until(&self, is_true: impl Fn(&Exchange) -> bool) {
        while !is_true(self) {
            self.freed.notified().await;
        }
    }

    pub(super) fn call<F>(&self, to: CoreId, work: impl FnOnce() -> F + Send + 'static) -> Call<F::Output>
    where
        F: Future<Output: Send> + 'static,
    {
        let (from, number, (sender, answer)) = (self.id(), self.take_number(), oneshot());
        self.calls.borrow_mut().insert(number, sender);
        let serve = move || {
            begin(Box::pin(async move {
                let result = work().await;
                Core::current().exchange.reply(from, number, Box::new(result));
            }))
        };
        self.post(to, 0, Box::new(serve));
        Call { answer, result: PhantomData }
    }

    fn reply(&self, to: CoreId, number: u64, answer: Answer) {
        if to != self.id() {
            self.push(to, 0, Message::Reply(number, answer));
        } else if self.own_messages.get() > 0 {
            // The reply must not overtake them.
            self.post(to, 0, Box::new(move || Core::current().exchange.answer(number, answer)));
        } else {
            self.answer(number, answer);
        }
    }

    fn answer(&self, number: u64, answer: Answer) {
        let call = self.calls.borrow_mut().remove(&number);
        // If the caller was dropped, so is the answer.
        drop(call.map(|call| call.send(answer)));
    }

    pub(super) async fn reserve(&self, from: CoreId, bytes: usize) -> Reservation {
        if from == self.id() {
            return Reservation { owner: from, from, bytes: 0 };
        }
        let try_reserve = |ticket| self.links.borrow_mut()[from.index()].try_reserve(bytes, ticket);
        if !try_reserve(None) {
            Core::current().metrics().reply_waits += 1;
            let waiting = Waiting { exchange: self, from, ticket: self.take_number() };
            self.links.borrow_mut()[from.index()].begin_waiting(waiting.ticket);
            self.wait_until(|_| try_reserve(Some(waiting.ticket))).await;
        }
        Reservation { owner: self.id(), from, bytes }
    }

    fn release(&self, from: CoreId, bytes: usize) {
        let is_awaited = self.links.borrow_mut()[from.index()].release(bytes);
        if is_awaited {
            self.freed.notify_all();
        }
    }

    /// Runs the messages that reach this core, for ever.
    pub(super) async fn receive(&self) {
        let Some(inbox) = self.inboxes.get().map(|inboxes| &inboxes.0[self.id().index()]) else { return };
        let mut bytes = 0;
        loop {
            let (from, batch) = inbox.next().await;
            bytes += batch.bytes + MESSAGE_BYTES;
            self.run(from, batch);
            if bytes >= BYTES_PER_TURN {
                bytes = 0;
                yield_now().await;
            }
        }
    }

    fn run(&self, from: CoreId, batch: Batch<Message>) {
        let had_room = self.has_room(from);
        self.links.borrow_mut()[from.index()].received(&batch);
        self.is_dirty.set(true);
        if !had_room {
            self.freed.notify_all();
        }
        Core::current().metrics().messages += batch.messages.len() as u64;
        for message in batch.messages {
            match message {
                Message::Run(run) => run(),
                Message::Reply(number, answer) => self.answer(number, answer),
            }
        }
    }

    /// Drops the messages that nobody will run any more. They may own connections.
    pub(crate) fn close(&self) {
        self.is_closed.set(true);
        let unsent: Vec<_> = self.links.borrow_mut().iter_mut().map(Link::take_all).collect();
        drop(unsent);
        if let Some(inboxes) = self.inboxes.get() {
            inboxes.0[self.id().index()].clear();
        }
    }
}

/// Runs `future` up to its first wait, and the rest in a task. Most calls need no task at all.
fn begin(mut future: Pin<Box<dyn Future<Output = ()>>>) {
    // The task polls the future again at once, which replaces this waker.
    if future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
        drop(spawn_named("call", future));
    }
}

/// The result of [`call`](super::call). If the other core ends first, this waits for ever; the whole daemon is then ending.
#[must_use = "the work runs anyway; use `post` if its result does not matter"]
pub struct Call<T> {
    answer: OneReceiver<Answer>,
    result: PhantomData<fn() -> T>,
}

impl<T: 'static> Future for Call<T> {
    type Output = T;
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<T> {
        match Pin::new(&mut self.answer).poll(cx) {
            Poll::Ready(Some(answer)) => Poll::Ready(*answer.downcast().expect("a reply has the type of its call")),
            _ => Poll::Pending,
        }
    }
}

/// Space for replies. See [`reserve`](super::reserve).
#[must_use = "the space is given back when this is dropped"]
pub struct Reservation {
    /// The core that expects the replies.
    owner: CoreId,
    from: CoreId,
    bytes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let Reservation { owner, from, bytes } = *self;
        match Core::try_current().filter(|_| bytes > 0) {
            Some(core) if core.exchange.id() == owner => core.exchange.release(from, bytes),
            // The reservation has travelled in a message.
            Some(core) => core.exchange.post(owner, 0, Box::new(move || Core::current().exchange.release(from, bytes))),
            None => {}
        }
    }
}

/// A request's place among those that wait for a reservation.
struct Waiting<'a> {
    exchange: &'a Exchange,
    from: CoreId,
    ticket: u64,
}

impl Drop for Waiting<'_> {
    fn drop(&mut self) {
        self.exchange.links.borrow_mut()[self.from.index()].end_waiting(self.ticket);
        self.exchange.freed.notify_all();
    }
}
