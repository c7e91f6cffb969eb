//! Copies the rows of one database through their masks, and its sequences. Also fills its materialized views.

use super::computing::Computing;
use super::masks::{ColumnMask, Masker, Type};
use crate::app::App;
use crate::error::{Error, Result, quoted};
use crate::sql::{self, Login, Postgres};
use crate::store::rows;
use crate::tools::Tools;
use axum::body::Bytes;
use futures_util::{SinkExt, TryStreamExt};
use ironpage_control_api::{Code, Mask, MaskingRule};
use postgres_protocol::escape::escape_identifier as name_of;
use serde::Deserialize;
use std::pin::pin;

/// The settings with which pg_dump makes values read back exactly and in order (setup_connection in pg_dump.c), and no time limits.
const SESSION: &str = "SELECT pg_catalog.set_config(name, value, false) FROM pg_catalog.pg_settings JOIN (VALUES
    ('search_path', 'pg_catalog'), ('DateStyle', 'ISO'), ('IntervalStyle', 'postgres'), ('extra_float_digits', '3'),
    ('lc_monetary', 'C'), ('bytea_output', 'hex'), ('xmloption', 'content'), ('array_nulls', 'on'), ('row_security', 'off'),
    ('statement_timeout', '0'), ('lock_timeout', '0'), ('transaction_timeout', '0'), ('client_connection_check_interval', '1000'),
    ('session_replication_role', 'replica'), ('synchronize_seqscans', 'off')) wanted (name, value) USING (name)";

/// Selects the relations that pg_dump creates. It leaves out those of extensions, because an extension's script fills its tables.
const OWN: &str = "WITH RECURSIVE own AS (SELECT c.*, nspname, format('%I.%I', nspname, relname) AS name
        FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema'
        AND NOT EXISTS (SELECT FROM pg_depend WHERE classid = 'pg_class'::regclass AND objid = c.oid AND deptype = 'e'))";
/// A domain has the category and the output function of its base type.
const TABLES: &str = ", lineage (id, ancestor, distance) AS (SELECT oid, oid, 0 FROM own
        UNION SELECT id, inhparent, distance + 1 FROM lineage JOIN pg_inherits ON inhrelid = ancestor),
    ancestors AS (SELECT id, jsonb_agg(jsonb_build_array(nspname, relname) ORDER BY distance) AS names
        FROM lineage JOIN pg_class c ON c.oid = ancestor JOIN pg_namespace n ON n.oid = relnamespace GROUP BY id)
    SELECT jsonb_build_object('name', name, 'has_rows', relkind = 'r', 'lineage', names, 'columns', coalesce((
        SELECT jsonb_agg(jsonb_build_object('name', attname, 'is_generated', attgenerated <> '', 'is_required', attnotnull OR typnotnull,
            'type', CASE WHEN typoutput = 'bpcharout'::regproc THEN 'padded' WHEN typcategory = 'S' THEN 'text'
                WHEN typoutput = 'uuid_out'::regproc THEN 'uuid' WHEN typoutput = 'byteaout'::regproc THEN 'bytes' ELSE 'other' END,
            'length', CASE WHEN typoutput IN ('varcharout'::regproc, 'bpcharout'::regproc)
                THEN nullif(greatest(atttypmod, typtypmod), -1) - 4 END) ORDER BY attnum)
        FROM pg_attribute JOIN pg_type t ON t.oid = atttypid WHERE attrelid = own.oid AND attnum > 0 AND NOT attisdropped), '[]'))::text
    FROM own JOIN ancestors ON id = own.oid WHERE relkind IN ('r', 'p') ORDER BY own.oid";
const SEQUENCES: &str = "SELECT name FROM own WHERE relkind = 'S'";
const VIEWS: &str = "SELECT name FROM own WHERE relkind = 'm' AND relispopulated ORDER BY oid";
const GENERATED: &str = "the column is generated, so mask the columns that it is computed from";
const BATCH_BYTES: usize = 64 << 10;

