//! `branch list` for projects, and a branch in JSON.

use super::target::Scope;
use crate::error::Result;
use crate::output::text::{local_time, microseconds, table, with_fields, word};
use crate::output::tree::Shape;
use crate::output::{self, Format};
use ironpage_control_api::{Branch, BranchState, Origin};
use serde_json::{Value, json};

pub fn list(scope: &Scope<'_>, shape: Shape, format: Format) -> Result<()> {
    let branches = scope.branches()?;
    let order = shape.order(&branches, |branch| (branch.id.clone(), branch.parent_id.clone()));
    let row = |(lines, branch): &(String, &Branch)| {
        let storage = branch.storage.as_ref();
        let state = word(branch.state);
        let marks = [
            (branch.default, "default"),
            (branch.protected, "protected"),
            (branch.data == ironpage_control_api::Data::Masked, "masked"),
            (branch.data == ironpage_control_api::Data::None, "schema only"),
            (scope.is_checked_out(branch), "checked out"),
            (branch.state != BranchState::Ready, &state),
        ];
        let or_dash = |text: Option<String>| text.unwrap_or("-".into());
        [
            format!("{lines}{}", branch.name),
            kind(branch).into(),
            or_dash(branch.parent.clone()),
            or_dash(storage.filter(|_| branch.parent.is_some()).map(|storage| storage.start_lsn.clone())),
            or_dash(storage.map(|storage| storage.head_lsn.clone())),
            or_dash(storage.filter(|storage| storage.logical_bytes > 0).map(|storage| storage.logical_bytes.to_string())),
            local_time(Some(&branch.created_at)),
            local_time(branch.expires_at.as_deref()),
            or_dash(branch.endpoint_id.clone()),
            marks.iter().filter(|(applies, _)| *applies).map(|(_, mark)| *mark).collect::<Vec<_>>().join(", "),
        ]
    };
    let head = ["NAME", "KIND", "PARENT", "BRANCHED AT", "HEAD", "BYTES", "CREATED", "GOES AWAY", "ENDPOINT", "NOTES"];
    let listed: Vec<_> = order.iter().map(|(_, branch)| as_json(scope, branch)).collect();
    output::answer(format, &listed, || table(head, order.iter().map(row)))
}

/// The API's object, with the fields that scripts know from the branches of tenants.
pub fn as_json(scope: &Scope<'_>, branch: &Branch) -> Value {
    let storage = branch.storage.as_ref();
    let familiar = json!({
        "tenant": scope.project.name,
        "kind": kind(branch),
        "state": if branch.state == BranchState::Ready { "active".into() } else { word(branch.state) },
        "start_lsn": storage.map(|storage| &storage.start_lsn),
        "readable_lsn": storage.map(|storage| &storage.oldest_lsn),
        "last_record_lsn": storage.map(|storage| &storage.head_lsn),
        "logical_size": storage.map(|storage| storage.logical_bytes),
        "disk_size": storage.map(|storage| storage.disk_bytes),
        "created_at_us": microseconds(&branch.created_at),
        "expires_at_us": branch.expires_at.as_deref().and_then(microseconds),
        "replaced_at_us": storage.and_then(|storage| microseconds(storage.replaced_at.as_ref()?)),
        "endpoint": branch.endpoint_id,
    });
    with_fields(branch, familiar)
}

fn kind(branch: &Branch) -> &'static str {
    match branch {
        Branch { origin: Some(Origin::Follow), .. } => "follow",
        Branch { backup_of: Some(_), .. } => "backup",
        _ => "branch",
    }
}
