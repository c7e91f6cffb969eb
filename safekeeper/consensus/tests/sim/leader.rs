//! A leader in the simulation: first the launcher, then Postgres with its worker, which may restart.

use super::node::{FromNode, SYSTEM_ID};
use super::random::Random;
use super::reads::{Clock, Serving};
use super::wal::Wal;
use ironpage_consensus::acceptor::Reply;
use ironpage_consensus::proposer::{Action, Config, Echo, Voters};
use ironpage_consensus::{ConnId, Error, Proposer};
use ironpage_layout::wire::append::{LeaseStamp, TermHistory};
use ironpage_layout::{Lsn, NodeId, Term};
use std::net::SocketAddr;

/// What a launcher or a worker is told about the safekeepers when it starts.
pub struct Start {
    pub addresses: Vec<SocketAddr>,
    pub voters: Voters,
}

/// What a leader has under one connection index.
#[derive(Clone, Copy, Default, Debug)]
pub struct Link {
    /// `None` once it is retired.
    pub address: Option<SocketAddr>,
    pub conn: Option<ConnId>,
}

impl Start {
    fn links(&self) -> Vec<Link> {
        self.addresses.iter().map(|address| Link { address: Some(*address), conn: None }).collect()
    }
}

pub struct Leader {
    pub proposer: Proposer,
    start: Start,
    pub links: Vec<Link>,
    /// WAL of the term; None while the launcher runs.
    pub wal: Option<Wal>,
    /// Local WAL may be sent up to here, which may be inside a record.
    pub flushed: Lsn,
    /// Local WAL before this position was deleted.
    pub begin: Lsn,
    /// Most WAL that is kept for a node that lacks it.
    laggard_bytes: u64,
    pub dead: bool,
    pub serving: Serving,
    writes: bool,
    pub actions: Vec<Action>,
}

fn config(start: &Start, random: &mut Random) -> Config {
    let chunk_bytes = random.between(8, 300);
    Config {
        addresses: start.addresses.iter().copied().map(Some).collect(),
        voters: start.voters,
        chunk_bytes,
        history_entries_max: [2, 3, 5, 1024][chunk_bytes as usize % 4],
        window_bytes: random.between(200, 1500),
        heartbeat_ms: 20,
        commit_delay_ms: random.between(0, 10),
        reply_timeout_ms: 200,
        ..Config::new(start.addresses.len(), SYSTEM_ID)
    }
}

impl Leader {
    pub fn new(start: Start, clock: Clock, random: &mut Random) -> Leader {
        Leader {
            proposer: Proposer::launch(config(&start, random)),
            links: start.links(),
            start,
            wal: None,
            flushed: Lsn::INVALID,
            begin: Lsn::INVALID,
            laggard_bytes: random.between(100, 3000),
            dead: false,
            serving: Serving { clock, ..Serving::default() },
            writes: true,
            actions: Vec::new(),
        }
    }

    /// Starts the worker, for the first time or again, with the same term and new connections.
    pub fn resume(&mut self, random: &mut Random, now: u64) {
        let Some((history, start)) = self.proposer.leading() else {
            return;
        };
        let history: TermHistory = history.clone();
        if self.wal.is_none() {
            self.wal = Some(Wal::new(start));
            self.flushed = start;
            self.begin = start;
        }
        let announcement = self.proposer.announcement();
        if announcement.membership.is_set() {
            self.start = Start { addresses: announcement.addresses.into_values().collect(), voters: Voters::Unknown };
        }
        self.proposer = Proposer::resume(config(&self.start, random), history).expect("our own history");
        self.links = self.start.links();
        self.proposer.keep(self.begin, self.laggard_bytes);
        self.proposer.wal_available(self.flushed, now, &mut self.actions);
    }

    pub fn term(&self) -> Term {
        self.proposer.term()
    }

    /// Whether the launcher has finished: a quorum knows that everything up to the term's start is committed.
    pub fn launched(&self) -> bool {
        let start = self.proposer.leading().map(|leading| leading.1);
        self.wal.is_none() && start.is_some_and(|start| self.proposer.commit_lsn_known() >= start)
    }

    /// Transactions write WAL, and some of it is flushed locally.
    pub fn write(&mut self, random: &mut Random, now: u64) {
        let term = self.term();
        let Some(wal) = self.wal.as_mut().filter(|_| self.writes) else {
            return;
        };
        for _ in 0..random.below(4) {
            wal.push_record(term, random);
        }
        self.flushed = Lsn(random.between(self.flushed.0, wal.end().0));
        self.proposer.wal_available(self.flushed, now, &mut self.actions);
    }

    /// Deletes old WAL, or leaves that for a later call.
    pub fn let_wal_go(&mut self, random: &mut Random) {
        if self.wal.is_some() {
            let keep = self.proposer.keep(self.begin, self.laggard_bytes);
            assert!(self.begin <= keep);
            self.begin = if random.chance(500) { keep } else { self.begin };
        }
    }

    pub fn read(&self, begin: Lsn, length: usize) -> Vec<u8> {
        let Some(wal) = self.wal.as_ref().filter(|_| length > 0) else {
            return Vec::new();
        };
        assert!(begin >= self.begin, "WAL from {begin} on is asked for, it is there from {} on", self.begin);
        wal.range(begin, begin + length as u64).to_vec()
    }

    /// Flushes all WAL and writes no more.
    pub fn stop_writing(&mut self, now: u64) {
        self.writes = false;
        if let Some(wal) = &self.wal {
            self.flushed = wal.end();
            self.proposer.wal_available(self.flushed, now, &mut self.actions);
        }
    }

    /// A launcher needs no lease.
    pub fn stamp(&self, now: u64) -> LeaseStamp {
        if self.wal.is_some() { self.proposer.stamp(self.serving.clock.after(now)) } else { LeaseStamp::None }
    }

    pub fn return_lease(&mut self, now: u64) {
        self.serving.is_stopping = true;
        self.proposer.return_lease(now, &mut self.actions);
    }

    pub fn disconnect(&mut self, member: usize) {
        self.links[member].conn = None;
        self.proposer.disconnected(member);
    }

    pub fn receive(&mut self, member: usize, node: NodeId, message: FromNode, now: u64) -> Result<(), Error> {
        match message {
            FromNode::Greeting(term, greeting) => self.proposer.greeting(member, node, term, *greeting, now, &mut self.actions),
            FromNode::Reply(term, stamp, reply) => match *reply {
                Reply::Vote(vote) => self.proposer.vote_reply(member, term, vote, now, &mut self.actions),
                Reply::Append(reply) => {
                    self.proposer.append_reply(member, term, &reply, now, &mut self.actions)?;
                    self.proposer.echo(member, Echo { term, revision: reply.revision, stamp }, self.serving.clock.after(now));
                    self.serving.lease_until_ms = self.serving.lease_until_ms.max(self.proposer.lease_until_ms());
                    Ok(())
                }
                Reply::Configured(reply) => self.proposer.configured(member, term, reply, now, &mut self.actions),
            },
            FromNode::Deleted => {
                self.disconnect(member);
                Ok(())
            }
            FromNode::Closed(error) => {
                let expected = matches!(
                    error,
                    Error::Gap { .. } | Error::NotElected { .. } | Error::Superseded { .. } | Error::BeforeTerm { .. }
                );
                assert!(expected, "a node refused: {error}");
                self.disconnect(member);
                Ok(())
            }
        }
    }
}
