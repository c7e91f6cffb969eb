//! Ends the primary of a branch without reaching its machine.

use crate::api::{ApiCode, Kind};
use crate::creation;
use crate::error::{Error, Result};
use crate::launcher::{self, Record, Rule};
use crate::place::Place;
use crate::specification::Specification;
use std::time::Instant;

/// Wins a term under the endpoint's placement number, and waits for the end of the read lease. After a success, no primary of an
/// earlier placement commits, answers a query or starts again.
pub fn earlier_placements(endpoint: &Specification) -> Result<()> {
    let place = match Place::find(&endpoint.api(), &endpoint.tenant, endpoint.tenant_id, &endpoint.branch) {
        Err(Error::Api { code: ApiCode::NotFound, .. }) => return Ok(()),
        // Its writer is a follower.
        Ok(place) if place.branch.kind == Kind::Follow => return Ok(()),
        place => place?,
    };
    let (mut members, mut record) = (creation::members(endpoint, &place)?, Record::new(endpoint.placement()));
    loop {
        if let Some(won) = launcher::elect(&place.branch.name, &mut members, place.identity(), Rule::TakeOver, &mut record, None)?
        {
            std::thread::sleep(won.leased_until.saturating_duration_since(Instant::now()));
            return Ok(());
        }
    }
}
