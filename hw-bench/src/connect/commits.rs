//! Commits on the scratch branch. Like an endpoint, this sends WAL to all of the branch's safekeepers, and a commit is done when a
//! majority has flushed it. Any failure ends the measurement, so there is no recovery here.

use super::remote::{ANSWER, Remote};
use super::runs::Run;
use super::tenant::BRANCH;
use crate::histogram::Histogram;
use crate::interrupt;
use crate::proposer::{FIRST, add_noop};
use crate::random::Random;
use crate::version;
use anyhow::{Context, ensure};
use ironpage_layout::postgres::wal::build::WalWriter;
use ironpage_layout::wire::admin::KIND_BRANCH;
use ironpage_layout::wire::append::{Append, AppendReply, Elected, TermHistory, VoteReply, VoteRequest};
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::{Kind, encode_frame};
use ironpage_layout::{Lsn, Term};
use ironpage_storage_client::timeline::{self, Start};
use ironpage_storage_client::transport::Stream;
use ironpage_storage_client::{Client, Identity, Peer};
use std::collections::VecDeque;
use std::io::Write;
use std::net::Shutdown;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};
use zerocopy::little_endian::U64;

pub const NOTE: &str = "256 bytes of WAL on one branch, sent to up to three safekeepers and flushed by a majority; commits that \
                        are ready together share a frame";
const COMMIT_BYTES: usize = 256;
/// The default number of safekeepers of a branch.
const COPIES: usize = 3;

/// The WAL of the scratch branch. Between runs, all its safekeepers have all of it.
pub struct Wal {
    identity: Identity,
    term: Term,
    /// The position of the next record, and the start of the last one.
    end: Lsn,
    prev: Lsn,
    random: Random,
}

fn members(remote: &Remote) -> impl Iterator<Item = &Peer> {
    remote.safekeepers.iter().take(COPIES)
}

impl Wal {
    pub fn new(identity: Identity) -> Wal {
        Wal { identity, term: Term(0), end: FIRST, prev: Lsn(0), random: Random::new(1) }
    }

    pub fn create(&self, remote: &Remote) -> anyhow::Result<()> {
        for peer in members(remote) {
            let mut client = timeline::connect(peer, self.identity, ANSWER)?;
            let start = Start { lsn: self.end, prev_record_lsn: self.prev };
            timeline::create(&mut client, self.identity, BRANCH, KIND_BRANCH, start, &[])?;
        }
        Ok(())
    }

    /// Wins a new term, and keeps `committers` commits under way for `time`.
    pub fn commit(&mut self, remote: &Remote, committers: usize, time: Duration, daemons: &[u32]) -> anyhow::Result<Run> {
        self.term = Term(self.term.0 + 1);
        let clients = members(remote).map(|peer| self.lead(peer)).collect::<anyhow::Result<_>>()?;
        let mut links = Links::new(clients, self.term, self.end)?;
        let run = Run::of(daemons, || self.drive(&mut links, committers, time))?;
        while links.flushed.iter().any(|flushed| *flushed < self.end) {
            links.receive()?;
        }
        Ok(run)
    }

    fn lead(&self, peer: &Peer) -> anyhow::Result<Client> {
        let mut client = Client::connect(peer, Role::Proposer, self.identity, ANSWER)?;
        client.expect(Kind::Greeting, "Greeting")?;
        client.send(Kind::VoteRequest, 0, self.term, |out| VoteRequest { flags: U64::ZERO }.encode(out))?;
        let vote = VoteReply::decode(&client.expect(Kind::VoteReply, "VoteReply")?.1)?;
        ensure!(vote.granted, "{} did not vote for term {}", peer.name, self.term);
        let TermHistory(mut history) = vote.history;
        history.push((self.term, self.end));
        client.send(Kind::Elected, 0, self.term, |out| Elected { history: TermHistory(history) }.encode(out))?;
        let flushed = Lsn(AppendReply::decode(&client.expect(Kind::AppendReply, "AppendReply")?.1)?.flush_lsn.get());
        ensure!(flushed == self.end, "the WAL of {} ends at {flushed}, not at {}", peer.name, self.end);
        Ok(client)
    }

