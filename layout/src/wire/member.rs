//! How the pageserver moves a timeline between safekeepers, over `Admin` connections.

use super::{WireError, payload};
use crate::id::{NodeId, TenantId, Term, TimelineId};
use crate::lsn::Lsn;
use crate::members::{Announcement, Revision};
use zerocopy::little_endian::{U32, U64};

/// What a safekeeper is to do with a timeline.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Order {
    /// Store the membership, if it is newer than the present one.
    Configure,
    /// Follow the log of `source`. A safekeeper that is no member first creates the timeline, if it lacks it. The reply may come
    /// before all is copied, and the copy then goes on.
    Copy { source: NodeId },
    /// Delete the timeline, unless this membership includes the safekeeper or the safekeeper knows a newer one.
    Leave,
}

payload! {
    RawMemberRequest, 44 { tenant: [u8; 16], timeline: [u8; 16], source: U64, order: U32 }
}

/// The answer is a `MemberReply` with a [`Report`], or the error `NotFound` if the safekeeper does not have the timeline afterwards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct MemberRequest {
    pub tenant: TenantId,
    pub timeline: TimelineId,
    pub order: Order,
    pub announcement: Announcement,
}

impl MemberRequest {
    pub fn encode(&self, out: &mut Vec<u8>) {
        let (order, source) = match self.order {
            Order::Configure => (1, 0),
            Order::Copy { source } => (2, source.0),
            Order::Leave => (3, 0),
        };
        RawMemberRequest { tenant: self.tenant.0, timeline: self.timeline.0, source: source.into(), order: order.into() }
            .encode(out);
        self.announcement.encode(out);
    }

    pub fn decode(payload: &[u8]) -> Result<MemberRequest, WireError> {
        let bad = |why| WireError::BadPayload { what: "MemberRequest", why };
        let (raw, rest) = RawMemberRequest::decode_prefix(payload)?;
        let order = match raw.order.get() {
            1 => Order::Configure,
            2 => Order::Copy { source: NodeId(raw.source.get()) },
            3 => Order::Leave,
            _ => return Err(bad("unknown order")),
        };
        let announcement = Announcement::decode(rest).ok_or(bad("its membership does not decode"))?;
        Ok(MemberRequest { tenant: TenantId(raw.tenant), timeline: TimelineId(raw.timeline), order, announcement })
    }
}

/// How far a log reaches. Of two logs, the greater one has everything committed that the other has.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct LogEnd {
    /// The term that wrote the end of the log.
    pub term: Term,
    /// End of the last whole record.
    pub lsn: Lsn,
}

payload! {
    RawReport, 48 { revision: U64, term: U64, accepted: U64, log_term: U64, record_end: U64, commit_lsn: U64 }
}

/// What a safekeeper had on disk of a timeline at one moment. Payload of `MemberReply`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Report {
    pub revision: Revision,
    /// The highest term that it has voted in or accepted.
    pub term: Term,
    /// The newest term whose leader it has accepted.
    pub accepted: Term,
    pub end: LogEnd,
    pub commit_lsn: Lsn,
}

impl Report {
    pub fn encode(&self, out: &mut Vec<u8>) {
        RawReport {
            revision: self.revision.0.into(),
            term: self.term.0.into(),
            accepted: self.accepted.0.into(),
            log_term: self.end.term.0.into(),
            record_end: self.end.lsn.0.into(),
            commit_lsn: self.commit_lsn.0.into(),
        }
        .encode(out);
    }

    pub fn decode(payload: &[u8]) -> Result<Report, WireError> {
        let raw = RawReport::decode(payload)?;
        Ok(Report {
            revision: Revision(raw.revision.get()),
            term: Term(raw.term.get()),
            accepted: Term(raw.accepted.get()),
            end: LogEnd { term: Term(raw.log_term.get()), lsn: Lsn(raw.record_end.get()) },
            commit_lsn: Lsn(raw.commit_lsn.get()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::members::{Addresses, Membership};

    #[test]
    fn requests_and_reports_come_back() {
        let announcement = Announcement::new(Membership::first([NodeId(2)].into_iter().collect()), &Addresses::new());
        for order in [Order::Configure, Order::Copy { source: NodeId(2) }, Order::Leave] {
            let announcement = announcement.clone();
            let request = MemberRequest { tenant: TenantId([1; 16]), timeline: TimelineId([2; 16]), order, announcement };
            let mut bytes = Vec::new();
            request.encode(&mut bytes);
            assert_eq!(MemberRequest::decode(&bytes), Ok(request));
            assert!(MemberRequest::decode(&bytes[..bytes.len() - 1]).is_err());
        }
        let end = LogEnd { term: Term(2), lsn: Lsn(96) };
        let (report, mut bytes) =
            (Report { revision: Revision(5), term: Term(4), accepted: Term(3), end, commit_lsn: Lsn(80) }, Vec::new());
        report.encode(&mut bytes);
        assert_eq!(Report::decode(&bytes), Ok(report));
    }
}
