//! Reads system catalogs from the files of a data directory while no server runs on it.
//!
//! pg_class names the file of each catalog, except for a few catalogs whose files are in pg_filenode.map. Returns the rows that a
//! server would see (HeapTupleSatisfiesMVCC, heapam_visibility.c). The only transactions in progress are prepared ones. Their
//! rows count too, because they may still be committed.

mod row;

pub use row::{Column, Row};

use crate::error::{AtPath, Result};
use Column::{Byte, Name, Variable, Word};
use ironpage_layout::Oid;
use ironpage_layout::postgres::collation::Provider;
use ironpage_layout::rel::{PAGE_SIZE, TABLESPACE_VERSION_DIRECTORY};
use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

/// Oids of catalogs (catalog/pg_*.h).
pub const PG_CLASS: Oid = 1259;
pub const PG_DATABASE: Oid = 1262;
pub const PG_INDEX: Oid = 2610;
pub const PG_NAMESPACE: Oid = 2615;
pub const PG_EXTENSION: Oid = 3079;
pub const PG_COLLATION: Oid = 3456;

/// pg_class (catalog/pg_class.h) up to relfilenode.
const CLASS: [Column; 8] = [Word, Name, Word, Word, Word, Word, Word, Word];
const RELFILENODE: usize = 7;

/// pg_database (catalog/pg_database.h) up to datcollversion.
const DATABASE: [Column; 15] =
    [Word, Name, Word, Word, Byte, Byte, Byte, Word, Word, Word, Word, Variable, Variable, Variable, Variable];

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
    prepared: BTreeSet<u32>,
}