    fn drive(&mut self, links: &mut Links, committers: usize, time: Duration) -> anyhow::Result<Histogram> {
        let (mut latencies, begun) = (Histogram::default(), Instant::now());
        // The end of each commit that is under way, and when it began.
        let mut waiting = VecDeque::new();
        loop {
            interrupt::check()?;
            let now = Instant::now();
            if waiting.len() < committers && (now - begun < time || latencies.count() == 0) {
                let mut wal = WalWriter::new(version::major(), self.end, self.prev, self.identity.system_id);
                while waiting.len() < committers {
                    add_noop(&mut wal, COMMIT_BYTES, &mut self.random);
                    waiting.push_back((wal.position(), now));
                }
                links.send(&wal)?;
                (self.end, self.prev) = (wal.position(), wal.prev());
            }
            if waiting.is_empty() {
                return Ok(latencies);
            }
            links.receive()?;
            let committed = of_majority(&links.flushed);
            let done = waiting.partition_point(|(end, _)| *end <= committed);
            waiting.drain(..done).for_each(|(_, since)| latencies.record(since.elapsed()));
        }
    }
}

/// The connections of a leader. Each has a thread that reads it, so that a slow safekeeper does not delay the others' replies.
struct Links {
    term: Term,
    writers: Vec<(Peer, Stream)>,
    /// Each safekeeper has flushed the records up to here.
    flushed: Vec<Lsn>,
    replies: Receiver<anyhow::Result<(usize, Lsn)>>,
}

impl Links {
    fn new(clients: Vec<Client>, term: Term, end: Lsn) -> anyhow::Result<Links> {
        let (sender, replies) = channel();
        let mut links = Links { term, writers: Vec::new(), flushed: vec![end; clients.len()], replies };
        for (index, mut client) in clients.into_iter().enumerate() {
            links.writers.push((client.peer.clone(), client.writer()?));
            let sender = sender.clone();
            let mut next = move || {
                let (header, payload) = client.expect(Kind::AppendReply, "AppendReply")?;
                ensure!(header.term == term, "{} is in term {}, not in {term}", client.peer.name, header.term);
                Ok((index, Lsn(AppendReply::decode(&payload)?.record_end.get())))
            };
            std::thread::spawn(move || {
                loop {
                    let reply = next();
                    let has_failed = reply.is_err();
                    if sender.send(reply).is_err() || has_failed {
                        return;
                    }
                }
            });
        }
        Ok(links)
    }

    fn send(&mut self, wal: &WalWriter) -> anyhow::Result<()> {
        let append = Append { begin_lsn: U64::new(wal.start().0), commit_lsn: U64::new(of_majority(&self.flushed).0) };
        let mut frame = Vec::new();
        encode_frame(&mut frame, Kind::Append, 0, self.term, |out| {
            append.encode(out);
            out.extend_from_slice(wal.bytes());
        });
        for (peer, writer) in &mut self.writers {
            writer.write_all(&frame).map_err(|error| peer.broken(error))?;
        }
        Ok(())
    }

    /// Waits for one reply. The sockets' time limit bounds the wait.
    fn receive(&mut self) -> anyhow::Result<()> {
        let (index, flushed) = self.replies.recv().context("no safekeeper is connected")??;
        self.flushed[index] = self.flushed[index].max(flushed);
        Ok(())
    }
}

impl Drop for Links {
    fn drop(&mut self) {
        // This ends the reading threads. An error only means that the socket is closed already.
        self.writers.iter().for_each(|(_, writer)| _ = writer.socket().shutdown(Shutdown::Both));
    }
}

/// The highest position that a majority has reached.
fn of_majority(flushed: &[Lsn]) -> Lsn {
    let is_reached = |lsn: &Lsn| flushed.iter().filter(|other| *other >= lsn).count() > flushed.len() / 2;
    flushed.iter().copied().filter(is_reached).max().unwrap_or(Lsn(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_commit_needs_a_majority() {
        assert_eq!(of_majority(&[Lsn(30), Lsn(10), Lsn(20)]), Lsn(20));
        assert_eq!(of_majority(&[Lsn(30), Lsn(10)]), Lsn(10));
        assert_eq!(of_majority(&[Lsn(30)]), Lsn(30));
    }
}
