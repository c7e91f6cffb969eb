//! The proposer's part in a change of members. It follows the newest membership that any safekeeper shows it, passes that on to
//! the members, and counts only the answers that they gave under exactly this revision. A leader keeps its term.

use super::member::{Member, Stage};
use super::{Action, Message, Proposer, State};
use crate::error::{Error, Result};
use ironpage_layout::members::{Announcement, MEMBERS_MAX, Membership, Revision};
use ironpage_layout::wire::append::{LeaseStamp, VoteReply};
use ironpage_layout::{Lsn, NodeId, Term};

/// Most connections that a proposer has beyond those that it began with: one for each safekeeper of a joint membership.
pub const MORE_CONNECTIONS_MAX: usize = 2 * MEMBERS_MAX;

/// Whose answers a proposer counts until a safekeeper shows it a membership.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Voters {
    /// Those of all connections. For timelines that had no membership when the proposer's addresses were chosen.
    Given,
    /// Nobody's. The connections only serve to find the members.
    Unknown,
}

impl Proposer {
    /// The newest membership that a safekeeper has shown, with the addresses that are known.
    pub fn announcement(&self) -> Announcement {
        Announcement::new(self.membership, &self.addresses)
    }

    /// Number of connection indexes that were ever used.
    pub fn connections(&self) -> usize {
        self.members.len()
    }

    /// Whether the safekeepers for which `counts` holds, by their index, form a quorum.
    pub fn is_quorum(&self, counts: impl Fn(usize) -> bool) -> bool {
        self.reached(|index, _| counts(index).then_some(())).is_some()
    }

    /// A safekeeper answered a [`Message::Configure`].
    pub fn configured(&mut self, index: usize, term: Term, reply: VoteReply, now_ms: u64, out: &mut Vec<Action>) -> Result<()> {
        let Some(member) = self.members.get_mut(index).filter(|member| member.stage != Stage::Absent) else { return Ok(()) };
        member.revision = member.revision.max(reply.announcement.membership.revision);
        member.configure_sent_at = None;
        member.term = member.term.max(term);
        if member.stage == Stage::Greeted {
            member.unanswered_since = None;
        }
        self.learn(&reply.announcement, now_ms, out)
    }

    /// Takes in what a safekeeper says about the members, and then does what has become possible.
    pub(super) fn learn(&mut self, theirs: &Announcement, now_ms: u64, out: &mut Vec<Action>) -> Result<()> {
        let (before, membership) = (self.membership, theirs.membership);
        if membership.revision == before.revision && membership != before {
            return Err(Error::TwoMemberships { revision: before.revision });
        }
        if membership.revision > before.revision {
            self.membership = membership;
            for member in &mut self.members {
                // Such WAL may have reached new members after old ones had voted for somebody else.
                (member.acked, member.echoed, member.configure_sent_at) = (Lsn::INVALID, LeaseStamp::None, None);
            }
            match self.state {
                State::Voting { term } => self.end(Action::Lost { seen: term.max(membership.floor) }, out),
                State::Leading { term, .. } if term < membership.floor => {
                    self.end(Action::Fenced { seen: membership.floor }, out)
                }
                _ => {}
            }
        }
        if self.state == State::Ended {
            return Ok(());
        }
        self.addresses = theirs.addresses.iter().chain(&self.addresses).map(|(node, address)| (*node, *address)).collect();
        self.addresses.retain(|node, _| self.membership.has(*node));
        if self.membership.is_set() {
            self.connect_to_members(&before, out);
        }
        self.announce(now_ms, out);
        self.go_on(now_ms, out);
        Ok(())
    }

    /// Whether the connection leads to `node`, or is expected to.
    fn leads_to(&self, member: &Member, node: NodeId) -> bool {
        let is_at_address = member.address.is_some() && member.address == self.addresses.get(&node).copied();
        !member.is_retired && (member.node == Some(node) || is_at_address)
    }

