//! One administrative request to a safekeeper.

use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{FrameError, FrameReader, FrameWriter, connect};
use ironpage_io::time::timeout;
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{TimelineTrim, TimelineTrimmed};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::{Lsn, NodeId, TenantId, Term, TimelineId};
use std::time::Duration;

const TRIM_TIME_MAX: Duration = Duration::from_secs(10);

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

/// Lets a safekeeper delete a timeline's WAL before an LSN, and returns where its WAL begins then. `Lsn::INVALID` only asks.
pub async fn trim(address: &Address, tenant: TenantId, timeline: TimelineId, before: Lsn) -> Result<Lsn, FrameError> {
    let trim = TimelineTrim { tenant: tenant.0, timeline: timeline.0, before: before.0.into() };
    let exchange = administer(address, tenant, TRIM_TIME_MAX, async |reader, writer| {
        writer.send(Kind::TimelineTrim, 1, Term(0), |out| trim.encode(out)).await?;
        let reply = TimelineTrimmed::decode(reader.expect(&[Kind::TimelineTrimmed], "TimelineTrimmed").await?.payload);
        reply.map_err(|error| reader.malformed(error))
    });
    Ok(Lsn(exchange.await?.1.wal_begin.get()))
}
