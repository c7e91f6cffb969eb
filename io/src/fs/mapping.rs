//! Maps a part of a file into memory, in such a way that reading it never waits for the disk and never raises SIGBUS.
//!
//! The bytes first come into the kernel's cache through the ring, and are then locked there. A read lease makes other processes wait
//! before they overwrite or truncate the file (fcntl(2), "Leases"). docs/decisions/0027 has the reasons.

use std::ops::{Deref, Range};
use std::sync::atomic::{AtomicU64, Ordering};

use memmap2::{Mmap, MmapOptions};

use super::{File, Options};
use crate::IoBuf;
use crate::executor::Core;
use crate::sched::Class;

/// The budget of a process without a limit on locked memory.
const UNLIMITED_BUDGET: u64 = 1 << 30;
const PIECE_BYTES: u64 = 256 << 10;
/// Others, such as NFS and FUSE, may drop locked pages when a file changes elsewhere.
const LOCAL_FILESYSTEMS: [&str; 3] = ["ext4", "xfs", "btrfs"];
/// From asm-generic/fcntl.h.
const F_SETSIG: libc::c_int = 10;

/// Bytes of all mappings of this process.
static LOCKED: AtomicU64 = AtomicU64::new(0);

/// Locked bytes of a file. The owner must ask [`Mapping::is_disturbed`] every few seconds.
pub struct Mapping {
    /// Must be dropped before the lease.
    map: Mmap,
    lease: Lease,
    _share: Share,
}

impl File {
    /// Maps and locks `bytes`. `None` if RLIMIT_MEMLOCK has no room, if the file is open for writing or too short, or if the kernel
    /// refuses anything. An open file may have only one mapping at a time, because it has only one lease.
    pub async fn map_locked(&self, bytes: Range<u64>) -> Option<Mapping> {
        let share = Share::take(bytes.end - bytes.start).filter(|_| self.is_mappable())?;
        let buffered =
            File::open(self.path(), Options { read: true, class: Class::Compaction, ..Options::default() }).await.ok()?;
        for start in bytes.clone().step_by(PIECE_BYTES as usize) {
            let length = PIECE_BYTES.min(bytes.end - start) as usize;
            let mut buf = IoBuf::with_capacity(length);
            buf.set_len(length);
            buffered.read_exact_at(buf, start).await.0.ok()?;
        }
        let lease = Lease::take(self)?;
        // SAFETY: nobody can change the file while the lease holds, and the owner drops the mapping when somebody wants to.
        let map = unsafe { MmapOptions::new().offset(bytes.start).len(share.0 as usize).map(self.shared.handle.raw()) }.ok()?;
        // Unlike an access, this reports pages that are missing or unreadable as an error (mlock(2)).
        map.lock().ok()?;
        Some(Mapping { map, lease, _share: share })
    }

    fn is_mappable(&self) -> bool {
        LOCAL_FILESYSTEMS.contains(&Core::current().names(|names| names.filesystem(self.path())).as_str())
    }
}

impl Mapping {
    /// Whether a process waits to change the file. Then drop the mapping: after `fs.lease-break-time`, by default 45 s, the kernel
    /// lets that process go on anyway.
    pub fn is_disturbed(&self) -> bool {
        control(&self.lease.0, libc::F_GETLEASE, 0) != libc::F_RDLCK
    }
}

impl Deref for Mapping {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.map
    }
}

struct Lease(File);

impl Lease {
    fn take(file: &File) -> Option<Lease> {
        // The default signal for a broken lease, SIGIO, would end the process. SIGURG is ignored.
        let is_taken = control(file, F_SETSIG, libc::SIGURG) == 0 && control(file, libc::F_SETLEASE, libc::F_RDLCK) == 0;
        is_taken.then(|| Lease(file.clone()))
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        control(&self.0, libc::F_SETLEASE, libc::F_UNLCK);
    }
}

fn control(file: &File, command: libc::c_int, argument: libc::c_int) -> libc::c_int {
    assert!(file.shared.handle.is_of_kernel());
    // SAFETY: the descriptor is open, and these commands take a number.
    unsafe { libc::fcntl(file.shared.handle.raw(), command, argument) }
}

/// Bytes of the budget. The kernel does not limit root, so this counts them itself.
struct Share(u64);

impl Share {
    fn take(bytes: u64) -> Option<Share> {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: limit is a valid place to write to. If the call fails, the budget stays 0.
        unsafe { libc::getrlimit(libc::RLIMIT_MEMLOCK, &mut limit) };
        let budget = if limit.rlim_cur == libc::RLIM_INFINITY { UNLIMITED_BUDGET } else { limit.rlim_cur };
        let with_these = |locked: u64| locked.checked_add(bytes).filter(|all| *all <= budget);
        LOCKED.try_update(Ordering::Relaxed, Ordering::Relaxed, with_these).ok().map(|_| Share(bytes))
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        LOCKED.fetch_sub(self.0, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::time::sleep;
    use crate::{Config, run};
    use std::time::Duration;

    #[test]
    #[cfg_attr(miri, ignore = "needs a ring")]
    fn a_writer_waits_until_the_mapping_is_dropped() {
        let dir = tempfile::tempdir().unwrap();
        let (path, bytes) = (dir.path().join("file"), (0..20_000).map(|at| (at % 251) as u8).collect::<Vec<_>>());
        std::fs::write(&path, &bytes).unwrap();
        run(Config::default(), || async {
            let file = File::open(&path, Options { read: true, direct: true, ..Options::default() }).await.unwrap();
            if !file.is_mappable() {
                return println!("skipped: needs a temporary directory on ext4, XFS or btrfs");
            }
            assert!(file.map_locked(4096..30_000).await.is_none(), "the file is shorter");
            assert!(file.map_locked(0..u64::MAX).await.is_none(), "the budget is smaller");
            let writer = std::fs::OpenOptions::new().write(true).open(&path).unwrap();
            assert!(file.map_locked(4096..20_000).await.is_none(), "a writer has it open");
            drop(writer);

            // A process that another test is starting may hold the writer's descriptor for a moment.
            let mapping = loop {
                match file.map_locked(4096..20_000).await {
                    Some(mapping) => break mapping,
                    None => sleep(Duration::from_millis(10)).await,
                }
            };
            assert!(!mapping.is_disturbed());
            let truncation = std::thread::spawn({
                let path = path.clone();
                move || std::fs::write(path, "").unwrap()
            });
            while !mapping.is_disturbed() {
                sleep(Duration::from_millis(1)).await;
            }
            assert!(*mapping == bytes[4096..] && !truncation.is_finished());
            drop(mapping);
            truncation.join().unwrap();
        })
        .unwrap();
    }
}
