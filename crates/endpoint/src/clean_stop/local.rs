//! This machine's copy of the files: hard links beside the data directories, and a note that describes them.
//!
//! Nothing in a data directory is flushed while its server runs. The stop flushes what it keeps, so that it survives a
//! boot of the machine. The next start durably removes the note before the server changes these files.

use super::sums::{self, Sums};
use super::{log_discarded, misfit};
use crate::basebackup::segments;
use crate::control;
use crate::error::{AtPath, Error, Result};
use crate::files::{self, Lasting};
use crate::forks::Forks;
use crate::log;
use crate::paths::{DataDir, Paths};
use crate::user::Owner;
use ironpage_layout::crc::crc32c;
use ironpage_layout::postgres::control::state;
use ironpage_layout::postgres::version::is_tablespace_directory;
use ironpage_layout::rel::{DEFAULT_TABLESPACE, PAGE_SIZE, SEGMENT_BLOCKS};
use ironpage_layout::{Lsn, Oid, RelTag, Term, TimelineId};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, File};
use std::io::Write;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, lchown};
use std::path::{Path, PathBuf};

const NOTE: &str = "flushed.json";
const FILES: &str = "files";
/// Where Postgres writes statistics at a shutdown, and reads and removes them at the next start (PGSTAT_STAT_PERMANENT_DIRECTORY,
/// pgstat.h). pg_stat_statements does the same.
pub const STATISTICS: &str = "pg_stat";
/// The file in which a stop keeps pg_control's `unloggedLSN`. It lies among the statistics, so that the bundle carries it.
const UNLOGGED_LSN: &str = "pg_stat/ironpage_unlogged_lsn";
/// Stops of earlier releases did not keep that counter. No run of a server has counted this far.
const UNLOGGED_LSN_GAP: u64 = 1 << 48;
/// The file in which the walproposer notes the end of the WAL that it has sent (compute-ext/shim/drain.c).
const WAL_END: &str = "ironpage.wal_end";
/// Number of files that are flushed at the same time. A file system combines such flushes.
const FLUSHERS: usize = 32;

/// Describes the files that a stop kept.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Note {
    #[serde(with = "crate::api::text")]
    pub timeline: TimelineId,
    /// Where the branch's WAL ended for this server.
    #[serde(with = "crate::api::text")]
    pub end: Lsn,
    /// The server's term; 0 in notes of earlier releases.
    #[serde(default)]
    pub term: u64,
    /// Whether the pageserver has confirmed its copy.
    #[serde(default)]
    pub is_sent: bool,
    /// Lengths of the files that free space maps describe. Postgres extends tables by several empty blocks at once and
    /// logs none of them (RelationAddExtraBlocks, hio.c), but the maps know these blocks.
    pub lengths: BTreeMap<PathBuf, u64>,
    /// The kept files. `None` in notes of earlier releases, and for a bundle, which has its own checksum.
    #[serde(default)]
    pub files: Option<Sums>,
}

/// A note as it is on the disk.
#[derive(Serialize, Deserialize)]
struct Stored {
    #[serde(flatten)]
    note: Note,
    /// `None` in notes of earlier releases.
    #[serde(default)]
    crc32c: Option<u32>,
}

impl Note {
    /// Reads the note, if there is one that fits a start of `timeline` at `start`. Logs why kept files do not fit.
    pub fn read(paths: &Paths, timeline: TimelineId, start: Lsn) -> Result<Option<Note>> {
        let path = paths.kept().join(NOTE);
        let stored = files::read_json::<Stored>(&path).map_err(|error| match error {
            Error::Damaged { why, .. } => sums::damaged(&path, &why),
            other => other,
        })?;
        if stored.as_ref().is_some_and(|stored| stored.crc32c != stored.note.checksum()) {
            return Err(sums::damaged(&path, "its checksum is wrong"));
        }
        let note = stored.map(|stored| stored.note);
        let why = match &note {
            Some(note) => misfit((note.timeline, note.end), (timeline, start)),
            None => paths.kept().exists().then(|| "the last stop or start was interrupted while it handled them".into()),
        };
        why.iter().for_each(|why| log_discarded("this machine's", why));
        Ok(note.filter(|_| why.is_none()))
    }

