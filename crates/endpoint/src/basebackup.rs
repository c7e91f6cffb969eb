//! A base backup from the pageserver, written as the files of a data directory.

use crate::error::{AtPath, Error, Result};
use crate::forks::Forks;
use crate::paths::DataDir;
use crate::slots::SlotFiles;
use crate::user::Owner;
use ironpage_layout::file::known::{KnownFile, KnownFiles, chunk_sum};
use ironpage_layout::file::{CHUNK_BYTES, FileHead, FilePath, slots};
use ironpage_layout::key::SLRU_PAGES_PER_SEGMENT;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::replication_origin::{self, Progress};
use ironpage_layout::rel::{DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, PAGE_SIZE, SEGMENT_BLOCKS};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::basebackup::{ALL_PAGES, BaseBackup, BaseBackupEnd, Item, LATEST};
use ironpage_layout::wire::hello::Role;
use ironpage_layout::{BlockNumber, Fork, Lsn, Major, Oid, RelTag, Term};
use ironpage_storage_client::{Client, Identity, Peer};
use std::collections::{BTreeSet, HashSet};
use std::ffi::OsStr;
use std::fs::{File, Permissions};
use std::io::{self, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;
use zerocopy::little_endian::{U32, U64};

/// How long the pageserver may wait for WAL before it says that it lags.
const WAIT_MS_MAX: u32 = 2000;
/// Longest silence between two frames.
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// What a base backup contains besides the files that are written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Received {
    /// pg_control as the pageserver keeps it.
    pub control: Vec<u8>,
    pub lsn: Lsn,
    /// Start of the record that ends at the backup's LSN.
    pub prev_record_lsn: Lsn,
    /// Replication origins. A server with room for fewer does not start (StartupReplicationOrigin, origin.c).
    pub origins: usize,
    /// The ids of prepared transactions. A server with room for fewer does not start (MarkAsPreparing, twophase.c).
    pub prepared: Vec<u32>,
    /// The files that belong to the branch.
    pub files: KnownFiles,
    /// These are not written, and are not among `files`.
    pub(crate) slots: SlotFiles,
    /// The forks that got no files. The caller writes this list into the data directory.
    pub(crate) forks: Forks,
}

/// Replication origins an endpoint can follow.
pub const ORIGINS_MAX: usize = 64;

/// Fetches the state at `lsn` into `data_dir`. From here on the pageserver refuses reads of lower terms.
pub fn fetch(peer: &Peer, identity: Identity, term: Term, lsn: Lsn, data_dir: &DataDir) -> Result<Received> {
    let received = receive(peer, identity, term, lsn, 0, data_dir)?;
    if received.origins > ORIGINS_MAX {
        return Err(Error::Endpoint(format!(
            "the branch follows {} replication origins, and an endpoint can follow at most {ORIGINS_MAX}: drop some on the \
             original",
            received.origins
        )));
    }
    Ok(received)
}

/// Fetches the newest state, which is at `least` or later. This needs no term, and fences nobody.
pub(crate) fn fetch_latest(peer: &Peer, identity: Identity, least: Lsn, data_dir: &DataDir) -> Result<Received> {
    receive(peer, identity, Term(0), least, LATEST, data_dir)
}

/// Fetches a state with the pages of all relations, for a directory that needs no pageserver. If `data_dir` already
/// has links for tablespaces, it follows them.
pub fn fetch_all_pages(peer: &Peer, identity: Identity, lsn: Lsn, data_dir: &DataDir) -> Result<Received> {
    receive(peer, identity, Term(0), lsn, ALL_PAGES, data_dir)
}

