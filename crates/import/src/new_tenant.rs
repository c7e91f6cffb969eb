//! Gives a new tenant its branch main, from the template.

use crate::context::Context;
use crate::error::Result;
use crate::template::Template;
use ironpage_endpoint::api::Tenant;
use ironpage_endpoint::names::{MAIN, branch_in_words};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::{installed, progress};
use ironpage_layout::Major;

/// The programs for a new tenant. Unless the user or PG_CONFIG names a version, a cluster keeps that of its tenant main, whatever
/// was installed since. Tenant main itself gets the newest.
pub fn programs_of_new(context: &Context, asked: Option<Major>) -> Result<Programs> {
    if let Some(major) = asked.or(installed::Server::chosen()?.map(|server| server.major)) {
        return Ok(Programs::of(major)?);
    }
    let api = context.api();
    let branches = if api.find_tenant(MAIN)?.is_some() { api.branches(MAIN)? } else { Vec::new() };
    let main = branches.iter().find(|branch| branch.name == MAIN).or(branches.first());
    Ok(main.and_then(|branch| Major::of(branch.postgres_version)).map_or_else(Programs::find, Programs::of)?)
}

/// Makes branch main of a tenant that has no branch, with a system identifier of its own. The safekeepers hear of the branch when
/// an endpoint first starts on it.
pub fn complete(context: &Context, tenant: &Tenant, template: Template) -> Result<()> {
    progress::line(&format!("{}: importing the template", branch_in_words(&tenant.name, MAIN)));
    template.for_new_tenant()?.import_main(&context.pageserver, tenant.id)
}

/// Whether the tenant can be used. One whose creation was interrupted has no branch.
pub fn is_complete(tenant: &Tenant) -> bool {
    tenant.branches > 0
}
