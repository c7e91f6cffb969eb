//! WAL from a safekeeper, for pageservers and for launchers that recover.
//!
//! After `WalStart`, the safekeeper sends committed WAL from `from` on in `WalData` frames. It sends a `WalKeepalive` when its
//! commit_lsn or term has changed but there is no WAL to send, and at least once a second. Frame headers carry the newest term in
//! the safekeeper's log.
//!
//! A `Standing` on the same connection is answered with a `StandingReply`, and does not affect the stream.

use super::payload;
use zerocopy::little_endian::{U32, U64};

payload! {
    /// Starts the stream. The safekeeper answers with `WalData` and `WalKeepalive` frames that have the same request id, or with
    /// `Error`.
    WalStart, 24 {
        from: U64,
        /// The stream stops after this LSN, with a last `WalKeepalive`. 0: it never stops.
        until: U64,
        /// 1: send WAL up to flush_lsn, not only up to commit_lsn. Only allowed for the holder of the safekeeper's term, which
        /// must be in the header. 2: the same for the term that the safekeeper has accepted, even if it has voted in a later one.
        uncommitted: U32,
        reserved: U32,
    }
}

payload! {
    /// WAL bytes from `begin_lsn` on follow.
    WalData, 24 {
        begin_lsn: U64,
        commit_lsn: U64,
        /// The LSN at which the header's term began.
        term_start_lsn: U64,
    }
}

payload! {
    /// There is no WAL to send, or only commit_lsn has changed. Nothing follows.
    WalKeepalive, 24 {
        commit_lsn: U64,
        flush_lsn: U64,
        term_start_lsn: U64,
    }
}

payload! {
    /// How far the safekeeper's log reaches. Everything that it names was on disk when it was sent. A peer sends its own as
    /// `Standing`, and gets that of the other safekeeper back as `StandingReply`. Other clients ask with zeros. The header has
    /// the highest term that the sender knows. The revision of the sender's membership follows, if it has one.
    Standing, 40 {
        /// The newest term whose leader this safekeeper has accepted; 0 if none. Its log is a prefix of that leader's log.
        accepted_term: U64,
        /// The LSN at which that term began.
        term_start_lsn: U64,
        flush_lsn: U64,
        /// End of the last whole record at or before `flush_lsn`.
        record_end: U64,
        /// At most the end of committed WAL.
        commit_lsn: U64,
    }
}
