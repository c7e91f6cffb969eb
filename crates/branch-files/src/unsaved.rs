//! What the data directory of a stopped server has and its branch lacks.

use crate::Directory;
use crate::directory::ESSENTIALS;
use ironpage_layout::file::FilePath;
use ironpage_layout::file::known::{KnownFile, KnownFiles};

/// A change that the branch did not hear of.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Unsaved {
    Written { path: Vec<u8>, mode: u32, bytes: Vec<u8> },
    Removed { path: Vec<u8> },
}

/// Tells `each` what changed in `directory` after its server last told the branch: in the second before the server was
/// killed, while it shut down, or since. `noted` are the files that the server found there when it began, `branch`
/// those that the branch has now. Call this only if nobody else has written to the branch meanwhile: then everything
/// that differs is newer here.
///
/// A file that cannot be read stays as the branch has it. So do all that a partly deleted directory lacks.
pub fn unsaved<E>(
    directory: &Directory,
    noted: &KnownFiles,
    branch: &KnownFiles,
    mut each: impl FnMut(Unsaved) -> Result<(), E>,
) -> Result<(), E> {
    let mut listing = directory.list();
    listing.keep_limits();
    for found in &listing.files {
        let Some(path) = FilePath::new(&found.path) else { continue };
        let Ok((bytes, stamp)) = directory.read(path) else { continue };
        let Some(file) = KnownFile::of(stamp.mode, &bytes, true) else { continue };
        let is_in = |files: &KnownFiles, only_made: bool| {
            files.get(&found.path).is_some_and(|known| known.is_same(&file) && !(only_made && known.is_stored))
        };
        // Skip unchanged files that a start made. Another version of Ironpage may make them differently. But if the
        // branch stores such a file, it was changed and then changed back.
        let is_untouched = is_in(noted, true) && !branch.get(&found.path).is_some_and(|known| known.is_stored);
        if !is_in(branch, false) && !is_untouched {
            each(Unsaved::Written { path: found.path.clone(), mode: stamp.mode, bytes })?;
        }
    }
    if listing.is_partial || directory.missing(&ESSENTIALS).is_some() {
        return Ok(());
    }
    for (path, _) in branch.iter().filter(|(path, file)| file.is_stored && !listing.has(path)) {
        each(Unsaved::Removed { path: path.clone() })?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::convert::Infallible;
    use std::fs;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn finds_changes_that_were_not_saved_to_the_branch() {
        let temp = tempfile::tempdir().unwrap();
        let root = temp.path();
        fs::create_dir_all(root.join("log")).unwrap();
        for (path, text) in [
            ("pg_hba.conf", "scram"),
            ("postgresql.conf", "old default"),
            ("same", "same"),
            ("log/new", "line"),
            ("undone", "made"),
        ] {
            fs::write(root.join(path), text).unwrap();
            fs::set_permissions(root.join(path), fs::Permissions::from_mode(0o600)).unwrap();
        }
        ESSENTIALS
            .iter()
            .map(|name| root.join(name))
            .filter(|path| !path.exists())
            .for_each(|path| fs::create_dir(path).unwrap());
        let file = |text: &str, is_stored| KnownFile::of(0o600, text.as_bytes(), is_stored).unwrap();
        let noted = KnownFiles::from([
            (b"pg_hba.conf".to_vec(), file("trust", false)),
            (b"postgresql.conf".to_vec(), file("old default", false)),
            (b"undone".to_vec(), file("made", false)),
        ]);
        let branch = KnownFiles::from([
            (b"pg_hba.conf".to_vec(), file("trust", false)),
            (b"postgresql.conf".to_vec(), file("new default", false)),
            (b"pg_ident.conf".to_vec(), file("made", false)),
            (b"same".to_vec(), file("same", true)),
            (b"undone".to_vec(), file("edited", true)),
            (b"removed".to_vec(), file("was there", true)),
        ]);
        let mut found = Vec::new();
        let each = |change| {
            found.push(match change {
                Unsaved::Written { path, mode, bytes } => (path, mode & 0o777, bytes),
                Unsaved::Removed { path } => (path, 0, Vec::new()),
            });
            Ok::<(), Infallible>(())
        };
        let Ok(()) = unsaved(&Directory::open(root).unwrap(), &noted, &branch, each);
        found.sort();
        let written = |path: &str, text: &str| (path.as_bytes().to_vec(), 0o600, text.as_bytes().to_vec());
        assert_eq!(
            found,
            [
                written("log/new", "line"),
                written("pg_hba.conf", "scram"),
                (b"removed".to_vec(), 0, Vec::new()),
                written("undone", "made")
            ]
        );
    }
}