impl SystemCatalog<'_> {
    pub fn of(data_dir: &Path) -> Result<SystemCatalog<'_>> {
        Ok(SystemCatalog { data_dir, prepared: prepared(data_dir)? })
    }

    /// All databases, by name.
    pub fn databases(&self) -> Result<Vec<Database>> {
        let global = self.data_dir.join("global");
        let rows = self.rows(&global, mapped(&global, PG_DATABASE)?)?;
        let database = |row: &Row| {
            Some(Database {
                oid: row.number(&DATABASE, 0)?,
                name: row.text(&DATABASE, 1)?,
                provider: Provider::of(row.field(&DATABASE, 4)?)?,
                collate: row.text(&DATABASE, 11)?,
                ctype: row.text(&DATABASE, 12)?,
                version: row.text(&DATABASE, 14),
            })
        };
        let mut databases: Vec<_> = rows.iter().filter_map(database).collect();
        databases.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(databases)
    }

    /// The visible rows of a catalog that each database has. Empty if the database's directory is missing, because a DROP
    /// DATABASE may have been interrupted.
    pub fn rows_of(&self, database: Oid, catalog: Oid) -> Result<Vec<Row>> {
        let Some(dir) = self.directory(database)? else { return Ok(Vec::new()) };
        // VACUUM FULL may have moved the catalog to another file.
        let classes = self.rows(&dir, mapped(&dir, PG_CLASS)?)?;
        let class = classes.iter().find(|row| row.number(&CLASS, 0) == Some(catalog));
        match class.and_then(|row| row.number(&CLASS, RELFILENODE)) {
            Some(file) => self.rows(&dir, file),
            None => Ok(Vec::new()),
        }
    }

    /// The directory with a database's catalogs, in whichever tablespace that is. Other tablespaces have only some of its tables.
    fn directory(&self, database: Oid) -> Result<Option<PathBuf>> {
        let mut parents = vec![self.data_dir.join("base")];
        let links = self.data_dir.join("pg_tblspc");
        for name in names(&links)? {
            parents.push(links.join(name).join(TABLESPACE_VERSION_DIRECTORY));
        }
        let mut dirs = parents.into_iter().map(|parent| parent.join(database.to_string()));
        Ok(dirs.find(|dir| dir.join("pg_filenode.map").is_file()))
    }

    /// The visible rows of a small relation. Reads only its first file, which has up to 1 GiB.
    fn rows(&self, dir: &Path, file: Oid) -> Result<Vec<Row>> {
        let path = dir.join(file.to_string());
        let bytes = fs::read(&path).at("read", &path)?;
        let mut rows = Vec::new();
        for page in bytes.chunks_exact(PAGE_SIZE) {
            for tuple in tuples(page) {
                if self.is_visible(tuple)? {
                    rows.extend(Row::of_tuple(tuple));
                }
            }
        }
        Ok(rows)
    }

    fn is_visible(&self, tuple: &[u8]) -> Result<bool> {
        // t_xmin, t_xmax and t_infomask of HeapTupleHeaderData, and its bits (access/htup_details.h).
        const XMAX_LOCK_ONLY: u16 = 0x0080;
        const XMIN_COMMITTED: u16 = 0x0100;
        const XMIN_INVALID: u16 = 0x0200;
        const XMAX_COMMITTED: u16 = 0x0400;
        const XMAX_INVALID: u16 = 0x0800;
        const XMAX_IS_MULTI: u16 = 0x1000;
        let (Some(xmin), Some(xmax), Some(mask)) = (number(tuple, 0), number(tuple, 4), half(tuple, 20)) else {
            return Ok(false);
        };
        let inserted = match mask & (XMIN_COMMITTED | XMIN_INVALID) {
            // Both bits together say that the row is frozen.
            XMIN_COMMITTED | 0x0300 => true,
            XMIN_INVALID => false,
            _ => self.prepared.contains(&xmin) || self.committed(xmin)?,
        };
        // XMAX_IS_MULTI counts as a mere lock. Catalogs are not updated in a way that sets it, and a warning too many does no
        // harm.
        let only_locked = mask & (XMAX_INVALID | XMAX_LOCK_ONLY | XMAX_IS_MULTI) != 0;
        let deleted = !only_locked && (mask & XMAX_COMMITTED != 0 || self.committed(xmax)?);
        Ok(inserted && !deleted)
    }

    /// Whether a transaction was committed. pg_xact has two bits for each (clog.c); 1 means committed. Transactions below 3 made
    /// the first catalogs.
    fn committed(&self, xid: u32) -> Result<bool> {
        const PER_PAGE: u32 = PAGE_SIZE as u32 * 4;
        const PER_SEGMENT: u32 = PER_PAGE * 32;
        if xid < 3 {
            return Ok(xid != 0);
        }
        let path = self.data_dir.join("pg_xact").join(format!("{:04X}", xid / PER_SEGMENT));
        let bytes = match fs::read(&path) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(false),
            read => read.at("read", &path)?,
        };
        let byte = bytes.get((xid % PER_SEGMENT / 4) as usize).copied().unwrap_or(0);
        Ok(byte >> (xid % 4 * 2) & 3 == 1)
    }
}

/// The prepared transactions. Each has a file that is named after its number.
fn prepared(data_dir: &Path) -> Result<BTreeSet<u32>> {
    Ok(names(&data_dir.join("pg_twophase"))?.iter().filter_map(|name| u32::from_str_radix(name, 16).ok()).collect())
}

/// Names of the files in a directory. Empty if there is none: a tar may lack empty directories.
fn names(dir: &Path) -> Result<Vec<String>> {
    let entries = match fs::read_dir(dir) {
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => return Ok(Vec::new()),
        listed => listed.at("list", dir)?,
    };
    Ok(entries.flatten().filter_map(|entry| entry.file_name().into_string().ok()).collect())
}

/// The file of a mapped relation. The map has a magic number, a count, and that many pairs of oid and file (RelMapFile,
/// relmapper.c). A relation that is not in the map has its own oid as its file.
fn mapped(dir: &Path, oid: Oid) -> Result<Oid> {
    let path = dir.join("pg_filenode.map");
    let map = fs::read(&path).at("read", &path)?;
    let count = number(&map, 4).unwrap_or(0) as usize;
    let pairs = map.get(8..).unwrap_or_default().chunks_exact(8).take(count);
    Ok(pairs.filter(|pair| number(pair, 0) == Some(oid)).find_map(|pair| number(pair, 4)).unwrap_or(oid))
}

