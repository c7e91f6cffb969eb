//! `ironpage mask ...`.

use super::target::Scope;
use crate::arguments::catalog::Request;
use crate::arguments::mask::Command;
use crate::error::Result;
use crate::output::text::{quoted, table};
use crate::output::{self, Format};
use ironpage_control_api::{MaskingChange, MaskingRule, MaskingRules};
use ironpage_control_client::Method;
use ironpage_endpoint::progress;

pub fn run(scope: &Scope<'_>, request: &Request<Command>) -> Result<()> {
    let branch = scope.branch_or_current(request.branch.as_deref())?;
    let (client, path) = (scope.client(), scope.branch_path(&branch, "masking-rules"));
    let send = |set, remove| client.send(Method::PATCH, &path, &MaskingChange { set, remove });
    let present: MaskingRules = match &request.subcommand {
        Command::Set { target, mask, value } => {
            send(vec![MaskingRule { target: target.into(), mask: *mask, value: value.clone() }], Vec::new())?
        }
        Command::Remove { target } => send(Vec::new(), vec![target.into()])?,
        Command::List => client.get(&path)?,
    };
    if !present.rules.is_empty() && !branch.protected && branch.backup_of.is_none() && branch.endpoint_id.is_some() {
        let protect = scope.command(&format!("branch set {} --protect", quoted(&branch.name)));
        progress::line(&format!(
            "warning: developers can still connect to this branch, and read its rows. `{protect}` ends that"
        ));
    }
    output::answer(Format::of(request.json), &present, || match &present.rules[..] {
        [] => format!("{} has no masking rules", scope.in_words(&branch)),
        rules => {
            let row = |it: &MaskingRule| [it.target.to_string(), it.mask.name().into(), it.value.clone().unwrap_or_default()];
            table(["TARGET", "MASK", "VALUE"], rules.iter().map(row))
        }
    })
}
