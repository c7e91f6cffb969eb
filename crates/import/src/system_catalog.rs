//! Reads system catalogs from the files of a data directory while no server runs on it.
//!
//! pg_class names the file of each catalog, except for a few catalogs whose files are in pg_filenode.map. Returns the rows that a
//! server would see (HeapTupleSatisfiesMVCC, heapam_visibility.c). The only transactions in progress are prepared ones. Their
//! rows count too, because they may still be committed.

use crate::data_dir::major_of;
use crate::error::Result;
use Column::{Name, Word};
use ironpage_endpoint::error::AtPath;
use ironpage_layout::key::{SLRU_PAGES_PER_SEGMENT, SlruKind};
use ironpage_layout::postgres::collation::Provider;
use ironpage_layout::rel::{DEFAULT_TABLESPACE, PAGE_SIZE};
use ironpage_layout::{Major, Oid};
use ironpage_pg_catalog::shared::{DatabaseColumns, PG_DATABASE};
use ironpage_pg_catalog::{Column, Row, Snapshot, Undecided, mapped_file, tuples};
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// Oids of catalogs (catalog/pg_*.h).
pub const PG_CLASS: Oid = 1259;
pub const PG_SEQUENCE: Oid = 2224;
pub const PG_INDEX: Oid = 2610;
pub const PG_NAMESPACE: Oid = 2615;
pub const PG_EXTENSION: Oid = 3079;
pub const PG_COLLATION: Oid = 3456;

/// pg_class (catalog/pg_class.h) up to reltablespace.
pub const CLASS: [Column; 9] = [Word, Name, Word, Word, Word, Word, Word, Word, Word];
const RELFILENODE: usize = 7;
const RELTABLESPACE: usize = 8;

/// A row of pg_database.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Database {
    pub oid: Oid,
    pub name: String,
    pub provider: Provider,
    pub collate: String,
    pub ctype: String,
    /// Version of the collation that the database's indexes were made with; `None` if the collation has no version.
    pub version: Option<String>,
}

pub struct SystemCatalog<'a> {
    data_dir: &'a Path,
    pub major: Major,
    prepared: BTreeSet<u32>,
}