    pub fn write(&self, paths: &Paths) -> Result<()> {
        files::write_json(&paths.kept().join(NOTE), &Stored { note: self.clone(), crc32c: self.checksum() }, Lasting::Durable)
    }

    /// Fails if a kept file is missing or has changed. The files of an earlier release cannot be checked, and pass.
    pub fn verify(&self, paths: &Paths) -> Result<()> {
        self.files.as_ref().map_or(Ok(()), |sums| sums::verify(&files_dir(paths), sums))
    }

    fn checksum(&self) -> Option<u32> {
        let fields = (self.timeline.0, self.end.0, self.term, self.is_sent, &self.lengths, self.files.as_ref()?);
        serde_json::to_vec(&fields).ok().map(|bytes| crc32c(&bytes))
    }
}

/// Whether the endpoint's last stop has kept its files, and no start has taken them yet.
pub fn has_kept(paths: &Paths) -> bool {
    paths.kept().join(NOTE).exists()
}

/// Whether the endpoint's last clean stop has kept files that the pageserver has not got.
pub fn has_only_copy(paths: &Paths) -> bool {
    files::read_json::<Stored>(&paths.kept().join(NOTE)).is_ok_and(|stored| stored.is_some_and(|stored| !stored.note.is_sent))
}

/// The directory of the kept files, which is laid out like a data directory.
pub fn files_dir(paths: &Paths) -> PathBuf {
    paths.kept().join(FILES)
}

/// The kept files, relative to their directory `root`.
pub fn files_below(root: &Path) -> Vec<PathBuf> {
    let below = |directory: PathBuf| names(&root.join(&directory)).into_iter().map(move |name| directory.join(name));
    database_directories(root).into_iter().chain([STATISTICS.into()]).flat_map(below).collect()
}

/// Keeps the files of a server that just ended. Does nothing if it did not shut down cleanly.
pub fn keep(
    data_dir: &DataDir,
    paths: &Paths,
    timeline: TimelineId,
    term: Term,
    unready_at: Option<Lsn>,
) -> Result<Option<Note>> {
    let kept = paths.kept();
    files::remove_if_there(&kept)?;
    let control = control::read(data_dir)?;
    if control.state.get() != state::SHUTDOWNED {
        return Ok(None);
    }
    DirBuilder::new().mode(0o700).create(&kept).at("create directory", &kept)?;
    let forks = Forks::read(data_dir).unwrap_or_else(|error| {
        log::write(log::Level::Warn, &format!("the free space maps of tables that this server has not used are lost: {error}"));
        Forks::default()
    });
    let mut lengths = BTreeMap::new();
    for directory in database_directories(&data_dir.path) {
        keep_of_database(data_dir, &directory, &kept, &forks, &mut lengths)?;
    }
    for name in names(&data_dir.path.join(STATISTICS)) {
        link(&data_dir.path, &kept.join(FILES), &Path::new(STATISTICS).join(name), &data_dir.owner)?;
    }
    let counter = kept.join(FILES).join(UNLOGGED_LSN);
    let statistics = kept.join(FILES).join(STATISTICS);
    DirBuilder::new().recursive(true).mode(0o700).create(&statistics).at("create directory", &statistics)?;
    files::remove_if_there(&counter)?;
    data_dir.owner.create_file(&counter)?.write_all(&control.unlogged_lsn.to_bytes()).at("write", &counter)?;
    // No safekeeper gets the last checkpoint. An older extension notes no end, which then usually lies right before that record.
    // A postmaster that is stopped during its start launches no walproposer (bgworker_should_start_now, postmaster.c), so it sends no WAL.
    let end = noted_end(data_dir).or(unready_at).unwrap_or(Lsn(control.checkpoint.get()).to_record_end());
    let files = Some(sums::of_files(&kept.join(FILES))?);
    flush_all(&kept)?;
    let note = Note { timeline, end, term: term.0, is_sent: false, lengths, files };
    note.write(paths)?;
    files::sync_parent(&kept)?;
    Ok(Some(note))
}

