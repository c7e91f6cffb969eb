//! Gives a primary the logical replication slots of its branch (see `ironpage_layout::file::slots`).

use crate::error::{AtPath, Error, Result};
use crate::paths::DataDir;
use ironpage_layout::file::known::{KnownFile, KnownFiles};
use ironpage_layout::file::slots::{self, Entry, Owner, Slot};
use std::collections::BTreeMap;
use std::io::Write;

/// The files of slots in a base backup, by their paths.
pub type SlotFiles = BTreeMap<Vec<u8>, Vec<u8>>;

/// Writes the files of `owner`'s slots where Postgres looks for them, and returns the names of these slots.
///
/// All others go into `known`. The extension then finds them missing, and removes them from the branch.
pub fn restore(data_dir: &DataDir, files: &SlotFiles, owner: Owner, known: &mut KnownFiles) -> Result<Vec<String>> {
    let write = |relative: String, bytes: &[u8]| {
        let path = data_dir.path.join(relative);
        data_dir.owner.create_file(&path)?.write_all(bytes).at("write", &path)
    };
    let (mut names, mut snapshots) = (Vec::new(), BTreeMap::new());
    for (path, bytes) in files {
        match slots::parse(path).filter(|(of, _)| *of == owner).map(|(_, entry)| entry) {
            Some(Entry::Slot(name)) => {
                let unknown = || Error::Refused(format!("a later release has stored replication slot {name}: upgrade Ironpage"));
                let slot = Slot::decode(bytes).ok_or_else(unknown)?;
                data_dir.owner.create_dir(&data_dir.path.join("pg_replslot").join(name))?;
                write(format!("pg_replslot/{name}/state"), slot.state)?;
                snapshots.extend((!slot.snapshot.is_empty()).then_some((slot.position.restart_lsn, slot.snapshot)));
                names.push(name.to_string());
            }
            Some(Entry::Mapping(name)) => write(slots::mapping_path(name), bytes)?,
            Some(Entry::Temporary(..)) | None => known.extend(KnownFile::of(0o600, bytes, true).map(|file| (path.clone(), file))),
        }
    }
    snapshots.into_iter().try_for_each(|(lsn, bytes)| write(slots::snapshot_path(lsn), bytes))?;
    Ok(names)
}
