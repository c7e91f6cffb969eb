//! The usage, quotas and statements of an organisation or a project.

use super::places;
use crate::console::chart::{self, Chart};
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::{Done, Fields, Visit};
use crate::error::{Error, Result, quoted};
use askama::Template;
use axum::http::{Method, header};
use axum::response::IntoResponse;
use ironpage_control_api::{Quota, QuotaKind, Quotas, Statement, Usage};
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan};
use serde_json::{Value, json};

pub async fn of_organisation(visit: Visit) -> Page {
    let (f, _, path) = places::organisation(&visit).await?;
    show(&visit, f, &path).await
}

pub async fn of_project(visit: Visit) -> Page {
    let (f, _, path) = places::project(&visit).await?;
    show(&visit, f, &path).await
}

async fn show(visit: &Visit, mut f: Frame, path: &str) -> Page {
    #[derive(Template)]
    #[template(path = "usage.html")]
    struct Shown<'a> {
        f: &'a Frame,
        path: &'a str,
        query: &'a Fields,
        month: Month,
        branches: Vec<Usage>,
        charts: Vec<Chart>,
        quotas: Vec<Quota>,
        grace_hours: f64,
        /// The largest CPU and memory of an endpoint. A text is empty if there is no limit.
        largest: (String, String),
        /// Only for an organisation's admins. The error says why there is none.
        statement: Option<std::result::Result<Statement, String>>,
    }
    let (api, month) = (&visit.api, Month::of(visit.query.given("month"))?);
    let Quotas { quotas, warnings, grace_seconds, max_cpu, max_memory_mib } = api.get(&format!("{path}/quotas")).await?;
    let save = async {
        api.send::<Value>(Method::PATCH, &format!("{path}/quotas"), changed_limits(path, &quotas, &visit.form)?).await?;
        Ok(Done::saying("The quotas are saved."))
    };
    visit.act(&mut f, save).await?;
    f.warnings
        .extend(warnings.iter().chain(quotas.iter().flat_map(|quota| &quota.message)).map(|warning| text::sentence(warning)));
    let usage = format!("{path}/usage?from={}T00:00:00Z&to={}T00:00:00Z", month.first, month.next);
    let mut branches: Vec<Usage> = api.list(&format!("{usage}&step=month"), "usage").await?;
    branches.retain(|it| visit.query.finds(&[&it.project, &it.branch].map(|name| name.as_deref().unwrap_or_default())));
    branches.sort_by_key(|it| (it.project.clone(), it.branch.clone()));
    branches.sort_by_key(|it| {
        std::cmp::Reverse(match visit.query.text("sort") {
            "compute" => it.compute_seconds,
            "wal" => it.wal_bytes,
            "data" => it.data_bytes,
            "history" => it.history_bytes,
            _ => 0,
        })
    });
    let charts = chart::of_usage(&api.list(&format!("{usage}&by=total"), "usage").await?, "%b %-d");
    let mut statement = None;
    if f.is_admin() && path.starts_with("/organisations") {
        statement = Some(
            api.get(&format!("{path}/statements/{}", name(&month.first))).await.map_err(|error| text::sentence(&error.message)),
        );
    }
    let grace_hours = f64::from(grace_seconds) / 3600.0;
    let largest =
        (max_cpu.map(|cpu| cpu.to_string()).unwrap_or_default(), max_memory_mib.map(|mib| mib.to_string()).unwrap_or_default());
    f.show(Shown { f: &f, path, query: &visit.query, month, branches, charts, quotas, grace_hours, largest, statement })
}

/// The API's answer, as a file.
pub async fn statement(visit: Visit) -> Page {
    visit.frame("").await?;
    let month = name(&Month::of(Some(visit.parameter("month")))?.first);
    let (format, kind) =
        if visit.parameter("format") == "csv" { ("csv", "text/csv; charset=utf-8") } else { ("json", "application/json") };
    let path = format!("/organisations/{}/statements/{month}?format={format}", visit.named("organisation"));
    let disposition = format!("attachment; filename=\"statement-{month}.{format}\"");
    let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_DISPOSITION, &disposition)];
    Ok((headers, visit.api.bytes(Method::GET, &path, Value::Null).await?).into_response())
}

struct Month {
    first: Date,
    previous: Date,
    next: Date,
    is_over: bool,
}

impl Month {
    /// Takes `2027-01`. Without it, the month is the present one.
    fn of(text: Option<&str>) -> Result<Month> {
        let today = Timestamp::now().to_zoned_datetime(TimeZone::UTC).date();
        let parse =
            |text| format!("{text}-01").parse().map_err(|_| Error::invalid(format!("{} is no month like 2027-01", quoted(text))));
        let first = text.map_or(Ok(today.first_of_month()), parse)?;
        let next = first.saturating_add(1.month());
        Ok(Month { first, previous: first.saturating_sub(1.month()), next, is_over: next <= today })
    }
}

fn name(month: &Date) -> String {
    month.strftime("%Y-%m").to_string()
}

/// How a kind of quota is shown and entered.
struct Unit {
    field: &'static str,
    label: &'static str,
    /// The label of its field in the form, and how much one is there.
    entered_as: &'static str,
    size: f64,
    in_words: fn(u64) -> String,
}

impl Unit {
    fn of(quota: &Quota) -> Unit {
        const GIB: f64 = (1 << 30) as f64;
        let unit = |field, label, entered_as, size, in_words| Unit { field, label, entered_as, size, in_words };
        match quota.kind {
            QuotaKind::ComputeSeconds => {
                unit("compute_seconds", "Compute time this month", "Compute hours a month", 3600.0, text::duration as fn(_) -> _)
            }
            QuotaKind::WalBytes => unit("wal_bytes", "WAL this month", "GiB of WAL a month", GIB, text::bytes),
            QuotaKind::StoredBytes => unit("stored_bytes", "Data and history", "GiB of data and history", GIB, text::bytes),
            QuotaKind::Projects => unit("projects", "Projects", "Projects", 1.0, text::count),
            QuotaKind::Branches => unit("branches", "Branches", "Branches", 1.0, text::count),
        }
    }

    fn shown(&self, amount: &u64) -> String {
        (self.in_words)(*amount)
    }

    fn entered(&self, quota: &Quota) -> String {
        quota.limit.map(|limit| (limit as f64 / self.size).to_string()).unwrap_or_default()
    }
}

fn changed_limits(path: &str, quotas: &[Quota], form: &Fields) -> Result<Value> {
    let mut change = json!({ "grace_seconds": form.number::<f64>("grace_seconds")?.map(|hours| (hours * 3600.0).round()) });
    for unit in quotas.iter().map(Unit::of) {
        change[unit.field] = form.number::<f64>(unit.field)?.map(|amount| (amount * unit.size).round()).into();
    }
    for name in ["max_cpu", "max_memory_mib"].into_iter().filter(|_| path.starts_with("/organisations")) {
        change[name] = form.number::<f64>(name)?.into();
    }
    Ok(form.only_changed(change))
}
