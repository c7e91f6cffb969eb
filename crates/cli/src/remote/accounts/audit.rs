//! `ironpage audit`

use crate::arguments::accounts::AuditRequest;
use crate::error::Result;
use crate::output::text::{local_time, table};
use crate::output::{self, Format};
use crate::remote::target::Target;
use ironpage_control_api::{AuditEntries, AuditEntry};
use ironpage_control_client::with_query;

pub fn run(target: &Target, request: &AuditRequest) -> Result<()> {
    let path = match request.all {
        true => "/v1/audit".into(),
        false => format!("/v1/organisations/{}/audit", target.organisation(request.organisation.as_deref())?.id),
    };
    let filters =
        [("actor", request.actor.as_deref()), ("action", request.action.as_deref()), ("project", target.named.as_deref())];
    let (path, mut entries, mut cursor) = (with_query(&path, filters), Vec::new(), None);
    while entries.len() < request.limit as usize {
        let limit = (request.limit as usize - entries.len()).min(1000).to_string();
        let page: AuditEntries =
            target.client.get(&with_query(&path, [("limit", Some(&limit)), ("cursor", cursor.as_deref())]))?;
        cursor = page.next_cursor.filter(|_| !page.entries.is_empty());
        entries.extend(page.entries);
        if cursor.is_none() {
            break;
        }
    }
    let row = |entry: &AuditEntry| {
        let object =
            entry.target.clone().or_else(|| entry.details["name"].as_str().or(entry.details["email"].as_str()).map(String::from));
        let [actor, project, object, status] =
            [entry.actor.clone(), entry.project.clone(), object, entry.status.map(|it| it.to_string())]
                .map(|it| it.unwrap_or("-".into()));
        [local_time(Some(&entry.at)), actor, entry.address.clone(), entry.action.clone(), project, object, status]
    };
    let head = ["TIME", "WHO", "FROM", "ACTION", "PROJECT", "OBJECT", "STATUS"];
    output::answer(Format::of(request.json), &entries, || table(head, entries.iter().map(row)))
}