#[derive(Deserialize)]
struct Table {
    /// Quoted for SQL, with its schema.
    name: String,
    has_rows: bool,
    /// The schemas and names of the table itself and of its ancestors, nearest first.
    lineage: Vec<[String; 2]>,
    columns: Vec<Column>,
}

#[derive(Deserialize)]
struct Column {
    name: String,
    is_generated: bool,
    is_required: bool,
    r#type: Type,
    length: Option<usize>,
}

/// The copy of one table.
pub struct Transfer {
    /// The table and its list of columns, as COPY takes them.
    what: String,
    /// One for each of those columns.
    masks: Vec<Option<ColumnMask>>,
}

impl Transfer {
    pub fn masks(&self) -> impl Iterator<Item = &ColumnMask> {
        self.masks.iter().flatten()
    }
}

pub async fn open(app: &App, branch: &rows::Branch, login: Login<'_>) -> Result<Postgres> {
    let postgres = Postgres::with(app, branch, login).await?;
    postgres.change(SESSION).await?;
    Ok(postgres)
}

/// Fails if a rule of this database does not fit. Its column may have been renamed, and would then be copied as it is.
pub async fn plan(source: &Postgres, database: &str, rules: &[MaskingRule]) -> Result<Vec<Transfer>> {
    let tables: Vec<Table> = source.objects(&format!("{OWN} {TABLES}")).await?;
    let rules = Vec::from_iter(rules.iter().filter(|rule| rule.target.database.as_deref() == Some(database)));
    let is_about = |rule: &MaskingRule, [schema, table]: &[String; 2]| {
        rule.target.schema.as_ref() == Some(schema) && rule.target.table == *table
    };
    for rule in &rules {
        let table = tables.iter().find(|table| table.lineage.first().is_some_and(|own| is_about(rule, own)));
        let table = table.ok_or_else(|| misfit(rule, "there is no such table, and views take no rules"))?;
        if let Some(name) = &rule.target.column {
            let column = table.columns.iter().find(|column| column.name == *name);
            column_mask(rule, column.ok_or_else(|| misfit(rule, "there is no such column"))?)?;
        }
    }
    let mut transfers = Vec::new();
    for table in tables.iter().filter(|table| table.has_rows) {
        let own = Vec::from_iter(table.lineage.iter().flat_map(|name| rules.iter().filter(|rule| is_about(rule, name))));
        if own.iter().any(|rule| rule.mask == Mask::NoRows) {
            continue;
        }
        let stored = Vec::from_iter(table.columns.iter().filter(|column| !column.is_generated));
        let rule_of = |column: &Column| own.iter().find(|rule| rule.target.column.as_ref() == Some(&column.name));
        if let Some(rule) = table.columns.iter().filter(|column| column.is_generated).find_map(rule_of) {
            return Err(misfit(rule, &format!("in {}, {GENERATED}", table.name)));
        }
        let masks = stored.iter().map(|column| rule_of(column).map(|rule| column_mask(rule, column)).transpose());
        let list = Vec::from_iter(stored.iter().map(|column| name_of(&column.name))).join(", ");
        let what = if list.is_empty() { table.name.clone() } else { format!("{} ({list})", table.name) };
        transfers.push(Transfer { what, masks: masks.collect::<Result<_>>()? });
    }
    Ok(transfers)
}

