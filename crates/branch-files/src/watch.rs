//! Tells a branch what changes among its files while its primary runs.

use crate::Directory;
use crate::directory::{CACHES, ESSENTIALS, Found, Listing, Stamp};
use crate::sent::Sent;
use ironpage_layout::file::known::{KnownFile, KnownFiles, NOTE, decode_note};
use ironpage_layout::file::{CHUNK_BYTES, FileChange, FilePath};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// A file that changed less than this ago may be half written: the next look takes it, finished or not.
const QUIET: Duration = Duration::from_millis(100);
/// A file counts as removed after this time, because it may be the first to go in a deletion of the whole directory.
const MISSING_MIN: Duration = Duration::from_secs(5);
/// Largest note that is read: a sum for each chunk of all files, and their paths.
const NOTE_BYTES_MAX: u64 = 16 << 20;

/// How a look at the directory treats files that may be half written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Look {
    /// Such files may be finished by the next look.
    Routine,
    /// There is no next look, so such files are taken as they are.
    Last,
}

/// The files that the branch has, and those that the data directory had at the last look.
pub struct Watch {
    directory: Directory,
    files: BTreeMap<Vec<u8>, Seen>,
    /// The paths in the note of the start.
    noted: BTreeSet<Vec<u8>>,
    sent: Sent,
    /// Files that the last look found changed or gone, and of which the branch was not told yet.
    changed: Vec<Found>,
    gone: Vec<Vec<u8>>,
    /// Files that are not kept, and why. `warnings` has the lines that the log does not have yet.
    left_out: BTreeMap<Vec<u8>, String>,
    warnings: Vec<String>,
    /// The last look missed something that every data directory has.
    is_damaged: bool,
}

#[derive(Default)]
struct Seen {
    /// `None`: the branch does not have it, or it is in doubt.
    known: Option<KnownFile>,
    /// An earlier worker sent a change, so the branch may have any version of the file, or none.
    is_in_doubt: bool,
    /// As long as the file has this stamp, it is the one that the branch knows.
    stamp: Option<Stamp>,
    /// The last look left the file to the next one.
    is_put_off: bool,
    missing_since: Option<Instant>,
}

impl Watch {
    /// Begins to watch a data directory, with the note that its start left there.
    pub fn begin(path: &Path) -> io::Result<Watch> {
        let directory = Directory::open(path)?;
        let bytes = directory.read_note(NOTE, NOTE_BYTES_MAX)?;
        let damaged = || io::Error::new(io::ErrorKind::InvalidData, "it is damaged");
        let (_, files) = decode_note(&bytes).ok_or_else(damaged)?;
        Watch::of(directory, files)
    }

    fn of(directory: Directory, note: KnownFiles) -> io::Result<Watch> {
        let sent = Sent::read(&directory)?;
        let noted = note.keys().cloned().collect();
        let mut files = BTreeMap::new();
        files.extend(note.into_iter().map(|(path, known)| (path, Seen { known: Some(known), ..Seen::default() })));
        files.extend(sent.paths().map(|path| (path.clone(), Seen { is_in_doubt: true, ..Seen::default() })));
        let (changed, gone, warnings) = (Vec::new(), Vec::new(), Vec::new());
        Ok(Watch { directory, files, noted, sent, changed, gone, left_out: BTreeMap::new(), warnings, is_damaged: false })
    }

    /// Looks at all files. [`Watch::next_change`] then returns what changed, and [`Watch::next_warning`] what is not kept.
    pub fn look(&mut self, look: Look) {
        if let Err(error) = self.sent.prune(&self.directory, |path| self.files.contains_key(path) || self.noted.contains(path)) {
            self.warnings.push(format!("could not shorten the list of files that were sent to the branch: {error}"));
        }
        let mut listing = self.directory.list();
        listing.keep_limits();
        self.find_removed(&listing, look);
        self.changed.clear();
        for found in listing.files {
            let seen = self.files.entry(found.path.clone()).or_default();
            if seen.stamp == Some(found.stamp) {
                continue;
            }
            seen.is_put_off = look == Look::Routine && age_of(&found.stamp) < QUIET && !seen.is_put_off;
            if !seen.is_put_off {
                self.changed.push(found);
            }
        }
        self.warn(listing.odd.into_iter().collect());
    }

