//! The rows of the two catalogs that name a database's relations: pg_class and pg_namespace.

use crate::Column::{Byte, Name, Word};
use crate::Row;
use ironpage_layout::{Major, Oid};

pub const PG_CLASS: Oid = 1259;
pub const PG_NAMESPACE: Oid = 2615;

/// The values of relkind whose relations have files (RELKIND_HAS_STORAGE, catalog/pg_class.h).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RelationKind {
    Table,
    Index,
    Sequence,
    Toast,
    MaterializedView,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Relation {
    pub oid: Oid,
    pub name: String,
    pub schema: Oid,
    pub kind: RelationKind,
    /// `None` if a relation map names the file.
    pub file: Option<Oid>,
    /// `None` for the database's default.
    pub tablespace: Option<Oid>,
    pub toast_table: Option<Oid>,
}

impl Relation {
    /// Reads a row of pg_class. `None` if the row is damaged, or the relation is temporary or has no files.
    pub fn of(major: Major, row: &Row) -> Option<Relation> {
        // Version 18 has added relallfrozen before reltoastrelid.
        let toast = match major {
            Major::V15 | Major::V16 | Major::V17 => 12,
            Major::V18 => 13,
        };
        let mut columns = vec![Word, Name];
        columns.resize(toast + 1, Word);
        // relhasindex, relisshared, relpersistence and relkind.
        columns.extend([Byte; 4]);
        let kind = match (row.field(&columns, toast + 3)?, row.field(&columns, toast + 4)?) {
            (b"t", _) => return None,
            (_, b"r") => RelationKind::Table,
            (_, b"i") => RelationKind::Index,
            (_, b"S") => RelationKind::Sequence,
            (_, b"t") => RelationKind::Toast,
            (_, b"m") => RelationKind::MaterializedView,
            _ => return None,
        };
        let oid = |index| row.number(&columns, index).filter(|oid| *oid != 0);
        Some(Relation {
            oid: oid(0)?,
            name: row.text(&columns, 1)?,
            schema: oid(2)?,
            kind,
            file: oid(7),
            tablespace: oid(8),
            toast_table: oid(toast),
        })
    }
}

/// The oid and the name in a row of pg_namespace.
pub fn schema(row: &Row) -> Option<(Oid, String)> {
    row.number(&[Word], 0).zip(row.text(&[Word, Name], 1))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shared::Database;

    /// A row with oid 9 and name 'a'. The offsets are those of Postgres's FormData structs.
    fn row(bytes: &[(usize, u8)]) -> Row {
        let mut tuple = vec![0; 24 + 140];
        (tuple[18], tuple[22], tuple[24], tuple[28]) = (33, 24, 9, b'a');
        bytes.iter().for_each(|(offset, byte)| tuple[24 + offset] = *byte);
        Row::of_tuple(&tuple).unwrap()
    }

    #[test]
    fn rows_of_every_version_are_read() {
        for (major, toast) in Major::ALL.into_iter().zip([108, 108, 108, 112]) {
            let read = |persistence, kind| {
                Relation::of(major, &row(&[(68, 11), (88, 12), (toast, 13), (toast + 6, persistence), (toast + 7, kind)]))
            };
            let (name, kind) = ("a".into(), RelationKind::Table);
            let table = Relation { oid: 9, name, schema: 11, kind, file: Some(12), tablespace: None, toast_table: Some(13) };
            assert_eq!([read(b'p', b'r'), read(b't', b'r'), read(b'p', b'v')], [Some(table), None, None]);
            assert_eq!(Database::of(major, &row(&[(92, 7)])).unwrap().tablespace, 7);
        }
        assert_eq!(schema(&row(&[])), Some((9, "a".into())));
    }
}
