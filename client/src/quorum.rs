//! A proposer's conversations with its safekeepers.
//!
//! The state machine is `ironpage_consensus::Proposer`; this module adds the sockets. One thread per safekeeper reads. The owner
//! of the [`Quorum`] feeds the events to the state machine and writes its messages, in a loop of its own. Dropping the [`Quorum`]
//! ends all conversations.

use crate::connection::{Client, Identity, Peer};
use crate::error::{Error, Result};
use ironpage_consensus::Proposer;
use ironpage_consensus::proposer::{Action, Config, Message};
use ironpage_layout::wire::append::{Append, AppendReply, Elected, VoteReply, VoteRequest};
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::{Header, Kind, encode_frame};
use ironpage_layout::{Lsn, NodeId, Term};
use std::io::Write;
use std::net::{Shutdown, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use zerocopy::little_endian::U64;

/// How many events, of all safekeepers together, may wait to be handled.
pub const EVENTS_MAX: usize = 64;
/// The reason given for a safekeeper that has not been heard from at all.
const NO_ANSWER: &str = "no answer yet";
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

pub enum Event {
    Connected {
        member: usize,
        writer: TcpStream,
        node: NodeId,
        term: Term,
        greeting: VoteReply,
    },
    Frame {
        member: usize,
        header: Header,
        payload: Vec<u8>,
    },
    Gone {
        member: usize,
        error: Error,
    },
    /// One of the owner's own threads has something new.
    Woken,
}

/// One safekeeper.
#[derive(Default)]
struct Member {
    writer: Option<TcpStream>,
    /// Why the safekeeper does not help, empty if it does.
    reason: String,
    refusals: Refusals,
    /// Set when nothing more is wanted of the safekeeper.
    left: Arc<AtomicBool>,
}

/// How often in a row a safekeeper refused for a reason that does not pass by itself.
#[derive(Default)]
struct Refusals {
    count: u32,
    /// How far the safekeeper's log reached at the last refusal, if it had greeted us before it refused.
    greeted_at: Option<Lsn>,
    last: String,
}

pub struct Quorum<'a> {
    pub proposer: Proposer,
    peers: &'a [Peer],
    members: Vec<Member>,
    needed: usize,
    began: Instant,
    sender: SyncSender<Event>,
    receiver: Receiver<Event>,
}

