//! The settings of a reader of a timeline's WAL. They can move to another core before their first use.

use super::Tail;
use crate::timeline::Timeline;
use ironpage_bucket::Bucket;
use ironpage_io::cores::Kept;
use ironpage_layout::Lsn;
use ironpage_layout::wire::hello::Hello;
use std::net::SocketAddr;

pub struct Origin {
    /// Names the tenant, the timeline and the system id.
    pub hello: Hello,
    pub start_lsn: Lsn,
    /// The safekeeper that feeds ingest. It is known to be up, and to have the newest WAL.
    pub(super) feeder: Option<SocketAddr>,
    pub(super) tail: Option<Tail>,
    pub(super) bucket: Option<Kept<Bucket>>,
}

impl Origin {
    pub fn of(timeline: &Timeline) -> Origin {
        Origin {
            hello: timeline.hello(),
            start_lsn: timeline.record().start_lsn,
            feeder: timeline.heard().safekeeper,
            tail: timeline.tail(),
            bucket: timeline.store().bucket_config().map(|config| Kept::new(config.bucket.clone())),
        }
    }
}
