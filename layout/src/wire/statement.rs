//! The request id that follows a statement from its session to the pageserver.

use crate::id::TimelineId;
use std::fmt;

/// Identifies a statement with 48 bits. They are the upper ones of the `request id` in each of its `GetPages` frames.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StatementId(pub u64);

impl StatementId {
    /// The lower bits of a frame's id number the requests of a connection.
    pub const SEQUENCE_BITS: u32 = 16;

    /// `None` if the frame belongs to no statement.
    pub fn of_frame(request_id: u64) -> Option<StatementId> {
        Some(StatementId(request_id >> StatementId::SEQUENCE_BITS)).filter(|id| id.0 != 0)
    }

    /// The id of the statement's trace. It ends with the request id, so a line of a log leads to the trace.
    pub fn trace(self, timeline: TimelineId) -> [u8; 16] {
        let mut trace = timeline.0;
        trace[10..].copy_from_slice(&self.0.to_be_bytes()[2..]);
        trace
    }
}

impl fmt::Display for StatementId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012x}", self.0)
    }
}
