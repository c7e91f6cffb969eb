//! A planted bug: every memory ordering is Relaxed.

#[path = "../doorbell.rs"]
mod doorbell;
#[path = "../../cores/inbox.rs"]
mod inbox;
#[path = "../mailbox.rs"]
mod mailbox;

use super::primitives::relaxed as primitives;
use crate::sync::channel;

super::scenarios::scenarios!();
