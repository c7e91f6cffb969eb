//! Writes the files that belong to the branch into a new data directory: the branch's own files, defaults where it has
//! none, and changes that the last primary made on this machine without telling the branch.
//!
//! The extension tells the branch of changes once a second (compute-ext/shim/files.c). To find them, it compares the
//! files with the note that is written here.

use crate::error::{AtPath, Error, Result};
use crate::log;
use crate::own_settings;
use crate::paths::{DataDir, Paths};
use crate::settings;
use ironpage_branch_files::{Directory, Unsaved, unsaved};
use ironpage_layout::file::FilePath;
use ironpage_layout::file::known::{KnownFile, KnownFiles, NOTE, Start, decode_note, encode_note};
use ironpage_layout::wire::append::TermHistory;
use ironpage_layout::{Term, TimelineId};
use std::ffi::OsStr;
use std::fs::{self, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::{Component, Path, PathBuf};

/// Largest note that is read.
const NOTE_BYTES_MAX: u64 = 16 << 20;
/// The file that ALTER SYSTEM writes.
pub const AUTO_CONF: &str = "postgresql.auto.conf";

/// The files in a data directory that is being made.
pub struct BranchFiles<'a> {
    data_dir: &'a DataDir,
    /// The branch's files, and the defaults of this start where it has none. Files that differ from these in the end
    /// are new to the branch.
    known: KnownFiles,
}

