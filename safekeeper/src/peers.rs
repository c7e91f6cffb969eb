//! Where the other safekeepers listen, as far as one core knows from `--peers` and from announcements.

use crate::error::{Error, Result};
use crate::limits::LEARNED_ADDRESSES_MAX;
use ironpage_daemon::cli::{Address, parse_node_id};
use ironpage_daemon::frames::{self, FrameReader, FrameWriter};
use ironpage_layout::NodeId;
use ironpage_layout::members::{Addresses, Membership};
use ironpage_layout::wire::hello::Hello;
use std::cell::RefCell;
use std::net::SocketAddr;

#[derive(Default)]
pub struct Peers {
    given: Vec<Address>,
    /// The ids that `--peers` names. Announcements do not override them.
    named: Addresses,
    learned: RefCell<Addresses>,
}

impl Peers {
    pub fn new(given: Vec<Address>, named: Addresses) -> Peers {
        Peers { given, named, learned: RefCell::default() }
    }

    /// All of `--peers`. A timeline without a membership counts these and no others.
    pub fn given(&self) -> &[Address] {
        &self.given
    }

    /// The safekeepers whose addresses were known at the start. This one may be among them.
    pub fn named(&self) -> impl Iterator<Item = NodeId> {
        self.named.keys().copied()
    }

    pub fn learn(&self, addresses: &Addresses) {
        let mut learned = self.learned.borrow_mut();
        learned.extend(addresses);
        while learned.len() > LEARNED_ADDRESSES_MAX {
            learned.pop_first();
        }
    }

    /// Takes addresses from an endpoint. All timelines share them, so it may add to them, but not change or evict any.
    pub fn learn_missing(&self, addresses: &Addresses) {
        let mut learned = self.learned.borrow_mut();
        for (node, socket) in addresses {
            if learned.len() < LEARNED_ADDRESSES_MAX {
                learned.entry(*node).or_insert(*socket);
            }
        }
    }

    pub fn socket(&self, node: NodeId) -> Option<SocketAddr> {
        self.named.get(&node).copied().or_else(|| self.learned.borrow().get(&node).copied())
    }

    /// The known addresses of the members.
    pub fn addresses(&self, membership: &Membership) -> Addresses {
        membership.ids().filter_map(|node| Some((node, self.socket(node)?))).collect()
    }

    /// The peers that safekeeper `own` asks about a timeline: the other members, and all peers without an id, which may be members.
    pub fn of(&self, membership: &Membership, own: NodeId) -> Vec<Address> {
        if !membership.is_set() {
            return self.given.clone();
        }
        let members = self.addresses(membership);
        let has_id = |peer: &Address| self.named.values().chain(members.values()).any(|socket| *socket == peer.socket);
        let others = members.iter().filter(|(node, _)| **node != own).map(|(_, socket)| Address::from(*socket));
        others.chain(self.given.iter().filter(|peer| !has_id(peer)).cloned()).collect()
    }
}

/// Connects to `address`, and checks that safekeeper `expected` answers there.
pub async fn connect(expected: NodeId, address: &Address, hello: &Hello) -> Result<(FrameReader, FrameWriter)> {
    match frames::connect(address, hello).await? {
        (reader, writer, found) if found == expected => Ok((reader, writer)),
        (_, _, found) => Err(Error::OtherPeer { address: address.text.clone(), expected, found }),
    }
}

/// Parses `--peers` of safekeeper `own`. Returns all other safekeepers, and the addresses that have an id.
pub fn parse(text: &str, own: NodeId) -> std::result::Result<(Vec<Address>, Addresses), String> {
    let (mut given, mut named) = (Vec::new(), Addresses::new());
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let Some((id, address)) = part.split_once('=') else {
            given.push(part.parse()?);
            continue;
        };
        let (node, address): (_, Address) = (parse_node_id(id)?, address.parse()?);
        if named.insert(node, address.socket).is_some() {
            return Err(format!("--peers names safekeeper {node} twice: give each id once"));
        }
        if node != own {
            given.push(address);
        }
    }
    Ok((given, named))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeline_asks_its_members_and_the_peers_without_an_id() {
        let (given, named) = parse("1=127.0.0.1:1, 2=127.0.0.1:2,3=127.0.0.1:3,127.0.0.1:9,127.0.0.1:5", NodeId(1)).unwrap();
        let peers = Peers::new(given, named);
        let ports = |membership| Vec::from_iter(peers.of(&membership, NodeId(1)).iter().map(|peer| peer.socket.port()));
        let membership = Membership::first([1, 2, 4, 5].map(NodeId).into_iter().collect());
        assert_eq!(ports(membership), [2, 9, 5]);
        peers.learn(&[(2, 22), (4, 4), (5, 5)].map(|(id, port)| (NodeId(id), SocketAddr::from(([127, 0, 0, 1], port)))).into());
        assert_eq!(ports(membership), [2, 4, 5, 9]);
        assert_eq!(ports(Membership::default()), [2, 3, 9, 5]);
    }

    #[test]
    fn an_endpoint_neither_changes_nor_evicts_an_address() {
        let (peers, at) = (Peers::default(), |port| SocketAddr::from(([127, 0, 0, 1], port)));
        peers.learn(&[(NodeId(4), at(4))].into());
        peers.learn_missing(&(4..1000).map(|id| (NodeId(id), at(9))).collect());
        assert_eq!([4, 5, 999].map(|id| peers.socket(NodeId(id))), [Some(at(4)), Some(at(9)), None]);
    }

    #[test]
    fn a_bad_list_of_peers_is_refused_with_the_reason() {
        for (text, reason) in [("0=127.0.0.1:1", "'0'"), ("2=127.0.0.1", "HOST:PORT"), ("2=127.0.0.1:1,2=127.0.0.1:2", "twice")] {
            assert!(parse(text, NodeId(1)).unwrap_err().contains(reason), "{text}");
        }
    }
}
