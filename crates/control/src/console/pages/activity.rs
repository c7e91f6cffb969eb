//! A branch's running and slow queries, and the logs of its endpoints.

use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::sql::Database;
use crate::console::text;
use crate::console::visit::{Done, Fields, Visit, unknown_form};
use crate::error::Error;
use askama::Template;
use ironpage_control_api::{Endpoint, EndpointLog, Queries, Script};
use postgres_protocol::escape::escape_literal;

pub async fn queries(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "queries.html")]
    struct Shown<'a> {
        f: &'a Frame,
        query: &'a Fields,
        queries: Option<Queries>,
    }
    let ((mut f, branch, path), form) = (places::branch(&visit).await?, &visit.form);
    let work = async {
        let (function, said) = match visit.action() {
            "cancel" => ("pg_cancel_backend", "The query is cancelled."),
            "end" => ("pg_terminate_backend", "The session is ended."),
            _ => return unknown_form(),
        };
        // The session may have gone on to another query since the page was made.
        let statement = format!(
            "SELECT pg_catalog.{function}(pid) FROM pg_catalog.pg_stat_activity WHERE pid = {} AND query_start = {}",
            form.number::<u32>("pid")?.unwrap_or(0),
            escape_literal(form.raw("started_at"))
        );
        match (Database { api: &visit.api, branch_path: &path, login: Script::default() }).change(statement).await?.row_count {
            0 => Err(Error::conflict("that query has ended meanwhile, so nothing was done")),
            _ => Ok(Done::saying(said)),
        }
    };
    visit.act(&mut f, work).await?;
    let mut queries = None;
    if branch.endpoint_id.is_some() {
        let sort = text::escaped(visit.query.given("sort").unwrap_or("total_time"));
        queries = Some(visit.api.get::<Queries>(&format!("{path}/queries?sort={sort}")).await?).filter(|it| it.is_running);
    }
    f.show(Shown { f: &f, query: &visit.query, queries })
}

pub async fn log(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "log.html")]
    struct Shown<'a> {
        f: &'a Frame,
        query: &'a Fields,
        endpoints: Vec<(String, String)>,
        /// Newest first. Each has the lines of one message.
        entries: Vec<String>,
    }
    let (mut f, branch, path) = places::branch(&visit).await?;
    let (endpoints, mut entries): (Vec<Endpoint>, _) =
        (visit.api.list(&format!("{path}/endpoints"), "endpoints").await?, Vec::new());
    if let Some(endpoint) = places::chosen_endpoint(&visit, &endpoints) {
        let log = visit.api.get(&format!("/projects/{}/endpoints/{}/log", branch.project_id, endpoint.id)).await;
        entries = messages(&f.or_default::<EndpointLog>(log).lines);
        entries.retain(|entry| visit.query.finds(&[entry]));
        entries.reverse();
    }
    f.show(Shown { f: &f, query: &visit.query, endpoints: places::endpoint_choices(&endpoints), entries })
}

/// A message goes on in indented lines, and in those with its details (send_message_to_server_log in Postgres's elog.c).
fn messages(lines: &[String]) -> Vec<String> {
    const PARTS: [&str; 5] = ["] DETAIL:  ", "] HINT:  ", "] QUERY:  ", "] CONTEXT:  ", "] STATEMENT:  "];
    let goes_on = |_: &String, next: &String| next.starts_with('\t') || PARTS.iter().any(|part| next.contains(part));
    lines.chunk_by(goes_on).map(|lines| lines.join("\n")).collect()
}

fn is_error(entry: &str) -> bool {
    ["] ERROR:  ", "] FATAL:  ", "] PANIC:  "].iter().any(|level| entry.contains(level))
}
