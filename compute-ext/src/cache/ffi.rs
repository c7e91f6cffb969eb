//! Exports the map to C, where cache.h declares these functions. `base` is always the map's address. The caller holds
//! the lock that the corresponding function of [`Map`] asks for.

use super::entry::{BlockKey, Entry, Written};
use super::map::Map;
use crate::pins::{self, Pin, Verdict, View};
use crate::{Status, guard};
use ironpage_layout::crc::crc32c;
use ironpage_layout::rel::PAGE_SIZE;
use std::sync::atomic::Ordering;

/// Names blocks of one relation fork, or of one database. `IronpageMatch` in cache.h.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub struct Match {
    /// 0: any.
    pub tablespace: u32,
    pub database: u32,
    /// 0: any relation of the database; `fork` and `from_block` do not count then.
    pub relation: u32,
    pub fork: u32,
    pub from_block: u32,
}

impl Match {
    fn covers(&self, key: &BlockKey) -> bool {
        (self.tablespace == 0 || self.tablespace == key.tablespace)
            && self.database == key.database
            && (self.relation == 0 || (self.relation == key.relation && self.fork == key.fork && key.block >= self.from_block))
    }
}

/// Verdicts by number: 0 free, 1 to 7 the pins, 8 unacknowledged.
const VERDICTS: usize = 9;

fn verdict_number(verdict: Verdict) -> usize {
    match verdict {
        Verdict::Free => 0,
        Verdict::Pinned(pin) => pin as usize,
        Verdict::Unacknowledged => VERDICTS - 1,
    }
}

#[unsafe(no_mangle)]
pub extern "C" fn ironpage_rs_map_size(bucket_count: u32, capacity: u32) -> u64 {
    Map::size(bucket_count, capacity) as u64
}

/// # Safety
/// As [`Map::create`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_create(base: *mut u8, bucket_count: u32, capacity: u32) -> i32 {
    guard(|| {
        // SAFETY: the caller's promise.
        unsafe { Map::create(base, bucket_count, capacity) };
        Ok(0)
    })
}

/// # Safety
/// `base` is a map, `key` a key.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_partition(base: *mut u8, key: *const BlockKey) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { Ok(Map::at(base).partition_of(&*key) as i32) })
}

/// # Safety
/// `base` is a map.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_count(base: *mut u8) -> u64 {
    // SAFETY: the caller's promise.
    unsafe { Map::at(base).count() }
}

/// # Safety
/// `base` is a map.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_buckets(base: *mut u8) -> u32 {
    // SAFETY: the caller's promise.
    unsafe { Map::at(base).bucket_count() }
}

/// Copies the entry to `out` and notes the access. `Status::Missing` if the block is not valid.
///
/// # Safety
/// As [`Map::find`]; `out` has room for an entry.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_find(base: *mut u8, key: *const BlockKey, out: *mut Entry) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let map = Map::at(base);
        let entry = map.find(&*key).ok_or(Status::Missing)?;
        entry.touch();
        out.write(entry.snapshot());
        Ok(0)
    })
}

/// Copies the entry to `out` and leaves no trace of the access.
///
/// # Safety
/// As [`Map::find`]; `out` has room for an entry.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_peek(base: *mut u8, key: *const BlockKey, out: *mut Entry) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        out.write(Map::at(base).find(&*key).ok_or(Status::Missing)?.snapshot());
        Ok(0)
    })
}

/// # Safety
/// As [`Map::put`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_put(base: *mut u8, key: *const BlockKey, written: *const Written) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { Map::at(base).put(&*key, *written).map(|()| 0).map_err(|_| Status::Full) })
}

/// 1 if the block was valid, 0 if not.
///
/// # Safety
/// As [`Map::remove`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_remove(base: *mut u8, key: *const BlockKey) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { Ok(Map::at(base).remove(&*key) as i32) })
}

/// Forgets the blocks of one bucket that `which` covers. Returns how many there were.
///
/// # Safety
/// As [`Map::remove_if`].
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_remove_matching(base: *mut u8, bucket: u32, which: *const Match) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { Ok(Map::at(base).remove_if(bucket, usize::MAX, |entry| (*which).covers(&entry.key)) as i32) })
}