impl<'a> Quorum<'a> {
    /// Connects to all of `peers`, and connects again whenever a connection is lost.
    pub fn connect(peers: &'a [Peer], identity: Identity, config: Config, timing: Timing) -> Quorum<'a> {
        let (sender, receiver) = sync_channel(EVENTS_MAX);
        let members: Vec<Member> = peers.iter().map(|_| Member { reason: NO_ANSWER.to_string(), ..Member::default() }).collect();
        for (index, (peer, member)) in peers.iter().zip(&members).enumerate() {
            let (peer, left, sender) = (peer.clone(), Arc::clone(&member.left), sender.clone());
            std::thread::spawn(move || listen(index, &peer, identity, timing, &left, &sender));
        }
        let needed = config.members / 2 + 1;
        Quorum { proposer: Proposer::launch(config), peers, members, needed, began: Instant::now(), sender, receiver }
    }

    /// Through this, the owner's threads can send [`Event::Woken`] to its loop.
    pub fn waker(&self) -> SyncSender<Event> {
        self.sender.clone()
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
        self.peers.get(member).map_or("a safekeeper", |peer| &peer.name)
    }

    pub fn len(&self) -> usize {
        self.peers.len()
    }

    pub fn is_empty(&self) -> bool {
        self.peers.is_empty()
    }

    /// How many safekeepers must answer at least.
    pub fn needed(&self) -> usize {
        self.needed
    }

    pub fn answering(&self) -> usize {
        self.members.iter().filter(|member| member.reason.is_empty()).count()
    }

    /// Whether every safekeeper has either answered or failed at least once.
    pub fn all_tried(&self) -> bool {
        !self.members.iter().any(|member| member.reason == NO_ANSWER)
    }

    /// For each safekeeper, why it does not help, or an empty string if it does.
    pub fn reasons(&self) -> impl Iterator<Item = &str> {
        self.members.iter().map(|member| member.reason.as_str())
    }

    /// The safekeepers that do not help, each with its name, its address and the reason.
    pub fn silent_in_words(&self) -> Vec<String> {
        let all = self.peers.iter().zip(&self.members);
        all.filter(|(_, member)| !member.reason.is_empty()).map(|(peer, member)| in_words(peer, &member.reason)).collect()
    }

    /// What the refusing safekeepers say, if so many refuse for reasons that do not pass by themselves that the others can't form
    /// a quorum.
    pub fn refused_in_words(&self) -> Option<String> {
        let all = self.peers.iter().zip(&self.members).enumerate();
        let refusing: Vec<String> = all
            .filter(|(index, (_, member))| {
                // If the safekeeper's log has grown since, what it refused then no longer matters.
                let stuck = member.refusals.greeted_at.is_none_or(|at| self.proposer.flush_lsn(*index) <= at);
                member.refusals.count >= REFUSALS_MAX && stuck
            })
            .map(|(_, (peer, member))| in_words(peer, &member.refusals.last))
            .collect();
        (self.peers.len() - refusing.len() < self.needed).then(|| refusing.join("; "))
    }

    /// Tells the state machine what happened.
    pub fn feed(&mut self, event: Event, actions: &mut Vec<Action>) -> Result<()> {
        let now_ms = self.now_ms();
        let (index, fed) = match event {
            Event::Woken => return Ok(()),
            Event::Connected { member: index, writer, node, term, greeting } => {
                if let Some(member) = self.members.get_mut(index) {
                    member.writer = Some(writer);
                    member.reason.clear();
                    if member.refusals.greeted_at.is_none() {
                        // The safekeeper had refused to speak to us at all, and now it does.
                        member.refusals = Refusals::default();
                    }
                }
                (index, self.proposer.greeting(index, node, term, greeting, now_ms, actions))
            }
            Event::Gone { member, error } => {
                if error.is_final_for_member() {
                    self.note_refusal(member, &error);
                }
                self.disconnect(member, error.to_string());
                return Ok(());
            }
            Event::Frame { member: index, header, payload } => {
                let Some(peer) = self.peers.get(index) else { return Ok(()) };
                let fed = match header.kind {
                    Kind::VoteReply => {
                        let reply = VoteReply::decode(&payload).map_err(|error| peer.wire(error))?;
                        self.proposer.vote_reply(index, header.term, reply, now_ms, actions)
                    }
                    Kind::AppendReply => {
                        let reply = AppendReply::decode(&payload).map_err(|error| peer.wire(error))?;
                        self.proposer.append_reply(index, header.term, &reply, now_ms, actions)
                    }
                    other => {
                        self.disconnect(index, format!("{} sent a {other:?} frame", peer.name));
                        return Ok(());
                    }
                };
                (index, fed)
            }
        };
        fed.map_err(|source| Error::Consensus { peer: self.name(index).to_string(), source })
    }

    fn note_refusal(&mut self, index: usize, error: &Error) {
        let flushed = self.proposer.flush_lsn(index);
        let Some(member) = self.members.get_mut(index) else { return };
        let greeted_at = member.reason.is_empty().then_some(flushed);
        let refusals = &mut member.refusals;
        // If the safekeeper has taken more WAL since the last refusal, this refusal is about something else.
        let again = greeted_at.is_none() || refusals.greeted_at.is_none_or(|before| flushed <= before);
        *refusals = Refusals { count: if again { refusals.count + 1 } else { 1 }, greeted_at, last: error.to_string() };
    }

    /// Ends the current conversation. The reading thread then connects again.
    pub fn disconnect(&mut self, index: usize, why: String) {
        self.proposer.disconnected(index);
        let Some(member) = self.members.get_mut(index) else { return };
        member.reason = why;
        if let Some(writer) = member.writer.take() {
            // This ends the read that waits on the socket. An error only means that the socket is closed already.
            let _ = writer.shutdown(Shutdown::Both);
        }
    }

    /// Ends the conversation for good.
    pub fn leave(&mut self, index: usize, why: String) {
        if let Some(member) = self.members.get(index) {
            member.left.store(true, Ordering::Relaxed);
        }
        self.disconnect(index, why);
    }

    /// Sends a message of the state machine. `wal` supplies the bytes for an Append that carries WAL. Returns false if it did not
    /// have them; nothing is sent then.
    pub fn send(&mut self, index: usize, term: Term, message: Message, wal: impl FnOnce(Lsn, usize) -> Option<Vec<u8>>) -> bool {
        let mut frame = Vec::new();
        match message {
            Message::VoteRequest => {
                encode_frame(&mut frame, Kind::VoteRequest, 0, term, |out| VoteRequest { reserved: U64::ZERO }.encode(out));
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
        if let Some(writer) = self.members.get_mut(index).and_then(|member| member.writer.as_mut())
            && let Err(error) = writer.write_all(&frame)
        {
            self.disconnect(index, error.to_string());
        }
        true
    }
}

impl Drop for Quorum<'_> {
    fn drop(&mut self) {
        for member in &self.members {
            member.left.store(true, Ordering::Relaxed);
            if let Some(writer) = &member.writer {
                let _ = writer.shutdown(Shutdown::Both);
            }
        }
    }
}

fn in_words(peer: &Peer, reason: &str) -> String {
    if reason.starts_with(&peer.name) { reason.to_string() } else { format!("{} ({}): {reason}", peer.name, peer.address) }
}

/// Keeps up a connection to one safekeeper and reports all that it says, until `left` is set or the [`Quorum`] is gone.
fn listen(member: usize, peer: &Peer, identity: Identity, timing: Timing, left: &AtomicBool, events: &SyncSender<Event>) {
    let mut pause = timing.reconnect;
    while !left.load(Ordering::Relaxed) {
        let Err(error) = converse(member, peer, identity, timing, left, events) else { return };
        // A safekeeper that refuses will probably go on refusing for a while, so ask less and less often.
        let next =
            if matches!(error, Error::Remote { .. }) { (pause * 2).min(timing.reconnect_refused) } else { timing.reconnect };
        if left.load(Ordering::Relaxed) || events.send(Event::Gone { member, error }).is_err() {
            return;
        }
        std::thread::sleep(pause);
        pause = next.max(timing.reconnect);
    }
}

/// Holds one conversation. Returns `Ok` if `left` is set or the [`Quorum`] is gone.
fn converse(
    member: usize,
    peer: &Peer,
    identity: Identity,
    timing: Timing,
    left: &AtomicBool,
    events: &SyncSender<Event>,
) -> Result<()> {
    let mut client = Client::connect(peer, Role::Proposer, identity, timing.connect)?;
    let (header, payload) = client.expect(Kind::Greeting, "Greeting")?;
    let greeting = VoteReply::decode(&payload).map_err(|error| peer.wire(error))?;
    client.set_read_timeout(timing.silence)?;
    let connected = Event::Connected { member, writer: client.writer()?, node: client.node, term: header.term, greeting };
    if left.load(Ordering::Relaxed) || events.send(connected).is_err() {
        return Ok(());
    }
    loop {
        let (header, payload) = client.receive()?;
        if left.load(Ordering::Relaxed) || events.send(Event::Frame { member, header, payload }).is_err() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::wire::{ErrorCode, HEADER_SIZE, RemoteError};
    use std::io::Read;
    use std::net::TcpListener;

    /// Starts a safekeeper that refuses every hello with `code`.
    fn refusing(name: &str, code: ErrorCode) -> Peer {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        std::thread::spawn(move || {
            for mut stream in listener.incoming().flatten() {
                let _ = stream.read_exact(&mut [0; HEADER_SIZE + 64]);
                let mut answer = Vec::new();
                let error = RemoteError { code, message: "no such timeline".into() };
                encode_frame(&mut answer, Kind::Error, 0, Term(0), |out| error.encode(out));
                let _ = stream.write_all(&answer);
            }
        });
        Peer { name: name.into(), address }
    }

    /// What [`Quorum::refused_in_words`] says once each safekeeper has refused often enough to be believed.
    fn refused_after(codes: [ErrorCode; 3]) -> Option<String> {
        let peers: Vec<Peer> = (1..).zip(codes).map(|(number, code)| refusing(&format!("safekeeper-{number}"), code)).collect();
        let (connect, reconnect) = (Duration::from_secs(10), Duration::from_millis(1));
        let timing = Timing { connect, silence: connect, reconnect, reconnect_refused: 4 * reconnect };
        let mut quorum = Quorum::connect(&peers, Identity::default(), Config::new(3, 1), timing);
        let (mut gone, mut actions) = ([0u32; 3], Vec::new());
        while gone.iter().any(|gone| *gone < REFUSALS_MAX) {
            let event = quorum.next(Duration::from_secs(60)).expect("somebody answers");
            if let Event::Gone { member, .. } = &event {
                gone[*member] += 1;
            }
            quorum.feed(event, &mut actions).unwrap();
        }
        assert_eq!(quorum.answering(), 0);
        quorum.refused_in_words()
    }

    #[test]
    fn only_refusals_for_good_of_so_many_that_no_quorum_is_left_are_final() {
        use ErrorCode::{NotFound, Refused, Storage, Unavailable};
        let said = refused_after([NotFound, Storage, Refused]).expect("two of three refuse");
        assert!(said.contains("safekeeper-1 says: no such timeline") && said.contains("safekeeper-3"), "{said}");
        assert!(!said.contains("safekeeper-2"), "{said}");
        assert_eq!(refused_after([NotFound, Storage, Unavailable]), None);
    }
}