fn receive(peer: &Peer, identity: Identity, term: Term, lsn: Lsn, flags: u32, data_dir: &DataDir) -> Result<Received> {
    let mut client = Client::connect(peer, Role::Admin, identity, SILENCE_MAX)?;
    let request = BaseBackup { lsn: U64::new(lsn.0), wait_ms_max: U32::new(WAIT_MS_MAX), flags: U32::new(flags) };
    client.send(Kind::BaseBackup, 1, term, |out| request.encode(out))?;
    let mut files = Files::new(&data_dir.path, &data_dir.owner, Major::supporting(identity.postgres_version)?);
    let (mut control, mut items) = (None, 0u64);
    loop {
        let (header, payload) = client.receive()?;
        match header.kind {
            Kind::BaseBackupItem => {
                items += 1;
                match Item::decode(&payload).map_err(|error| peer.wire(error))? {
                    Item::Control(bytes) => {
                        files.next_xid = Some(ControlFile::read(bytes)?.checkpoint_copy.next_xid.get());
                        control = Some(bytes.to_vec());
                    }
                    item => files.write(&item)?,
                }
            }
            Kind::BaseBackupEnd => {
                let end = BaseBackupEnd::decode(&payload).map_err(|error| peer.wire(error))?;
                let broken = |why: String| Error::Endpoint(format!("the base backup from {} is incomplete: {why}", peer.name));
                let lsn = if flags == LATEST { lsn.max(Lsn(end.lsn.get())) } else { lsn };
                if end.items.get() != items || end.lsn.get() != lsn.0 {
                    let sent = (end.items.get(), Lsn(end.lsn.get()));
                    return Err(broken(format!(
                        "{items} items at {lsn} were received, and its end says {} at {}",
                        sent.0, sent.1
                    )));
                }
                let (origins, prepared, of_branch) =
                    (files.origins.len(), files.prepared.clone(), std::mem::take(&mut files.of_branch));
                let slots = std::mem::take(&mut files.slots);
                let forks = files.finish(flags)?;
                let control = control.ok_or_else(|| broken("it has no pg_control".into()))?;
                let prev_record_lsn = Lsn(end.prev_record_lsn.get());
                return Ok(Received { control, lsn, prev_record_lsn, origins, prepared, files: of_branch, slots, forks });
            }
            other => return Err(client.unexpected(other, "BaseBackupItem").into()),
        }
    }
}

/// Writes the items of a base backup as files of a data directory.
struct Files<'a> {
    root: &'a Path,
    owner: &'a Owner,
    major: Major,
    /// From pg_control, which is the first item.
    next_xid: Option<u64>,
    directories: BTreeSet<PathBuf>,
    /// Files to which pages were written. One of them stays open, because the next page nearly always belongs to it as well.
    paged: HashSet<PathBuf>,
    open: Option<(PathBuf, File)>,
    /// Unlogged relations: their main forks start as copies of their init forks.
    unlogged: BTreeSet<(Oid, Oid, Oid)>,
    origins: Vec<Progress>,
    prepared: Vec<u32>,
    /// Files that belong to the branch.
    of_branch: KnownFiles,
    slots: SlotFiles,
    /// Sizes of forks. They are applied at the end, when it is known which relations are unlogged.
    sizes: Vec<(RelTag, Fork, u32)>,
}