impl SystemCatalog<'_> {
    pub fn of(data_dir: &Path) -> Result<SystemCatalog<'_>> {
        SystemCatalog::of_version(data_dir, major_of(data_dir)?)
    }

    /// For a directory that has no pg_control yet.
    pub fn of_version(data_dir: &Path, major: Major) -> Result<SystemCatalog<'_>> {
        Ok(SystemCatalog { data_dir, major, prepared: prepared(data_dir, major)? })
    }

    /// All databases, by name.
    pub fn databases(&self) -> Result<Vec<Database>> {
        let global = self.data_dir.join("global");
        let rows = self.rows(&global, mapped(&global, PG_DATABASE)?)?;
        let DatabaseColumns { all, collate, collation_version, .. } = DatabaseColumns::of(self.major);
        let database = |row: &Row| {
            Some(Database {
                oid: row.number(&all, 0)?,
                name: row.text(&all, 1)?,
                provider: Provider::of(row.field(&all, 4)?)?,
                collate: row.text(&all, collate)?,
                ctype: row.text(&all, collate + 1)?,
                version: row.text(&all, collation_version),
            })
        };
        let mut databases: Vec<_> = rows.iter().filter_map(database).collect();
        databases.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(databases)
    }

    /// The names of the databases whose catalogs cannot be found.
    pub fn databases_without_files(&self) -> Result<Vec<String>> {
        let mut names = Vec::new();
        for database in self.databases()? {
            names.extend(self.directory(database.oid)?.is_none().then_some(database.name));
        }
        Ok(names)
    }

    /// The visible rows of a catalog that each database has. Empty if the database's directory is missing, because a DROP
    /// DATABASE may have been interrupted.
    pub fn rows_of(&self, database: Oid, catalog: Oid) -> Result<Vec<Row>> {
        let Some(dir) = self.directory(database)? else { return Ok(Vec::new()) };
        // VACUUM FULL may have moved the catalog to another file.
        let classes = self.rows(&dir, mapped(&dir, PG_CLASS)?)?;
        if catalog == PG_CLASS {
            return Ok(classes);
        }
        let class = classes.iter().find(|row| row.number(&CLASS, 0) == Some(catalog));
        match class.and_then(|row| row.number(&CLASS, RELFILENODE)) {
            Some(file) => self.rows(&dir, file),
            None => Ok(Vec::new()),
        }
    }

    /// The relations of a database that pg_class names a file for, each with the path of that file.
    pub fn files_of(&self, database: Oid) -> Result<Vec<(Oid, PathBuf)>> {
        let Some(dir) = self.directory(database)? else { return Ok(Vec::new()) };
        let file = |row: &Row| {
            let file = row.number(&CLASS, RELFILENODE).filter(|file| *file != 0)?;
            let version = self.major.formats().tablespace_directory;
            let dir = match row.number(&CLASS, RELTABLESPACE)? {
                0 => dir.clone(),
                DEFAULT_TABLESPACE => self.data_dir.join(format!("base/{database}")),
                other => self.data_dir.join(format!("pg_tblspc/{other}/{version}/{database}")),
            };
            Some((row.number(&CLASS, 0)?, dir.join(file.to_string())))
        };
        Ok(self.rows(&dir, mapped(&dir, PG_CLASS)?)?.iter().filter_map(file).collect())
    }

    /// The directory with a database's catalogs, in whichever tablespace that is. Other tablespaces have only some of its tables.
    fn directory(&self, database: Oid) -> Result<Option<PathBuf>> {
        let mut parents = vec![self.data_dir.join("base")];
        let links = self.data_dir.join("pg_tblspc");
        for name in names(&links)? {
            parents.push(links.join(name).join(self.major.formats().tablespace_directory));
        }
        let mut dirs = parents.into_iter().map(|parent| parent.join(database.to_string()));
        Ok(dirs.find(|dir| dir.join("pg_filenode.map").is_file()))
    }

    /// The visible rows of a small relation. Reads only its first file, which has up to 1 GiB.
    fn rows(&self, dir: &Path, file: Oid) -> Result<Vec<Row>> {
        let path = dir.join(file.to_string());
        let bytes = fs::read(&path).at("read", &path)?;
        let (mut rows, mut snapshot) = (Vec::new(), Snapshot::with_rows_of(self.prepared.clone()));
        for tuple in bytes.as_chunks::<PAGE_SIZE>().0.iter().flat_map(|page| tuples(page)) {
            let is_seen = loop {
                match snapshot.sees(tuple) {
                    Ok(is_seen) => break is_seen,
                    Err(Undecided::NeedsPage(slru, page)) => snapshot.add_page(slru, page, &self.slru_page(slru, page)?),
                    Err(Undecided::TooMuchWork) => {
                        return Err(io::Error::other("its rows refer to too many transactions"))
                            .at("read", &path)
                            .map_err(Into::into);
                    }
                }
            };
            rows.extend(Row::of_tuple(tuple).filter(|_| is_seen));
        }
        Ok(rows)
    }

    /// Empty if the page does not exist.
    fn slru_page(&self, slru: SlruKind, page: u32) -> Result<Vec<u8>> {
        let path = self.data_dir.join(slru.directory()).join(format!("{:04X}", page / SLRU_PAGES_PER_SEGMENT));
        let segment = match fs::read(&path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read.at("read", &path)?,
        };
        Ok(segment.chunks(PAGE_SIZE).nth((page % SLRU_PAGES_PER_SEGMENT) as usize).unwrap_or_default().to_vec())
    }
}

/// The prepared transactions. Each has a file that is named after its number.
fn prepared(data_dir: &Path, major: Major) -> Result<BTreeSet<u32>> {
    Ok(names(&data_dir.join("pg_twophase"))?.iter().filter_map(|name| major.two_phase_xid(name)).collect())
}

/// Names of the files in a directory. Empty if there is none: a tar may lack empty directories.
fn names(dir: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.at("list", dir)?,
    };
    Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// The file of a catalog that pg_filenode.map names.
fn mapped(dir: &Path, oid: Oid) -> Result<Oid> {
    let path = dir.join("pg_filenode.map");
    Ok(mapped_file(&fs::read(&path).at("read", &path)?, oid))
}
