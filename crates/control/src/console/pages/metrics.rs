//! A branch's metrics.

use super::places;
use crate::console::chart::{self, Chart};
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::{Fields, Visit};
use askama::Template;
use ironpage_control_api::{Branch, Endpoint, EndpointMetrics, PostgresMetrics};
use jiff::{SignedDuration, Timestamp};

pub async fn metrics(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "metrics.html")]
    struct Shown<'a> {
        f: &'a Frame,
        branch: &'a Branch,
        query: &'a Fields,
        endpoints: Vec<(String, String)>,
        load: Vec<Chart>,
        usage: Vec<Chart>,
        running: Option<(Endpoint, PostgresMetrics)>,
    }
    let ((f, branch, path), api, mut running, mut load) = (places::branch(&visit).await?, &visit.api, None, Vec::new());
    let endpoints: Vec<Endpoint> = api.list(&format!("{path}/endpoints"), "endpoints").await?;
    if let Some(endpoint) = places::chosen_endpoint(&visit, &endpoints) {
        let (path, hours) = (format!("/projects/{}/endpoints/{}", branch.project_id, endpoint.id), visit.query.number("hours")?);
        running = Some(endpoint.clone()).zip(api.get::<EndpointMetrics>(&format!("{path}/metrics")).await?.postgres);
        load = chart::of_samples(&api.get(&format!("{path}/samples?hours={}", hours.unwrap_or(1u32))).await?);
    }
    let (project, from) = (&branch.project_id, Timestamp::now() - SignedDuration::from_hours(23));
    let hours =
        api.list(&format!("/projects/{project}/usage?branch={}&step=hour&by=total&from={from:.0}", branch.id), "usage").await?;
    let (endpoints, usage) = (places::endpoint_choices(&endpoints), chart::of_usage(&hours, "%b %-d %H:%M"));
    f.show(Shown { f: &f, branch: &branch, query: &visit.query, endpoints, load, usage, running })
}

fn hit_rate(metrics: &PostgresMetrics) -> String {
    match metrics.blocks_hit as f64 + metrics.blocks_read as f64 {
        0.0 => "no reads yet".into(),
        all => format!("{:.1} %", 100.0 * metrics.blocks_hit as f64 / all),
    }
}
