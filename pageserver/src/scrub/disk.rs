//! Reads files of any length past the kernel's cache, which would hide the damage of a file that was used lately.

use ironpage_io::fs::{File, Options};
use ironpage_io::sched::Class;
use ironpage_io::{IoBuf, IoError};
use ironpage_layout::layer::BLOCK_SIZE;
use std::path::Path;

const READ_BYTES: u64 = 1 << 20;

/// Describes the damage of a file, as the end of the sentence "It is ...". `None` if it is intact.
pub type Fault = Option<String>;

/// Passes the file to `take`, piece by piece.
pub async fn read_pieces(path: &Path, class: Class, mut take: impl FnMut(&[u8])) -> Result<(), IoError> {
    let file = File::open(path, Options { read: true, direct: true, class, ..Options::default() }).await?;
    let length = file.size().await?;
    for offset in (0..length).step_by(READ_BYTES as usize) {
        let wanted = READ_BYTES.min(length - offset).next_multiple_of(BLOCK_SIZE as u64);
        let (count, piece) = file.read_at(IoBuf::zeroed(wanted as usize), offset).await;
        take(&piece[..count?]);
    }
    Ok(())
}

/// Reads a small file. `check` says what is wrong with its bytes.
pub async fn examine(path: &Path, class: Class, check: impl FnOnce(&[u8]) -> Result<(), String>) -> Result<Fault, IoError> {
    let mut bytes = Vec::new();
    match read_pieces(path, class, |piece| bytes.extend_from_slice(piece)).await {
        Ok(()) => Ok(check(&bytes).err().map(|why| format!("damaged ({why})"))),
        Err(error) if error.is_not_found() => Ok(Some("missing".into())),
        Err(error) if error.is_damage() => Ok(Some(format!("damaged ({error})"))),
        Err(error) => Err(error),
    }
}
