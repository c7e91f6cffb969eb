//! A branch's metrics.

use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::Visit;
use askama::Template;
use ironpage_control_api::{Branch, Endpoint, EndpointMetrics, PostgresMetrics};

pub async fn metrics(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "metrics.html")]
    struct Shown<'a> {
        f: &'a Frame,
        branch: &'a Branch,
        running: Option<(Endpoint, PostgresMetrics)>,
    }
    let ((f, branch, _), api, mut running) = (places::branch(&visit).await?, &visit.api, None);
    if let Some(id) = &branch.endpoint_id {
        let path = format!("/projects/{}/endpoints/{id}", branch.project_id);
        running = Some(api.get(&path).await?).zip(api.get::<EndpointMetrics>(&format!("{path}/metrics")).await?.postgres);
    }
    f.show(Shown { f: &f, branch: &branch, running })
}

fn hit_rate(metrics: &PostgresMetrics) -> String {
    match metrics.blocks_hit as f64 + metrics.blocks_read as f64 {
        0.0 => "no reads yet".into(),
        all => format!("{:.1} %", 100.0 * metrics.blocks_hit as f64 / all),
    }
}
