//! What a proposer knows about one safekeeper.

use ironpage_layout::members::Revision;
use ironpage_layout::wire::append::{LeaseStamp, VoteReply};
use ironpage_layout::{Lsn, NodeId, Term};
use std::net::SocketAddr;

/// Progress of the conversation on the current connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stage {
    Absent,
    /// It has sent its greeting. Nothing has been asked yet.
    Greeted,
    /// It was asked for its vote.
    Asked,
    /// It was sent the leader's history.
    Told,
    /// It has accepted the history, so its acknowledgements count.
    Accepted,
}

#[derive(Clone, Debug)]
pub(super) struct Member {
    /// The id of the safekeeper at this address, once it has said so. The same id at two addresses is refused.
    pub node: Option<NodeId>,
    pub stage: Stage,
    /// `None` for a first connection whose address the proposer was not given.
    pub address: Option<SocketAddr>,
    /// The driver has no connection under this index any more.
    pub is_retired: bool,
    /// The safekeeper's term before it was asked for anything.
    pub term: Term,
    /// The highest revision that the safekeeper has shown on this connection.
    pub revision: Revision,
    /// When the unanswered `Configure` was sent.
    pub configure_sent_at: Option<u64>,
    pub vote: Option<VoteReply>,
    /// End of the WAL that the safekeeper has on disk, according to its newest reply on this connection.
    pub flush_lsn: Lsn,
    /// Highest record end that the safekeeper has acknowledged in this term and under the proposer's membership. It stays valid
    /// when the connection closes, unless the safekeeper comes back with less.
    pub acked: Lsn,
    pub commit_lsn: Lsn,
    /// The newest stamp that the safekeeper has repeated in this term and under the proposer's membership.
    pub echoed: LeaseStamp,
    /// End of the WAL that was sent on this connection.
    pub sent: Lsn,
    pub sent_commit: Lsn,
    pub sent_at: u64,
    pub replied_at: Option<u64>,
    /// When the oldest message was sent that has had no reply since.
    pub unanswered_since: Option<u64>,
}

impl Member {
    pub fn new(address: Option<SocketAddr>) -> Member {
        Member {
            node: None,
            stage: Stage::Absent,
            address,
            is_retired: false,
            term: Term(0),
            revision: Revision::NONE,
            configure_sent_at: None,
            vote: None,
            flush_lsn: Lsn::INVALID,
            acked: Lsn::INVALID,
            commit_lsn: Lsn::INVALID,
            echoed: LeaseStamp::None,
            sent: Lsn::INVALID,
            sent_commit: Lsn::INVALID,
            sent_at: 0,
            replied_at: None,
            unanswered_since: None,
        }
    }

    /// Forgets the connection, but keeps what is durable at the safekeeper.
    pub fn disconnected(&mut self) {
        self.stage = Stage::Absent;
        self.configure_sent_at = None;
        self.sent_commit = Lsn::INVALID;
        self.unanswered_since = None;
    }

    pub fn sent_now(&mut self, now_ms: u64) {
        self.sent_at = now_ms;
        self.unanswered_since.get_or_insert(now_ms);
    }

    pub fn replied_now(&mut self, now_ms: u64) {
        self.replied_at = Some(now_ms);
        self.unanswered_since = None;
    }
}
