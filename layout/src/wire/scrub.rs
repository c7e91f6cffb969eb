//! How an administrator asks a safekeeper about its scrub, over an `Admin` connection.
//!
//! The payload of the `ScrubReply` is a report in JSON, which `ironpage_storage_api::scrub` defines. A safekeeper without a scrub
//! does not know the kind of the request, and ends the connection.

use super::WireError;

/// The payload is this number, in one byte.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ScrubRequest {
    /// Only asks for the report.
    Report = 1,
    /// First begins a pass at full speed, unless such a pass runs already. The reply does not wait for its end.
    Begin = 2,
}

impl ScrubRequest {
    pub fn encode(self, out: &mut Vec<u8>) {
        out.push(self as u8);
    }

    pub fn decode(payload: &[u8]) -> Result<ScrubRequest, WireError> {
        let known = [ScrubRequest::Report, ScrubRequest::Begin].into_iter().find(|request| payload == [*request as u8]);
        known.ok_or(WireError::BadPayload { what: "ScrubRequest", why: "unknown request" })
    }
}
