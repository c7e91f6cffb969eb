//! The form that adds, changes or deletes one row of a table.

use super::tables::{Column, Table};
use crate::accounts::secrets::sha256;
use crate::console::frame::{Frame, Page};
use crate::console::sql::Database;
use crate::console::visit::{Done, Fields, Visit, unknown_form};
use crate::error::{Error, Result};
use askama::Template;
use postgres_protocol::escape::{escape_identifier as name_of, escape_literal};

/// The query's `row` for a row that does not exist yet. Otherwise that has the values of the primary key, as JSON.
pub const NEW: &str = "new";
const EDITED_CHARACTERS_MAX: usize = 10_000;
/// It changes with each update of the row. It has the values too, because transaction ids repeat after a reset or a restore.
const VERSION: &str = "t.tableoid || ' ' || t.xmin || ' ' || pg_catalog.hashtextextended(ROW(t.*)::text, 0)";

/// The controls for one column.
struct Input<'a> {
    column: &'a Column,
    /// The ending of their names. It does not shift if a column is dropped meanwhile.
    id: String,
    text: String,
    is_null: bool,
    /// The fingerprint of the value that the form began with. `None` if it cannot be changed.
    was: Option<String>,
    /// Whether that value's lines end with CR LF. A form does not keep this.
    has_crlf: bool,
}

pub async fn row(visit: &Visit, mut f: Frame, database: &Database<'_>, table: &Table, key: &str) -> Page {
    #[derive(Template)]
    #[template(path = "row.html")]
    struct Shown<'a> {
        f: &'a Frame,
        table: &'a Table,
        back: &'a str,
        /// `None` for a new row.
        version: Option<String>,
        inputs: Vec<Input<'a>>,
    }
    let condition = (key != NEW).then(|| condition(table, key)).transpose()?;
    let back = format!("{}{}", visit.path, visit.query.link(&[("row", "")]));
    let work = async {
        let (statement, said) = statement(table, condition.as_deref(), &visit.form)?;
        match database.change(statement).await?.row_count {
            0 if condition.is_some() => Err(Error::conflict(
                "somebody has changed or deleted the row meanwhile, so your change was not made. Open the row again. If the table \
                 has policies or triggers, one of them may be the cause, and a trigger's own writes are committed",
            )),
            0 => Err(Error::conflict("Postgres counts no new row, so a trigger or a rule has dropped it or put it elsewhere")),
            _ => Ok(Done::saying(said).at(back.clone())),
        }
    };
    visit.act(&mut f, work).await?;

    let (mut version, mut values) = (None, vec![Some(String::new()); table.columns.len()]);
    if let Some(condition) = &condition {
        // The form's error says more, such as that the change may have committed.
        let (found, all) = read(database, table, condition).await.map_err(|error| f.problem.clone().unwrap_or(error))?;
        (version, values) = (Some(found), all);
    }
    let mut inputs = Vec::from_iter(table.columns.iter().zip(values).map(|(column, value)| Input::of(column, value)));
    // After a failure, the form is still about the state that it was opened with.
    if f.problem.is_some() {
        version = version.map(|_| f.typed.raw("version").into());
        for input in &mut inputs {
            if let Some(typed) = Input::sent(input.column, &f.typed) {
                *input = typed;
            }
        }
    }
    f.show(Shown { f: &f, table, back: &back, version, inputs })
}

/// Returns the row's version and its values. The version is read first, and with the settings that a change will have.
async fn read(database: &Database<'_>, table: &Table, condition: &str) -> Result<(String, Vec<Option<String>>)> {
    let from = format!("FROM {} t WHERE {condition} LIMIT 2", table.name);
    let versions = database.change(format!("SET TRANSACTION READ ONLY; SELECT {VERSION} {from}")).await?.rows.concat();
    let all = table.columns.iter().map(|column| format!("left({}::text, {})", column.in_sql(), EDITED_CHARACTERS_MAX + 1));
    let rows = database.read(&format!("SELECT pg_catalog.to_json(ARRAY[{}]) {from}", Vec::from_iter(all).join(", "))).await?;
    match (&versions[..], <[_; 1]>::try_from(rows)) {
        ([Some(version)], Ok([values])) => Ok((version.clone(), values)),
        _ => Err(Error::not_found(
            "the table has no single row with this key. If other tables inherit from it, open the row there",
        )),
    }
}

