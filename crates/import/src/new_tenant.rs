//! Gives a new tenant its branch main from the template, and an existing one further such branches.

use crate::context::Context;
use crate::error::{Error, Result};
use crate::template::Template;
use ironpage_endpoint::api::{ApiCode, BranchState, Reach, Tenant};
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::names::{MAIN, branch_in_words};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error as EndpointError, installed, progress};
use ironpage_layout::Major;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;

/// The file beside the cluster's templates that has the last known major version of tenant main.
const VERSION_OF_MAIN: &str = "version-of-main";

/// The programs for a new tenant. Unless the user or PG_CONFIG names a version, a cluster keeps that of its tenant main, whatever
/// was installed since. Tenant main itself gets the newest.
pub fn programs_of_new(context: &Context, asked: Option<Major>) -> Result<Programs> {
    if let Some(major) = asked.or(installed::Server::chosen()?.map(|server| server.major)) {
        return Ok(Programs::of(major)?);
    }
    let major = match version_of_main(context) {
        Ok(major) => major.inspect(|major| remember(context, *major)),
        // Another pageserver can take the new tenant while that of main is down.
        Err(EndpointError::Api { code: ApiCode::Unavailable, message, .. }) => Some(remembered(context).ok_or_else(|| {
            Error::Refused(format!("give `--postgres N`, because the version of tenant main cannot be read: {message}"))
        })?),
        Err(error) => return Err(error.into()),
    };
    Ok(major.map_or_else(Programs::find, Programs::of)?)
}

fn version_of_main(context: &Context) -> ironpage_endpoint::Result<Option<Major>> {
    let api = context.api();
    let branches = if api.find_tenant(MAIN)?.is_some() { api.branches(MAIN)? } else { Vec::new() };
    let main = branches.iter().find(|branch| branch.name == MAIN).or(branches.first());
    Ok(main.and_then(|branch| Major::of(branch.postgres_version)))
}

fn remembered(context: &Context) -> Option<Major> {
    fs::read_to_string(context.templates().join(VERSION_OF_MAIN)).ok()?.parse().ok()
}

/// Failures do not matter, because the file is only a fallback.
fn remember(context: &Context, major: Major) {
    let dir = context.templates();
    if remembered(context) != Some(major) && DirBuilder::new().recursive(true).mode(0o755).create(&dir).is_ok() {
        let _ = files::replace(&dir.join(VERSION_OF_MAIN), format!("{major}\n").as_bytes(), 0o600, Lasting::Durable);
    }
}

/// Makes branch main of a tenant that has no branch, with a system identifier of its own. The safekeepers hear of the branch when
/// an endpoint first starts on it.
pub fn complete(context: &Context, tenant: &Tenant, template: Template) -> Result<()> {
    progress::line(&format!("{}: importing the template", branch_in_words(&tenant.name, MAIN)));
    if let Some(major) = Major::of(template.postgres_version).filter(|_| tenant.name == MAIN) {
        remember(context, major);
    }
    template.for_new_tenant()?.import(&context.pageserver, tenant.id, MAIN)
}

/// Does nothing if the branch is there. An interrupted attempt may have left a part of it.
pub fn add_empty_branch(context: &Context, tenant: &str, name: &str, major: Major) -> Result<()> {
    let api = context.api();
    match api.find_branch(tenant, name)? {
        Some(there) if there.state == BranchState::Active => return Ok(()),
        Some(part) => drop(api.delete_branch(tenant, &part.id.to_string(), Reach::Alone)?),
        None => {}
    }
    let template = Template::of(context, &Programs::of(major)?, &Owner::of_postgres()?)?;
    template.for_new_tenant()?.import(&context.pageserver, api.tenant(tenant)?.id, name)
}

/// Whether the tenant can be used. One whose creation was interrupted has no branch.
pub fn is_complete(tenant: &Tenant) -> bool {
    tenant.branches > 0
}
