//! Asks one peer what it remembers of this disk, and then tells it each new moment.

use super::Identity;
use super::runs::Contradiction;
use crate::error::{Error, Result};
use crate::limits::{ANSWER_MAX, RECOVERY_SILENCE, WITNESS_PAUSE_MAX, WITNESS_PAUSE_MIN, WITNESS_PAUSE_UNADMITTED};
use crate::peers;
use ironpage_daemon::cli::Address;
use ironpage_daemon::debug;
use ironpage_daemon::frames::{FrameError, FrameReader, FrameWriter};
use ironpage_io::backoff::Backoff;
use ironpage_io::futures::race;
use ironpage_io::time::{sleep, timeout};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::witness::{Mark, WitnessRequest};
use ironpage_layout::wire::{Kind, WireError};
use ironpage_layout::{NodeId, TenantId, Term, TimelineId};
use std::rc::Rc;
use std::time::Duration;

/// Runs until the witness contradicts the disk, or its address is forgotten.
pub async fn run(identity: Rc<Identity>, witness: NodeId) {
    let mut backoff = Backoff::new(WITNESS_PAUSE_MIN, WITNESS_PAUSE_MAX);
    let unknown_kind = WireError::UnknownKind(Kind::WitnessRequest as u16).to_string();
    let is_successor = |found| identity.context.peers.named().all(|node| node < found || node == identity.context.node);
    while let Some(address) = identity.context.peers.socket(witness).map(Address::from) {
        let asked = identity.asked.notified();
        match converse(&identity, witness, &address, &mut backoff).await {
            Ok(contradiction) => {
                let why =
                    format!("its disk is an outdated copy or was emptied, for safekeeper {witness} at {address} {contradiction}");
                return identity.refuse(&why).await;
            }
            // An earlier release does not know the request. Like a new safekeeper, it remembers nothing.
            Err(Error::Frame(FrameError::Remote { error, .. })) if error.message.contains(&unknown_kind) => {
                identity.admit_if(|admission| admission.vouches(witness));
            }
            // A successor has taken over the port. If all given peers are lost, only a successor can end the wait.
            Err(Error::OtherPeer { found, .. }) if !identity.context.admitted.get() && is_successor(found) => {
                identity.meet(&[(found, address.socket)].into());
                identity.admit_if(|admission| admission.silent(witness));
            }
            Err(error) => {
                debug!("safekeeper {witness} is no witness for now: {error}");
                identity.admit_if(|admission| admission.silent(witness));
            }
        }
        if identity.context.admitted.get() {
            sleep(backoff.pause()).await;
        } else {
            // A peer that starts asks at once, so it need not be waited for.
            race(sleep(backoff.pause().min(WITNESS_PAUSE_UNADMITTED)), asked).await;
        }
        backoff.grow();
    }
    identity.witnesses.borrow_mut().remove(&witness);
}

/// Uses one connection, until it fails or the witness contradicts the disk.
async fn converse(identity: &Identity, witness: NodeId, address: &Address, backoff: &mut Backoff) -> Result<Contradiction> {
    let node = identity.context.node.0.into();
    let (tenant, timeline) = (TenantId([0; 16]), TimelineId([0; 16]));
    let hello = Hello { role: Role::Admin, tenant, timeline, system_id: 0, postgres_version: 0, token: Vec::new() };
    let first = async {
        let (mut reader, writer) = peers::connect(witness, address, &hello).await?;
        let held = ask(&mut reader, &writer, WitnessRequest { node, checked: Mark::NONE, new: Mark::NONE }).await?;
        Ok((reader, writer, held))
    };
    let (mut reader, writer, mut held) = within(ANSWER_MAX, address, first).await?;
    let mut told = held;
    loop {
        if let Err(contradiction) = identity.runs.borrow().check(held) {
            return Ok(contradiction);
        }
        identity.admit_if(|admission| admission.vouches(witness));
        // An outdated copy must tell nothing while another witness may still expose it. Otherwise this witness would hold the
        // copy's start against the current disk.
        identity.context.admitted.wait_for(|is_admitted| *is_admitted).await;
        if held == told {
            backoff.reset();
        } else {
            // The witness could not store the mark, or a late request of an earlier process came first.
            backoff.wait().await;
        }
        told = identity.durable.wait_for(|mark| *mark != Mark::NONE && *mark != held).await;
        held = within(RECOVERY_SILENCE, address, ask(&mut reader, &writer, WitnessRequest { node, checked: held, new: told }))
            .await?;
    }
}

async fn ask(reader: &mut FrameReader, writer: &FrameWriter, request: WitnessRequest) -> Result<Mark> {
    writer.send(Kind::WitnessRequest, 1, Term(0), |out| request.encode(out)).await?;
    Ok(Mark::decode(reader.expect(&[Kind::WitnessReply], "WitnessReply").await?.payload)?)
}

async fn within<T>(limit: Duration, address: &Address, work: impl Future<Output = Result<T>>) -> Result<T> {
    let late = |_| Err(FrameError::Timeout { peer: address.text.clone(), what: "its answer", seconds: limit.as_secs() }.into());
    timeout(limit, work).await.unwrap_or_else(late)
}
