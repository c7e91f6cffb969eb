//! Consensus between a proposer and a safekeeper. Each frame has its sender's term in its header.
//!
//! ```text
//! proposer                                  safekeeper
//! VoteRequest (term T)                  ->  flush, persist T
//!                                       <-  VoteReply (term, granted, log end, history)
//! Elected (term T, history)             ->  truncate at the common point, persist the history
//!                                       <-  AppendReply (flush, record end)
//! Append (begin, commit) wal            ->  write, flush
//!                                       <-  AppendReply, one for any number of appends
//! Configure (announcement)              ->  flush, persist the membership if it is newer
//!                                       <-  Configured, with the payload of a VoteReply
//! ```
//!
//! On a `Proposer` connection, the safekeeper sends a `Greeting` right after `HelloReply`, without being asked. It is a
//! `VoteReply` payload with `granted` 0, and tells a candidate which term it has to exceed.
//!
//! The request id of a leader's frames is a [`LeaseStamp`]. Each reply has the id of the newest frame that the safekeeper has got.

use super::{WireError, payload};
use crate::id::Term;
use crate::lsn::Lsn;
use crate::members::{Announcement, Revision};
use zerocopy::little_endian::{U16, U32, U64};

/// Most entries that a term history may have. Each election adds one.
pub const MAX_HISTORY: usize = 65_536;

/// The LSN from which each term wrote the WAL. Both terms and LSNs ascend.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct TermHistory(pub Vec<(Term, Lsn)>);

impl TermHistory {
    fn encode(&self, out: &mut Vec<u8>) {
        for (term, start) in &self.0 {
            out.extend_from_slice(&term.0.to_le_bytes());
            out.extend_from_slice(&start.0.to_le_bytes());
        }
    }

    fn decode(bytes: &[u8], entries: usize, what: &'static str) -> Result<TermHistory, WireError> {
        let bad = |why| WireError::BadPayload { what, why };
        if entries > MAX_HISTORY || bytes.len() != entries * 16 {
            return Err(bad("term history does not fit the frame"));
        }
        let word = |eight: &[u8]| eight.iter().rev().fold(0u64, |sum, byte| sum << 8 | u64::from(*byte));
        let history: Vec<_> =
            bytes.as_chunks::<16>().0.iter().map(|entry| (Term(word(&entry[..8])), Lsn(word(&entry[8..])))).collect();
        if history.windows(2).any(|pair| pair[0].0 >= pair[1].0 || pair[0].1 > pair[1].1) {
            return Err(bad("term history does not grow"));
        }
        Ok(TermHistory(history))
    }

    /// The term that wrote the WAL just before `end`, or the term that starts at `end` if there is one: the "last log term".
    pub fn term_at(&self, end: Lsn) -> Term {
        self.0.iter().rev().find(|entry| entry.1 <= end).map_or(Term(0), |entry| entry.0)
    }
}

payload! {
    /// Asks for leadership in the term of the frame's header. Nothing follows.
    VoteRequest, 8 { flags: U64 }
}

impl VoteRequest {
    /// Asks for [`VoteReply::promise_ms`]. A candidate of an earlier release would take such a vote for a refusal.
    pub const WITH_PROMISE: u64 = 1;
}

/// What a leader's frame says about its read lease. Later stamps are greater.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum LeaseStamp {
    /// The sender needs no lease.
    #[default]
    None,
    /// Asks for a lease from this time on, in milliseconds of the sender's clock.
    SentAt(u64),
    /// The sender answers no query any more.
    Returned,
}

impl LeaseStamp {
    pub fn of_request_id(id: u64) -> LeaseStamp {
        match id {
            0 => LeaseStamp::None,
            u64::MAX => LeaseStamp::Returned,
            time_ms => LeaseStamp::SentAt(time_ms),
        }
    }

    pub fn request_id(self) -> u64 {
        match self {
            LeaseStamp::None => 0,
            LeaseStamp::SentAt(time_ms) => time_ms,
            LeaseStamp::Returned => u64::MAX,
        }
    }
}

payload! {
    RawVoteReply, 48 {
        granted: U16,
        /// One more than `promise_ms`, or 0.
        promise: U16,
        history_entries: U32,
        start_lsn: U64,
        flush_lsn: U64,
        record_end: U64,
        commit_lsn: U64,
        system_id: U64,
    }
}

/// A safekeeper's state, and whether it grants its vote. Payload of `VoteReply`, `Greeting` and `Configured`. The header has the
/// safekeeper's term, after the vote.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct VoteReply {
    pub granted: bool,
    /// With a granted vote: for so long, an earlier leader's read lease may rest on this safekeeper. Earlier releases do not say.
    pub promise_ms: Option<u16>,
    /// First LSN this safekeeper keeps.
    pub start_lsn: Lsn,
    /// The safekeeper has flushed all WAL before this LSN to disk.
    pub flush_lsn: Lsn,
    /// End of the last whole record at or before `flush_lsn`.
    pub record_end: Lsn,
    pub commit_lsn: Lsn,
    pub system_id: u64,
    pub history: TermHistory,
    /// The safekeeper's membership. A vote counts only under this one.
    pub announcement: Announcement,
}

impl VoteReply {
    pub fn encode(&self, out: &mut Vec<u8>) {
        RawVoteReply {
            granted: U16::new(u16::from(self.granted)),
            promise: U16::new(self.promise_ms.map_or(0, |left| left.saturating_add(1))),
            history_entries: U32::new(self.history.0.len() as u32),
            start_lsn: U64::new(self.start_lsn.0),
            flush_lsn: U64::new(self.flush_lsn.0),
            record_end: U64::new(self.record_end.0),
            commit_lsn: U64::new(self.commit_lsn.0),
            system_id: U64::new(self.system_id),
        }
        .encode(out);
        self.history.encode(out);
        self.announcement.encode(out);
    }

