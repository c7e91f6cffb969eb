//! The routes of usage, quotas, prices and statements.

use super::call::{Call, strange_cursor};
use crate::error::Result;
use crate::usage::calendar::Month;
use crate::usage::quota::{self, Owner};
use crate::usage::report::{self, Question};
use crate::usage::{largest, prices, statement};
use crate::values::parse_time;
use axum::Json;
use axum::http::header::{CONTENT_DISPOSITION, CONTENT_TYPE};
use axum::response::{IntoResponse, Response};
use ironpage_control_api::{
    NewPriceList, Paging, PriceLists, QuotaChange, Quotas, Statement, StatementChoice, StatementFormat, UsageChoice, UsagePage,
};

/// Get a project's usage
#[utoipa::path(get, path = "/v1/projects/{project}/usage", tag = "usage", params(UsageChoice, Paging),
    responses((status = 200, description = "A page of usage, up to now.", body = UsagePage)))]
pub async fn get_project_usage(call: Call) -> Result<Json<UsagePage>> {
    usage(&call, call.named("project")).await
}

/// Get an organisation's usage
///
/// This includes deleted projects.
#[utoipa::path(get, path = "/v1/organisations/{organisation}/usage", tag = "usage", params(UsageChoice, Paging),
    responses((status = 200, description = "A page of usage, up to now.", body = UsagePage)))]
pub async fn get_organisation_usage(call: Call) -> Result<Json<UsagePage>> {
    usage(&call, call.named("organisation")).await
}

async fn usage(call: &Call, owner_id: &str) -> Result<Json<UsagePage>> {
    let (UsageChoice { from, to, step, by, branch }, page) = (call.query()?, call.page()?);
    let [from, to] = [from, to].map(|time| time.map(|time| parse_time(&time).map(|time| time.as_second())).transpose());
    let position = |text: &String| text.split_once(' ').and_then(|(start, key)| Some((start.parse().ok()?, key.into())));
    let question = Question {
        owner_id,
        branch: branch.as_deref(),
        by: by.unwrap_or_default(),
        bounds: report::bounds(from?, to?, step.unwrap_or_default())?,
        after: page.after.as_ref().map(|text| position(text).ok_or_else(strange_cursor)).transpose()?,
        rows_max: page.rows(),
    };
    let warnings = call.app.metering.refresh().await;
    let mut items = report::answer(&call.app.db().await?, question).await?;
    let next_cursor = page.cut(&mut items, |item| format!("{} {}", item.position.0, item.position.1));
    Ok(Json(UsagePage { usage: items.into_iter().map(|item| item.usage).collect(), warnings, next_cursor }))
}

/// Get an organisation's quotas
#[utoipa::path(get, path = "/v1/organisations/{organisation}/quotas", tag = "usage",
    responses((status = 200, description = "The quotas.", body = Quotas)))]
pub async fn get_organisation_quotas(call: Call) -> Result<Json<Quotas>> {
    quota::shown(&call.app, owner(&call)?).await.map(Json)
}

/// Change an organisation's quotas
///
/// A limit that is used up already takes effect after the grace period.
#[utoipa::path(patch, path = "/v1/organisations/{organisation}/quotas", tag = "usage", request_body = QuotaChange,
    responses((status = 200, description = "The new quotas.", body = Quotas)))]
pub async fn update_organisation_quotas(call: Call) -> Result<Json<Quotas>> {
    update_quotas(&call).await
}

/// Get a project's quotas
///
/// Those of its organisation apply too.
#[utoipa::path(get, path = "/v1/projects/{project}/quotas", tag = "usage",
    responses((status = 200, description = "The quotas.", body = Quotas)))]
pub async fn get_project_quotas(call: Call) -> Result<Json<Quotas>> {
    quota::shown(&call.app, owner(&call)?).await.map(Json)
}

/// Change a project's quotas
///
/// A limit that is used up already takes effect after the grace period.
#[utoipa::path(patch, path = "/v1/projects/{project}/quotas", tag = "usage", request_body = QuotaChange,
    responses((status = 200, description = "The new quotas.", body = Quotas)))]
pub async fn update_project_quotas(call: Call) -> Result<Json<Quotas>> {
    update_quotas(&call).await
}

async fn update_quotas(call: &Call) -> Result<Json<Quotas>> {
    let (change, owner) = (call.body::<QuotaChange>()?, owner(call)?);
    quota::change(call.app.db().await?, owner, &change).await?;
    let told = if largest::is_changed(&change) { quota::tell_agent(&call.app).await } else { Ok(()) };
    let mut quotas = quota::shown(&call.app, owner).await?;
    quotas.warnings.extend(told.err().map(|error| format!("the new size reaches the endpoints later: {error}")));
    Ok(Json(quotas))
}

fn owner(call: &Call) -> Result<Owner<'_>> {
    Ok(Owner { organisation_id: &call.organisation()?.id, project_id: Some(call.named("project")).filter(|id| !id.is_empty()) })
}

/// List the price lists
#[utoipa::path(get, path = "/v1/prices", tag = "usage", responses((status = 200, description = "All lists.", body = PriceLists)))]
pub async fn get_prices(call: Call) -> Result<Json<PriceLists>> {
    Ok(Json(PriceLists { price_lists: prices::all(&call.app.db().await?).await? }))
}

/// Set a price list
///
/// It holds from its first month, by default the present one, until the next list begins.
#[utoipa::path(put, path = "/v1/prices", tag = "usage", request_body = NewPriceList,
    responses((status = 200, description = "All lists.", body = PriceLists)))]
pub async fn set_prices(call: Call) -> Result<Json<PriceLists>> {
    prices::set(&call.app.db().await?, &call.body()?).await?;
    get_prices(call).await
}

/// Get the statement of a month
///
/// That of the present month has the usage so far.
#[utoipa::path(get, path = "/v1/organisations/{organisation}/statements/{month}", tag = "usage", params(StatementChoice),
    responses((status = 200, description = "The statement.", content((Statement = "application/json"), (String = "text/csv")))))]
pub async fn get_statement(call: Call) -> Result<Response> {
    let (month, StatementChoice { format }) = (Month::parse(call.named("month"))?, call.query()?);
    let statement = statement::of(&call.app, call.organisation()?.clone(), month).await?;
    if format != Some(StatementFormat::Csv) {
        return Ok(Json(statement).into_response());
    }
    let disposition = format!("attachment; filename=\"statement-{}-{month}.csv\"", statement.organisation_id);
    let headers = [(CONTENT_TYPE, "text/csv; charset=utf-8".to_string()), (CONTENT_DISPOSITION, disposition)];
    Ok((headers, statement::csv(&statement)?).into_response())
}