fn column_mask(rule: &MaskingRule, column: &Column) -> Result<ColumnMask> {
    match column {
        Column { is_generated: true, .. } => Err(GENERATED),
        Column { is_required: true, .. } if rule.mask == Mask::Null => Err("the column is NOT NULL, so use the mask value"),
        _ => ColumnMask::new(rule, column.r#type, column.length),
    }
    .map_err(|why| misfit(rule, why))
}

pub fn misfit(rule: &MaskingRule, why: &str) -> Error {
    let target = quoted(&rule.target.to_string());
    Error::conflict(format!("the masking rule for {target} does not fit: {why}. An admin has to change or remove the rule"))
}

/// Some minor releases of Postgres give each new column the option `pg_attver`. Earlier ones dump it, but cannot load it.
pub async fn drop_column_versions(from: &Tools<'_>) -> Result<()> {
    let statement = "UPDATE pg_attribute SET attoptions = (SELECT array_agg(it) FROM unnest(attoptions) it WHERE it !~ '^pg_attver=') \
        WHERE EXISTS (SELECT FROM unnest(attoptions) it WHERE it ~ '^pg_attver=')";
    open(from.app, from.branch, from.login).await?.change(statement).await
}

pub async fn copy(from: &Tools<'_>, to: &Tools<'_>, plan: &[Transfer], masker: &mut Masker, computing: &Computing) -> Result<()> {
    let (source, target) = (open(from.app, from.branch, from.login).await?, open(to.app, to.branch, to.login).await?);
    target.change(&computing.for_rows()).await?;
    for transfer in plan {
        let copied = copy_rows(&source, &target, transfer, masker).await;
        copied.map_err(|error| Error::new(error.code, format!("in {}: {error}", transfer.what)))?;
    }
    let mut statements = Vec::new();
    // `pg_sequences` has no value after RESTART WITH, so only the sequence itself can tell.
    for name in source.texts(&format!("{OWN} {SEQUENCES}"), &[]).await? {
        let query = format!("SELECT format('SELECT setval(%L, %s, %L)', $1::text, last_value, is_called) FROM {name}");
        statements.extend(source.texts(&query, &[&name]).await?);
    }
    target.change(&statements.join(";")).await
}

async fn copy_rows(source: &Postgres, target: &Postgres, Transfer { what, masks }: &Transfer, masker: &mut Masker) -> Result<()> {
    let mut rows = pin!(source.client().copy_out(&format!("COPY {what} TO STDOUT")).await.map_err(without_values)?);
    let mut sink = pin!(target.client().copy_in(&format!("COPY {what} FROM STDIN")).await.map_err(without_values)?);
    let mut batch = Vec::new();
    // Each message of the server is one row (Postgres's manual, "COPY Operations").
    while let Some(row) = rows.try_next().await.map_err(without_values)? {
        masker.apply(&row, masks, &mut batch)?;
        if batch.len() >= BATCH_BYTES {
            sink.send(Bytes::from(std::mem::take(&mut batch))).await.map_err(without_values)?;
        }
    }
    sink.send(Bytes::from(batch)).await.map_err(without_values)?;
    sink.finish().await.map(drop).map_err(without_values)
}

/// Views may read each other, so this goes on while any succeeds. One that fails for good, such as one on a foreign table,
/// stays unpopulated, and Postgres says so when it is read.
pub async fn refresh_views(from: &Tools<'_>, to: &Tools<'_>, computing: &Computing) -> Result<()> {
    let mut left = open(from.app, from.branch, from.login).await?.texts(&format!("{OWN} {VIEWS}"), &[]).await?;
    let (target, mut before) = (open(to.app, to.branch, to.login).await?, usize::MAX);
    target.change(&computing.for_views()).await?;
    while left.len() < before {
        before = left.len();
        for view in std::mem::take(&mut left) {
            match target.client().batch_execute(&format!("REFRESH MATERIALIZED VIEW {view}")).await.map_err(sql::failed) {
                Err(error) if error.code == Code::Unavailable => return Err(error),
                Err(_) => left.push(view),
                Ok(()) => {}
            }
        }
    }
    Ok(())
}

/// The details of Postgres's error have the row, and viewers can read an operation's error.
fn without_values(error: tokio_postgres::Error) -> Error {
    let message = error.as_db_error().map(|refusal| refusal.message().to_string());
    let error = sql::failed(error);
    message.map_or(error.clone(), |message| Error::new(error.code, message))
}
