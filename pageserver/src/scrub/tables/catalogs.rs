//! Reads the names of a timeline's databases and relations. The catalogs may be damaged too, so every read may give up.

use super::list::Rank;
use super::{SHARED, pause};
use crate::store::Pin;
use crate::timeline::Timeline;
use crate::timeline::catalog::CatalogReader;
use ironpage_io::time::{Instant, now, timeout};
use ironpage_layout::rel::GLOBAL_TABLESPACE;
use ironpage_layout::{Lsn, Oid, RelTag};
use ironpage_pg_catalog::mapped_file;
use ironpage_pg_catalog::relation::{PG_CLASS, PG_NAMESPACE, Relation, RelationKind, schema};
use ironpage_pg_catalog::shared::{Database, PG_DATABASE};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

/// All reads together may take this long.
const TIME_MAX: Duration = Duration::from_secs(30);
/// Enough for a pg_class with about 180,000 rows.
const ROW_BYTES_MAX: usize = 32 << 20;
/// FirstNormalObjectId (access/transam.h). initdb made all relations with lower oids.
const FIRST_NORMAL_OID: Oid = 16_384;

/// Names like `table public.orders`, by file.
pub(super) type Relations = BTreeMap<RelTag, (Rank, String)>;

pub(super) struct Catalogs {
    pub databases: BTreeMap<Oid, Database>,
    timeline: Rc<Timeline>,
    lsn: Lsn,
    shared_map: Vec<u8>,
    began: Instant,
    _pin: Pin,
}

impl Catalogs {
    /// Reads pg_database after the last ingested record, so no safekeeper is needed.
    pub async fn open(timeline: &Rc<Timeline>) -> Option<Catalogs> {
        let (store, began) = (timeline.store(), now());
        // A deleted branch stays readable only where its children begin.
        let mut lsns = [Some(store.last_record_lsn()), store.last_pin()].into_iter().flatten();
        let (lsn, _pin) = lsns.find_map(|lsn| Some((lsn, store.pin(lsn).ok()?)))?;
        let read = async {
            timeline.wait_for(lsn, TIME_MAX).await.ok()?;
            let mut reader = CatalogReader::new(timeline, lsn, ROW_BYTES_MAX);
            let shared_map = reader.map(GLOBAL_TABLESPACE, SHARED).await.ok()?;
            let file =
                RelTag { tablespace: GLOBAL_TABLESPACE, database: SHARED, relation: mapped_file(&shared_map, PG_DATABASE) };
            let databases = reader.rows(file, "pg_database", |row| Database::of(timeline.major(), row)).await.ok()?;
            let databases = databases.into_iter().map(|database| (database.oid, database)).collect();
            Some(Catalogs { databases, timeline: timeline.clone(), lsn, shared_map, began, _pin })
        };
        timeout(TIME_MAX, read).await.ok()?
    }

    pub async fn relations(&self, database: Oid) -> Option<Relations> {
        // Every database's pg_class describes the shared catalogs.
        let sources = if database == SHARED { 0..=Oid::MAX } else { database..=database };
        for (_, source) in self.databases.range(sources) {
            let time_left = TIME_MAX.checked_sub(self.began.elapsed())?;
            if let Some(mut relations) = timeout(time_left, self.read(source)).await.ok()? {
                relations.retain(|file, _| file.database == database);
                return Some(relations);
            }
        }
        None
    }

    async fn read(&self, database: &Database) -> Option<Relations> {
        let mut reader = CatalogReader::new(&self.timeline, self.lsn, ROW_BYTES_MAX);
        let map = reader.map(database.tablespace, database.oid).await.ok()?;
        let file_of = |relation: &Relation| {
            let tablespace = relation.tablespace.unwrap_or(database.tablespace);
            let (database, map) = if tablespace == GLOBAL_TABLESPACE { (SHARED, &self.shared_map) } else { (database.oid, &map) };
            RelTag { tablespace, database, relation: relation.file.unwrap_or_else(|| mapped_file(map, relation.oid)) }
        };
        let pg_class = RelTag { tablespace: database.tablespace, database: database.oid, relation: mapped_file(&map, PG_CLASS) };
        let relations = reader.rows(pg_class, "pg_class", |row| Relation::of(self.timeline.major(), row)).await.ok()?;
        let pg_namespace = file_of(relations.iter().find(|relation| relation.oid == PG_NAMESPACE)?);
        // A name without its schema is still more useful than a file number.
        let schemas = BTreeMap::from_iter(reader.rows(pg_namespace, "pg_namespace", schema).await.unwrap_or_default());

        let (mut owners, mut toast_tables) = (BTreeMap::new(), BTreeMap::new());
        for (count, relation) in relations.iter().enumerate() {
            owners.extend(relation.toast_table.map(|toast| (toast, relation)));
            if relation.kind == RelationKind::Toast {
                toast_tables.insert((relation.schema, relation.name.as_str()), relation.oid);
            }
            pause(count).await;
        }
        let mut names = Relations::new();
        for (count, relation) in relations.iter().enumerate() {
            // Postgres names the index of a TOAST table after that table (catalog/toasting.c, commands/cluster.c).
            let toast = relation.name.strip_suffix("_index").and_then(|table| toast_tables.get(&(relation.schema, table)));
            let owner = owners.get(toast.unwrap_or(&relation.oid)).unwrap_or(&relation);
            names.insert(file_of(relation), describe(owner, &schemas));
            pause(count).await;
        }
        Some(names)
    }
}

fn describe(relation: &Relation, schemas: &BTreeMap<Oid, String>) -> (Rank, String) {
    let (rank, kind) = match relation.kind {
        RelationKind::Table | RelationKind::Toast => (Rank::Table, "table"),
        RelationKind::MaterializedView => (Rank::Table, "materialized view"),
        RelationKind::Sequence => (Rank::Index, "sequence"),
        RelationKind::Index => (Rank::Index, "index"),
    };
    let schema = schemas.get(&relation.schema).map_or(String::new(), |schema| format!("{schema}."));
    (if relation.oid < FIRST_NORMAL_OID { Rank::Catalog } else { rank }, format!("{kind} {schema}{}", relation.name))
}
