//! Remembers how far the journal has come, in a second file. A journal that has lost its end looks like one whose last write was
//! torn, and a start would then delete the branches whose creation is no longer complete there.
//!
//! The file has the number of the journal's next batch, and the same with all bits inverted, in 8 little-endian bytes each. It is
//! written after the journal is durable, and never flushed. So it costs no time, and may lag, but is never ahead of an intact journal.

use ironpage_daemon::debug;
use ironpage_io::fs::{self, File, Options};
use ironpage_io::sched::Class;
use ironpage_io::{IoBuf, IoError};
use std::path::{Path, PathBuf};

const FILE_NAME: &str = "metadata.witness";

pub struct Witness {
    pub path: PathBuf,
}

impl Witness {
    pub fn of(dir: &Path) -> Witness {
        Witness { path: dir.join(FILE_NAME) }
    }

    /// `None` if the file is missing, torn or damaged.
    pub async fn read(&self) -> Option<u64> {
        let bytes = fs::read(&self.path).await.ok()?;
        let ([number, inverted], []) = bytes.as_chunks() else { return None };
        Some(u64::from_le_bytes(*number)).filter(|number| *number == !u64::from_le_bytes(*inverted))
    }

    /// A failure does no harm, because the file may lag.
    pub async fn write(&self, next_sequence: u64) {
        let written = async {
            let file =
                File::open(&self.path, Options { write: true, create: true, class: Class::Wal, ..Options::default() }).await?;
            file.write_all_at(IoBuf::copy_of([next_sequence, !next_sequence].map(u64::to_le_bytes).as_flattened()), 0).await.0
        };
        if let Err(error) = written.await {
            debug!("{error}");
        }
    }

    /// Call this before a new journal takes the place of a lost one.
    pub async fn remove(&self) -> Result<(), IoError> {
        if fs::exists(&self.path).await? {
            fs::remove_file(&self.path).await?;
            fs::sync_dir(self.path.parent().unwrap_or(&self.path)).await?;
        }
        Ok(())
    }
}