impl<'a> Files<'a> {
    fn new(root: &'a Path, owner: &'a Owner, major: Major) -> Files<'a> {
        let (directories, paged, unlogged) = (BTreeSet::new(), HashSet::new(), BTreeSet::new());
        Files {
            root,
            owner,
            major,
            next_xid: None,
            directories,
            paged,
            open: None,
            unlogged,
            origins: Vec::new(),
            prepared: Vec::new(),
            of_branch: KnownFiles::new(),
            slots: SlotFiles::new(),
            sizes: Vec::new(),
        }
    }

    fn write(&mut self, item: &Item<'_>) -> Result<()> {
        match *item {
            Item::Control(_) => Ok(()),
            Item::Tablespace(oid) => self.directory(&tablespace_directory(self.major, oid)).map(drop),
            Item::Database { tablespace, database, version } => {
                let directory = self.directory(&database_directory(self.major, tablespace, database))?;
                self.file(&directory.join("PG_VERSION"), version)
            }
            Item::RelMap { tablespace, database, map } => {
                let directory = self.directory(&database_directory(self.major, tablespace, database))?;
                self.file(&directory.join("pg_filenode.map"), map)
            }
            // Free space maps start empty. WAL only has outdated ones, which Postgres would trust.
            Item::RelSize { fork: Fork::Fsm, .. } => Ok(()),
            Item::RelSize { rel, fork, blocks } => {
                if fork == Fork::Init {
                    self.unlogged.insert((rel.tablespace, rel.database, rel.relation));
                }
                self.sizes.push((rel, fork, blocks));
                Ok(())
            }
            // Unlogged relations start empty. They are known by now, because sizes come before pages, also those of init forks.
            Item::RelPages { rel, fork, .. } if fork != Fork::Init && self.is_unlogged(rel) => Ok(()),
            Item::RelPages { rel, fork, block, pages } => {
                for (index, page) in pages.as_chunks::<PAGE_SIZE>().0.iter().enumerate() {
                    let block = block.0.checked_add(index as u32).map(BlockNumber).ok_or_else(|| too_large(rel))?;
                    // Leave out pages of zeros, so that files stay sparse.
                    if *page != [0; PAGE_SIZE] {
                        let path = self.relation_path(rel, fork, block.0 / SEGMENT_BLOCKS)?;
                        self.page(path, block.0 % SEGMENT_BLOCKS, page)?;
                    }
                }
                Ok(())
            }
            Item::SlruPages { slru, page, pages } => {
                for (index, bytes) in pages.as_chunks::<PAGE_SIZE>().0.iter().enumerate() {
                    let page = page.wrapping_add(index as u32);
                    let segment = format!("{:04X}", page / SLRU_PAGES_PER_SEGMENT);
                    let path = self.root.join(slru.directory()).join(segment);
                    self.page(path, page % SLRU_PAGES_PER_SEGMENT, bytes)?;
                }
                Ok(())
            }
            Item::TwoPhase { xid, state } => {
                self.prepared.push(xid);
                // The file ends with the CRC-32C of what is before it (EndPrepare and RecreateTwoPhaseFile, twophase.c).
                let crc = ironpage_layout::crc::crc32c(state).to_le_bytes();
                let next_xid =
                    self.next_xid.ok_or_else(|| Error::Endpoint("the base backup does not begin with pg_control".into()))?;
                self.file(&self.root.join("pg_twophase").join(self.major.two_phase_file(xid, next_xid)), &[state, &crc].concat())
            }
            Item::ReplicationOrigin(progress) => {
                self.origins.push(progress);
                Ok(())
            }
            Item::File { path, bytes, .. } if slots::parse(path.as_bytes()).is_some() => {
                self.slots.entry(path.as_bytes().to_vec()).or_default().extend_from_slice(bytes);
                Ok(())
            }
            Item::File { path, head, first, bytes } => self.part_of_file(path, head, first, bytes),
        }
    }

    /// Writes the next part of a file that belongs to the branch.
    fn part_of_file(&mut self, path: FilePath<'_>, head: FileHead, first: u32, bytes: &[u8]) -> Result<()> {
        let relative = Path::new(OsStr::from_bytes(path.as_bytes()));
        let directory = self.directory(relative.parent().unwrap_or(Path::new("")))?;
        let at = directory.join(relative.file_name().unwrap_or_default());
        let mut file = match first {
            0 => self.owner.create_file(&at)?,
            _ => File::options().append(true).open(&at).at("open", &at)?,
        };
        file.write_all(bytes).at("write", &at)?;
        let new = || KnownFile { head, sums: Vec::new(), is_stored: true };
        let known = self.of_branch.entry(path.as_bytes().to_vec()).or_insert_with(new);
        known.sums.extend(bytes.chunks(CHUNK_BYTES).map(chunk_sum));
        // Set the mode last, because it may forbid writing.
        let is_whole = known.sums.len() == head.chunks() as usize;
        let mode = Permissions::from_mode(head.mode());
        if is_whole { file.set_permissions(mode).at("change the mode of", &at) } else { Ok(()) }
    }

    /// Gives the relations' files their sizes. Unlogged relations begin as they do after a crash. Logged relations only
    /// get files if their pages came too; otherwise their forks are returned.
    fn finish(mut self, flags: u32) -> Result<Forks> {
        if !self.origins.is_empty() {
            self.file(&self.root.join(replication_origin::CHECKPOINT), &replication_origin::encode(&self.origins))?;
        }
        let (mut listed, mut directories) = (Vec::new(), BTreeSet::new());
        for (rel, fork, blocks) in std::mem::take(&mut self.sizes) {
            if fork == Fork::Init {
                self.set_size(rel, fork, blocks)?;
                self.copy_init(rel, blocks)?;
            } else if self.is_unlogged(rel) {
                continue;
            } else if flags & ALL_PAGES != 0 {
                self.set_size(rel, fork, blocks)?;
            } else {
                directories.insert((rel.tablespace, rel.database));
                listed.push((rel, fork, blocks));
            }
        }
        for (tablespace, database) in directories {
            self.directory(&database_directory(self.major, tablespace, database))?;
        }
        Ok(Forks::new(listed))
    }

    fn set_size(&mut self, rel: RelTag, fork: Fork, blocks: u32) -> Result<()> {
        for (segment, bytes) in segments(blocks) {
            let path = self.relation_path(rel, fork, segment)?;
            let file = match self.paged.contains(&path) {
                true => File::options().write(true).open(&path).at("open", &path)?,
                false => self.owner.create_file(&path)?,
            };
            file.set_len(bytes).at("set the size of", &path)?;
        }
        Ok(())
    }

    /// Does what crash recovery would do (ResetUnloggedRelations, reinit.c). Postgres skips it, because the data
    /// directory looks cleanly shut down.
    fn copy_init(&mut self, rel: RelTag, blocks: u32) -> Result<()> {
        for (segment, _) in segments(blocks) {
            let from = self.relation_path(rel, Fork::Init, segment)?;
            let to = self.relation_path(rel, Fork::Main, segment)?;
            let mut source = File::open(&from).at("open", &from)?;
            let mut target = self.owner.create_file(&to)?;
            io::copy(&mut source, &mut target).at("copy an init fork to", &to)?;
        }
        Ok(())
    }

    fn page(&mut self, path: PathBuf, index: u32, page: &[u8]) -> Result<()> {
        let file = match self.open.take() {
            Some((open, file)) if open == path => file,
            _ if self.paged.contains(&path) => File::options().write(true).open(&path).at("open", &path)?,
            _ => {
                self.paged.insert(path.clone());
                self.owner.create_file(&path)?
            }
        };
        file.write_all_at(page, u64::from(index) * PAGE_SIZE as u64).at("write", &path)?;
        self.open = Some((path, file));
        Ok(())
    }

    fn is_unlogged(&self, rel: RelTag) -> bool {
        self.unlogged.contains(&(rel.tablespace, rel.database, rel.relation))
    }

    fn file(&self, path: &Path, bytes: &[u8]) -> Result<()> {
        self.owner.create_file(path)?.write_all(bytes).at("write", path)
    }

    /// Returns the directory `relative` below the root, and creates it with its parents if need be.
    fn directory(&mut self, relative: &Path) -> Result<PathBuf> {
        let mut path = self.root.to_path_buf();
        for part in relative.components() {
            path.push(part);
            if !self.directories.contains(&path) {
                self.owner.create_dir(&path)?;
                self.directories.insert(path.clone());
            }
        }
        Ok(path)
    }

    fn relation_path(&mut self, rel: RelTag, fork: Fork, segment: u32) -> Result<PathBuf> {
        let directory = self.directory(&database_directory(self.major, rel.tablespace, rel.database))?;
        let name = format!("{}{}", rel.relation, fork.suffix());
        Ok(directory.join(if segment == 0 { name } else { format!("{name}.{segment}") }))
    }
}

