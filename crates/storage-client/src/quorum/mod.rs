//! A proposer's conversations with its safekeepers.
//!
//! The state machine is `ironpage_consensus::Proposer`; this module adds the sockets. One thread per safekeeper reads. The owner
//! of the [`Quorum`] feeds the events to the state machine and writes its messages, in a loop of its own. Dropping the [`Quorum`]
//! ends all conversations. When the members change, the [`Quorum`] opens and closes connections as the state machine says.

mod link;
#[cfg(test)]
mod tests;

use crate::connection::{Identity, Peer};
use crate::contacts::Contacts;
use crate::error::{Error, Result};
use ironpage_consensus::Proposer;
use ironpage_consensus::proposer::{Action, Config, Message};
use ironpage_layout::members::Membership;
use ironpage_layout::wire::append::{Append, AppendReply, Elected, VoteReply, VoteRequest};
use ironpage_layout::wire::{Header, Kind, encode_frame};
use ironpage_layout::{Lsn, NodeId, Term};
pub use link::Writer;
use link::{Dialer, Link, NO_ANSWER, Refusals};
use std::io::Write;
use std::net::SocketAddr;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use zerocopy::little_endian::U64;

/// How many events, of all safekeepers together, may wait to be handled.
pub const EVENTS_MAX: usize = 64;
/// After this many refusals in a row that do not pass by themselves, a safekeeper counts as one that will not help.
const REFUSALS_MAX: u32 = 5;

/// Time limits and pauses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Timing {
    /// Longest time to connect, and longest wait for the answer to a hello.
    pub connect: Duration,
    /// Longest silence of a safekeeper. One that recovers WAL from its peers answers only when it is done.
    pub silence: Duration,
    /// Pause before connecting again to a safekeeper whose connection was lost.
    pub reconnect: Duration,
    /// Longest pause before asking a refusing safekeeper again. The pause starts at `reconnect` and doubles with each refusal.
    pub reconnect_refused: Duration,
}

/// The link that an event comes from.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Origin {
    /// The index by which the state machine knows the link.
    pub member: usize,
    /// Tells the link from earlier ones with the same index.
    serial: u64,
}

pub enum Event {
    Connected {
        origin: Origin,
        writer: Writer,
        node: NodeId,
        term: Term,
        greeting: Box<VoteReply>,
    },
    Frame {
        origin: Origin,
        header: Header,
        payload: Vec<u8>,
    },
    Gone {
        origin: Origin,
        error: Error,
    },
    /// One of the owner's own threads has something new.
    Woken,
}

/// How many of the members answer. Of the two sets of a joint membership, this describes the one that is further from its majority.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Count {
    pub answering: usize,
    pub members: usize,
    pub needed: usize,
}

pub struct Quorum {
    pub proposer: Proposer,
    contacts: Contacts,
    /// By the state machine's indexes. `None` where it has no use for a connection, or a member has no address.
    links: Vec<Option<Link>>,
    /// Number of links that were ever opened.
    opened: u64,
    dialer: Dialer,
    began: Instant,
    receiver: Receiver<Event>,
}

impl Quorum {
    /// Connects to all `contacts`, and connects again whenever a connection is lost. `config` comes from [`Contacts::config`].
    pub fn connect(contacts: &Contacts, identity: Identity, config: Config, timing: Timing) -> Quorum {
        let (events, receiver) = sync_channel(EVENTS_MAX);
        let (proposer, dialer) = (Proposer::launch(config), Dialer { identity, timing, events });
        let mut quorum = Quorum {
            proposer,
            contacts: contacts.clone(),
            links: Vec::new(),
            opened: 0,
            dialer,
            began: Instant::now(),
            receiver,
        };
        for (member, (node, peer)) in contacts.reachable().enumerate() {
            quorum.open(member, node, peer);
        }
        quorum
    }

    fn open(&mut self, member: usize, node: NodeId, peer: Peer) {
        self.links.resize_with(self.links.len().max(member + 1), || None);
        self.opened += 1;
        self.links[member] = Some(Link::open(Origin { member, serial: self.opened }, node, peer, &self.dialer));
    }

    /// Through this, the owner's threads can send [`Event::Woken`] to its loop.
    pub fn waker(&self) -> SyncSender<Event> {
        self.dialer.events.clone()
    }

    /// Returns the next event, waiting for it up to `limit`.
    pub fn next(&self, limit: Duration) -> Option<Event> {
        self.receiver.recv_timeout(limit).ok()
    }

    /// Returns the next event if one is waiting already.
    pub fn next_now(&self) -> Option<Event> {
        self.receiver.try_recv().ok()
    }

    /// The clock for the state machine.
    pub fn now_ms(&self) -> u64 {
        // Starts at 1, because the state machine takes 0 for "never".
        self.began.elapsed().as_millis() as u64 + 1
    }

