//! A planted bug: a core does not check its mailbox again before it sleeps.

#[path = "../doorbell.rs"]
mod doorbell;
#[path = "../../cores/inbox.rs"]
mod inbox;
#[path = "../mailbox.rs"]
mod mailbox;

use super::primitives::unchecked as primitives;
use crate::sync::channel;

super::scenarios::scenarios!();
