//! Reads and writes the bytes of an object in pieces. Large objects bypass the kernel's cache: deleting a cached file would hold
//! the core for long, and reading it back would say nothing about the disk.

use crate::Put;
use bytes::Bytes;
use ironpage_io::buf::ALIGNMENT;
use ironpage_io::fs::{File, Options};
use ironpage_io::sched::Class;
use ironpage_io::{IoBuf, IoError, cores};
use std::ops::Range;
use std::path::Path;

const PIECE_BYTES: usize = 512 << 10;

pub async fn write(path: &Path, bytes: Bytes, how: Put) -> Result<(), IoError> {
    let path = path.to_path_buf();
    cores::on_helper(async move || write_here(&path, &bytes, how).await).await
}

pub async fn read(path: &Path, range: Option<Range<u64>>) -> Result<Bytes, IoError> {
    let path = path.to_path_buf();
    cores::on_helper(async move || read_here(&path, range).await).await
}

async fn write_here(path: &Path, bytes: &[u8], how: Put) -> Result<(), IoError> {
    let direct = bytes.len() > PIECE_BYTES;
    let class = class_of_whole(bytes.len() as u64);
    let file = open(path, Options { write: true, create: true, direct, class, ..Options::default() }).await?;
    let mut buf = IoBuf::default();
    for (offset, piece) in (0..).step_by(PIECE_BYTES).zip(bytes.chunks(PIECE_BYTES)) {
        buf.clear();
        buf.extend_from_slice(piece);
        if direct {
            buf.resize(piece.len().next_multiple_of(ALIGNMENT), 0);
        }
        let (result, back) = file.write_all_at(buf, offset).await;
        buf = result.map(|()| back)?;
    }
    if direct {
        file.set_len(bytes.len() as u64).await?;
    }
    if how == Put::Fleeting { Ok(()) } else { file.sync_data().await }
}

async fn read_here(path: &Path, range: Option<Range<u64>>) -> Result<Bytes, IoError> {
    let file = open(path, Options { read: true, direct: true, ..Options::default() }).await?;
    let size = file.size().await?;
    // Queries wait for ranges.
    let file = file.with_class(if range.is_some() { Class::PageRead } else { class_of_whole(size) });
    let (start, end) = range.map_or((0, size), |range| (range.start, range.end.min(size)));
    let (mut bytes, mut buf) = (Vec::with_capacity(end.saturating_sub(start) as usize), IoBuf::default());
    for offset in (start - start % ALIGNMENT as u64..end).step_by(PIECE_BYTES) {
        let wanted = PIECE_BYTES.min((end - offset) as usize);
        buf.resize(wanted.next_multiple_of(ALIGNMENT), 0);
        let (count, back) = file.read_at(buf, offset).await;
        bytes.extend_from_slice(back.get(start.saturating_sub(offset) as usize..wanted.min(count?)).unwrap_or_default());
        buf = back;
    }
    Ok(bytes.into())
}

/// A heartbeat must not wait behind uploads. It is no page read either, because background work slows down for a while after each.
fn class_of_whole(bytes: u64) -> Class {
    if bytes > PIECE_BYTES as u64 { Class::Flush } else { Class::Wal }
}

async fn open(path: &Path, options: Options) -> Result<File, IoError> {
    match File::open(path, options).await {
        Err(IoError::DirectUnsupported { .. }) => File::open(path, Options { direct: false, ..options }).await,
        opened => opened,
    }
}
