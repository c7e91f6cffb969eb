//! Usage, quotas and statements (docs/guides/usage.md).

mod day;
pub mod processes;
mod quotas;

use ironpage_tests::Platform;
use ironpage_tests::platform::text;
use serde_json::Value;

const ORGANISATION: &str = "/v1/organisations/default";

/// All pages of the usage below `owner`, once nothing is missing from it.
pub(super) fn usage(platform: &Platform, owner: &str, query: &str) -> Vec<Value> {
    let (mut all, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = ironpage_tests::eventually("all usage is collected", super::MINUTE, || {
            Some(platform.get(&format!("{owner}/usage?{query}&cursor={cursor}"))).filter(|page| page["warnings"][0].is_null())
        });
        all.extend(page["usage"].as_array().unwrap().clone());
        if page["next_cursor"].is_null() {
            return all;
        }
        cursor = text(&page["next_cursor"]).into();
    }
}

fn number(value: &Value) -> u64 {
    value.as_u64().or_else(|| value.as_str()?.parse().ok()).unwrap_or_else(|| panic!("{value} is no number"))
}
