//! A branch's masking rules.

use super::places;
use crate::console::frame::{Frame, Page};
use crate::console::visit::{Done, Visit, unknown_form};
use askama::Template;
use axum::http::Method;
use ironpage_control_api::{Branch, Mask, MaskingRule, MaskingRules};
use serde_json::json;

pub async fn masking(visit: Visit) -> Page {
    #[derive(Template)]
    #[template(path = "masking.html")]
    struct Shown<'a> {
        f: &'a Frame,
        branch: &'a Branch,
        rules: Vec<MaskingRule>,
        masks: Vec<&'static str>,
    }
    let ((mut f, branch, path), api, form) = (places::branch(&visit).await?, &visit.api, &visit.form);
    let path = format!("{path}/masking-rules");
    let work = async {
        let [database, schema, table, column] =
            ["database", "schema", "table", "column"].map(|name| Some(form.raw(name)).filter(|text| !text.is_empty()));
        let target = json!({ "database": database, "schema": schema, "table": table, "column": column });
        let value = Some(form.raw("value")).filter(|value| !value.is_empty() || form.text("mask") == Mask::Value.name());
        let change = match visit.action() {
            "set" => json!({ "set": [{ "target": target, "mask": form.text("mask"), "value": value }] }),
            "remove" => json!({ "remove": [target] }),
            _ => return unknown_form(),
        };
        api.send::<MaskingRules>(Method::PATCH, &path, change).await.map(|_| Done::saying("The rules are saved."))
    };
    visit.act(&mut f, work).await?;
    let MaskingRules { rules } = api.get(&path).await?;
    f.show(Shown { f: &f, branch: &branch, rules, masks: Mask::ALL.map(Mask::name).into() })
}
