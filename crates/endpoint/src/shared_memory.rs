//! Removes what a killed postmaster leaves in shared memory. Postgres does so at the next start in the same data
//! directory (dsm_cleanup_using_control_segment, dsm.c). An endpoint never starts twice in one directory, so its
//! supervisor does it. Postgres's user can name any segment in these files, so only that user's own are removed.

use crate::paths::DataDir;
use crate::{files, postgres, sys};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// PGShmemMagic (storage/pg_shmem.h) and where PGShmemHeader has the handle of the control segment.
const HEADER_MAGIC: u32 = 679_834_894;
const HEADER_CONTROL_OFFSET: usize = 24;
/// PG_DYNSHMEM_CONTROL_MAGIC, and the layout of dsm_control_header and dsm_control_item (dsm.c).
const CONTROL_MAGIC: u32 = 0x9a50_3d32;
const CONTROL_ITEMS_OFFSET: usize = 16;
const CONTROL_ITEM_SIZE: usize = 40;
/// Room for the items of the largest server.
const CONTROL_BYTES_MAX: u64 = 64 << 20;
/// Directory of POSIX shared memory on Linux, shm_overview(7).
const DIRECTORY: &str = "/dev/shm";

/// The segments of one postmaster by name.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SharedMemory {
    /// The System V segment that tells the data directory's postmasters apart.
    id: i32,
    /// Handle of the segment that lists the dynamic ones.
    control: u32,
    owner: u32,
}

impl SharedMemory {
    /// Finds the segments of the postmaster that runs in `data_dir`. Line 7 of its postmaster.pid names the first
    /// (utils/pidfile.h).
    pub fn of(data_dir: &DataDir) -> Option<SharedMemory> {
        let (text, owner) = (postgres::pid_file(&data_dir.path)?, data_dir.owner.ids().map_or_else(sys::user, |(user, _)| user));
        let id = text.lines().nth(6)?.split_whitespace().nth(1)?.parse().ok()?;
        let header: [u8; HEADER_CONTROL_OFFSET + 4] = sys::read_shared_memory(id, owner)?;
        (word(&header, 0) == Some(HEADER_MAGIC)).then_some(())?;
        Some(SharedMemory { id, control: word(&header, HEADER_CONTROL_OFFSET)?, owner })
    }

    /// Removes all names. Backends that still run keep what they have mapped.
    pub fn remove(&self) {
        let control = segment(self.control);
        let handles =
            files::read_untrusted(&control, CONTROL_BYTES_MAX).ok().and_then(|bytes| listed(&bytes)).unwrap_or_default();
        let is_own = |path: &PathBuf| fs::symlink_metadata(path).is_ok_and(|file| file.uid() == self.owner);
        for path in handles.into_iter().map(segment).chain([control]).filter(is_own) {
            // The postmaster's children may have removed some of them already.
            let _ = fs::remove_file(path);
        }
        // The id may belong to another segment by now.
        if sys::read_shared_memory::<1>(self.id, self.owner).is_some() {
            sys::remove_shared_memory(self.id);
        }
    }
}

fn segment(handle: u32) -> PathBuf {
    Path::new(DIRECTORY).join(format!("PostgreSQL.{handle}"))
}

fn word(bytes: &[u8], at: usize) -> Option<u32> {
    bytes.get(at..at + 4)?.first_chunk().copied().map(u32::from_le_bytes)
}

/// Handles of the segments in use that a control segment lists. `None` if `control` is not a control segment.
fn listed(control: &[u8]) -> Option<Vec<u32>> {
    (word(control, 0) == Some(CONTROL_MAGIC)).then_some(())?;
    let items = control.get(CONTROL_ITEMS_OFFSET..)?.as_chunks::<CONTROL_ITEM_SIZE>().0.iter().take(word(control, 4)? as usize);
    let used = items.filter_map(|item| Some((word(item, 0)?, word(item, 4)?))).filter(|(_, references)| *references > 0);
    // Odd handles lie in the main segment and have no file (is_main_region_dsm_handle, dsm.c).
    Some(used.map(|(handle, _)| handle).filter(|handle| handle % 2 == 0).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_segments_in_use_that_have_files_are_listed() {
        let mut control = Vec::new();
        for value in [CONTROL_MAGIC, 4, 100, 0] {
            control.extend_from_slice(&u32::to_le_bytes(value));
        }
        for (handle, references) in [(10u32, 2u32), (12, 0), (13, 2), (14, 1), (16, 2)] {
            let mut item = [0; CONTROL_ITEM_SIZE];
            item[..4].copy_from_slice(&handle.to_le_bytes());
            item[4..8].copy_from_slice(&references.to_le_bytes());
            control.extend_from_slice(&item);
        }
        assert_eq!(listed(&control), Some(vec![10, 14]));
        assert_eq!(listed(&control[..50]), Some(vec![]));
        control[0] ^= 1;
        assert_eq!(listed(&control), None);
        assert_eq!(listed(&[]), None);
    }
}