/// Where the branch's WAL ends, if the walproposer has said so. The local WAL may go on with a checkpoint that was under way.
fn noted_end(data_dir: &DataDir) -> Option<Lsn> {
    let bytes = files::read_untrusted(&data_dir.path.join(WAL_END), 32).ok()?;
    std::str::from_utf8(&bytes).ok()?.strip_suffix('\n')?.parse().ok()
}

/// Makes the files and directories below `directory` durable.
fn flush_all(directory: &Path) -> Result<()> {
    let mut all = vec![directory.to_path_buf()];
    let mut next = 0;
    while let Some(path) = all.get(next).cloned() {
        next += 1;
        if fs::symlink_metadata(&path).at("look at", &path)?.is_dir() {
            all.extend(names(&path).into_iter().map(|name| path.join(name)));
        }
    }
    sums::in_parallel(&all, FLUSHERS, |path| File::open(path).and_then(|file| file.sync_all()).at("flush", path)).map(drop)
}

/// Directories with files of relations, relative to the data directory. `global` is left out, because shared relations
/// have no unlogged tables, and no maps that matter.
fn database_directories(root: &Path) -> Vec<PathBuf> {
    let below = |directory: PathBuf| names(&root.join(&directory)).into_iter().map(move |name| directory.join(name));
    let tablespaces = below("pg_tblspc".into()).flat_map(below);
    let tablespaces =
        tablespaces.filter(|path| path.file_name().and_then(|name| name.to_str()).is_some_and(is_tablespace_directory));
    std::iter::once(PathBuf::from("base")).chain(tablespaces).flat_map(below).collect()
}

/// Names in a directory; none if it cannot be read.
fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().into_string().ok()).collect()
}

/// `16384_fsm.1` as relation and fork; `None` if it is no relation's file.
fn relation_of(name: &str) -> Option<(&str, &str)> {
    let name = name.split('.').next().unwrap_or(name);
    let (relation, fork) = name.split_once('_').unwrap_or((name, ""));
    relation.bytes().all(|byte| byte.is_ascii_digit()).then_some((relation, fork))
}

/// The tablespace and the database of one of the [`database_directories`].
fn database_of(directory: &Path) -> Option<(Oid, Oid)> {
    match directory.to_str()?.split('/').collect::<Vec<_>>()[..] {
        ["base", database] => Some((DEFAULT_TABLESPACE, database.parse().ok()?)),
        ["pg_tblspc", tablespace, _, database] => Some((tablespace.parse().ok()?, database.parse().ok()?)),
        _ => None,
    }
}

/// The size of a logged relation at the start, by the name of its first file.
fn listed_blocks(forks: &Forks, database: Option<(Oid, Oid)>, relation: &str) -> Option<u32> {
    let (tablespace, database) = database?;
    forks.blocks(RelTag { tablespace, database, relation: relation.parse().ok()? })
}

fn keep_of_database(
    data_dir: &DataDir,
    directory: &Path,
    kept: &Path,
    forks: &Forks,
    lengths: &mut BTreeMap<PathBuf, u64>,
) -> Result<()> {
    let names = names(&data_dir.path.join(directory));
    let with_fork = |wanted: &str| -> BTreeSet<&str> {
        names
            .iter()
            .filter_map(|name| relation_of(name))
            .filter(|(_, fork)| *fork == wanted)
            .map(|(relation, _)| relation)
            .collect()
    };
    let (unlogged, mut mapped, used) = (with_fork("init"), with_fork("fsm"), with_fork(""));
    // A table that this server has not used has no file. It is as long as it was at the start.
    let database = database_of(directory);
    mapped.retain(|relation| {
        if used.contains(relation) {
            return true;
        }
        let Some(blocks) = listed_blocks(forks, database, relation) else { return false };
        // The last file says it all, and a forged size then costs no more than a true one.
        let name = |segment| if segment == 0 { relation.to_string() } else { format!("{relation}.{segment}") };
        lengths.extend(segments(blocks).next_back().map(|(segment, bytes)| (directory.join(name(segment)), bytes)));
        true
    });
    for name in &names {
        let Some((relation, fork)) = relation_of(name) else { continue };
        let path = directory.join(name);
        if fork == "fsm" && mapped.contains(relation) || unlogged.contains(relation) && fork != "init" {
            link(&data_dir.path, &kept.join(FILES), &path, &data_dir.owner)?;
        } else if fork.is_empty() && mapped.contains(relation) {
            let file = data_dir.path.join(&path);
            let file = fs::symlink_metadata(&file).at("look at", &file)?;
            lengths.extend(is_owned(&file, &data_dir.owner).then_some((path, file.len())));
        }
    }
    Ok(())
}

