//! The proposer as the C worker sees it. Declared in `../../shim/proposer.h`.

use super::lag::Lag;
use super::{FirstConnections, Identity, Work, Worker};
use crate::{Status, guard};
use ironpage_consensus::proposer::MORE_CONNECTIONS_MAX;
use ironpage_layout::Lsn;
use ironpage_layout::id::{TenantId, TimelineId};
use ironpage_layout::members::MEMBERS_MAX;
use std::ffi::{CStr, c_char};

/// IRONPAGE_ADDRESS_SIZE: room for the longest socket address, which has 58 characters, and a zero.
const ADDRESS_SIZE: usize = 64;
// IRONPAGE_FIRST_CONNECTIONS_MAX and IRONPAGE_MORE_CONNECTIONS_MAX.
const _: () = assert!(2 * MEMBERS_MAX == 32 && MORE_CONNECTIONS_MAX == 32);

/// The configuration of a proposer. Mirrors IronpageProposerConfig.
#[repr(C)]
pub struct CConfig {
    history: *const c_char,
    addresses: *const c_char,
    tenant: [u8; 16],
    timeline: [u8; 16],
    system_id: u64,
    postgres_version: u32,
    /// 0 if they are unknown.
    voters: u32,
}

/// Mirrors IronpageProposerStatus.
#[repr(C)]
pub struct CStatus {
    commit_lsn: u64,
    commit_known: u64,
    everywhere: u64,
    quorum_heard_ms: u64,
    lease_until_ms: u64,
    deadline_ms: u64,
    fenced_term: u64,
    broken: u32,
    lease_returned: u32,
}

/// Mirrors IronpageProposerWork. `kind` is 0 for nothing, and then counts the kinds of [`Work`].
#[repr(C)]
pub struct CWork {
    kind: u32,
    member: u32,
    begin: u64,
    length: u64,
    address: [u8; ADDRESS_SIZE],
}

/// Runs `body` on a proposer.
///
/// # Safety
/// `worker` must come from `ironpage_rs_proposer_new`, used by one thread at a time.
unsafe fn with(worker: *mut Worker, body: impl FnOnce(&mut Worker) -> Result<i32, Status>) -> i32 {
    // SAFETY: the caller's promise; a null is refused.
    match unsafe { worker.as_mut() } {
        Some(worker) => guard(|| body(worker)),
        None => Status::Missing as i32,
    }
}

/// Makes a proposer that continues the ticket's term. Null if the history is malformed or memory is out.
///
/// # Safety
/// `config` must be valid, its history and its addresses C strings.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_new(config: *const CConfig) -> *mut Worker {
    let mut made = std::ptr::null_mut();
    let status = guard(|| {
        // SAFETY: the caller's promise.
        let (config, history) = unsafe { (&*config, CStr::from_ptr((*config).history)) };
        let history = history.to_str().map_err(|_| Status::Malformed)?;
        // SAFETY: the caller's promise.
        let addresses = unsafe { CStr::from_ptr(config.addresses) }.to_str().map_err(|_| Status::Malformed)?;
        let first = FirstConnections { addresses, voters: (config.voters > 0).then_some(config.voters as usize) };
        let identity = Identity {
            tenant: TenantId(config.tenant),
            timeline: TimelineId(config.timeline),
            system_id: config.system_id,
            postgres_version: config.postgres_version,
        };
        let worker = Worker::new(history, identity, first).map_err(|error| {
            eprintln!("ironpage: {error}");
            Status::Malformed
        })?;
        made = Box::into_raw(Box::new(worker));
        Ok(0)
    });
    if status < 0 { std::ptr::null_mut() } else { made }
}

/// # Safety
/// As for [`with`]; `worker` must not be null, and must not be used again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_free(worker: *mut Worker) {
    // SAFETY: the caller's promise.
    drop(unsafe { Box::from_raw(worker) });
}

/// # Safety
/// As for [`with`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_connected(worker: *mut Worker, member: u32) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            worker.connected(member as usize);
            Ok(0)
        })
    }
}

/// # Safety
/// As for [`with`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_disconnected(worker: *mut Worker, member: u32) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            worker.disconnected(member as usize);
            Ok(0)
        })
    }
}

/// Handles bytes from a safekeeper. Returns 1 once its greeting has come.
///
/// # Safety
/// As for [`with`]; `bytes` must hold `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_received(
    worker: *mut Worker,
    member: u32,
    bytes: *const u8,
    length: usize,
    now_ms: u64,
) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            worker.received(member as usize, std::slice::from_raw_parts(bytes, length), now_ms);
            Ok(i32::from(worker.sessions.get(member as usize).is_some_and(|session| session.greeted)))
        })
    }
}

/// Tells the proposer that local WAL is flushed up to `end`.
///
/// # Safety
/// As for [`with`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_wal(worker: *mut Worker, end: u64, now_ms: u64) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            worker.wal_available(Lsn(end), now_ms);
            Ok(0)
        })
    }
}

/// # Safety
/// As for [`with`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_tick(worker: *mut Worker, now_ms: u64) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            worker.tick(now_ms);
            Ok(0)
        })
    }
}

/// # Safety
/// As for [`with`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_set_has_replicas(worker: *mut Worker, has_replicas: bool) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            worker.set_has_replicas(has_replicas);
            Ok(0)
        })
    }
}

/// # Safety
/// As for [`with`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_return_lease(worker: *mut Worker, now_ms: u64) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            worker.return_lease(now_ms);
            Ok(0)
        })
    }
}

