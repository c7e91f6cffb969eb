//! Carries out the orders with which the pageserver moves a timeline to other safekeepers. This runs on the timeline's home.

use crate::copy;
use crate::error::{Error, Result};
use crate::registry::Registry;
use ironpage_layout::wire::member::{MemberRequest, Order, Report};
use std::rc::Rc;

/// Returns what is on disk of the timeline afterwards.
pub async fn carry_out(registry: &Rc<Registry>, request: &MemberRequest) -> Result<Report> {
    let MemberRequest { tenant, timeline, order, ref announcement } = *request;
    let id = (tenant, timeline);
    registry.context.peers.learn(&announcement.addresses);
    let announced = async || {
        let loaded = registry.get(tenant, timeline).await?;
        loaded.announce(announcement).await?;
        loaded.report().await
    };
    let before = announced().await;
    // A timeline that is stopped or damaged can still leave, but not on the word of a membership that contradicts its own.
    let is_contradicted = matches!(before, Err(Error::Consensus(_)));
    // A half removed timeline answers like a missing one, so no further order to leave would come.
    let shall_leave = order == Order::Leave || registry.is_half_removed(id);
    if shall_leave && !is_contradicted && registry.leave(id, &announcement.membership).await? {
        copy::call_off(id);
        return Err(Error::NotFound { tenant, timeline });
    }
    match (order, before) {
        (Order::Copy { source }, Ok(_) | Err(Error::NotFound { .. })) => {
            let copied = copy::order(registry, id, source, announcement.membership).await;
            // The copy may have been created by an earlier order, under an earlier membership.
            match (announced().await, copied) {
                (Err(Error::NotFound { .. }), Err(why)) => Err(Error::NotCopied { timeline, why: why.to_string() }),
                (after, _) => after,
            }
        }
        (_, before) => before,
    }
}