fn condition(table: &Table, key: &str) -> Result<String> {
    let columns = Vec::from_iter(table.columns.iter().filter(|column| column.is_key));
    let values = serde_json::from_str::<Vec<String>>(key).unwrap_or_default();
    if columns.is_empty() || columns.len() != values.len() {
        return Err(Error::not_found("the address does not have the table's primary key"));
    }
    let equal =
        |(column, value): (&Column, String)| format!("{} = {}::{}", column.in_sql(), escape_literal(&value), column.type_name);
    Ok(Vec::from_iter(columns.into_iter().zip(values).map(equal)).join(" AND "))
}

/// Also returns the notice for afterwards. Only the columns that the visitor has changed are written.
fn statement(table: &Table, condition: Option<&str>, form: &Fields) -> Result<(String, &'static str)> {
    let changed =
        table.columns.iter().filter_map(|column| Some((name_of(&column.name), Input::sent(column, form)?.new_value()?)));
    let (columns, values): (Vec<_>, Vec<_>) = changed.unzip();
    let (name, list, values) = (&table.name, columns.join(", "), values.join(", "));
    let row = condition.map(|condition| format!("{condition} AND {VERSION} = {}", escape_literal(form.raw("version"))));
    Ok(match (form.text("do"), row) {
        ("save", None) if columns.is_empty() => (format!("INSERT INTO {name} DEFAULT VALUES"), "The row is added."),
        ("save", None) => (format!("INSERT INTO {name} ({list}) VALUES ({values})"), "The row is added."),
        ("save", Some(_)) if columns.is_empty() => return Err(Error::invalid("you have changed no value")),
        ("save", Some(row)) => (format!("UPDATE {name} t SET ({list}) = ROW({values}) WHERE {row}"), "The row is saved."),
        ("delete", Some(row)) if form.is_checked("sure") => (format!("DELETE FROM {name} t WHERE {row}"), "The row is deleted."),
        ("delete", Some(_)) => return Err(Error::invalid("to delete the row, tick the box first")),
        _ => return unknown_form(),
    })
}

impl Input<'_> {
    fn of(column: &Column, value: Option<String>) -> Input<'_> {
        let was = obstacle(column, value.as_deref().unwrap_or_default()).is_none().then(|| fingerprint(value.as_deref()));
        let has_crlf = value.as_ref().is_some_and(|value| value.contains("\r\n"));
        Input { column, id: id_of(column), is_null: value.is_none(), text: value.unwrap_or_default(), was, has_crlf }
    }

    fn sent<'a>(column: &'a Column, form: &Fields) -> Option<Input<'a>> {
        let id = id_of(column);
        let was = Some(form.exact(&format!("was-{id}"))?.into());
        Some(Input {
            column,
            text: form.raw(&format!("value-{id}")).into(),
            is_null: form.is_checked(&format!("null-{id}")),
            was,
            has_crlf: form.is_checked(&format!("crlf-{id}")),
            id,
        })
    }

    /// As SQL. `None` if it is unchanged.
    fn new_value(&self) -> Option<String> {
        // A visitor who types into a field that was NULL need not also clear its box.
        let is_filled = self.was.as_deref() == Some(&fingerprint(None)) && !self.text.is_empty();
        let value = (!self.is_null || is_filled).then_some(self.text.as_str());
        let literal = |value: &str| escape_literal(&value.replace('\n', if self.has_crlf { "\r\n" } else { "\n" }));
        (self.was.as_deref() != Some(&fingerprint(value))).then(|| value.map_or("NULL".into(), literal))
    }
}

/// Why the form cannot change this value.
fn obstacle(column: &Column, value: &str) -> Option<&'static str> {
    if column.is_computed {
        Some("computed")
    } else if value.chars().nth(EDITED_CHARACTERS_MAX).is_some() {
        Some("too long to be shown whole or changed here")
    } else if value.contains('\r') && value.replace("\r\n", "").contains(['\r', '\n']) {
        Some("cannot be changed here, because the browser would alter its line breaks")
    } else {
        None
    }
}

fn id_of(column: &Column) -> String {
    sha256(&column.name).chars().take(16).collect()
}

/// Browsers turn every line break into one form, which must not count as a change.
fn fingerprint(value: Option<&str>) -> String {
    value.map_or("null".into(), |value| sha256(value.replace("\r\n", "\n").replace('\r', "\n")))
}