/// The tuples of a heap page. After the page's header, up to pd_lower, there is a line pointer of four bytes for each: 15 bits of
/// offset, 2 bits of state (1: used) and 15 bits of length (storage/itemid.h).
fn tuples(page: &[u8]) -> Vec<&[u8]> {
    let lower = half(page, 12).map_or(0, usize::from);
    let lines = page.get(24..lower).unwrap_or_default().chunks_exact(4).filter_map(|line| number(line, 0));
    lines
        .filter(|line| line >> 15 & 3 == 1)
        .filter_map(|line| {
            let (offset, length) = ((line & 0x7FFF) as usize, (line >> 17) as usize);
            page.get(offset..offset + length)
        })
        .collect()
}

fn number(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

fn half(bytes: &[u8], at: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page with one tuple, which has this header and row.
    fn page(xmin: u32, xmax: u32, mask: u16, row: &[u8]) -> Vec<u8> {
        let mut page = vec![0; PAGE_SIZE];
        let (offset, length) = (PAGE_SIZE - 24 - row.len(), 24 + row.len());
        page[12..14].copy_from_slice(&32u16.to_le_bytes());
        page[24..28].copy_from_slice(&(offset as u32 | 1 << 15 | (length as u32) << 17).to_le_bytes());
        // The line pointer of a tuple that is gone.
        page[28..32].copy_from_slice(&(offset as u32 | 3 << 15).to_le_bytes());
        page[offset..offset + 4].copy_from_slice(&xmin.to_le_bytes());
        page[offset + 4..offset + 8].copy_from_slice(&xmax.to_le_bytes());
        page[offset + 20..offset + 22].copy_from_slice(&mask.to_le_bytes());
        page[offset + 22] = 24;
        page[offset + 24..].copy_from_slice(row);
        page
    }

    #[test]
    fn rows_are_seen_as_a_server_sees_them() {
        let dir = std::env::temp_dir().join(format!("ironpage-catalog-rows-{}", std::process::id()));
        fs::create_dir_all(dir.join("pg_xact")).unwrap();
        // 1000 committed, 1001 aborted, 1002 neither.
        let mut clog = vec![0; PAGE_SIZE];
        clog[250] = 1 | 2 << 2;
        fs::write(dir.join("pg_xact/0000"), clog).unwrap();
        let catalog = SystemCatalog { data_dir: &dir, prepared: BTreeSet::from([1003]) };
        let cases = [
            (1000, 0, 0x0800, true),
            (1001, 0, 0x0800, false),
            (1002, 0, 0x0800, false),
            (1003, 0, 0x0800, true),
            (1002, 0, 0x0900, true),
            (1000, 0, 0x0A00, false),
            (1001, 0, 0x0B00, true),
            (1000, 1000, 0, false),
            (1000, 1001, 0, true),
            (1000, 1003, 0, true),
            (1000, 1000, 0x0080, true),
            (1000, 1002, 0x0400, false),
            (1, 0, 0x0800, true),
            (9_000_000, 0, 0x0800, false),
        ];
        for (xmin, xmax, mask, seen) in cases {
            fs::write(dir.join("7"), page(xmin, xmax, mask, b"row")).unwrap();
            assert_eq!(catalog.rows(&dir, 7).unwrap().len(), usize::from(seen), "{xmin} {xmax} {mask:x}");
        }
        // Reading a page must not panic, whatever is in it.
        for byte in [0xFF, 0x80, 0x7F, 1] {
            fs::write(dir.join("7"), vec![byte; PAGE_SIZE]).unwrap();
            let _ = catalog.rows(&dir, 7).unwrap();
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
