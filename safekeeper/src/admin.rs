//! Serves administration: creates, trims, moves and deletes timelines, and reports their state. This runs on the first core, and
//! passes the work on a timeline to its home.

use crate::error::{Error, Result};
use crate::identity::Identity;
use crate::registers::Registers;
use crate::registry::Registry;
use crate::{copy, home, orders, prefix, scrub, status};
use ironpage_auth::{Denied, Rights, Scope};
use ironpage_daemon::frames::{Accepted, FrameError, FrameWriter};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{
    Status, TimelineCreate, TimelineCreated, TimelineDelete, TimelineDeleted, TimelineTrim, TimelineTrimmed,
};
use ironpage_layout::wire::member::{MemberRequest, Order};
use ironpage_layout::wire::register::{Operation, RegisterRequest};
use ironpage_layout::wire::scrub::ScrubRequest;
use ironpage_layout::wire::witness::WitnessRequest;
use ironpage_layout::{Lsn, TenantId, Term, TimelineId};
use std::convert::Infallible;
use std::rc::Rc;
use zerocopy::little_endian::U64;

/// Serves one connection until it ends. The hello has been answered.
pub async fn serve(
    registry: &Rc<Registry>,
    registers: &Registers,
    identity: &Rc<Identity>,
    Accepted { reader, writer, rights, .. }: &mut Accepted,
) -> Result<Infallible> {
    let writer = writer.clone();
    loop {
        let frame = reader.next().await?;
        let id = frame.header.request_id;
        check(rights, frame.header.kind, frame.payload).map_err(|why| FrameError::denied(writer.peer(), why))?;
        match frame.header.kind {
            Kind::TimelineCreate => {
                let create = TimelineCreate::decode(frame.payload)?;
                let (tenant, timeline) = (create.tenant, create.timeline);
                let (prefix, _place) = prefix::receive(reader, &create).await?;
                if !is_admitted(identity, &writer, id).await? {
                    continue;
                }
                match home::visit(registry, (tenant, timeline), async move |home| home.create(&create, &prefix).await).await {
                    Ok(()) => {
                        identity.note_write();
                        let created = TimelineCreated { reserved: U64::ZERO };
                        writer.send(Kind::TimelineCreated, id, Term(0), |out| created.encode(out)).await?;
                    }
                    Err(error) => {
                        let Some(remote) = error.to_remote() else { return Err(error) };
                        ironpage_daemon::warn!("timeline {timeline} was not created: {error}");
                        writer.send_error(id, Term(0), &remote).await?;
                    }
                }
            }
            Kind::TimelineDelete => {
                let delete = TimelineDelete::decode(frame.payload)?;
                let (tenant, timeline) = (TenantId(delete.tenant), TimelineId(delete.timeline));
                let delete = async move |home: Rc<Registry>| {
                    copy::call_off((tenant, timeline));
                    home.delete(tenant, timeline).await
                };
                match home::visit(registry, (tenant, timeline), delete).await {
                    Ok(()) => {
                        identity.note_write();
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
            Kind::MemberRequest => order(registry, identity, MemberRequest::decode(frame.payload)?, &writer, id).await?,
            Kind::RegisterRequest => {
                let request = RegisterRequest::decode(frame.payload)?;
                let metadata = reader.parts(request.length.get()).await?;
                if !is_admitted(identity, &writer, id).await? {
                    continue;
                }
                let (reply, bytes) = registers.serve(&request, &metadata).await?;
                if matches!(request.operation, Operation::Write | Operation::Create) {
                    identity.note_write();
                }
                writer.send(Kind::RegisterReply, id, Term(0), |out| reply.encode(out)).await?;
                writer.send_parts(id, &bytes).await?;
            }
            Kind::WitnessRequest => {
                let held = identity.testify(&WitnessRequest::decode(frame.payload)?).await?;
                writer.send(Kind::WitnessReply, id, Term(0), |out| held.encode(out)).await?;
            }
            Kind::Status => {
                let status = status::collect(registry, Status::decode(frame.payload)?).await?;
                writer.send(Kind::StatusReply, id, Term(0), |out| status.encode(out)).await?;
            }
            Kind::ScrubRequest => report_scrub(registry, ScrubRequest::decode(frame.payload)?, &writer, id).await?,
            other => return Err(Error::NotAllowed { what: format!("a frame of kind {other:?}") }),
        }
    }
}

/// An endpoint may only create its own timeline. It may not delete it, because that would destroy history.
fn check(rights: &Rights, kind: Kind, payload: &[u8]) -> std::result::Result<(), Denied> {
    let is_own = |scope: &Scope| match (scope, TimelineCreate::decode(payload)) {
        (Scope::Branch(own), Ok(create)) => (own.tenant, own.timeline) == (create.tenant, create.timeline),
        _ => false,
    };
    match kind {
        Kind::TimelineCreate => rights.check("creating this timeline", is_own),
        Kind::TimelineDelete | Kind::Status | Kind::ScrubRequest => rights.check("administration", |_| false),
        _ => rights.check_daemon("the requests of daemons"),
    }
}

/// Whether the safekeeper may make promises. If not, this answers the request.
async fn is_admitted(identity: &Identity, writer: &FrameWriter, id: u64) -> Result<bool> {
    let Some(remote) = identity.admitted().await.err().as_ref().and_then(Error::to_remote) else { return Ok(true) };
    writer.send_error(id, Term(0), &remote).await?;
    Ok(false)
}

async fn order(
    registry: &Rc<Registry>,
    identity: &Rc<Identity>,
    request: MemberRequest,
    writer: &FrameWriter,
    id: u64,
) -> Result<()> {
    let MemberRequest { tenant, timeline, order, ref announcement } = request;
    // Such a request changes nothing. It shows what the last survivor of a cluster has, for which no peer can vouch any more.
    let only_asks = order == Order::Configure && !announcement.membership.is_set();
    if !only_asks && !is_admitted(identity, writer, id).await? {
        return Ok(());
    }
    identity.meet(&announcement.addresses);
    let outcome = home::visit(registry, (tenant, timeline), async move |home| orders::carry_out(&home, &request).await).await;
    if order != Order::Configure {
        identity.note_write();
    }
    match outcome {
        Ok(report) => Ok(writer.send(Kind::MemberReply, id, report.term, |out| report.encode(out)).await?),
        Err(error) => {
            let Some(remote) = error.to_remote() else { return Err(error) };
            // Orders are repeated, and the status shows a timeline that is stopped or damaged.
            if matches!(error, Error::Io(_) | Error::Consensus(_)) {
                ironpage_daemon::warn!("timeline {timeline}: an order about its members failed: {error}");
            }
            Ok(writer.send_error(id, Term(0), &remote).await?)
        }
    }
}

async fn trim(registry: &Rc<Registry>, request: TimelineTrim, writer: &FrameWriter, id: u64) -> Result<()> {
    let (tenant, timeline, before) = (TenantId(request.tenant), TimelineId(request.timeline), Lsn(request.before.get()));
    match home::visit(registry, (tenant, timeline), async move |home| home.trim(tenant, timeline, before).await).await {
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

async fn report_scrub(registry: &Registry, request: ScrubRequest, writer: &FrameWriter, id: u64) -> Result<()> {
    let scrub = scrub::schedule();
    if request == ScrubRequest::Begin {
        scrub.order().await;
    }
    let report = scrub.report(registry.context.node).await;
    let json = serde_json::json!(report).to_string();
    Ok(writer.send(Kind::ScrubReply, id, Term(0), |out| out.extend_from_slice(json.as_bytes())).await?)
}