/// Returns the next thing to do. If that is reading WAL, supply the WAL before you call anything else.
///
/// # Safety
/// As for [`with`]; `work` must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_next(worker: *mut Worker, work: *mut CWork) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            let plain =
                |kind, member: usize| CWork { kind, member: member as u32, begin: 0, length: 0, address: [0; ADDRESS_SIZE] };
            *work = match worker.next_work() {
                None => plain(0, 0),
                Some(Work::ReadWal { member, begin, length }) => {
                    CWork { begin: begin.0, length: length as u64, ..plain(1, member) }
                }
                Some(Work::Disconnect { member }) => plain(2, member),
                Some(Work::Connect { member, address }) => {
                    let (mut connect, text) = (plain(3, member), address.to_string());
                    connect.address[..ADDRESS_SIZE - 1][..text.len()].copy_from_slice(text.as_bytes());
                    connect
                }
                Some(Work::Retire { member }) => plain(4, member),
            };
            Ok(0)
        })
    }
}

/// # Safety
/// As for [`with`]; `wal` must hold `length` bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_supply(worker: *mut Worker, wal: *const u8, length: usize) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            let supplied = worker.supply(std::slice::from_raw_parts(wal, length));
            if supplied { Ok(0) } else { Err(Status::Missing) }
        })
    }
}

/// Sets `keep` to where local WAL must be kept from; it now begins at `begin`. Call this only when there is no more
/// work to do, and for the first time before any safekeeper has answered.
///
/// # Safety
/// As for [`with`]; `keep` must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_keep(worker: *mut Worker, begin: u64, laggard_bytes: u64, keep: *mut u64) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            *keep = worker.keep(Lsn(begin), laggard_bytes).ok_or(Status::Missing)?.0;
            Ok(0)
        })
    }
}

/// Finds the bytes to send to a safekeeper. They are valid until the next call.
///
/// # Safety
/// As for [`with`]; `bytes` and `length` must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_output(
    worker: *mut Worker,
    member: u32,
    bytes: *mut *const u8,
    length: *mut usize,
) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            let unsent = worker.sessions.get_mut(member as usize).map(|session| session.unsent()).unwrap_or_default();
            (*bytes, *length) = (unsent.as_ptr(), unsent.len());
            Ok(0)
        })
    }
}

/// Notes that `bytes` of the output were sent.
///
/// # Safety
/// As for [`with`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_sent(worker: *mut Worker, member: u32, bytes: usize) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            worker.sessions.get_mut(member as usize).ok_or(Status::Missing)?.mark_sent(bytes);
            Ok(0)
        })
    }
}

/// # Safety
/// As for [`with`]; `status` must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_status(worker: *mut Worker, status: *mut CStatus) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            *status = CStatus {
                commit_lsn: worker.proposer.commit_lsn().0,
                commit_known: worker.proposer.commit_lsn_known().0,
                everywhere: worker.proposer.everywhere().0,
                quorum_heard_ms: worker.proposer.quorum_heard_at(),
                lease_until_ms: worker.proposer.lease_until_ms(),
                deadline_ms: worker.proposer.deadline_ms(),
                fenced_term: worker.fenced.0,
                broken: u32::from(worker.broken.is_some()),
                lease_returned: u32::from(worker.proposer.is_lease_returned()),
            };
            Ok(0)
        })
    }
}

/// Sets `lags` to those of the quorum and of the pageserver.
///
/// # Safety
/// As for [`with`]; `lags` must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_lags(
    worker: *mut Worker,
    commit: u64,
    ingested: u64,
    now_ms: u64,
    lags: *mut [Lag; 2],
) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            *lags = worker.lags(Lsn(commit), Lsn(ingested), now_ms);
            Ok(0)
        })
    }
}

/// Sets the flush position of a safekeeper, which is 0 if it has never answered, and its lag.
///
/// # Safety
/// As for [`with`]; `flush_lsn` and `lag` must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_lag_of(
    worker: *mut Worker,
    member: u32,
    now_ms: u64,
    flush_lsn: *mut u64,
    lag: *mut Lag,
) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            (Lsn(*flush_lsn), *lag) = worker.lag_of(member as usize, now_ms);
            Ok(0)
        })
    }
}

/// If the membership or its addresses have changed since the last call, sets `revision` and returns the addresses, separated by commas
/// and without a final zero. They are valid until the next call. Returns null otherwise.
///
/// # Safety
/// As for [`with`]; `revision` and `length` must be valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_members(worker: *mut Worker, revision: *mut u64, length: *mut usize) -> *const u8 {
    // SAFETY: the caller's promise.
    let Some((newest, addresses)) = unsafe { worker.as_mut() }.and_then(Worker::take_members) else { return std::ptr::null() };
    // SAFETY: the caller's promise.
    unsafe { (*revision, *length) = (newest.0, addresses.len()) };
    addresses.as_ptr()
}

/// Copies the oldest line for the log into `buffer`, cut to fit, with a final zero. Returns its length, 0 if there is none.
///
/// # Safety
/// As for [`with`]; `buffer` must hold `size` bytes, at least one.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_proposer_message(worker: *mut Worker, buffer: *mut u8, size: usize) -> i32 {
    // SAFETY: the caller's promise.
    unsafe {
        with(worker, |worker| {
            let message = worker.messages.pop_front().unwrap_or_default();
            let mut length = message.len().min(size - 1);
            while !message.is_char_boundary(length) {
                length -= 1;
            }
            std::ptr::copy_nonoverlapping(message.as_ptr(), buffer, length);
            *buffer.add(length) = 0;
            Ok(length as i32)
        })
    }
}
