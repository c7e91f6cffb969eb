//! Reads WAL that is known to be committed, of a timeline that may have no primary.
//!
//! Safekeepers give committed WAL to anybody. But they learn from the primary how far that reaches, and note it a
//! little late. After a crash of all of them, their position lies before the last commit until the next election. Then
//! the bytes come from the donor that this election would have: of a quorum, the safekeeper with the newest log, which
//! has everything that was ever committed.

use crate::error::{Error, Result};
use crate::wal;
use ironpage_layout::members::{MEMBERS_MAX, Membership};
use ironpage_layout::wire::append::VoteReply;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{Lsn, NodeId, Term};
use ironpage_storage_client::{Client, Contacts, Identity, Peer};
use std::sync::mpsc::sync_channel;
use std::time::Duration;

/// How long a safekeeper may take to say where it stands.
const GREETING: Duration = Duration::from_secs(1);
/// Most safekeepers that one read asks: all of the recorded joint membership, and all of a newer one.
const ASKED_MAX: usize = 4 * MEMBERS_MAX;

/// The durable state of one safekeeper.
struct AcceptorState {
    node: NodeId,
    peer: Peer,
    term: Term,
    state: VoteReply,
}

/// Reads the WAL from `from` to `until`, which is known to be committed, from `contacts` or from the newer members that they name.
/// Returns `None` if they have trimmed this WAL, deleted the timeline, or left the cluster.
pub fn read(mut contacts: Contacts, identity: Identity, from: Lsn, until: Lsn) -> Result<Option<Vec<u8>>> {
    let (mut asked, mut acceptors, mut missing, mut errors) = (Vec::new(), Vec::new(), Vec::new(), Vec::new());
    // All are asked at once, and the first that knows the WAL to be committed gives it. So a silent one delays nothing.
    let (sender, greetings) = sync_channel(ASKED_MAX);
    for answered in 0.. {
        for (node, peer) in contacts.reachable() {
            if !asked.contains(&node) && asked.len() < ASKED_MAX {
                asked.push(node);
                let sender = sender.clone();
                std::thread::spawn(move || drop(sender.send((node, greet(peer, identity)))));
            }
        }
        let Some((node, greeting)) = (answered < asked.len()).then(|| greetings.recv().ok()).flatten() else { break };
        match greeting {
            Ok(acceptor) => {
                if acceptor.state.commit_lsn >= until {
                    match wal::read_committed(&acceptor.peer, identity, from, until) {
                        Ok(bytes) => return Ok(Some(bytes)),
                        Err(error) => errors.push(error),
                    }
                }
                contacts.learn(acceptor.state.announcement.membership, &acceptor.state.announcement.addresses);
                acceptors.push(acceptor);
            }
            Err(error) => {
                missing.extend(has_code(&error, ErrorCode::NotFound).then_some(node));
                errors.push(error);
            }
        }
    }
    match donor(&contacts.expected, &acceptors).filter(|donor| donor.state.flush_lsn >= until) {
        Some(donor) => match wal::read_flushed(&donor.peer, identity, donor.term, from, until) {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(error) => errors.push(error),
        },
        None => {
            let stand = acceptors.iter().map(|acceptor| format!("{} has {}", acceptor.peer.name, acceptor.state.flush_lsn));
            errors.extend(stand.map(Error::Endpoint));
        }
    }
    // As long as a quorum may still have the timeline, "not found" only means that a safekeeper has lost its disk. A deleted
    // timeline does not move, so its WAL goes with the safekeepers that leave the cluster.
    let is_deleted = !contacts.expected.is_quorum(|node| !missing.contains(&node) && contacts.addresses.contains_key(&node));
    if is_deleted || errors.iter().any(|error| has_code(error, ErrorCode::OutOfRange)) {
        return Ok(None);
    }
    let lost = contacts.expected.ids().filter(|node| !contacts.addresses.contains_key(node));
    let lost = lost.map(|node| format!("safekeeper-{node} is not in the cluster any more"));
    let reasons: Vec<_> = errors.iter().map(Error::to_string).chain(lost).collect();
    Err(Error::Endpoint(format!("no safekeeper gives the WAL from {from} to {until}: {}", reasons.join("; "))))
}

