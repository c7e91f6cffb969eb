//! Checks the records in the endpoint's WAL files before the proposer may send them.
//!
//! Safekeepers look only at the headers of records. If all of them stored a damaged one, its commit would be acknowledged, but
//! the pageserver could not read it, nor anything after it.

use crate::{Status, guard, put_message};
use ironpage_layout::Lsn;
use ironpage_layout::postgres::wal::{Next, Verify, WalStream};

fn check(stream: &mut WalStream, wal: &[u8]) -> Result<(), String> {
    stream.feed(stream.position(), wal).map_err(|error| error.to_string())?;
    loop {
        match stream.next_record().map_err(|error| error.to_string())? {
            Next::Record(_) => {}
            Next::NeedBytes => return Ok(()),
            Next::EndOfWal => return Err(format!("the record at {} has zeros in its place", stream.record_end())),
        }
    }
}

/// Begins at `start`, the end of a record, and sets `position` to the first byte to check. The stream is never freed.
#[unsafe(no_mangle)]
pub extern "C" fn ironpage_rs_wal_check_new(start: u64, position: &mut u64) -> Box<WalStream> {
    let stream = WalStream::new(Lsn(start), Verify::Crc);
    *position = stream.position().0;
    Box::new(stream)
}

/// Takes the next bytes of flushed WAL. If they are damaged, it fails and says how in `message`.
///
/// # Safety
///
/// `wal` points at `length` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_wal_check(
    stream: &mut WalStream,
    wal: *const u8,
    length: usize,
    message: &mut [u8; 512],
) -> i32 {
    guard(|| {
        // SAFETY: the caller's promise.
        let checked = check(stream, unsafe { std::slice::from_raw_parts(wal, length) });
        checked.inspect_err(|why| put_message(message, why)).map(|()| 0).map_err(|_| Status::Malformed)
    })
}
