//! Which safekeepers keep a timeline or a tenant's register, and which ones a cluster has.
//!
//! ```text
//! Members        | count, 1 | ids, 8 each, ascending |
//! Membership     | revision, 8 | floor, 8 | members | next |
//! Announcement   | membership | count, 1 | count x (id 8, length 1, HOST:PORT) |
//! ```

mod roster;
#[cfg(test)]
mod tests;
mod zone;

pub use roster::{COPIES_DEFAULT, Roster, RosterError, Safekeeper};
pub use zone::Zone;

use crate::id::{NodeId, Term};
use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;

/// Most safekeepers in a [`Members`], and in a cluster.
pub const MEMBERS_MAX: usize = 16;

/// A set of safekeepers. It dereferences to their ids in ascending order.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Members {
    count: u8,
    ids: [NodeId; MEMBERS_MAX],
}

/// Numbers the memberships of one timeline or register. Each change raises it.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Revision(pub u64);

/// The safekeepers whose answers count. The default has revision 0 and names nobody: then all that were given the timeline count.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Membership {
    pub revision: Revision,
    pub members: Members,
    /// Empty, unless the membership is *joint*. A quorum then needs a majority of these too.
    pub next: Members,
    /// Lower terms commit nothing, and elections need a higher one. Earlier members may have voted in terms up to this.
    pub floor: Term,
}

/// Where safekeepers listen. Never stored with a membership, because a stopped cluster can move to other ports.
pub type Addresses = BTreeMap<NodeId, SocketAddr>;

/// A membership as it travels between processes, with the addresses that the sender knows.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Announcement {
    pub membership: Membership,
    pub addresses: Addresses,
}

/// What the metadata says about a timeline's safekeepers.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Assignment {
    pub membership: Membership,
    /// Members that may not know the membership yet, and other safekeepers that may still have a copy.
    pub untold: Members,
}

impl Members {
    /// `None` if there are more than [`MEMBERS_MAX`] different ids.
    pub fn try_from_iter(ids: impl IntoIterator<Item = NodeId>) -> Option<Members> {
        let mut members = Members::default();
        for id in ids {
            if let Err(at) = members.binary_search(&id) {
                let count = members.len();
                members.ids.get_mut(at..=count)?.rotate_right(1);
                (members.ids[at], members.count) = (id, members.count + 1);
            }
        }
        Some(members)
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.contains(&node)
    }

    pub fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        self.ids.into_iter().take(self.len())
    }

    pub fn majority(&self) -> usize {
        self.len() / 2 + 1
    }

    /// The highest value that a majority has reached.
    pub fn reached<V: Ord>(&self, value: impl Fn(NodeId) -> Option<V>) -> Option<V> {
        let mut values: Vec<V> = self.ids().filter_map(value).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.into_iter().nth(self.majority() - 1)
    }

    pub fn is_majority(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.ids().filter(|node| counts(*node)).count() >= self.majority()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.count);
        out.extend(self.ids().flat_map(|id| id.0.to_le_bytes()));
    }

    /// Also returns the bytes that follow. `None` if the bytes are no such set.
    pub fn decode_prefix(bytes: &[u8]) -> Option<(Members, &[u8])> {
        let (count, rest) = bytes.split_first()?;
        let (ids, rest) = rest.split_at_checked(usize::from(*count) * 8)?;
        let ids = || ids.as_chunks().0.iter().map(|id| NodeId(u64::from_le_bytes(*id)));
        Members::try_from_iter(ids()).filter(|members| members.ids().eq(ids())).map(|members| (members, rest))
    }
}

impl FromIterator<NodeId> for Members {
    /// Panics if there are more than [`MEMBERS_MAX`]. Use [`Members::try_from_iter`] for ids from outside.
    fn from_iter<I: IntoIterator<Item = NodeId>>(ids: I) -> Members {
        Members::try_from_iter(ids).expect("a cluster has no more safekeepers than fit a set")
    }
}

impl std::ops::Deref for Members {
    type Target = [NodeId];

    fn deref(&self) -> &[NodeId] {
        &self.ids[..usize::from(self.count)]
    }
}

impl fmt::Display for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.iter().map(NodeId::to_string).collect::<Vec<_>>().join(", "))
    }
}

impl fmt::Debug for Members {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{{{self}}}")
    }
}

impl Revision {
    /// No membership was ever set.
    pub const NONE: Revision = Revision(0);

