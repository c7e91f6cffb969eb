//! What stays of a timeline that has moved to other safekeepers: the revision under which this one deleted its copy. It keeps a
//! late request from creating an empty copy that could answer in place of the deleted one (docs/decisions/0030).
//!
//! The file `<timeline>.left` lies beside the timeline's directory. Only a task that has claimed the timeline may change it.
//!
//! ```text
//! 0          8          16              20
//! | IRPGLFT1 | revision | CRC-32C of the bytes before |
//! ```

use crate::error::{Error, Result};
use crate::home;
use ironpage_io::cores::CoreId;
use ironpage_io::fs;
use ironpage_layout::crc::crc32c;
use ironpage_layout::members::Revision;
use std::path::{Path, PathBuf};

const MAGIC: &[u8; 8] = b"IRPGLFT1";

/// The revision at which this safekeeper last left the timeline, or [`Revision::NONE`].
pub async fn read(timeline_dir: &Path) -> Result<Revision> {
    let path = path(timeline_dir);
    if !fs::exists(&path).await? {
        return Ok(Revision::NONE);
    }
    decode(&fs::read(&path).await?).ok_or_else(|| Error::DamagedControl { path, why: "it does not decode".into() })
}

/// Stores the revision durably.
pub async fn write(timeline_dir: &Path, revision: Revision) -> Result<()> {
    let path = path(timeline_dir);
    // The first core does all flushes of a tenant's directory.
    let write = async move || {
        fs::create_dir_all(path.parent().unwrap_or(&path)).await?;
        fs::write_atomic(&path, &encode(revision)).await
    };
    home::on(CoreId::FIRST, write).await?;
    home::sync_parents(timeline_dir).await
}

/// Removes the tombstone durably, if there is one.
pub async fn remove(timeline_dir: &Path) -> Result<()> {
    let path = path(timeline_dir);
    if !fs::exists(&path).await? {
        return Ok(());
    }
    fs::remove_file(&path).await?;
    home::sync_tenant(timeline_dir).await
}

fn path(timeline_dir: &Path) -> PathBuf {
    timeline_dir.with_extension("left")
}

fn encode(revision: Revision) -> Vec<u8> {
    let mut bytes = [*MAGIC, revision.0.to_le_bytes()].concat();
    bytes.extend_from_slice(&crc32c(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8]) -> Option<Revision> {
    let revision = Revision(u64::from_le_bytes(*bytes.strip_prefix(MAGIC)?.first_chunk()?));
    (encode(revision) == bytes).then_some(revision)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_are_pinned_and_any_damage_is_found() {
        let bytes = encode(Revision(5));
        assert_eq!((&bytes[..16], bytes.len(), decode(&bytes)), (&b"IRPGLFT1\x05\0\0\0\0\0\0\0"[..], 20, Some(Revision(5))));
        for bit in 0..bytes.len() * 8 {
            let mut damaged = bytes.clone();
            damaged[bit / 8] ^= 1 << (bit % 8);
            assert_eq!((decode(&damaged), decode(&bytes[..bit / 8])), (None, None), "bit {bit}");
        }
    }
}