/// The numbers of a fork's files, and their lengths in bytes. An empty fork has one file.
pub(crate) fn segments(blocks: u32) -> impl DoubleEndedIterator<Item = (u32, u64)> {
    let bytes = move |segment: u32| u64::from((blocks - segment * SEGMENT_BLOCKS).min(SEGMENT_BLOCKS)) * PAGE_SIZE as u64;
    (0..blocks.div_ceil(SEGMENT_BLOCKS).max(1)).map(move |segment| (segment, bytes(segment)))
}

fn too_large(rel: RelTag) -> Error {
    Error::Endpoint(format!("the base backup has pages of relation {rel} beyond the largest block number"))
}

fn tablespace_directory(major: Major, oid: Oid) -> PathBuf {
    match oid {
        GLOBAL_TABLESPACE => "global".into(),
        DEFAULT_TABLESPACE => "base".into(),
        oid => Path::new("pg_tblspc").join(oid.to_string()).join(major.formats().tablespace_directory),
    }
}

/// GetDatabasePath (common/relpath.c), but a tablespace is always a directory inside the endpoint.
fn database_directory(major: Major, tablespace: Oid, database: Oid) -> PathBuf {
    match tablespace {
        GLOBAL_TABLESPACE => "global".into(),
        _ => tablespace_directory(major, tablespace).join(database.to_string()),
    }
}

/// Directories that the initdb of every version makes (initdb.c, `subdirs`), and archive_status.
pub const DIRECTORIES: [&str; 22] = [
    "base",
    "global",
    "pg_commit_ts",
    "pg_dynshmem",
    "pg_logical",
    "pg_logical/mappings",
    "pg_logical/snapshots",
    "pg_multixact",
    "pg_multixact/members",
    "pg_multixact/offsets",
    "pg_notify",
    "pg_replslot",
    "pg_serial",
    "pg_snapshots",
    "pg_stat",
    "pg_stat_tmp",
    "pg_subtrans",
    "pg_tblspc",
    "pg_twophase",
    "pg_wal",
    "pg_wal/archive_status",
    "pg_xact",
];

/// Makes the directories and the version file in an empty data directory.
pub fn create_tree(data_dir: &DataDir, major: Major) -> Result<()> {
    let (root, owner) = (&data_dir.path, &data_dir.owner);
    for directory in DIRECTORIES.iter().chain(major.formats().more_directories) {
        owner.create_dir(&root.join(directory))?;
    }
    let version = root.join("PG_VERSION");
    owner.create_file(&version)?.write_all(major.formats().version_file.as_bytes()).at("write", &version)
}
