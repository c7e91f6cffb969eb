//! Receives the WAL before a new timeline's start. This can be a whole segment, so only a few are received at the same time.

use crate::error::{Error, Result};
use crate::limits::{PREFIX_TIMEOUT, PREFIXES_MAX};
use crate::places::{self, Place};
use ironpage_daemon::frames::{FrameError, FrameReader};
use ironpage_io::time::timeout;
use ironpage_layout::wire::admin::{TimelineCreate, TimelinePrefix};
use ironpage_layout::wire::{Kind, MAX_WAL_CHUNK, WireError};

/// Reads the frames that follow `create`. Keep the place as long as the bytes are in memory. After an error, the connection cannot
/// be used any more.
pub async fn receive(reader: &mut FrameReader, create: &TimelineCreate) -> Result<(Vec<u8>, Place)> {
    let place = places::of_daemon().prefixes.take().map_err(|_| Error::TooManyCreations { creations: PREFIXES_MAX })?;
    let mut bytes = Vec::new();
    let late = FrameError::Timeout {
        peer: reader.peer().to_string(),
        what: "the WAL before a new timeline's start",
        seconds: PREFIX_TIMEOUT.as_secs(),
    };
    timeout(PREFIX_TIMEOUT, take(reader, create, &mut bytes)).await.unwrap_or(Err(late.into()))?;
    Ok((bytes, place))
}

async fn take(reader: &mut FrameReader, create: &TimelineCreate, bytes: &mut Vec<u8>) -> Result<()> {
    let bad = |why| Error::from(WireError::BadPayload { what: "TimelinePrefix", why });
    let length = create.prefix_length as usize;
    // An impossible start is refused later, with the reason.
    let begin = create.start_lsn.0.wrapping_sub(length as u64);
    while bytes.len() < length {
        let frame = reader.next().await?;
        if frame.header.kind != Kind::TimelinePrefix {
            return Err(Error::NotAllowed {
                what: format!("a frame of kind {:?} before the end of a prefix", frame.header.kind),
            });
        }
        let (head, wal) = TimelinePrefix::decode_prefix(frame.payload)?;
        if head.begin_lsn.get() != begin.wrapping_add(bytes.len() as u64) {
            return Err(bad("it does not follow the one before it"));
        }
        if wal.is_empty() || wal.len() > MAX_WAL_CHUNK || wal.len() > length - bytes.len() {
            return Err(bad("it has no WAL, or more than was announced or fits a frame"));
        }
        bytes.extend_from_slice(wal);
    }
    Ok(())
}