/// Gives the file at `path` below `from` a second name below `to`, but only if Postgres's user owns it: that user may
/// have put links there.
fn link(from: &Path, to: &Path, path: &Path, owner: &Owner) -> Result<()> {
    let (from, to) = (from.join(path), to.join(path));
    let parent = to.parent().unwrap_or(Path::new("/"));
    DirBuilder::new().recursive(true).mode(0o700).create(parent).at("create directory", parent)?;
    fs::hard_link(&from, &to).at("link", &from)?;
    let file = fs::symlink_metadata(&to).at("look at", &to)?;
    if is_owned(&file, owner) { Ok(()) } else { files::remove_if_there(&to) }
}

/// A directory on the way to the file may be a link to that of another endpoint.
fn is_owned(file: &fs::Metadata, owner: &Owner) -> bool {
    file.is_file() && owner.ids().is_none_or(|(user, _)| file.uid() == user)
}

/// Moves the kept files into a new data directory, or drops them if `note` is `None`. Afterwards nothing is kept any more,
/// because the server changes these files.
pub fn take_over(data_dir: &DataDir, paths: &Paths, note: Option<&Note>, forks: &mut Forks) -> Result<()> {
    remove_note(paths)?;
    let taken = note.map_or(Ok(()), |note| take(data_dir, &files_dir(paths), note, forks));
    files::remove_if_there(&paths.kept())?;
    taken
}

/// Durably removes the note. Without it, a crash of the machine cannot bring back files that have changed since.
pub fn remove_note(paths: &Paths) -> Result<()> {
    let path = paths.kept().join(NOTE);
    if !path.exists() {
        return Ok(());
    }
    files::remove_if_there(&path)?;
    files::sync_parent(&path)
}

fn take(data_dir: &DataDir, kept: &Path, note: &Note, forks: &mut Forks) -> Result<()> {
    give_to_owner(kept, &data_dir.owner)?;
    continue_unlogged_lsn(data_dir, kept)?;
    remove_empty_unlogged(data_dir, kept)?;
    // The maps must not name blocks that do not exist, so the lengths come first.
    for (rel, blocks) in note.lengths.iter().filter_map(|(path, length)| end_of(path, *length)) {
        forks.lengthen(rel, blocks);
    }
    for name in names(&kept.join(STATISTICS)) {
        let to = data_dir.path.join(STATISTICS).join(&name);
        fs::rename(kept.join(STATISTICS).join(name), &to).at("replace", &to)?;
    }
    database_directories(kept).iter().try_for_each(|directory| take_of_database(data_dir, kept, directory, forks))
}

/// The endpoint may have had another user at its stop, because a copy of a cluster chooses new users.
fn give_to_owner(kept: &Path, owner: &Owner) -> Result<()> {
    let Some((user, group)) = owner.ids() else { return Ok(()) };
    for path in files_below(kept).into_iter().map(|path| kept.join(path)) {
        if fs::symlink_metadata(&path).at("look at", &path)?.uid() != user {
            lchown(&path, Some(user), Some(group)).at("change the owner of", &path)?;
        }
    }
    Ok(())
}

/// Removes the empty unlogged relations of a new data directory. If one stood in for a file that the stop could not keep, an
/// empty index would give wrong results for a table with rows. Without the file, Postgres reports an error.
fn remove_empty_unlogged(data_dir: &DataDir, kept: &Path) -> Result<()> {
    for directory in database_directories(&data_dir.path) {
        for relation in names(&data_dir.path.join(&directory)).iter().filter_map(|name| name.strip_suffix("_init")) {
            let path = directory.join(relation);
            files::remove_if_there(&data_dir.path.join(&path))?;
            if !kept.join(&path).exists() {
                let text = format!(
                    "unlogged relation {} is lost, because one of its files was missing at the last stop. Queries that use it \
                     fail: REINDEX an index, TRUNCATE a table, or drop a sequence and create it again",
                    path.display()
                );
                log::write(log::Level::Warn, &text);
            }
        }
    }
    Ok(())
}