    fn connect_to_members(&mut self, before: &Membership, out: &mut Vec<Action>) {
        let is_covered = |it: &Proposer, node| it.members.iter().any(|member| it.leads_to(member, node));
        // The membership may come from a safekeeper that is far behind. So the first connections stay until they have shown who
        // they lead to, or a quorum has confirmed the membership.
        let is_certain = self.membership.ids().all(|node| self.addresses.contains_key(&node) || is_covered(self, node))
            && self.reached(|_, member| self.is_current(member).then_some(())).is_some();
        for index in 0..self.members.len() {
            let member = &self.members[index];
            let is_needed = self.membership.ids().any(|node| self.leads_to(member, node));
            if !is_needed && !member.is_retired && (member.node.is_some() || is_certain) {
                self.retire(index, out);
            }
        }
        for (node, address) in self.addresses.clone() {
            let known = self.members.iter().position(|member| member.node == Some(node));
            let is_open = known.is_some_and(|index| self.members[index].stage != Stage::Absent);
            let index = match known.or_else(|| self.members.iter().position(|member| self.leads_to(member, node))) {
                // A new safekeeper at the address of a dead one. The driver may be in a long pause between its attempts, or still
                // wait for the dead one to answer.
                Some(index) if before.is_set() && !before.has(node) && !is_open => index,
                Some(_) => continue,
                None => self.members.iter().position(|member| member.is_retired).unwrap_or_else(|| {
                    self.members.push(Member::new(None));
                    self.members.len() - 1
                }),
            };
            self.members[index] = Member { node: Some(node), ..Member::new(Some(address)) };
            out.push(Action::Connect { member: index, node, address });
        }
        assert!(self.members.len() <= self.config.members + MORE_CONNECTIONS_MAX);
    }

    pub(super) fn retire(&mut self, index: usize, out: &mut Vec<Action>) {
        self.members[index] = Member { is_retired: true, ..Member::new(None) };
        out.push(Action::Retire { member: index });
    }

    /// Exchanges memberships with the safekeepers that have another revision.
    pub(super) fn announce(&mut self, now_ms: u64, out: &mut Vec<Action>) {
        for index in 0..self.members.len() {
            let (member, ours) = (&self.members[index], self.membership.revision);
            let differs = member.revision > ours || (member.revision < ours && self.counts(member));
            let is_due = member.configure_sent_at.is_none_or(|at| now_ms >= at + self.config.heartbeat_ms);
            if differs && is_due && member.stage != Stage::Absent && self.state != State::Ended {
                out.push(Action::Send { member: index, term: self.term(), message: Message::Configure(self.announcement()) });
                self.members[index].configure_sent_at = Some(now_ms);
                self.members[index].sent_now(now_ms);
            }
        }
    }

    /// Whether the safekeeper at this connection is a member.
    pub(super) fn counts(&self, member: &Member) -> bool {
        match self.membership.revision {
            Revision::NONE => self.config.voters == Voters::Given,
            _ => member.node.is_some_and(|node| self.membership.has(node)),
        }
    }

    /// Whether this is a connected member that has the proposer's membership.
    pub(super) fn is_current(&self, member: &Member) -> bool {
        member.stage != Stage::Absent && member.revision == self.membership.revision && self.counts(member)
    }

    /// The highest value that a quorum has reached.
    pub(super) fn reached<V: Ord>(&self, value: impl Fn(usize, &Member) -> Option<V>) -> Option<V> {
        if self.membership.is_set() {
            let find = |node| self.members.iter().enumerate().find(|(_, member)| member.node == Some(node));
            return self.membership.reached(|node| find(node).and_then(|(index, member)| value(index, member)));
        }
        let counted = self.members.iter().enumerate().filter(|(_, member)| self.counts(member));
        let mut values: Vec<V> = counted.filter_map(|(index, member)| value(index, member)).collect();
        values.sort_unstable_by(|a, b| b.cmp(a));
        values.into_iter().nth(self.config.members / 2)
    }

    /// What each member has acknowledged, including members without a connection.
    pub(super) fn acknowledged(&self) -> impl Iterator<Item = Lsn> {
        let absent = self.membership.ids().filter(|node| self.members.iter().all(|member| member.node != Some(*node)));
        self.members.iter().filter(|member| self.counts(member)).map(|member| member.acked).chain(absent.map(|_| Lsn::INVALID))
    }
}

#[cfg(test)]
mod tests;