    pub fn next(self) -> Revision {
        Revision(self.0.saturating_add(1))
    }
}

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Membership {
    /// The first membership, which names those that were given the timeline or register at its creation.
    pub fn first(members: Members) -> Membership {
        Membership { revision: Revision(1), members, ..Membership::default() }
    }

    /// The membership that follows this one.
    pub fn followed_by(&self, members: Members, next: Members) -> Membership {
        Membership { revision: self.revision.next(), members, next, floor: self.floor }
    }

    pub fn is_set(&self) -> bool {
        self.revision != Revision::NONE
    }

    pub fn is_joint(&self) -> bool {
        !self.next.is_empty()
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.members.has(node) || self.next.has(node)
    }

    /// The safekeepers of both sets, each once.
    pub fn ids(&self) -> impl Iterator<Item = NodeId> + use<> {
        let members = self.members;
        members.ids().chain(self.next.ids().filter(move |node| !members.has(*node)))
    }

    /// The highest value that a quorum has reached.
    pub fn reached<V: Ord>(&self, value: impl Fn(NodeId) -> Option<V>) -> Option<V> {
        let reached = self.members.reached(&value)?;
        if self.is_joint() { Some(reached.min(self.next.reached(&value)?)) } else { Some(reached) }
    }

    pub fn is_quorum(&self, counts: impl Fn(NodeId) -> bool) -> bool {
        self.reached(|node| counts(node).then_some(())).is_some()
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.revision.0.to_le_bytes());
        out.extend_from_slice(&self.floor.0.to_le_bytes());
        self.members.encode(out);
        self.next.encode(out);
    }

    /// Also returns the bytes that follow. `None` if the bytes are no membership.
    pub fn decode_prefix(bytes: &[u8]) -> Option<(Membership, &[u8])> {
        let (revision, rest) = bytes.split_first_chunk()?;
        let (floor, rest) = rest.split_first_chunk()?;
        let (members, rest) = Members::decode_prefix(rest)?;
        let (next, rest) = Members::decode_prefix(rest)?;
        let (revision, floor) = (Revision(u64::from_le_bytes(*revision)), Term(u64::from_le_bytes(*floor)));
        let membership = Membership { revision, members, next, floor };
        let is_valid = if membership.is_set() { !members.is_empty() } else { membership == Membership::default() };
        is_valid.then_some((membership, rest))
    }
}

impl fmt::Display for Membership {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "safekeepers {}", self.members)?;
        if self.is_joint() {
            write!(f, ", changing to {}", self.next)?;
        }
        write!(f, " (revision {})", self.revision)
    }
}

impl Announcement {
    /// `membership` with those of the `known` addresses that belong to it.
    pub fn new(membership: Membership, known: &Addresses) -> Announcement {
        let addresses = membership.ids().filter_map(|node| Some((node, *known.get(&node)?))).collect();
        Announcement { membership, addresses }
    }

    /// Appends nothing for a membership that is not set, so such frames are the same as those of earlier releases.
    pub fn encode(&self, out: &mut Vec<u8>) {
        if !self.membership.is_set() {
            return;
        }
        self.membership.encode(out);
        out.push(u8::try_from(self.addresses.len()).expect("only members have addresses"));
        for (node, address) in &self.addresses {
            let text = address.to_string();
            out.extend_from_slice(&node.0.to_le_bytes());
            out.push(text.len() as u8);
            out.extend_from_slice(text.as_bytes());
        }
    }

    /// `None` unless `bytes` are exactly one announcement.
    pub fn decode(bytes: &[u8]) -> Option<Announcement> {
        if bytes.is_empty() {
            return Some(Announcement::default());
        }
        let (membership, rest) = Membership::decode_prefix(bytes).filter(|(membership, _)| membership.is_set())?;
        let (count, mut rest) = rest.split_first()?;
        let mut addresses = Addresses::new();
        for _ in 0..*count {
            let (node, after_node) = rest.split_first_chunk()?;
            let (length, after_length) = after_node.split_first()?;
            let (text, after) = after_length.split_at_checked(usize::from(*length))?;
            addresses.insert(NodeId(u64::from_le_bytes(*node)), std::str::from_utf8(text).ok()?.parse().ok()?);
            rest = after;
        }
        rest.is_empty().then(|| Announcement::new(membership, &addresses))
    }
}
