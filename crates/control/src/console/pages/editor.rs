//! The SQL editor.

use super::catalog::Catalog;
use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::plan::{self, Plan};
use crate::console::sql::Database;
use crate::console::text;
use crate::console::visit::Visit;
use crate::error::Error;
use askama::Template;
use axum::Json;
use axum::response::IntoResponse;
use ironpage_control_api::{Code, Script, ScriptResult, StatementResult};
use serde_json::{Value, json};

/// Characters of a long line that are shown before an error.
const BEFORE_MARK_MAX: usize = 30;

/// The names for completion, `{schema: {table: [column]}}`, and the keywords that need quotes as names.
const NAMES: &str = "SELECT pg_catalog.json_build_object('schemas', coalesce(pg_catalog.json_object_agg(nspname, tables), '{}'), \
        'keywords', ARRAY(SELECT word FROM pg_catalog.pg_get_keywords() WHERE catcode <> 'U')) FROM ( \
    SELECT nspname, pg_catalog.json_object_agg(relname, ARRAY(SELECT attname FROM pg_catalog.pg_attribute \
        WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY attnum)) AS tables \
    FROM pg_catalog.pg_class c JOIN pg_catalog.pg_namespace n ON n.oid = relnamespace \
    WHERE relkind IN ('r', 'p', 'v', 'm', 'f') AND nspname !~ '^pg_' AND nspname <> 'information_schema' GROUP BY nspname) schemas";

pub async fn editor(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "editor.html")]
    struct Shown<'a> {
        f: &'a Frame,
        catalog: Catalog,
        answer: Option<ScriptResult>,
        plan: Option<Plan>,
        place: Option<String>,
        failure: Option<String>,
    }
    let ((mut f, _, path), form) = (places::branch(&visit).await?, &visit.form);
    let [role, database, password] = ["role", "database", "password"].map(|name| form.exact(name).map(String::from));
    let database =
        Database { api: &visit.api, branch_path: &path, login: Script { role, database, password, sql: String::new() } };
    let (mut answer, mut plan, mut place, mut failure) = (None, None, None, None);
    match visit.action() {
        "names" => return Ok(Json(database.read::<Value>(NAMES).await?.pop()).into_response()),
        "run" => match database.run(form.raw("sql").into()).await {
            Ok(result) => {
                place = result.error.as_ref().and_then(|error| pointed_at(form.raw("sql"), error.position? as usize));
                answer = Some(result);
            }
            Err(error) => failure = Some(refusal(&error)),
        },
        action @ ("explain" | "analyze") => match database.run(plan::script(form.raw("sql"), action == "analyze")).await {
            Ok(mut result) => {
                plan = std::mem::take(&mut result.results).iter().find_map(|it| Plan::read(it.rows.first()?.first()?.as_ref()?));
                let advice = "Postgres has no plan that can be shown here. Select one statement, without the word EXPLAIN.";
                failure = plan.is_none().then(|| advice.into());
                answer = Some(result);
            }
            Err(error) => failure = Some(refusal(&error)),
        },
        _ => {}
    }
    if !visit.action().is_empty() {
        f.typed = form.with("do", "run");
    }
    // The statements have run, so their results are shown even without a catalog.
    let catalog = Catalog::read(&visit.api, &path).await.unwrap_or_default();
    f.show(Shown { f: &f, catalog, answer, plan, place, failure })
}

fn refusal(error: &Error) -> String {
    match error.code {
        Code::TooLarge => "Nothing ran, because the editor sends at most 64 KiB of SQL. Select a part of it, or use psql.".into(),
        _ => text::sentence(&error.message),
    }
}

/// The browser exports this, because the page's table has lost the carriage returns.
fn as_json(result: &StatementResult) -> String {
    json!({ "columns": result.columns, "rows": result.rows }).to_string()
}

/// The line of an error, with a mark under its character. `position` counts from 1.
fn pointed_at(sql: &str, position: usize) -> Option<String> {
    let before: String = sql.chars().take(position.checked_sub(1)?).collect();
    let (number, column) = (before.matches('\n').count(), before.rsplit('\n').next()?.chars().count());
    let skipped = column.saturating_sub(BEFORE_MARK_MAX);
    let line: String = sql.split('\n').nth(number)?.replace('\t', " ").chars().skip(skipped).take(3 * BEFORE_MARK_MAX).collect();
    let label = format!("Line {}: {}", number + 1, if skipped > 0 { "..." } else { "" });
    Some(format!("{label}{line}\n{}^", " ".repeat(label.len() + column - skipped)))
}

#[cfg(test)]
mod tests {
    #[test]
    fn an_error_is_marked_in_its_line() {
        assert_eq!(super::pointed_at("select 'ä';\n\tselec 1", 14).unwrap(), "Line 2:  selec 1\n         ^");
    }
}