/// Copies the entries of one bucket that `which` covers to `out`, at most `room`. Returns how many there are in all.
///
/// # Safety
/// As [`Map::for_each`]; `out` has room for `room` entries.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_matching(
    base: *mut u8,
    bucket: u32,
    which: *const Match,
    out: *mut Entry,
    room: u32,
) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let mut found = 0;
        Map::at(base).for_each(bucket, |entry| {
            if (*which).covers(&entry.key) {
                if found < room {
                    out.add(found as usize).write(entry.snapshot());
                }
                found += 1;
            }
        });
        Ok(found as i32)
    })
}

/// Copies the entries of one bucket that were written with the pin `pin` to `out`, at most `room`. Returns how many
/// there are in all.
///
/// # Safety
/// As [`Map::for_each`]; `out` has room for `room` entries.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_pinned(base: *mut u8, bucket: u32, pin: u32, out: *mut Entry, room: u32) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let mut found = 0;
        Map::at(base).for_each(bucket, |entry| {
            if u32::from(entry.written.pin) == pin {
                if found < room {
                    out.add(found as usize).write(entry.snapshot());
                }
                found += 1;
            }
        });
        Ok(found as i32)
    })
}

/// Copies the keys of one bucket to `out`, at most `room`. Returns how many it copied.
///
/// # Safety
/// As [`Map::for_each`]; `out` has room for `room` keys.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_keys(base: *mut u8, bucket: u32, out: *mut BlockKey, room: u32) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let mut copied = 0;
        Map::at(base).for_each(bucket, |entry| {
            if copied < room {
                out.add(copied as usize).write(entry.key);
                copied += 1;
            }
        });
        Ok(copied as i32)
    })
}

/// One step of the clock. Of the bucket's entries that were not accessed since the last turn, copies those to `out`
/// that may be dropped or are held by `Pin::Build` alone. Counts all of them in `tally`, by verdict. Returns how many
/// it copied.
///
/// # Safety
/// As [`Map::for_each`]; `out` has room for `room` entries, `tally` is an array of `VERDICTS`.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_map_sweep(
    base: *mut u8,
    bucket: u32,
    view: *const View,
    out: *mut Entry,
    room: u32,
    tally: *mut u64,
) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe {
        let tally = &mut *tally.cast::<[u64; VERDICTS]>();
        let mut copied = 0;
        Map::at(base).for_each(bucket, |entry| {
            if entry.accessed.swap(0, Ordering::Relaxed) != 0 {
                return;
            }
            let verdict = pins::verdict(entry, &*view);
            tally[verdict_number(verdict)] += 1;
            if matches!(verdict, Verdict::Free | Verdict::Pinned(Pin::Build)) && copied < room {
                out.add(copied as usize).write(entry.snapshot());
                copied += 1;
            }
        });
        Ok(copied as i32)
    })
}

/// The number of the pin that holds now, 0 for none.
///
/// # Safety
/// `entry` and `view` are valid.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_pin_now(entry: *const Entry, view: *const View) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { Ok(pins::pin_now(&*entry, &*view) as i32) })
}

/// The number of the pin that holds a page, written by a backend, until the block is written again.
///
/// # Safety
/// `page` points to 8192 bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_standing_pin(key: *const BlockKey, page: *const u8) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { Ok(pins::standing_pin(&*key, &*page.cast::<[u8; PAGE_SIZE]>()) as i32) })
}

/// 0 if no running vacuum needs this copy of the page.
///
/// # Safety
/// `page` points to 8192 bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_keeps_vacuum_state(page: *const u8) -> i32 {
    // SAFETY: the caller's promise.
    guard(|| unsafe { Ok(i32::from(pins::keeps_vacuum_state(&*page.cast::<[u8; PAGE_SIZE]>()))) })
}

/// CRC-32C of a page.
///
/// # Safety
/// `page` points to 8192 bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_page_crc(page: *const u8) -> u32 {
    // SAFETY: the caller's promise.
    crc32c(unsafe { &*page.cast::<[u8; PAGE_SIZE]>() })
}