    pub fn age(&self) -> Duration {
        self.began.elapsed()
    }

    pub fn name(&self, member: usize) -> &str {
        self.links.get(member).and_then(Option::as_ref).map_or("a safekeeper", |link| &link.peer.name)
    }

    /// The members by which the state machine counts, or the expected ones until a safekeeper has shown it a membership.
    pub fn membership(&self) -> Membership {
        Some(self.proposer.announcement().membership).filter(Membership::is_set).unwrap_or(self.contacts.expected)
    }

    /// The first contacts, with all that was learned since.
    pub fn contacts(&self) -> Contacts {
        let (mut contacts, shown) = (self.contacts.clone(), self.proposer.announcement());
        contacts.learn(shown.membership, &shown.addresses);
        contacts
    }

    /// The link that leads to a safekeeper, or is expected to.
    fn link_to(&self, node: NodeId) -> Option<&Link> {
        let links = || self.links.iter().flatten();
        links().filter(|link| link.node == node).min_by_key(|link| !link.reason.is_empty()).or_else(|| {
            // A new safekeeper may have the address of a dead one.
            let address = *self.proposer.announcement().addresses.get(&node)?;
            links().find(|link| link.peer.address == address && !link.reason.is_empty())
        })
    }

    pub fn count(&self) -> Count {
        self.count_of(|node| self.link_to(node).is_some_and(|link| link.reason.is_empty()))
    }

    fn count_of(&self, answers: impl Fn(NodeId) -> bool) -> Count {
        let Membership { members, next, .. } = self.membership();
        let [members, next] = [members, next].map(|set| Count {
            answering: set.ids().filter(|node| answers(*node)).count(),
            members: set.len(),
            needed: set.majority(),
        });
        let is_next_worse = next.members > 0 && next.answering + members.needed < members.answering + next.needed;
        if is_next_worse { next } else { members }
    }

    /// The connected safekeepers that have flushed the WAL up to `lsn`.
    pub fn holders_of(&self, lsn: Lsn) -> Vec<SocketAddr> {
        let holds = |link: &&Link| link.reason.is_empty() && self.proposer.flush_lsn(link.origin.member) >= lsn;
        self.links.iter().flatten().filter(holds).map(|link| link.peer.address).collect()
    }

    /// Whether every member has either answered or failed at least once.
    pub fn all_tried(&self) -> bool {
        !self.membership().ids().filter_map(|node| self.link_to(node)).any(|link| link.reason == NO_ANSWER)
    }

    /// The members that were tried and do not help, each with its name, its address and the reason.
    pub fn failed_in_words(&self) -> Vec<String> {
        self.members_in_words(|reason| !reason.is_empty() && reason != NO_ANSWER)
    }

    /// The same, with the members that have not answered yet.
    pub fn silent_in_words(&self) -> Vec<String> {
        self.members_in_words(|reason| !reason.is_empty())
    }

    fn members_in_words(&self, is_named: impl Fn(&str) -> bool) -> Vec<String> {
        let in_words = |node| match self.link_to(node) {
            Some(link) => is_named(&link.reason).then(|| link.in_words(&link.reason)),
            None if self.contacts.addresses.contains_key(&node) => {
                Some(format!("no other member knows where safekeeper-{node} is"))
            }
            None => Some(format!("safekeeper-{node} is not in the cluster any more")),
        };
        self.membership().ids().filter_map(in_words).collect()
    }

    /// If so many members refuse for reasons that do not pass by themselves that the others can't form a quorum: the count of those
    /// others, and what the refusing ones say.
    pub fn refused_in_words(&self) -> Option<(Count, String)> {
        let refusing = |node| {
            self.link_to(node).filter(|Link { refusals, origin, .. }| {
                // If the safekeeper's log has grown since, what it refused then no longer matters.
                let stuck = refusals.greeted_at.is_none_or(|at| self.proposer.flush_lsn(origin.member) <= at);
                refusals.count >= REFUSALS_MAX && stuck
            })
        };
        let others = self.count_of(|node| refusing(node).is_none());
        // Expected members may be former ones, which have deleted their copies. Any other one could still name the present members.
        let is_unsure = self.contacts.expected.is_set() && !self.proposer.announcement().membership.is_set();
        (others.answering < if is_unsure { 1 } else { others.needed }).then(|| {
            let said: Vec<_> = self.membership().ids().filter_map(refusing).map(|it| it.in_words(&it.refusals.last)).collect();
            (others, said.join("; "))
        })
    }

