//! `/v1/usage`.
//!
//! With a cluster map, each pageserver has its own log. The cursor then has a position in each, like `1=CURSOR,2=CURSOR`, and each
//! answer has the next page of the log whose readings are oldest.

use super::error::ApiError;
use super::peers::{LIST_WAIT, Peers, Question};
use super::{Call, input};
use crate::branches::now_us;
use ironpage_daemon::http::{Method, Response};
use ironpage_layout::NodeId;
use ironpage_storage_api::usage::{Readings, TakeReadings};
use std::collections::BTreeMap;

/// Newer readings of other pageservers wait for the next collection. A busy cluster would never be done otherwise.
const FRESH_SECONDS: i64 = 2;

impl Call<'_> {
    pub(super) async fn take_readings(&self) -> Result<Response, ApiError> {
        self.query.none()?;
        let TakeReadings { after } = input::body_or_default(self.body)?;
        let page = match self.peers() {
            Some(peers) => self.oldest_readings(peers, after).await?,
            None => self.own_readings(position_of(after.as_deref(), self.service.node())).await?,
        };
        Ok(Response::json(200, &page))
    }

    async fn own_readings(&self, after: Option<String>) -> Result<Readings, ApiError> {
        let after = after.map(|after| after.parse()).transpose().map_err(|why: &str| ApiError::BadRequest(why.into()))?;
        self.service.branches().take_readings(after).await.map_err(ApiError::Meter)
    }

    async fn oldest_readings(&self, peers: &Peers, after: Option<String>) -> Result<Readings, ApiError> {
        let (own, position) = (self.service.node(), |node| position_of(after.as_deref(), node));
        let mut pages = vec![(own, self.own_readings(position(own)).await?)];
        let ask = async |node| {
            let body = serde_json::to_vec(&TakeReadings { after: position(node) }).expect("a cursor is text");
            peers.ask(node, Question { method: &Method::POST, target: "/v1/usage", body: &body, wait_max: LIST_WAIT }).await
        };
        let (mut positions, mut failures) = (BTreeMap::from([(own, position(own))]), Vec::new());
        for (node, answer) in peers.each(ask).await {
            positions.insert(node, position(node));
            answer.map_or_else(|error| failures.push(error.to_string()), |page| pages.push((node, page)));
        }
        failures.extend(pages.iter().filter_map(|(node, page)| Some(format!("pageserver {node}: {}", page.failure.as_ref()?))));
        pages.retain(|(node, page)| page.cursor.is_some() && page.cursor != position(*node));
        let time_of = |page: &Readings| page.readings.first().map(|reading| reading.time).or(page.census_at);
        pages.sort_by_key(|(_, page)| time_of(page));
        let mut pages = pages.into_iter();
        let failure = (!failures.is_empty()).then(|| failures.join("; "));
        let Some((node, page)) = pages.next() else { return Ok(Readings { cursor: after, failure, ..Readings::default() }) };
        let is_due = |page: &Readings| {
            page.has_more || page.census_at.is_some() || time_of(page) < Some(now_us() / 1_000_000 - FRESH_SECONDS)
        };
        let has_more = page.has_more || pages.any(|(_, other)| is_due(&other));
        positions.insert(node, page.cursor.clone());
        let cursor: Vec<_> = positions.into_iter().filter_map(|(node, position)| Some(format!("{node}={}", position?))).collect();
        Ok(Readings { pageserver: Some(node.0), cursor: Some(cursor.join(",")), has_more, failure, ..page })
    }
}

/// A cursor from before the map goes to all pageservers. One that does not know it sends its oldest readings.
fn position_of(cursor: Option<&str>, node: NodeId) -> Option<String> {
    let (cursor, prefix) = (cursor?, format!("{node}="));
    if cursor.contains('=') { cursor.split(',').find_map(|part| part.strip_prefix(&prefix)) } else { Some(cursor) }
        .map(String::from)
}