/// Unlogged GiST indexes order their page splits by a counter in pg_control (gistGetFakeLSN, gistutil.c), which no WAL has. If it
/// went back, scans would return rows twice, and inserts would never end.
fn continue_unlogged_lsn(data_dir: &DataDir, kept: &Path) -> Result<()> {
    let (path, mut control) = (kept.join(UNLOGGED_LSN), control::read(data_dir)?);
    let counter = files::read_untrusted(&path, size_of::<u64>() as u64).ok().and_then(|bytes| bytes.try_into().ok());
    let beyond = control.unlogged_lsn.get().saturating_add(UNLOGGED_LSN_GAP);
    control.unlogged_lsn.set(counter.map_or(beyond, u64::from_le_bytes));
    control::replace(data_dir, &control)?;
    files::remove_if_there(&path)
}

/// The relation of a main fork's file, and the number of blocks up to the end of that file. `None` for an empty file,
/// because a truncation leaves such files behind the relation's end (mdtruncate, md.c).
fn end_of(path: &Path, length: u64) -> Option<(RelTag, u32)> {
    let ((tablespace, database), name) = (database_of(path.parent()?)?, path.file_name()?.to_str()?);
    let (relation, segment) = name.split_once('.').unwrap_or((name, "0"));
    let blocks = u32::try_from(length / PAGE_SIZE as u64).ok().filter(|blocks| *blocks > 0)?;
    let end = segment.parse::<u32>().ok()?.checked_mul(SEGMENT_BLOCKS)?.checked_add(blocks)?;
    Some((RelTag { tablespace, database, relation: relation.parse().ok()? }, end))
}