    fn find_removed(&mut self, listing: &Listing, look: Look) {
        let missing = self.directory.missing(&ESSENTIALS).or_else(|| self.directory.missing(&CACHES));
        if let Some(name) = missing.filter(|_| !self.is_damaged) {
            self.warnings.push(format!(
                "the data directory has lost \"{name}\", so the branch keeps all files that are missing there; restart the \
                 endpoint to get them back"
            ));
        }
        self.is_damaged = missing.is_some();
        self.gone.clear();
        let there: BTreeSet<&[u8]> = listing.files.iter().map(|found| &found.path[..]).collect();
        for (path, seen) in &mut self.files {
            if self.is_damaged || listing.is_partial || there.contains(&path[..]) || listing.has(path) {
                seen.missing_since = None;
            } else if look == Look::Last || seen.missing_since.get_or_insert_with(Instant::now).elapsed() >= MISSING_MIN {
                self.gone.push(path.clone());
            }
        }
    }

    /// Returns the body of the next message to the branch (see `ironpage_layout::file::FileChange`). From then on, the
    /// branch counts as told.
    pub fn next_change(&mut self) -> Option<Vec<u8>> {
        while let Some(found) = self.changed.pop() {
            if let Some(message) = self.examine(&found) {
                self.note_sent(&found.path);
                return Some(message);
            }
        }
        while let Some(path) = self.gone.pop() {
            let seen = self.files.remove(&path).unwrap_or_default();
            let was_stored = seen.is_in_doubt || seen.known.is_some_and(|known| known.is_stored);
            if let Some(path) = FilePath::new(&path).filter(|_| was_stored) {
                self.note_sent(path.as_bytes());
                return Some(FileChange::Removed { path }.encode());
            }
        }
        None
    }

    /// The change is sent even if this fails, as on a full disk: only a restarted worker needs the list.
    fn note_sent(&mut self, path: &[u8]) {
        if let Err(error) = self.sent.add(&self.directory, path) {
            let path = String::from_utf8_lossy(path);
            self.warnings.push(format!("could not note that \"{path}\" was sent to the branch: {error}"));
        }
    }

    /// Compares a file with what the branch has of it.
    fn examine(&mut self, found: &Found) -> Option<Vec<u8>> {
        let path = FilePath::new(&found.path)?;
        let (bytes, stamp) = match self.directory.read(path) {
            Ok(read) => read,
            // The file was removed meanwhile. The next look finds that out.
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => {
                self.note_left_out(found.path.clone(), format!("it cannot be read: {error}"));
                return None;
            }
        };
        let file = KnownFile::of(stamp.mode, &bytes, true)?;
        let seen = self.files.entry(found.path.clone()).or_default();
        // Another change within the same tick of the clock would not show, so a file that has just changed is read again.
        seen.stamp = (age_of(&stamp) >= QUIET).then_some(stamp);
        let known = seen.known.as_ref();
        if known.is_some_and(|known| known.is_same(&file)) {
            return None;
        }
        let stored = known.filter(|known| known.is_stored);
        let is_new = |chunk: u32| {
            let sums = |file: &KnownFile| file.sums.get(chunk as usize).copied();
            stored.is_none_or(|stored| {
                sums(stored) != sums(&file) || stored.head.chunk_bytes(chunk) != file.head.chunk_bytes(chunk)
            })
        };
        let chunks = (0..).zip(bytes.chunks(CHUNK_BYTES)).filter(|(chunk, _)| is_new(*chunk)).collect();
        let message = FileChange::Written { path, head: file.head, chunks }.encode();
        seen.known = Some(file);
        seen.is_in_doubt = false;
        Some(message)
    }

    /// Returns the next line for the log. Each file that is not kept is named once.
    pub fn next_warning(&mut self) -> Option<String> {
        self.warnings.pop()
    }

