//! Turns changes of logical replication slots into messages to the branch, for slots.c (see `ironpage_layout::file::slots`).

use crate::{Status, guard, put_message};
use ironpage_layout::file::slots::{self, Entry, Owner, Position, Slot};
use ironpage_layout::file::{CHUNK_BYTES, FILE_BYTES_MAX, FileChange, FileHead, FilePath};
use ironpage_layout::id::{Term, TimelineId};
use ironpage_layout::lsn::Lsn;
use std::ffi::{CStr, c_char};
use std::{fs, io, slice};

/// `IronpageSlotChange` in replication.h.
#[repr(C)]
pub struct Change {
    timeline: [u8; 16],
    /// Negative unless the cluster is a copy.
    copy: i64,
    term: u64,
    name: *const c_char,
    /// 0 a slot, 1 a slot that ends with this server, 2 a mapping.
    kind: u32,
    is_removed: bool,
    // The rest is only for a slot that is not removed.
    is_lost: bool,
    restart_lsn: u64,
    confirmed_lsn: u64,
    limit_bytes: u64,
    state: *const u8,
    state_bytes: usize,
}

/// The body of the message. `None` if there is nothing to tell, because a checkpoint has removed the mapping.
fn message(change: &Change, name: &str, state: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let entry = match change.kind {
        0 => Entry::Slot(name),
        1 => Entry::Temporary(Term(change.term), name),
        _ => Entry::Mapping(name),
    };
    let path = Owner { timeline: TimelineId(change.timeline), copy: change.copy.try_into().ok() }.path(entry);
    let path =
        FilePath::new(path.as_bytes()).filter(|path| slots::parse(path.as_bytes()).is_some()).ok_or("its name is invalid")?;
    let bytes = match entry {
        _ if change.is_removed => return Ok(Some(FileChange::Removed { path }.encode())),
        Entry::Mapping(name) => read(&slots::mapping_path(name))?,
        Entry::Slot(_) | Entry::Temporary(..) => {
            let Change { is_lost, restart_lsn, confirmed_lsn, limit_bytes, .. } = *change;
            let position = Position { is_lost, restart_lsn: Lsn(restart_lsn), confirmed_lsn: Lsn(confirmed_lsn), limit_bytes };
            // A new slot has no snapshot yet. Decoding then builds one from WAL, as the slot's creation did.
            let file = slots::snapshot_path(position.restart_lsn);
            let snapshot = match read(&file)? {
                Some(snapshot) if slots::is_intact(&snapshot) => snapshot,
                // The branch keeps its good copy, which the next start uses.
                Some(_) if !is_lost => return Err(format!("\"{file}\" is damaged: stop the endpoint, and start it again")),
                _ => Vec::new(),
            };
            Some(Slot { position, state, snapshot: &snapshot }.encode().ok_or("its file does not match its checksum")?)
        }
    };
    let Some(bytes) = bytes else { return Ok(None) };
    let head = FileHead::new(0o600, bytes.len() as u64).ok_or(format!("it is larger than {} MB", FILE_BYTES_MAX >> 20))?;
    Ok(Some(FileChange::Written { path, head, chunks: (0..).zip(bytes.chunks(CHUNK_BYTES)).collect() }.encode()))
}

#[expect(clippy::disallowed_methods, reason = "a process of Postgres may block, and no simulator runs it")]
fn read(path: &str) -> Result<Option<Vec<u8>>, String> {
    match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        read => read.map(Some).map_err(|error| format!("could not read \"{path}\": {error}")),
    }
}

/// Returns 1 and a message for [`ironpage_rs_slot_message_free`], or 0 if there is none. After an error, `why` has its text.
///
/// # Safety
/// All pointers are valid, also those in `change`. Its `state` may be null.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_slot_message(
    change: *const Change,
    bytes: *mut *mut u8,
    length: *mut usize,
    why: *mut [u8; 512],
) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let change = &*change;
        let state = if change.state.is_null() { &[] } else { slice::from_raw_parts(change.state, change.state_bytes) };
        match message(change, &CStr::from_ptr(change.name).to_string_lossy(), state) {
            Ok(None) => Ok(0),
            Ok(Some(message)) => {
                *length = message.len();
                *bytes = Box::into_raw(message.into_boxed_slice()).cast();
                Ok(1)
            }
            Err(text) => {
                put_message(&mut *why, &text);
                Err(Status::Malformed)
            }
        }
    })
}

/// # Safety
/// Both are from [`ironpage_rs_slot_message`], and are not used again.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_slot_message_free(bytes: *mut u8, length: usize) {
    // SAFETY: the caller's promise.
    drop(unsafe { Box::from_raw(std::ptr::slice_from_raw_parts_mut(bytes, length)) });
}