/// Puts the kept directory in the place of the new one. Most tables have a free space map, while the new directory has
/// only a few files, so these are the ones that move.
fn take_of_database(data_dir: &DataDir, kept: &Path, directory: &Path, forks: &Forks) -> Result<()> {
    let (old, new, database) = (kept.join(directory), data_dir.path.join(directory), database_of(directory));
    if !new.is_dir() {
        return Ok(());
    }
    let list = |directory: &Path| -> Result<Vec<_>> {
        fs::read_dir(directory).and_then(|entries| entries.map(|entry| Ok(entry?.file_name())).collect()).at("list", directory)
    };
    let made = list(&new)?;
    let unlogged: BTreeSet<_> = made.iter().filter_map(|name| name.to_str()?.strip_suffix("_init")).collect();
    for name in list(&old)? {
        // Of a logged relation, only the free space map may stay.
        let is_known = name.to_str().and_then(relation_of).is_some_and(|(relation, fork)| {
            fork != "init" && unlogged.contains(relation) || fork == "fsm" && listed_blocks(forks, database, relation).is_some()
        });
        if !is_known {
            files::remove_if_there(&old.join(name))?;
        }
    }
    for name in &made {
        fs::hard_link(new.join(name), old.join(name)).at("link", &new.join(name))?;
    }
    data_dir.owner.give(&File::open(&old).at("open", &old)?, &old)?;
    let aside = old.with_extension("new");
    fs::rename(&new, &aside).at("move", &new)?;
    fs::rename(&old, &new).inspect_err(|_| drop(fs::rename(&aside, &new))).at("move", &old)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::Major;
    use ironpage_layout::postgres::control::ControlFile;
    use zerocopy::little_endian::{I32, U64};

    const BRANCH: TimelineId = TimelineId([1; 16]);
    const END: Lsn = Lsn(0x300_0100);
    /// A logged table. The branch has one block of it.
    const TABLE: RelTag = RelTag { tablespace: DEFAULT_TABLESPACE, database: 5, relation: 100 };

    struct Endpoint {
        paths: Paths,
        _temp: tempfile::TempDir,
    }

    impl Endpoint {
        fn new() -> Endpoint {
            let temp = tempfile::tempdir().unwrap();
            let dir = temp.path().join("endpoint");
            let none = PathBuf::new();
            Endpoint {
                paths: Paths { dir, log: none.clone(), state: none.clone(), lock: none, ..Paths::of_nobody() },
                _temp: temp,
            }
        }

        fn data_dir(&self, name: &str, files: &[(&str, &str)]) -> DataDir {
            let data_dir = DataDir { path: self.paths.dir.join(name), owner: Owner::of_postgres().unwrap() };
            data_dir.create().unwrap();
            fs::create_dir_all(data_dir.path.join("global")).unwrap();
            fs::write(data_dir.path.join("global/pg_control"), ControlFile::shut_down(Major::OLDEST).to_file()).unwrap();
            for (path, text) in files {
                let path = data_dir.path.join(path);
                fs::create_dir_all(path.parent().unwrap()).unwrap();
                std::io::Write::write_all(&mut data_dir.owner.create_file(&path).unwrap(), text.as_bytes()).unwrap();
            }
            data_dir
        }

        fn stop(&self, data_dir: &DataDir, how: i32) {
            let mut control = ControlFile::shut_down(Major::OLDEST);
            control.state = I32::new(how);
            control.checkpoint = U64::new(END.0);
            control.unlogged_lsn = U64::new(5000);
            fs::write(data_dir.path.join("global/pg_control"), control.to_file()).unwrap();
            keep(data_dir, &self.paths, BRANCH, Term(1), None).unwrap();
        }

        fn start(&self, data_dir: &DataDir, timeline: TimelineId, start: Lsn) -> bool {
            let note = Note::read(&self.paths, timeline, start).unwrap().filter(|note| note.verify(&self.paths).is_ok());
            let mut forks = Forks::new(vec![(TABLE, ironpage_layout::Fork::Main, 1)]);
            take_over(data_dir, &self.paths, note.as_ref(), &mut forks).unwrap();
            files::remove_if_there(&data_dir.path.join("ironpage.forks")).unwrap();
            forks.write(data_dir).unwrap();
            note.is_some()
        }
    }

    const OLD: [(&str, &str); 7] = [
        ("base/5/100", "a table"),
        ("base/5/100_fsm", "its map"),
        ("base/5/200", "rows of an unlogged table"),
        ("base/5/200_init", "init"),
        ("base/5/300_fsm", "map of a table that the branch does not have"),
        ("pg_stat/pgstat.stat", "counts"),
        ("base/5/t3_400", "temporary"),
    ];
    const NEW: [(&str, &str); 4] =
        [("base/5/PG_VERSION", "15"), ("base/5/200", "init"), ("base/5/200_init", "init"), ("pg_stat/none", "")];

    #[test]
    fn a_start_after_a_clean_stop_restores_the_files_that_are_not_in_wal() {
        let endpoint = Endpoint::new();
        let old = endpoint.data_dir("t1", &OLD);
        File::options().write(true).open(old.path.join("base/5/100")).unwrap().set_len(3 * PAGE_SIZE as u64).unwrap();
        endpoint.stop(&old, state::SHUTDOWNED);
        fs::remove_dir_all(&old.path).unwrap();
        fs::write(files_dir(&endpoint.paths).join("base/5/100"), "forged").unwrap();
        let new = endpoint.data_dir("t2", &NEW);
        assert!(endpoint.start(&new, BRANCH, END));
        let read = |path: &str| fs::read_to_string(new.path.join(path)).ok();
        assert_eq!(read("base/5/100"), None, "a logged table is never taken over");
        assert_eq!(read("base/5/PG_VERSION").as_deref(), Some("15"));
        assert_eq!(read("base/5/100_fsm").as_deref(), Some("its map"));
        assert_eq!(read("base/5/200").as_deref(), Some("rows of an unlogged table"));
        assert_eq!(read("pg_stat/pgstat.stat").as_deref(), Some("counts"));
        assert_eq!((read("base/5/300_fsm"), read("base/5/t3_400")), (None, None));
        assert_eq!(Forks::read(&new).unwrap().blocks(TABLE), Some(3));

        // The second server never uses the table, so the table has no file at the stop.
        endpoint.stop(&new, state::SHUTDOWNED);
        let third = endpoint.data_dir("t3", &NEW);
        assert!(endpoint.start(&third, BRANCH, END));
        assert_eq!(fs::read_to_string(third.path.join("base/5/100_fsm")).unwrap(), "its map");
        assert_eq!(Forks::read(&third).unwrap().blocks(TABLE), Some(3));
        assert!(!endpoint.start(&third, BRANCH, END), "once, because the server changes the files");
    }

    #[test]
    fn the_counter_of_unlogged_indexes_never_goes_back_even_after_a_stop_of_an_earlier_release() {
        for is_earlier in [false, true] {
            let endpoint = Endpoint::new();
            endpoint.stop(&endpoint.data_dir("t1", &OLD), state::SHUTDOWNED);
            if is_earlier {
                fs::remove_file(files_dir(&endpoint.paths).join(UNLOGGED_LSN)).unwrap();
                let note = serde_json::json!({ "timeline": BRANCH.to_string(), "end": END.to_string(), "lengths": {} });
                fs::write(endpoint.paths.kept().join(NOTE), note.to_string()).unwrap();
            }
            let new = endpoint.data_dir("t2", &NEW);
            assert!(endpoint.start(&new, BRANCH, END));
            let counter = control::read(&new).unwrap().unlogged_lsn.get();
            assert!(if is_earlier { counter >= UNLOGGED_LSN_GAP } else { counter == 5000 }, "{counter}");
            assert!(!new.path.join(UNLOGGED_LSN).exists());
            assert_eq!(fs::read_to_string(new.path.join("base/5/200")).unwrap(), "rows of an unlogged table");
        }
    }

    #[test]
    fn any_change_of_a_kept_file_or_of_their_note_is_noticed() {
        let endpoint = Endpoint::new();
        endpoint.stop(&endpoint.data_dir("t1", &OLD), state::SHUTDOWNED);
        let check = || Note::read(&endpoint.paths, BRANCH, END)?.map_or(Ok(()), |note| note.verify(&endpoint.paths));
        let root = files_dir(&endpoint.paths);
        assert_eq!(files_below(&root).len(), 4);
        for path in files_below(&root).into_iter().map(|path| root.join(path)) {
            let intact = fs::read(&path).unwrap();
            let flipped = [&[intact[0] ^ 1], &intact[1..]].concat();
            for damaged in [Some(flipped), Some(intact[..3].to_vec()), Some([&intact[..], &[0]].concat()), None] {
                damaged.map_or_else(|| fs::remove_file(&path), |bytes| fs::write(&path, bytes)).unwrap();
                assert!(check().unwrap_err().to_string().contains(path.to_str().unwrap()));
            }
            fs::write(&path, intact).unwrap();
        }
        fs::write(root.join("base/5/200.1"), "a further segment").unwrap();
        check().unwrap();
        assert!(!root.join("base/5/200.1").exists());

        let path = endpoint.paths.kept().join(NOTE);
        let intact = fs::read(&path).unwrap();
        let read = || Note::read(&endpoint.paths, BRANCH, END).map(|note| format!("{note:?}"));
        let right = read().unwrap();
        for at in 0..intact.len() {
            fs::write(&path, [&intact[..at], &[intact[at] ^ 1], &intact[at + 1..]].concat()).unwrap();
            assert!(read().ok().is_none_or(|note| note == right), "byte {at}");
        }
    }

    #[test]
    fn nothing_is_taken_over_after_a_crash_or_if_the_branch_went_on() {
        for (how, branch, start) in [
            (state::IN_PRODUCTION, BRANCH, END),
            (state::SHUTDOWNED, BRANCH, Lsn(END.0 + 8)),
            (state::SHUTDOWNED, TimelineId([2; 16]), END),
        ] {
            let endpoint = Endpoint::new();
            let old = endpoint.data_dir("t1", &OLD);
            endpoint.stop(&old, how);
            let new = endpoint.data_dir("t2", &NEW);
            assert!(!endpoint.start(&new, branch, start));
            assert_eq!(fs::read_to_string(new.path.join("base/5/200")).unwrap(), "init");
            assert!(!endpoint.paths.kept().exists());
        }
    }
}