impl<'a> BranchFiles<'a> {
    /// The files of `received` must already be in the data directory.
    pub fn new(data_dir: &'a DataDir, received: KnownFiles) -> BranchFiles<'a> {
        BranchFiles { data_dir, known: received }
    }

    /// Writes a default file if the branch has no file of that name. Returns whether it did.
    pub fn add_default(&mut self, name: &str, text: &[u8]) -> Result<bool> {
        if self.known.contains_key(name.as_bytes()) {
            return Ok(false);
        }
        self.write(name.as_bytes(), 0o600, text)?;
        if let Some(file) = KnownFile::of(0o600, text, false) {
            self.known.insert(name.as_bytes().to_vec(), file);
        }
        Ok(true)
    }

    /// Takes over the settings of ALTER SYSTEM from releases up to 0.1, which kept them beside the data directories.
    pub fn take_kept_settings(&self, paths: &Paths) -> Result<()> {
        let kept = paths.auto_conf();
        let is_branchs = self.known.get(AUTO_CONF.as_bytes()).is_some_and(|file| file.is_stored);
        match fs::read(&kept) {
            Ok(text) if !is_branchs => self.write(AUTO_CONF.as_bytes(), 0o600, &text),
            Ok(_) => crate::files::remove_if_there(&kept),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            Err(error) => Err(error).at("read", &kept),
        }
    }

    /// Adds the settings of a read-only endpoint to those of its branch.
    pub fn add_own_settings(&self, paths: &Paths) -> Result<()> {
        let path = self.path_of(AUTO_CONF.as_bytes());
        let inherited = fs::read(&path).at("read", &path)?;
        self.write(own_settings::INHERITED.as_bytes(), 0o600, &inherited)?;
        self.write(AUTO_CONF.as_bytes(), 0o600, &[inherited, own_settings::read(paths)?].concat())
    }

    /// Comments settings out. Returns the names of those that were set.
    pub fn leave_out_settings(&self, leave: impl Fn(&str) -> bool) -> Result<Vec<String>> {
        let left = std::cell::RefCell::new(Vec::new());
        let leave = |name: &str| {
            let is_left = leave(name);
            if is_left && !left.borrow().iter().any(|known| known == name) {
                left.borrow_mut().push(name.to_string());
            }
            is_left
        };
        for file in self.configuration()? {
            if let Some(text) = settings::without(&file.text, leave) {
                self.write(&file.path, file.mode, &text)?;
            }
        }
        Ok(left.into_inner())
    }

    /// Returns the value of a setting. The file of ALTER SYSTEM counts most, then postgresql.conf.
    pub fn setting(&self, name: &str) -> Result<Option<String>> {
        Ok(self.configuration()?.iter().find_map(|file| settings::value_of(&file.text, name)))
    }

    /// A branch keeps no empty directory, and Postgres does not start if that of an `include_dir` is missing.
    pub fn create_included_dirs(&self) -> Result<()> {
        for file in self.configuration()? {
            for name in settings::included_dirs(&file.text) {
                let path = Path::new(OsStr::from_bytes(&file.path)).with_file_name(name);
                let path: PathBuf = path.components().filter(|part| *part != Component::CurDir).collect();
                if FilePath::may_lie_below(path.as_os_str().as_bytes()) {
                    // If a file is in the way, Postgres says so and names the line.
                    let _ = self.create_dirs(&path);
                }
            }
        }
        Ok(())
    }

    /// All files with settings, the most important first.
    fn configuration(&self) -> Result<Vec<ConfigurationFile>> {
        let directory = Directory::open(&self.data_dir.path).at("open", &self.data_dir.path)?;
        let mut found: Vec<_> = directory.list().files.into_iter().filter(|file| has_settings(&file.path)).collect();
        found.sort_by_key(|file| (file.path != AUTO_CONF.as_bytes(), file.path != b"postgresql.conf", file.path.clone()));
        let read = |path: Vec<u8>| {
            let at = self.path_of(&path);
            let text = fs::read(&at).at("read", &at)?;
            let mode = fs::metadata(&at).at("look at", &at)?.permissions().mode();
            Ok(ConfigurationFile { path, mode, text })
        };
        found.into_iter().map(|file| read(file.path)).collect()
    }

    /// Writes the changes that the branch's last primary made on this machine and did not tell the branch. A missing file
    /// only counts as removed if its data directory is among `whole_dirs`.
    pub fn take_unsaved(&self, last: &LastPrimary, whole_dirs: &[PathBuf]) -> Result<()> {
        let mut changed = Vec::new();
        unsaved(&last.directory, &last.noted, &self.known, |change| {
            let path = match &change {
                Unsaved::Written { path, mode, bytes } => {
                    self.write(path, *mode, bytes)?;
                    path
                }
                Unsaved::Removed { .. } if !whole_dirs.contains(&last.path) => return Ok(()),
                Unsaved::Removed { path } => {
                    crate::files::remove_if_there(&self.path_of(path))?;
                    path
                }
            };
            changed.push(String::from_utf8_lossy(path).into_owned());
            Ok::<(), Error>(())
        })?;
        if !changed.is_empty() {
            let text =
                format!("taken over from the last data directory, as the branch did not have it yet: {}", changed.join(", "));
            log::write(log::Level::Info, &text);
        }
        Ok(())
    }

    /// Returns the text of a file, or `None` if the branch has none of that name.
    pub fn text(&self, name: &str) -> Option<String> {
        fs::read_to_string(self.path_of(name.as_bytes())).ok()
    }

    /// Writes a file that is new to the branch.
    pub fn add(&self, name: &str, text: &str) -> Result<()> {
        self.write(name.as_bytes(), 0o600, text.as_bytes())
    }

    /// Writes the note that the extension compares the files with.
    pub fn write_note(&self, timeline: TimelineId, term: Term) -> Result<()> {
        let start = Start { timeline, term, boot: boot_id()? };
        self.write(NOTE.as_bytes(), 0o600, &encode_note(&start, &self.known))
    }

    /// Writes a file. Nobody else can enter the directory yet, so no link can lead the path elsewhere.
    fn write(&self, path: &[u8], mode: u32, bytes: &[u8]) -> Result<()> {
        let owner = &self.data_dir.owner;
        Path::new(OsStr::from_bytes(path)).parent().map_or(Ok(()), |parent| self.create_dirs(parent))?;
        let path = self.path_of(path);
        crate::files::remove_if_there(&path)?;
        let mut file = owner.create_file(&path)?;
        file.write_all(bytes).at("write", &path)?;
        file.set_permissions(Permissions::from_mode(mode & 0o777)).at("change the mode of", &path)
    }

    fn create_dirs(&self, relative: &Path) -> Result<()> {
        let mut directory = self.data_dir.path.clone();
        relative.components().try_for_each(|part| {
            directory.push(part);
            self.data_dir.owner.create_dir(&directory)
        })
    }

    fn path_of(&self, path: &[u8]) -> PathBuf {
        self.data_dir.path.join(OsStr::from_bytes(path))
    }
}

struct ConfigurationFile {
    path: Vec<u8>,
    mode: u32,
    text: Vec<u8>,
}

fn has_settings(path: &[u8]) -> bool {
    path.ends_with(b".conf") && path != b"pg_hba.conf" && path != b"pg_ident.conf"
}

/// The data directory of the branch's last primary, which ran here.
pub struct LastPrimary {
    path: PathBuf,
    directory: Directory,
    /// The files that it found there when it began.
    noted: KnownFiles,
}

/// Finds the data directory of the last primary that wrote to the branch. Returns `None` if that ran elsewhere, or
/// before this machine's last boot, because nothing in a data directory is flushed to disk. `history` belongs to the
/// term that was just won. It does not name terms that wrote nothing.
pub fn last_primary(paths: &Paths, timeline: TimelineId, history: &TermHistory) -> Option<LastPrimary> {
    let boot = boot_id().ok()?;
    let written = history.0.iter().rev().nth(1).map_or(Term(0), |entry| entry.0);
    let read = |path: PathBuf| {
        let directory = Directory::open(&path).ok()?;
        // A directory without this file is being removed.
        directory.read_note("PG_VERSION", NOTE_BYTES_MAX).ok()?;
        let (start, noted) = decode_note(&directory.read_note(NOTE, NOTE_BYTES_MAX).ok()?)?;
        let is_last = start.timeline == timeline && start.boot == boot && start.term >= written;
        is_last.then_some((start.term, LastPrimary { path, directory, noted }))
    };
    let found = paths.data_dirs().into_iter().filter_map(read);
    found.max_by_key(|found| found.0).map(|found| found.1)
}

/// Which boot of the machine this is.
fn boot_id() -> Result<[u8; 16]> {
    let path = Path::new("/proc/sys/kernel/random/boot_id");
    let text = fs::read_to_string(path).at("read", path)?;
    let id = u128::from_str_radix(&text.trim().replace('-', ""), 16);
    id.map(u128::to_be_bytes).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error)).at("read", path)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::user::Owner;
    use ironpage_layout::Lsn;

    struct Endpoint {
        paths: Paths,
        owner: Owner,
        _temp: tempfile::TempDir,
    }

    const BRANCH: TimelineId = TimelineId([1; 16]);

    impl Endpoint {
        fn new() -> Endpoint {
            let temp = tempfile::tempdir().unwrap();
            let dir = temp.path().join("endpoint");
            let none = PathBuf::new();
            let paths = Paths { dir, log: none.clone(), state: none.clone(), lock: none, ..Paths::of_nobody() };
            Endpoint { paths, owner: Owner::of_postgres().unwrap(), _temp: temp }
        }

        /// The data directory of a start in `term`, with what a start makes where the branch has nothing.
        fn start(&self, term: u64, history: &[(u64, u64)]) -> DataDir {
            let data_dir = self.paths.data_dir(Term(term), &self.owner);
            data_dir.create().unwrap();
            data_dir.owner.create_file(&data_dir.path.join("PG_VERSION")).unwrap();
            let mut files = BranchFiles::new(&data_dir, KnownFiles::new());
            for name in ["pg_hba.conf", AUTO_CONF] {
                files.add_default(name, b"# made\n").unwrap();
            }
            files.take_kept_settings(&self.paths).unwrap();
            let history = TermHistory(history.iter().map(|(term, lsn)| (Term(*term), Lsn(*lsn))).collect());
            if let Some(last) = last_primary(&self.paths, BRANCH, &history) {
                files.take_unsaved(&last, &self.paths.data_dirs()).unwrap();
            }
            files.write_note(BRANCH, Term(term)).unwrap();
            data_dir
        }
    }

    fn read(data_dir: &DataDir, name: &str) -> String {
        fs::read_to_string(data_dir.path.join(name)).unwrap()
    }

    #[test]
    fn unsaved_files_of_a_killed_primary_are_kept_unless_another_primary_wrote() {
        let endpoint = Endpoint::new();
        let first = endpoint.start(1, &[(1, 100)]);
        fs::write(first.path.join("pg_hba.conf"), "host all all all scram-sha-256\n").unwrap();
        // A term in between that wrote nothing does not matter.
        let next = endpoint.start(3, &[(1, 100), (3, 200)]);
        assert_eq!(read(&next, "pg_hba.conf"), "host all all all scram-sha-256\n");
        let after_another = endpoint.start(5, &[(1, 100), (4, 300), (5, 400)]);
        assert_eq!(read(&after_another, "pg_hba.conf"), "# made\n");
    }

    #[test]
    fn settings_of_earlier_releases_move_into_the_branch() {
        let endpoint = Endpoint::new();
        fs::create_dir_all(&endpoint.paths.dir).unwrap();
        fs::write(endpoint.paths.auto_conf(), "work_mem = '7MB'\n").unwrap();
        let data_dir = endpoint.start(1, &[(1, 100)]);
        assert_eq!(read(&data_dir, AUTO_CONF), "work_mem = '7MB'\n");
        assert!(endpoint.paths.auto_conf().exists(), "until the branch has them");
        let stored = KnownFile::of(0o600, b"work_mem = '7MB'\n", true).unwrap();
        let files = BranchFiles::new(&data_dir, KnownFiles::from([(AUTO_CONF.as_bytes().to_vec(), stored)]));
        files.take_kept_settings(&endpoint.paths).unwrap();
        assert!(!endpoint.paths.auto_conf().exists());
    }
}
