//! Gives a new timeline to its first safekeepers.
//!
//! The caller repeats three steps: [`Founding::connect`], reading the branch's record, and [`Founding::create`] if the record
//! names no safekeepers. crates/endpoint/src/creation.rs says why this order loses no commit.

use crate::connection::{Client, Identity, Peer, readable};
use crate::error::{Error, Result};
use crate::timeline::{self, Start};
use ironpage_layout::NodeId;
use ironpage_layout::members::Roster;
use std::io;
use std::sync::mpsc::sync_channel;
use std::time::Duration;

/// How long a safekeeper may take to answer a hello. One that takes longer is left out, and the pageserver adds it later.
const CONNECT: Duration = Duration::from_secs(5);
/// The same, once a majority has answered.
const STRAGGLERS: Duration = Duration::from_millis(500);

/// One attempt to create a timeline on as many safekeepers as the roster asks for.
pub struct Founding {
    identity: Identity,
    copies: usize,
    /// The safekeepers that were not tried yet, the most wanted first.
    untried: std::vec::IntoIter<(NodeId, Peer)>,
    /// The safekeepers that have the timeline now.
    pub made: Vec<NodeId>,
    /// Why others do not have it.
    pub failures: Vec<Error>,
}

/// Connections to safekeepers that are to get the timeline.
pub struct Connected(Vec<Client>);

impl Founding {
    pub fn new(roster: &Roster, identity: Identity) -> Founding {
        let ranked = roster.ranked(identity.timeline).into_iter().map(|it| (it.id, Peer::safekeeper(it.id, it.address)));
        let untried = ranked.collect::<Vec<_>>().into_iter();
        Founding { identity, copies: roster.copies, untried, made: Vec::new(), failures: Vec::new() }
    }

    /// Connects to the next safekeepers. `None` if enough have the timeline, or if no other one answers.
    pub fn connect(&mut self) -> Option<Connected> {
        let mut clients = Vec::new();
        loop {
            let next: Vec<_> = self.untried.by_ref().take(self.copies - self.made.len() - clients.len()).collect();
            if next.is_empty() {
                return (!clients.is_empty()).then_some(Connected(clients));
            }
            self.connect_to(next, &mut clients);
        }
    }

    /// Connects to all `safekeepers` at the same time, and notes the failures.
    fn connect_to(&mut self, mut safekeepers: Vec<(NodeId, Peer)>, clients: &mut Vec<Client>) {
        let ((sender, results), identity) = (sync_channel(safekeepers.len()), self.identity);
        for (node, peer) in safekeepers.iter().cloned() {
            let sender = sender.clone();
            std::thread::spawn(move || drop(sender.send((node, connect(node, peer, identity)))));
        }
        drop(sender);
        loop {
            let has_majority = self.made.len() + clients.len() >= self.needed();
            let Ok((node, result)) = results.recv_timeout(if has_majority { STRAGGLERS } else { Duration::MAX }) else { break };
            safekeepers.retain(|(other, _)| *other != node);
            clients.extend(result.map_err(|error| self.failures.push(error)));
        }
        self.failures.extend(safekeepers.iter().map(|(_, peer)| peer.unreachable(readable(io::ErrorKind::TimedOut.into()))));
    }

    /// Creates the timeline over these connections, see [`timeline::create`].
    pub fn create(&mut self, connected: Connected, name: &str, kind: u32, start: Start, wal: &[u8]) {
        let identity = self.identity;
        let create = |mut client: Client| timeline::create(&mut client, identity, name, kind, start, wal).map(|()| client.node);
        std::thread::scope(|scope| {
            let threads: Vec<_> = connected.0.into_iter().map(|client| scope.spawn(move || create(client))).collect();
            let results = threads.into_iter().map(|thread| thread.join().unwrap_or_else(|it| std::panic::resume_unwind(it)));
            self.made.extend(results.filter_map(|result| result.map_err(|error| self.failures.push(error)).ok()));
        });
        self.made.sort_unstable();
    }

