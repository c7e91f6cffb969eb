//! The table browser: the list of tables, and a table's rows with filters. `row.rs` changes them.

use super::catalog::Catalog;
use super::{places, row};
use crate::console::frame::{Frame, Page};
use crate::console::sql::Database;
use crate::console::text;
use crate::console::visit::{Fields, Visit};
use crate::error::{Error, Result, quoted};
use askama::Template;
use ironpage_control_api::Script;
use postgres_protocol::escape::{escape_identifier as name_of, escape_literal};
use serde::Deserialize;

const PAGE_LENGTH: usize = 100;
const SHOWN_CHARACTERS_MAX: usize = 200;
const FILTERS_MAX: usize = 5;
const TESTS: [&str; 9] = ["=", "<>", "<", "<=", ">", ">=", "contains", "is null", "is not null"];
const RELATIONS: &str = "pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace \
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND nspname !~ '^pg_' AND nspname <> 'information_schema'";

#[derive(Deserialize)]
struct Listed {
    schema: String,
    name: String,
    kind: String,
    /// `None` before the first ANALYZE.
    rows: Option<u64>,
}

pub struct Table {
    /// For people, and for SQL.
    pub label: String,
    pub name: String,
    pub columns: Vec<Column>,
}

#[derive(Deserialize)]
pub struct Column {
    pub name: String,
    pub type_name: String,
    /// Whether it belongs to the primary key.
    pub is_key: bool,
    pub is_computed: bool,
}

#[derive(Deserialize)]
struct Row {
    key: Vec<String>,
    values: Vec<Option<String>>,
}

/// A condition that the visitor has chosen.
struct Filter {
    column: String,
    test: String,
    value: String,
}

/// The query's `table` chooses between the list and a table, and its `row` opens the form for a row.
pub async fn tables(visit: Visit) -> Page {
    let (f, _, path) = places::branch(&visit).await?;
    let login = Script { database: visit.query.exact("database").map(String::from), ..Script::default() };
    let database = Database { api: &visit.api, branch_path: &path, login };
    let Some(name) = visit.query.exact("table") else { return list(&visit, f, &database).await };
    let table = Table::read(&database, visit.query.raw("schema"), name).await?;
    match visit.query.given("row") {
        Some(key) => row::row(&visit, f, &database, &table, key).await,
        None => rows(&visit, f, &database, &table).await,
    }
}

async fn list(visit: &Visit, mut f: Frame, database: &Database<'_>) -> Page {
    #[derive(Template)]
    #[template(path = "tables.html")]
    struct Shown<'a> {
        f: &'a Frame,
        query: &'a Fields,
        catalog: Catalog,
        tables: Vec<Listed>,
        pager: Pager,
    }
    let (search, offset) = (escape_literal(visit.query.text("search")), visit.query.number("offset")?.unwrap_or(0));
    let query = format!(
        "SELECT pg_catalog.json_build_object('schema', nspname, 'name', relname, 'rows', CASE WHEN reltuples >= 0 THEN reltuples::int8 END, \
            'kind', CASE relkind WHEN 'v' THEN 'view' WHEN 'm' THEN 'materialized view' WHEN 'f' THEN 'foreign table' \
                WHEN 'p' THEN 'partitioned table' ELSE 'table' END) \
        FROM {RELATIONS} AND strpos(lower(nspname || '.' || relname COLLATE \"default\"), lower({search})) > 0 \
        ORDER BY nspname, relname LIMIT {} OFFSET {offset}",
        PAGE_LENGTH + 1
    );
    let mut tables = f.or_default(database.read(&query).await);
    let (pager, catalog) =
        (Pager::cut(&mut tables, offset, &visit.query), Catalog::read(&visit.api, database.branch_path).await?);
    f.show(Shown { f: &f, query: &visit.query, catalog, tables, pager })
}

async fn rows(visit: &Visit, mut f: Frame, database: &Database<'_>, table: &Table) -> Page {
    #[derive(Template)]
    #[template(path = "table.html")]
    struct Shown<'a> {
        f: &'a Frame,
        query: &'a Fields,
        table: &'a Table,
        filters: Vec<Filter>,
        rows: Vec<Row>,
        pager: Pager,
    }
    let (query, offset) = (&visit.query, visit.query.number("offset")?.unwrap_or(0));
    let field = |name: &str, number| query.raw(&format!("{name}{number}")).to_string();
    let filters =
        (0..FILTERS_MAX).map(|it| Filter { column: field("column", it), test: field("test", it), value: field("value", it) });
    let mut filters = Vec::from_iter(filters.filter(|filter| !filter.column.is_empty()));
    let read = async { database.read(&table.select(&filters, query, offset)?).await };
    let mut rows = f.or_default(read.await);
    if filters.len() < FILTERS_MAX {
        filters.push(Filter { column: String::new(), test: String::new(), value: String::new() });
    }
    let pager = Pager::cut(&mut rows, offset, query);
    f.show(Shown { f: &f, query, table, filters, rows, pager })
}