/// The member with the newest log, if a quorum has answered under the revision of `membership`.
fn donor<'a>(membership: &Membership, acceptors: &'a [AcceptorState]) -> Option<&'a AcceptorState> {
    let counts =
        |it: &&AcceptorState| membership.has(it.node) && it.state.announcement.membership.revision == membership.revision;
    let voters = || acceptors.iter().filter(counts);
    let newest = voters().max_by_key(|it| (it.state.history.term_at(it.state.flush_lsn), it.state.flush_lsn));
    newest.filter(|_| membership.is_quorum(|node| voters().any(|it| it.node == node)))
}

fn has_code(error: &Error, code: ErrorCode) -> bool {
    matches!(error, Error::Daemon(error) if error.code() == Some(code))
}

/// Asks a safekeeper for its state. Only candidates get a greeting, so this connects as one, but asks for no vote.
fn greet(peer: Peer, identity: Identity) -> Result<AcceptorState> {
    let mut client = Client::connect(&peer, Role::Proposer, identity, GREETING)?;
    let (header, payload) = client.expect(Kind::Greeting, "Greeting")?;
    let state = VoteReply::decode(&payload).map_err(|error| peer.wire(error))?;
    Ok(AcceptorState { node: client.node, peer, term: header.term, state })
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::members::{Addresses, Announcement, Members, Revision};
    use ironpage_layout::wire::append::TermHistory;

    /// The donor among safekeepers that are given as id, revision and end of the log.
    fn donor_of(membership: Membership, acceptors: &[(u64, u64, u64)]) -> Option<u64> {
        let acceptor = |&(id, revision, end): &(u64, u64, u64)| AcceptorState {
            node: NodeId(id),
            peer: Peer::safekeeper(NodeId(id), ([127, 0, 0, 1], 0).into()),
            term: Term(1),
            state: VoteReply {
                announcement: Announcement::new(Membership { revision: Revision(revision), ..membership }, &Addresses::new()),
                granted: false,
                promise_ms: None,
                start_lsn: Lsn(8),
                flush_lsn: Lsn(end),
                record_end: Lsn(end),
                commit_lsn: Lsn(8),
                system_id: 0,
                history: TermHistory(vec![(Term(1), Lsn(8))]),
            },
        };
        donor(&membership, &acceptors.iter().map(acceptor).collect::<Vec<_>>()).map(|it| it.node.0)
    }

    #[test]
    fn wal_beyond_the_known_commits_needs_a_quorum_of_the_present_members() {
        let set = |ids: [u64; 3]| ids.map(NodeId).into_iter().collect::<Members>();
        let plain = Membership::first(set([1, 2, 3]));
        assert_eq!(donor_of(plain, &[(1, 1, 40), (3, 1, 48), (4, 1, 56)]), Some(3));
        assert_eq!(donor_of(plain, &[(1, 1, 40), (4, 1, 56)]), None, "safekeeper 4 is no member");
        let joint = plain.followed_by(plain.members, set([1, 4, 5]));
        assert_eq!(donor_of(joint, &[(1, 2, 40), (3, 2, 48)]), None, "the next members have no majority");
        assert_eq!(donor_of(joint, &[(1, 2, 40), (3, 2, 48), (4, 1, 56)]), None, "safekeeper 4 has an earlier revision");
        assert_eq!(donor_of(joint, &[(1, 2, 40), (3, 2, 48), (4, 2, 56)]), Some(4));
        let unset = Membership { revision: Revision::NONE, ..plain };
        assert_eq!((donor_of(unset, &[(2, 0, 40)]), donor_of(unset, &[(2, 0, 40), (3, 0, 32)])), (None, Some(2)));
    }
}