    /// Tells the state machine what happened. Carries out [`Action::Connect`] and [`Action::Retire`] at once, so these never appear
    /// in `actions`, and removes the waiting actions for the connections that they close.
    pub fn feed(&mut self, event: Event, actions: &mut Vec<Action>) -> Result<()> {
        let mut new = Vec::new();
        let fed = self.pass_on(event, &mut new);
        for action in new {
            let closed = match action {
                Action::Connect { member, node, address } => {
                    self.open(member, node, Peer::safekeeper(node, address));
                    member
                }
                Action::Retire { member } => {
                    self.links.get_mut(member).map(Option::take);
                    member
                }
                other => {
                    actions.push(other);
                    continue;
                }
            };
            actions
                .retain(|it| !matches!(it, Action::Send { member, .. } | Action::Disconnect { member, .. } if *member == closed));
        }
        fed
    }

    fn pass_on(&mut self, event: Event, actions: &mut Vec<Action>) -> Result<()> {
        let (Event::Connected { origin, .. } | Event::Frame { origin, .. } | Event::Gone { origin, .. }) = event else {
            return Ok(());
        };
        let (index, now_ms) = (origin.member, self.now_ms());
        let link = self.links.get_mut(index).and_then(Option::as_mut);
        let Some(link) = link.filter(|link| link.origin == origin && !link.has_left()) else { return Ok(()) };
        let fed = match event {
            Event::Woken => Ok(()),
            Event::Connected { writer, node, term, greeting, .. } => {
                if greeting.announcement.membership.is_set() || self.contacts.expected.is_set() {
                    // A membership counts ids, whoever was expected at this address.
                    (link.node, link.peer) = (node, Peer::safekeeper(node, link.peer.address));
                }
                link.writer = Some(writer);
                link.reason.clear();
                if link.refusals.greeted_at.is_none() {
                    // The safekeeper had refused to speak to us at all, and now it does.
                    link.refusals = Refusals::default();
                }
                self.proposer.greeting(index, node, term, *greeting, now_ms, actions)
            }
            Event::Gone { error, .. } => {
                if error.is_final_for_member() {
                    link.note_refusal(self.proposer.flush_lsn(index), &error);
                }
                self.disconnect(index, error.to_string());
                Ok(())
            }
            Event::Frame { header, payload, .. } => {
                let state = || VoteReply::decode(&payload).map_err(|error| link.peer.wire(error));
                match header.kind {
                    Kind::VoteReply => self.proposer.vote_reply(index, header.term, state()?, now_ms, actions),
                    Kind::Configured => self.proposer.configured(index, header.term, state()?, now_ms, actions),
                    Kind::AppendReply => {
                        let reply = AppendReply::decode(&payload).map_err(|error| link.peer.wire(error))?;
                        self.proposer.append_reply(index, header.term, &reply, now_ms, actions)
                    }
                    other => {
                        let why = format!("{} sent a {other:?} frame", link.peer.name);
                        self.disconnect(index, why);
                        Ok(())
                    }
                }
            }
        };
        fed.map_err(|source| Error::Consensus { peer: self.name(index).to_string(), source })
    }

    /// Ends the current conversation. The reading thread then connects again.
    pub fn disconnect(&mut self, index: usize, why: String) {
        self.proposer.disconnected(index);
        if let Some(Some(link)) = self.links.get_mut(index) {
            (link.reason, link.writer) = (why, None);
        }
    }

    /// Ends the conversation for good.
    pub fn leave(&mut self, index: usize, why: String) {
        if let Some(Some(link)) = self.links.get(index) {
            link.leave();
        }
        self.disconnect(index, why);
    }

    /// Sends a message of the state machine. `wal` supplies the bytes for an Append that carries WAL. Returns false if it did not
    /// have them; nothing is sent then.
    pub fn send(&mut self, index: usize, term: Term, message: Message, wal: impl FnOnce(Lsn, usize) -> Option<Vec<u8>>) -> bool {
        let mut frame = Vec::new();
        match message {
            Message::VoteRequest => {
                let request = VoteRequest { flags: U64::new(VoteRequest::WITH_PROMISE) };
                encode_frame(&mut frame, Kind::VoteRequest, 0, term, |out| request.encode(out));
            }
            Message::Configure(ours) => encode_frame(&mut frame, Kind::Configure, 0, term, |out| ours.encode(out)),
            Message::Elected(history) => encode_frame(&mut frame, Kind::Elected, 0, term, |out| Elected { history }.encode(out)),
            Message::Append { begin, length, commit } => {
                let wal = if length == 0 { Some(Vec::new()) } else { wal(begin, length) };
                let Some(wal) = wal else { return false };
                encode_frame(&mut frame, Kind::Append, 0, term, |out| {
                    Append { begin_lsn: U64::new(begin.0), commit_lsn: U64::new(commit.0) }.encode(out);
                    out.extend_from_slice(&wal);
                });
            }
        }
        if let Some(Some(Link { writer: Some(Writer(writer)), .. })) = self.links.get_mut(index)
            && let Err(error) = writer.write_all(&frame)
        {
            self.disconnect(index, error.to_string());
        }
        true
    }
}