    /// How many safekeepers must have the timeline before they may be registered.
    pub fn needed(&self) -> usize {
        self.copies / 2 + 1
    }

    pub fn failures_in_words(&self) -> String {
        // Sorted, so that the text stays the same from one attempt to the next, and is logged once.
        let mut failures: Vec<_> = self.failures.iter().map(Error::to_string).collect();
        failures.sort();
        failures.join("; ")
    }
}

fn connect(node: NodeId, peer: Peer, identity: Identity) -> Result<Client> {
    match timeline::connect(&peer, identity, CONNECT)? {
        client if client.node == node => Ok(client),
        client => Err(Error::OtherNode { peer: peer.name, address: peer.address, node: client.node }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scripted::{self, Script};
    use ironpage_layout::wire::{ErrorCode, Kind};
    use ironpage_layout::{Lsn, TimelineId};

    #[derive(Clone, Copy)]
    enum Health {
        Good,
        Starting,
        DiskFull,
        OtherId,
        Silent,
    }

    /// Returns the ranks of the safekeepers that get the timeline, and the failures. `health` is in the order of the ranks.
    fn found_on(health: [Health; 5]) -> (Vec<usize>, String) {
        let identity = Identity { timeline: TimelineId([7; 16]), ..Identity::default() };
        let mut roster = Roster::founding([([127, 0, 0, 1], 0).into(); 5]);
        let ranked: Vec<_> = roster.ranked(identity.timeline).iter().map(|it| it.id).collect();
        let rank = |id: &NodeId| ranked.iter().position(|it| it == id).unwrap();
        for safekeeper in &mut roster.safekeepers {
            let (id, health) = (safekeeper.id.0, health[rank(&safekeeper.id)]);
            safekeeper.address = scripted::serve(move |it: &mut Script| {
                match health {
                    Health::Starting => return it.refuse(ErrorCode::Unavailable, "it is starting"),
                    Health::Silent => return std::thread::sleep(2 * CONNECT),
                    Health::OtherId => it.hello(9),
                    Health::Good | Health::DiskFull => it.hello(id),
                }
                match (it.receive(), health) {
                    (Some((Kind::TimelineCreate, _)), Health::DiskFull) => it.refuse(ErrorCode::Storage, "its disk is full"),
                    (Some((Kind::TimelineCreate, _)), _) => it.send(Kind::TimelineCreated, |_| {}),
                    _ => {}
                }
            });
        }
        let mut founding = Founding::new(&roster, identity);
        while let Some(connected) = founding.connect() {
            founding.create(connected, "main", 0, Start { lsn: Lsn(1 << 24), prev_record_lsn: Lsn(8) }, &[]);
        }
        let mut ranks: Vec<_> = founding.made.iter().map(rank).collect();
        ranks.sort_unstable();
        (ranks, founding.failures_in_words())
    }

    #[test]
    fn a_timeline_goes_to_the_most_wanted_safekeepers_that_can_take_it() {
        use Health::{DiskFull, Good, OtherId, Starting};
        assert_eq!(found_on([Good; 5]), (vec![0, 1, 2], String::new()));
        assert_eq!(found_on([Starting, Good, Good, Good, Good]).0, [1, 2, 3]);
        assert_eq!(found_on([Good, DiskFull, Starting, Good, Good]).0, [0, 3, 4]);
        let (ranks, failures) = found_on([OtherId, DiskFull, Good, Starting, Starting]);
        assert_eq!(ranks, [2]);
        assert!(["is safekeeper 9", "its disk is full", "it is starting"].iter().all(|it| failures.contains(it)), "{failures}");
    }

    #[test]
    fn a_silent_safekeeper_is_left_out_long_before_its_timeout() {
        use Health::{Good, Silent};
        let begun = std::time::Instant::now();
        let (ranks, failures) = found_on([Silent, Good, Good, Good, Good]);
        assert!(ranks == [1, 2, 3] && failures.contains("no answer in time"), "{ranks:?}: {failures}");
        assert!(begun.elapsed() < CONNECT, "{:?}", begun.elapsed());
    }
}
