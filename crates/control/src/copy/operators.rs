//! Keeps the operators that views, checks and other stored expressions use.
//!
//! SQL cannot name the operator's schema in `JOIN USING`, `IS DISTINCT FROM`, `NULLIF` and `CASE x WHEN`, and pg_restore has an empty
//! `search_path`. So it would silently compare `citext` as `text`. The load therefore gets a path, and its result is compared.

use crate::error::{Error, Result, quoted};
use crate::sql::Postgres;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use serde::Deserialize;
use std::collections::BTreeSet;

/// Postgres records no dependencies on its own operators and functions. This leaves out what pg_dump does not create under the same
/// name: the objects of extensions, temporary ones, invalid indexes, and constraints other than checks.
const USES: &str = "SELECT jsonb_build_object('user', u.type || ' ' || u.identity, 'used', used.identity,
        'operator_schema', (SELECT nspname FROM pg_operator o JOIN pg_namespace n ON n.oid = oprnamespace
            WHERE (o.tableoid, o.oid) = (d.refclassid, d.refobjid)))::text
    FROM pg_depend d, pg_identify_object(classid, objid, objsubid) u, pg_identify_object(refclassid, refobjid, 0) used
    WHERE deptype = 'n' AND refclassid = ANY ('{pg_operator,pg_proc}'::regclass[]) AND classid = ANY ('{pg_attrdef,pg_class,
            pg_constraint,pg_policy,pg_proc,pg_publication_rel,pg_rewrite,pg_statistic_ext,pg_trigger,pg_type}'::regclass[])
        AND u.identity || ' ' || used.identity !~ '\\mpg_temp(_\\d+)?\\.'
        AND NOT EXISTS (SELECT FROM (SELECT tableoid, oid FROM pg_constraint WHERE contype <> 'c'
            UNION ALL SELECT 'pg_class'::regclass, indexrelid FROM pg_index WHERE NOT indisvalid
            UNION ALL SELECT classid, objid FROM pg_depend WHERE deptype = 'e' OR deptype IN ('a', 'i')
                AND (refclassid, refobjid) IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
        ) skipped WHERE (skipped.tableoid, skipped.oid) = (d.classid, d.objid))";

#[derive(PartialEq, Eq, PartialOrd, Ord, Deserialize)]
struct Use {
    user: String,
    used: String,
    /// `None` for a function.
    operator_schema: Option<String>,
}

/// The operators and functions that the objects of one database use.
pub struct Uses(BTreeSet<Use>);

impl Uses {
    pub async fn read(database: &Postgres) -> Result<Uses> {
        Ok(Uses(database.objects(USES).await?.into_iter().collect()))
    }

    fn schemas(&self) -> BTreeSet<&str> {
        self.0.iter().filter_map(|it| it.operator_schema.as_deref()).collect()
    }

    /// Puts the operators' schemas into the `search_path` of a dump in the custom format. pg_restore has no option for that.
    /// A dump without the expected entry stays as it is, and [`Uses::check`] decides.
    pub fn add_search_path(&self, dump: &mut Vec<u8>) {
        let path = Vec::from_iter(self.schemas().into_iter().map(escape_identifier)).join(", ");
        let empty = search_path_entry("");
        if let Some(at) = dump.windows(empty.len()).position(|part| part == empty) {
            dump.splice(at..at + empty.len(), search_path_entry(&path));
        }
    }

    /// Fails if an object has lost an operator, or the path has led it to another operator or function.
    pub async fn check(&self, loaded: &Postgres) -> Result<()> {
        if self.schemas().is_empty() {
            return Ok(());
        }
        let Uses(found) = Uses::read(loaded).await?;
        let lost = self.0.difference(&found).find(|it| it.operator_schema.is_some());
        let Some(Use { user, used, .. }) = lost.or(found.difference(&self.0).next()) else { return Ok(()) };
        Err(Error::conflict(format!(
            "the copy of {} would differ in its use of {}, because a dump cannot say which one is meant. Create that object again \
             on the parent, with ON instead of USING, or with explicit casts",
            quoted(user),
            quoted(used)
        )))
    }
}

/// The kind, the section and the statement of the entry, as `WriteToc` in pg_backup_archiver.c writes them. Each number has a byte
/// for its sign. The zeros keep a name or a comment from matching.
fn search_path_entry(path: &str) -> Vec<u8> {
    const PRE_DATA: u32 = 2;
    let statement = format!("SELECT pg_catalog.set_config('search_path', {}, false);\n", escape_literal(path));
    let [section, length] = [PRE_DATA, statement.len() as u32].map(u32::to_le_bytes);
    [&b"SEARCHPATH"[..], &[0], &section, &[0], &length, statement.as_bytes()].concat()
}
