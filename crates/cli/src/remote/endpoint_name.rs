//! Finds the endpoint that an id or the name of a branch stands for.

use super::target::Scope;
use crate::error::{Error, Result, unless};
use crate::output::text::quoted;
use ironpage_control_api::{Branch, Code, Endpoint};
use ironpage_control_client::member;

pub fn is_id(name: &str) -> bool {
    let is_random = |rest: &str| rest.len() == 10 && rest.bytes().all(|byte| byte.is_ascii_lowercase() || byte.is_ascii_digit());
    name.strip_prefix("ep-").is_some_and(is_random)
}

pub fn find(scope: &Scope<'_>, name: &str) -> Result<Endpoint> {
    let id = match is_id(name) {
        true => name.to_string(),
        false => {
            let branch = branch_for(scope, name)?;
            let none =
                format!("{} has no read-write endpoint: see `{}`", scope.in_words(&branch), scope.command("endpoint list"));
            branch.endpoint_id.ok_or(Error::Refused(none))?
        }
    };
    Ok(scope.client().get(&member(&scope.path("endpoints"), &id)?)?)
}

pub fn branch_for(scope: &Scope<'_>, name: &str) -> Result<Branch> {
    unless(Code::NotFound, scope.branch(name))?.ok_or_else(|| {
        let (project, list) = (quoted(&scope.project.name), scope.command("endpoint list"));
        Error::Refused(format!(
            "project {project} has no branch {}. Name an endpoint by its branch or its id: see `{list}`",
            quoted(name)
        ))
    })
}