impl Table {
    async fn read(database: &Database<'_>, schema: &str, name: &str) -> Result<Table> {
        let query = format!(
            "SELECT coalesce((SELECT pg_catalog.json_agg(pg_catalog.json_build_object('name', attname, \
                'type_name', pg_catalog.format_type(atttypid, atttypmod), 'is_computed', attgenerated <> '' OR attidentity = 'a', \
                'is_key', EXISTS (SELECT FROM pg_catalog.pg_constraint WHERE conrelid = c.oid AND contype = 'p' AND attnum = ANY (conkey))) \
                ORDER BY attnum) FROM pg_catalog.pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped), '[]') \
            FROM {RELATIONS} AND nspname = {}::text AND relname = {}::text",
            escape_literal(schema),
            escape_literal(name)
        );
        let label = format!("{schema}.{name}");
        let columns = database.read(&query).await?.pop();
        let columns = columns.ok_or_else(|| Error::not_found(format!("the database has no table {}", quoted(&label))))?;
        Ok(Table { label, name: format!("{}.{}", name_of(schema), name_of(name)), columns })
    }

    /// The columns of the primary key, for SQL in which the table is `t`.
    fn key(&self) -> Vec<String> {
        self.columns.iter().filter(|column| column.is_key).map(Column::in_sql).collect()
    }

    fn column(&self, name: &str) -> Result<String> {
        let column = self.columns.iter().find(|column| column.name == name);
        column.map(Column::in_sql).ok_or_else(|| Error::not_found(format!("the table has no column {}", quoted(name))))
    }

    fn select(&self, filters: &[Filter], query: &Fields, offset: usize) -> Result<String> {
        let mut conditions = vec!["true".to_string()];
        for Filter { column, test, value } in filters {
            let (column, value) = (self.column(column)?, escape_literal(value));
            conditions.push(match test.as_str() {
                "contains" => format!("strpos(lower({column}::text), lower({value})) > 0"),
                "is null" | "is not null" => format!("{column} {test}"),
                known if TESTS.contains(&known) => format!("{column} {test} {value}"),
                _ => return Err(Error::invalid(format!("there is no test {}", quoted(test)))),
            });
        }
        let direction = if query.text("order") == "descending" { " DESC" } else { "" };
        let chosen = query.exact("sort").map(|name| self.column(name).map(|column| column + direction)).transpose()?;
        // Pages would repeat and skip rows whose order is open.
        let tie = (chosen.is_some() && self.key().is_empty()).then(|| "ROW(t.*)::text COLLATE \"C\"".into());
        let order = Vec::from_iter(chosen.into_iter().chain(self.key()).chain(tie)).join(", ");
        let key = Vec::from_iter(self.key().iter().map(|column| format!("{column}::text"))).join(", ");
        let values = self.columns.iter().map(|column| format!("left({}::text, {})", column.in_sql(), SHOWN_CHARACTERS_MAX + 1));
        Ok(format!(
            "SELECT pg_catalog.json_build_object('key', ARRAY[{key}]::text[], 'values', ARRAY[{}]::text[]) FROM {} t WHERE {} {} {order} \
            LIMIT {} OFFSET {offset}",
            Vec::from_iter(values).join(", "),
            self.name,
            conditions.join(" AND "),
            if order.is_empty() { "" } else { "ORDER BY" },
            PAGE_LENGTH + 1,
        ))
    }
}

impl Column {
    pub fn in_sql(&self) -> String {
        format!("t.{}", name_of(&self.name))
    }

    /// `ascending` or `descending` if the rows are sorted by this column.
    fn sorted<'a>(&self, query: &'a Fields) -> Option<&'a str> {
        (query.raw("sort") == self.name).then(|| if query.text("order") == "descending" { "descending" } else { "ascending" })
    }

    fn sorting_link(&self, query: &Fields) -> String {
        let order = if self.sorted(query) == Some("ascending") { "descending" } else { "" };
        query.link(&[("sort", &self.name), ("order", order), ("offset", "")])
    }
}

impl Listed {
    fn link(&self, query: &Fields) -> String {
        query.link(&[("schema", &self.schema), ("table", &self.name), ("search", ""), ("offset", "")])
    }
}

impl Row {
    fn link(&self, query: &Fields) -> String {
        query.link(&[("row", &serde_json::json!(self.key).to_string())])
    }
}

fn shortened(value: &str) -> String {
    let mut characters = value.chars();
    characters.by_ref().take(SHOWN_CHARACTERS_MAX).collect::<String>() + if characters.next().is_some() { "…" } else { "" }
}

#[derive(Template)]
#[template(path = "pager.html")]
struct Pager {
    shown: std::ops::Range<usize>,
    previous: Option<String>,
    next: Option<String>,
}

/// Its own template has escaped its values.
impl askama::filters::HtmlSafe for Pager {}

impl Pager {
    /// `items` has one more than a page if there is another page.
    fn cut<T>(items: &mut Vec<T>, offset: usize, query: &Fields) -> Pager {
        let link = |offset: usize| query.link(&[("offset", &offset.to_string())]);
        let next = (items.len() > PAGE_LENGTH).then(|| link(offset + PAGE_LENGTH));
        items.truncate(PAGE_LENGTH);
        Pager {
            shown: offset..offset + items.len(),
            previous: (offset > 0).then(|| link(offset.saturating_sub(PAGE_LENGTH))),
            next,
        }
    }
}
