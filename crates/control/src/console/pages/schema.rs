//! Compares a branch's schema with that of another.

use super::catalog::Catalog;
use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::text;
use crate::console::visit::Visit;
use crate::error::Result;
use crate::schemas::{self, Point};
use askama::Template;
use ironpage_control_api::{Branch, BranchState};

const LINES_MAX: usize = 5000;

pub async fn schema(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "schema.html")]
    struct Shown<'a> {
        f: &'a Frame,
        branch: &'a Branch,
        others: Vec<(String, String)>,
        catalog: Catalog,
        difference: Option<String>,
    }
    let ((mut f, branch, path), api, form) = (places::branch(&visit).await?, &visit.api, &visit.form);
    let branches = format!("/projects/{}/branches", branch.project_id);
    let mut difference = None;
    // This is a form that is sent, because it may create a temporary branch.
    if visit.action() == "compare" {
        let compare = async {
            let other: Branch = api.get(&format!("{branches}/{}", text::escaped(form.raw("other")))).await?;
            let old = schemas::read(api, &other, &Point::default(), form.raw("database")).await?;
            let new = schemas::read(api, &branch, &Point::default(), form.raw("database")).await?;
            schemas::difference([other.name, branch.name.clone()], [old, new]).await.map(Some)
        };
        let compared: Result<_> = compare.await;
        (difference, f.typed) = (f.or_default(compared), form.clone());
    }
    let all: Vec<Branch> = api.list(&branches, "branches").await?;
    let others =
        all.into_iter().filter(|it| it.id != branch.id && it.state == BranchState::Ready).map(|it| (it.id, it.name)).collect();
    f.show(Shown { f: &f, branch: &branch, others, catalog: Catalog::read(api, &path).await?, difference })
}
