//! The codec for C: pages.c declares these.

use super::codec::{self, Label, REPLY_BYTES_MAX, RUN_MAX, Reply, Version};
use crate::cache::BlockKey;
use crate::tunnel::Tunnel;
use crate::{Status, guard, put_message};
use ironpage_layout::id::{TenantId, Term, TimelineId};
use ironpage_layout::rel::PAGE_SIZE;
use std::slice;

/// A decoded reply. `IronpageReply` in pages.c.
#[repr(C)]
pub struct FlatReply {
    /// 1 welcome, 2 pages, 3 ingest status, 4 error, 5 a part of a WAL segment.
    pub kind: u32,
    /// Of an error: its `ErrorCode`.
    pub code: u32,
    pub request_id: u64,
    pub term: u64,
    /// The LSN of the state that was served. In an ingest status, the end of the last record. Of WAL, its start.
    pub lsn: u64,
    pub disk_consistent_lsn: u64,
    /// `u64::MAX` if there is no limit.
    pub limit_bytes_per_s: u64,
    /// `u64::MAX` if the reply does not tell it.
    pub replica_xmin: u64,
    pub relation_blocks: u32,
    pub slow_down: u32,
    /// Where its pages begin in the input, and how many there are. The same for bytes of WAL.
    pub pages_at: u32,
    pub count: u32,
    /// Bytes of input this reply took.
    pub taken: u32,
    /// Of an error: 1 if the request may be sent again unchanged.
    pub retryable: u32,
    /// A text with a final zero. In an error, or for bytes that are no reply: what to tell people. In an ingest status:
    /// why ingest cannot go on, or an empty text if it can.
    pub message: [u8; 512],
    pub limit_reason: [u8; 512],
}

/// # Safety
/// `out` has room for `room` bytes.
unsafe fn copy_out(bytes: &[u8], out: *mut u8, room: u32) -> Result<i32, Status> {
    if bytes.len() > room as usize {
        return Err(Status::Full);
    }
    // SAFETY: the caller's promise, and the check above.
    unsafe { out.copy_from_nonoverlapping(bytes.as_ptr(), bytes.len()) };
    Ok(bytes.len() as i32)
}

/// Bytes of buffer that hold any reply.
#[unsafe(no_mangle)]
pub extern "C" fn ironpage_rs_reply_bytes_max() -> u32 {
    REPLY_BYTES_MAX as u32
}

/// # Safety
/// `tenant` and `timeline` point to 16 bytes, `out` to `room`. `tunnel` is open or null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_encode_hello(
    tunnel: *const Tunnel,
    tenant: *const [u8; 16],
    timeline: *const [u8; 16],
    system_id: u64,
    postgres_version: u32,
    term: u64,
    out: *mut u8,
    room: u32,
) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let token = tunnel.as_ref().map(Tunnel::token).unwrap_or_default();
        let bytes = codec::encode_hello(TenantId(*tenant), TimelineId(*timeline), system_id, postgres_version, Term(term), token);
        copy_out(&bytes, out, room)
    })
}

/// Blocks that may be asked for at once.
#[unsafe(no_mangle)]
pub extern "C" fn ironpage_rs_run_max() -> u32 {
    RUN_MAX
}

/// # Safety
/// `key` is a key, `out` points to `room` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_encode_get_pages(
    request_id: u64,
    flags: u8,
    term: u64,
    key: *const BlockKey,
    count: u32,
    request_lsn: u64,
    not_modified_since: u64,
    wait_ms_max: u32,
    out: *mut u8,
    room: u32,
) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let version = Version { request_lsn, not_modified_since };
        copy_out(&codec::encode_get_pages(Label { request_id, flags }, Term(term), &*key, count, version, wait_ms_max), out, room)
    })
}

/// # Safety
/// `out` points to `room` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_encode_ingest_status(
    request_id: u64,
    term: u64,
    wait_for: u64,
    wants_xmin: bool,
    out: *mut u8,
    room: u32,
) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { copy_out(&codec::encode_ingest_status(request_id, Term(term), wait_for, wants_xmin), out, room) })
}

/// # Safety
/// `out` points to `room` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_encode_get_wal(
    request_id: u64,
    term: u64,
    begin: u64,
    wait_ms_max: u32,
    out: *mut u8,
    room: u32,
) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { copy_out(&codec::encode_get_wal(request_id, Term(term), begin, wait_ms_max), out, room) })
}

/// Decodes the first reply of `length` bytes; its pages stay where they are. `Status::Missing` if more bytes are needed,
/// `Status::Malformed`, with a message, if these can never be one.
///
/// # Safety
/// `bytes` points to `length` bytes, `reply` to a reply.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_decode_reply(bytes: *const u8, length: u32, reply: *mut FlatReply) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let flat = &mut *reply;
        let input = slice::from_raw_parts(bytes, length as usize);
        let next = match codec::decode_reply(input) {
            Ok(next) => next.ok_or(Status::Missing)?,
            Err(error) => {
                put_message(&mut flat.message, &error.to_string());
                return Err(Status::Malformed);
            }
        };
        let (request_id, term, reply, taken) = next;
        flat.request_id = request_id;
        flat.term = term.0;
        flat.taken = taken as u32;
        match reply {
            Reply::Welcome => flat.kind = 1,
            Reply::Pages { lsn, relation_blocks, slow_down, pages } => {
                flat.kind = 2;
                flat.lsn = lsn;
                flat.relation_blocks = relation_blocks;
                flat.slow_down = slow_down.into();
                // The pages end where the frame does, and their CRCs where the pages begin.
                flat.pages_at = (taken - pages.len()) as u32;
                flat.count = (pages.len() / PAGE_SIZE) as u32;
            }
            Reply::Ingest { last_record_lsn, disk_consistent_lsn, stopped, limit, replica_xmin } => {
                flat.replica_xmin = replica_xmin.unwrap_or(u64::MAX);
                flat.kind = 3;
                put_message(&mut flat.message, stopped);
                flat.lsn = last_record_lsn;
                flat.disk_consistent_lsn = disk_consistent_lsn;
                flat.limit_bytes_per_s = limit.map_or(u64::MAX, |limit| limit.bytes_per_s);
                put_message(&mut flat.limit_reason, limit.map_or("", |limit| limit.why));
            }
            Reply::Wal { begin, bytes } => {
                flat.kind = 5;
                flat.lsn = begin;
                flat.pages_at = (taken - bytes.len()) as u32;
                flat.count = bytes.len() as u32;
            }
            Reply::Error(error) => {
                flat.kind = 4;
                flat.code = error.code as u32;
                flat.retryable = codec::retryable(error.code).into();
                put_message(&mut flat.message, &error.message);
            }
        }
        Ok(0)
    })
}