    fn warn(&mut self, left_out: BTreeMap<Vec<u8>, String>) {
        self.left_out.retain(|path, _| left_out.contains_key(path));
        left_out.into_iter().for_each(|(path, why)| self.note_left_out(path, why));
    }

    fn note_left_out(&mut self, path: Vec<u8>, why: String) {
        if self.left_out.get(&path) != Some(&why) {
            self.warnings.push(format!("\"{}\" is not kept in the branch: {why}", String::from_utf8_lossy(&path)));
            self.left_out.insert(path, why);
        }
    }
}

/// How long ago a file last changed.
fn age_of(stamp: &Stamp) -> Duration {
    let (seconds, nanoseconds) = stamp.changed;
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    now.saturating_sub(Duration::new(seconds.max(0) as u64, nanoseconds as u32))
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::file::FILE_BYTES_MAX;
    use std::fs::{self, File};
    use std::io::Write;
    use tempfile::TempDir;

    struct Fixture {
        root: TempDir,
        watch: Watch,
    }

    impl Fixture {
        fn new(known: KnownFiles) -> Fixture {
            let root = tempfile::tempdir().unwrap();
            fs::create_dir_all(root.path().join("log")).unwrap();
            ESSENTIALS.iter().chain(&CACHES).for_each(|name| fs::create_dir(root.path().join(name)).unwrap());
            Fixture { watch: Watch::of(Directory::open(root.path()).unwrap(), known).unwrap(), root }
        }

        /// What the branch is told: path, length, and the chunks that came; -1 for a file that went.
        fn told(&mut self) -> Vec<(String, i64, Vec<u32>)> {
            self.watch.look(Look::Last);
            let mut told = Vec::new();
            while let Some(message) = self.watch.next_change() {
                let change = FileChange::decode(&message).unwrap();
                let path = change.path().to_string();
                told.push(match change {
                    FileChange::Written { head, chunks, .. } => {
                        (path, head.length().into(), chunks.iter().map(|chunk| chunk.0).collect())
                    }
                    FileChange::Removed { .. } => (path, -1, Vec::new()),
                });
            }
            told.sort();
            told
        }
    }

    #[test]
    fn only_changes_are_sent_to_the_branch() {
        let made = |text: &str| KnownFile::of(0o644, text.as_bytes(), false).unwrap();
        let known = KnownFiles::from([(b"pg_hba.conf".to_vec(), made("trust")), (b"pg_ident.conf".to_vec(), made("made"))]);
        let mut fixture = Fixture::new(known);
        let root = fixture.root.path().to_path_buf();
        let write = |path: &str, bytes: &[u8]| {
            fs::write(root.join(path), bytes).unwrap();
            let mode = std::os::unix::fs::PermissionsExt::from_mode(0o644);
            fs::set_permissions(root.join(path), mode).unwrap();
        };
        let told = |path: &str, length, chunks: &[u32]| (path.to_string(), length, chunks.to_vec());
        fs::remove_dir(root.join("pg_hba.conf")).unwrap();
        write("pg_hba.conf", b"trust");
        write("pg_ident.conf", b"made");
        assert_eq!(fixture.told(), [], "what a start made is not the branch's");
        write("pg_hba.conf", b"scram");
        write("log/audit", &[b'a'; 3 * CHUNK_BYTES]);
        assert_eq!(fixture.told(), [told("log/audit", 3 * CHUNK_BYTES as i64, &[0, 1, 2]), told("pg_hba.conf", 5, &[0])]);
        assert_eq!(fixture.told(), []);
        File::options().append(true).open(root.join("log/audit")).unwrap().write_all(b"more").unwrap();
        assert_eq!(fixture.told(), [told("log/audit", 3 * CHUNK_BYTES as i64 + 4, &[3])]);
        write("log/audit", b"cut");
        assert_eq!(fixture.told(), [told("log/audit", 3, &[0])]);
        fs::remove_file(root.join("log/audit")).unwrap();
        fs::remove_file(root.join("pg_ident.conf")).unwrap();
        assert_eq!(fixture.told(), [told("log/audit", -1, &[])]);
    }

    #[test]
    fn a_deletion_of_the_directory_removes_no_file_from_the_branch() {
        let mut fixture = Fixture::new(KnownFiles::from([(b"key".to_vec(), KnownFile::of(0o600, b"key", true).unwrap())]));
        fixture.watch.look(Look::Routine);
        assert_eq!(fixture.watch.next_change(), None);
        fs::remove_dir(fixture.root.path().join("pg_xact")).unwrap();
        assert_eq!([fixture.told(), fixture.told()], [[], []]);
        assert!(fixture.watch.next_warning().unwrap().contains("pg_xact"));
        assert_eq!(fixture.watch.next_warning(), None);
    }

    #[test]
    fn a_file_that_stays_missing_is_removed_from_the_branch() {
        let mut fixture = Fixture::new(KnownFiles::from([(b"key".to_vec(), KnownFile::of(0o600, b"key", true).unwrap())]));
        fixture.watch.look(Look::Routine);
        *fixture.watch.files.get_mut(&b"key"[..]).unwrap().missing_since.as_mut().unwrap() -= MISSING_MIN;
        fixture.watch.look(Look::Routine);
        assert!(matches!(FileChange::decode(&fixture.watch.next_change().unwrap()).unwrap(), FileChange::Removed { .. }));
    }

    #[test]
    fn a_restarted_watch_repairs_the_files_that_the_previous_one_sent() {
        let old = KnownFile::of(0o644, b"old", true).unwrap();
        let note = KnownFiles::from(["back", "reverted", "same"].map(|path| (path.as_bytes().to_vec(), old.clone())));
        let mut fixture = Fixture::new(note.clone());
        let root = fixture.root.path().to_path_buf();
        let write = |path: &str, text: &str| {
            fs::write(root.join(path), text).unwrap();
            fs::set_permissions(root.join(path), std::os::unix::fs::PermissionsExt::from_mode(0o644)).unwrap();
        };
        write("same", "old");
        write("reverted", "new");
        write("removed", "new");
        assert_eq!(fixture.told().len(), 3);
        // So many logs came and went that the next look prunes the list.
        for number in 0..20_000 {
            fixture.watch.note_sent(format!("log/{number}").as_bytes());
        }
        assert_eq!(fixture.told(), []);

        write("back", "old");
        write("reverted", "old");
        fs::remove_file(root.join("removed")).unwrap();
        fixture.watch = Watch::of(Directory::open(&root).unwrap(), note).unwrap();
        assert_eq!(
            fixture.told(),
            [("back".into(), 3, vec![0]), ("removed".into(), -1, vec![]), ("reverted".into(), 3, vec![0])]
        );
        assert_eq!(fixture.told(), []);
    }

    #[test]
    fn a_file_that_is_being_written_waits_for_the_next_scan() {
        let mut fixture = Fixture::new(KnownFiles::new());
        fs::write(fixture.root.path().join("key"), "half").unwrap();
        fixture.watch.look(Look::Routine);
        assert_eq!(fixture.watch.next_change(), None);
        fs::write(fixture.root.path().join("key"), "half and half").unwrap();
        fixture.watch.look(Look::Routine);
        let message = fixture.watch.next_change().unwrap();
        assert!(message.ends_with(b"half and half"));
    }

    #[test]
    fn files_beyond_the_limits_are_named_once_and_stay_as_the_branch_has_them() {
        let large = KnownFile::of(0o644, b"as it was", true).unwrap();
        let mut fixture = Fixture::new(KnownFiles::from([(b"log/large".to_vec(), large)]));
        File::create(fixture.root.path().join("log/large")).unwrap().set_len(u64::from(FILE_BYTES_MAX) + 1).unwrap();
        fs::write(fixture.root.path().join("small"), "small").unwrap();
        assert_eq!(fixture.told(), [("small".to_string(), 5, vec![0])]);
        let warning = fixture.watch.next_warning().unwrap();
        assert!(warning.contains("log/large") && warning.contains("64 MB"), "{warning}");
        fixture.told();
        assert_eq!(fixture.watch.next_warning(), None);
    }
}
