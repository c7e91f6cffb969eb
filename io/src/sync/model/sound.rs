//! The real code, without a planted bug.

#[path = "../doorbell.rs"]
mod doorbell;
#[path = "../../cores/inbox.rs"]
mod inbox;
#[path = "../mailbox.rs"]
mod mailbox;

use super::primitives::sound as primitives;
use crate::sync::channel;

super::scenarios::scenarios!();
