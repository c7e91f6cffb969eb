//! One administrative request to a safekeeper.

use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{FrameError, FrameReader, FrameWriter, connect};
use ironpage_io::time::timeout;
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::{NodeId, TenantId, TimelineId};
use std::time::Duration;

/// Connects and runs `exchange`, within `time_max`. Also returns the safekeeper's number.
pub async fn administer<T>(
    address: &Address,
    tenant: TenantId,
    time_max: Duration,
    exchange: impl AsyncFnOnce(&mut FrameReader, &FrameWriter) -> Result<T, FrameError>,
) -> Result<(NodeId, T), FrameError> {
    administer_node(address, tenant, time_max, async |_, reader, writer| exchange(reader, writer).await).await
}

/// Like [`administer`], for an exchange that depends on which safekeeper has answered.
pub async fn administer_node<T>(
    address: &Address,
    tenant: TenantId,
    time_max: Duration,
    exchange: impl AsyncFnOnce(NodeId, &mut FrameReader, &FrameWriter) -> Result<T, FrameError>,
) -> Result<(NodeId, T), FrameError> {
    let hello = Hello {
        role: Role::Admin,
        tenant,
        timeline: TimelineId::default(),
        system_id: 0,
        postgres_version: 0,
        token: Vec::new(),
    };
    let attempt = async {
        let (mut reader, writer, node) = connect(address, &hello).await?;
        Ok((node, exchange(node, &mut reader, &writer).await?))
    };
    let late = || FrameError::Timeout { peer: address.text.clone(), what: "its answer", seconds: time_max.as_secs() };
    timeout(time_max, attempt).await.unwrap_or_else(|_| Err(late()))
}
