//! Finds the organisation or project whose usage a command means.

use crate::arguments::usage::Owner;
use crate::error::{Error, Result};
use crate::remote::target::Target;
use ironpage_endpoint::escape::printable;

/// A link is ignored, because it would silently turn an organisation's figures into those of one project.
pub fn path(owner: &Owner, target: &Target, below: &str) -> Result<String> {
    match (&target.named, &owner.organisation) {
        (Some(_), None) => Ok(target.scope(None)?.path(below)),
        (Some(name), Some(organisation)) => {
            let why = format!("give either the project '{name}' or the organisation '{organisation}', not both");
            Err(Error::Refused(printable(&why)))
        }
        (None, given) => Ok(format!("/v1/organisations/{}/{below}", target.organisation(given.as_deref())?.id)),
    }
}
