//! Serves administration: creates, trims and deletes timelines, and reports their state.

use crate::control::Control;
use crate::error::{Error, Result};
use crate::prefix;
use crate::registry::Registry;
use ironpage_daemon::frames::{FrameReader, FrameWriter};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{
    DISK_FREE_BYTES, DISK_TOTAL_BYTES, Status, StatusReply, TimelineCreate, TimelineCreated, TimelineDelete, TimelineDeleted,
    TimelineStatus, TimelineTrim, TimelineTrimmed,
};
use ironpage_layout::wire::register::RegisterRequest;
use ironpage_layout::{Lsn, TenantId, Term, TimelineId};
use std::convert::Infallible;
use zerocopy::little_endian::U64;

/// Maximum number of timelines in one `StatusReply`, which must fit a frame.
const STATUS_TIMELINES_MAX: usize = 4096;

/// Serves one connection until it ends. The hello has been answered.
pub async fn serve(registry: &Registry, reader: &mut FrameReader, writer: FrameWriter) -> Result<Infallible> {
    loop {
        let frame = reader.next().await?;
        let id = frame.header.request_id;
        match frame.header.kind {
            Kind::TimelineCreate => {
                let create = TimelineCreate::decode(frame.payload)?;
                let prefix = prefix::receive(&registry.context, reader, &create).await?;
                match registry.create(&create, &prefix.bytes).await {
                    Ok(()) => {
                        let created = TimelineCreated { reserved: U64::ZERO };
                        writer.send(Kind::TimelineCreated, id, Term(0), |out| created.encode(out)).await?;
                    }
                    Err(error) => {
                        let Some(remote) = error.to_remote() else { return Err(error) };
                        ironpage_daemon::warn!("timeline {} was not created: {error}", create.timeline);
                        writer.send_error(id, Term(0), &remote).await?;
                    }
                }
            }
            Kind::TimelineDelete => {
                let delete = TimelineDelete::decode(frame.payload)?;
                let (tenant, timeline) = (TenantId(delete.tenant), TimelineId(delete.timeline));
                match registry.delete(tenant, timeline).await {
                    Ok(()) => {
                        let deleted = TimelineDeleted { reserved: U64::ZERO };
                        writer.send(Kind::TimelineDeleted, id, Term(0), |out| deleted.encode(out)).await?;
                    }
                    Err(error) => {
                        let Some(remote) = error.to_remote() else { return Err(error) };
                        ironpage_daemon::warn!("timeline {timeline} of tenant {tenant} was not deleted: {error}");
                        writer.send_error(id, Term(0), &remote).await?;
                    }
                }
            }
            Kind::TimelineTrim => trim(registry, TimelineTrim::decode(frame.payload)?, &writer, id).await?,
            Kind::RegisterRequest => {
                let request = RegisterRequest::decode(frame.payload)?;
                let metadata = reader.parts(request.length.get()).await?;
                let (reply, bytes) = registry.registers.serve(&request, &metadata).await?;
                writer.send(Kind::RegisterReply, id, Term(0), |out| reply.encode(out)).await?;
                writer.send_parts(id, &bytes).await?;
            }
            Kind::Status => {
                let status = status(registry, Status::decode(frame.payload)?).await?;
                writer.send(Kind::StatusReply, id, Term(0), |out| status.encode(out)).await?;
            }
            other => return Err(Error::NotAllowed { what: format!("a frame of kind {other:?}") }),
        }
    }
}

async fn trim(registry: &Registry, request: TimelineTrim, writer: &FrameWriter, id: u64) -> Result<()> {
    let timeline = TimelineId(request.timeline);
    match registry.trim(TenantId(request.tenant), timeline, Lsn(request.before.get())).await {
        Ok(begin) => {
            let trimmed = TimelineTrimmed { wal_begin: U64::new(begin.0) };
            Ok(writer.send(Kind::TimelineTrimmed, id, Term(0), |out| trimmed.encode(out)).await?)
        }
        Err(error) => {
            let Some(remote) = error.to_remote() else { return Err(error) };
            // The request comes every few seconds, and the status shows a timeline that is stopped or damaged.
            if matches!(error, Error::Io(_)) {
                ironpage_daemon::warn!("timeline {timeline} was not trimmed: {error}");
            }
            Ok(writer.send_error(id, Term(0), &remote).await?)
        }
    }
}

async fn status(registry: &Registry, request: Status) -> Result<StatusReply> {
    let mut timelines = Vec::new();
    if request != Status::WITHOUT_TIMELINES {
        for (tenant, timeline) in registry.list().await?.into_iter().take(STATUS_TIMELINES_MAX) {
            timelines.push(timeline_status(registry, tenant, timeline).await);
        }
    }
    let mut counters = registry.context.counters.all();
    // The rest of the status matters most when the disk fails.
    if let Ok(space) = registry.space().await {
        counters.extend([(DISK_FREE_BYTES.to_string(), space.free_bytes), (DISK_TOTAL_BYTES.to_string(), space.total_bytes)]);
    }
    counters.extend(ironpage_io::metrics::snapshot().counters());
    Ok(StatusReply { node: registry.context.node, timelines, counters, troubles: registry.context.troubles.all() })
}

async fn timeline_status(registry: &Registry, tenant: TenantId, id: TimelineId) -> TimelineStatus {
    let status = TimelineStatus { tenant, timeline: id, ..TimelineStatus::default() };
    let Some(timeline) = registry.loaded_one(tenant, id) else {
        // Nobody uses this timeline, so its control file is enough. It would take long to load all of them.
        return match registry.read_control(tenant, id).await {
            Ok(Control { properties, state, .. }) => TimelineStatus {
                name: properties.name,
                term: state.term,
                flush_lsn: state.commit_lsn,
                commit_lsn: state.commit_lsn,
                ..status
            },
            Err(error) => TimelineStatus { stopped: error.to_string(), ..status },
        };
    };
    let position = timeline.position();
    TimelineStatus {
        name: timeline.properties.name.clone(),
        term: timeline.term(),
        flush_lsn: position.flush_lsn,
        commit_lsn: position.commit_lsn,
        stopped: timeline.stopped().or_else(|| timeline.held_up()).map(|error| error.to_string()).unwrap_or_default(),
        ..status
    }
}