    pub fn decode(payload: &[u8]) -> Result<VoteReply, WireError> {
        let (raw, rest) = RawVoteReply::decode_prefix(payload)?;
        let entries = raw.history_entries.get() as usize;
        let (history, rest) = rest.split_at(rest.len().min(entries * 16));
        Ok(VoteReply {
            granted: raw.granted.get() == 1,
            promise_ms: raw.promise.get().checked_sub(1),
            start_lsn: Lsn(raw.start_lsn.get()),
            flush_lsn: Lsn(raw.flush_lsn.get()),
            record_end: Lsn(raw.record_end.get()),
            commit_lsn: Lsn(raw.commit_lsn.get()),
            system_id: raw.system_id.get(),
            history: TermHistory::decode(history, entries, "VoteReply")?,
            announcement: Configure::decode(rest)?.0,
        })
    }
}

payload! {
    RawElected, 8 { history_entries: U32, reserved: U32 }
}

/// The proposer has won the election for the header's term. Carries the whole term history; the last entry is that of the new
/// term. The safekeeper truncates WAL that differs, and answers with an `AppendReply` that says how far its log reaches.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Elected {
    pub history: TermHistory,
}

impl Elected {
    pub fn encode(&self, out: &mut Vec<u8>) {
        RawElected { history_entries: U32::new(self.history.0.len() as u32), reserved: U32::ZERO }.encode(out);
        self.history.encode(out);
    }

    pub fn decode(payload: &[u8]) -> Result<Elected, WireError> {
        let (raw, rest) = RawElected::decode_prefix(payload)?;
        Ok(Elected { history: TermHistory::decode(rest, raw.history_entries.get() as usize, "Elected")? })
    }
}

payload! {
    /// WAL from `begin_lsn` on follows, at most `MAX_WAL_CHUNK` bytes. Without any, this is a heartbeat.
    Append, 16 {
        begin_lsn: U64,
        /// The end of committed WAL, as far as the leader knows. It may lie before, inside or after this chunk.
        commit_lsn: U64,
    }
}

payload! {
    RawAppendReply, 24 { flush_lsn: U64, record_end: U64, commit_lsn: U64 }
}

/// How far the safekeeper's log reaches. The header has the safekeeper's own term; if it is higher than the proposer's, the
/// proposer is fenced.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct AppendReply {
    pub flush_lsn: U64,
    /// End of the last whole record at or before `flush_lsn`.
    pub record_end: U64,
    pub commit_lsn: U64,
    /// The reply counts only under the membership of this revision.
    pub revision: Revision,
}

impl AppendReply {
    pub fn encode(&self, out: &mut Vec<u8>) {
        RawAppendReply { flush_lsn: self.flush_lsn, record_end: self.record_end, commit_lsn: self.commit_lsn }.encode(out);
        encode_revision(self.revision, out);
    }

    pub fn decode(payload: &[u8]) -> Result<AppendReply, WireError> {
        let (RawAppendReply { flush_lsn, record_end, commit_lsn }, rest) = RawAppendReply::decode_prefix(payload)?;
        Ok(AppendReply { flush_lsn, record_end, commit_lsn, revision: decode_revision(rest, "AppendReply")? })
    }
}

/// Appends a revision to a payload, unless it is [`Revision::NONE`].
pub fn encode_revision(revision: Revision, out: &mut Vec<u8>) {
    if revision != Revision::NONE {
        out.extend_from_slice(&revision.0.to_le_bytes());
    }
}

/// Decodes the `rest` of the payload `what`, which [`encode_revision`] wrote.
pub fn decode_revision(rest: &[u8], what: &'static str) -> Result<Revision, WireError> {
    match rest.try_into() {
        Ok(bytes) => Ok(Revision(u64::from_le_bytes(bytes))),
        Err(_) if rest.is_empty() => Ok(Revision::NONE),
        Err(_) => Err(WireError::BadPayload { what, why: "bytes behind its end" }),
    }
}

/// Passes on the proposer's membership, and asks for the safekeeper's.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Configure(pub Announcement);

impl Configure {
    pub fn encode(&self, out: &mut Vec<u8>) {
        self.0.encode(out);
    }

    pub fn decode(payload: &[u8]) -> Result<Configure, WireError> {
        Announcement::decode(payload)
            .map(Configure)
            .ok_or(WireError::BadPayload { what: "a membership", why: "it does not decode" })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn votes_round_trip_and_histories_must_grow() {
        let mut reply = VoteReply {
            granted: true,
            promise_ms: Some(0),
            start_lsn: Lsn(1),
            flush_lsn: Lsn(90),
            record_end: Lsn(88),
            commit_lsn: Lsn(80),
            system_id: 5,
            history: TermHistory(vec![(Term(1), Lsn(1)), (Term(4), Lsn(50))]),
            announcement: Announcement::default(),
        };
        let mut bytes = Vec::new();
        reply.encode(&mut bytes);
        assert_eq!(VoteReply::decode(&bytes), Ok(reply.clone()));
        assert!(VoteReply::decode(&bytes[..bytes.len() - 1]).is_err());
        assert_eq!((reply.history.term_at(Lsn(49)), reply.history.term_at(Lsn(50))), (Term(1), Term(4)));
        reply.history.0.reverse();
        bytes.clear();
        reply.encode(&mut bytes);
        assert!(VoteReply::decode(&bytes).is_err());
    }
}
