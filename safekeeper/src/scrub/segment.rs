//! Checks one segment, and looks for a good copy if it is damaged.

use super::records::{self, Fault};
use super::source::{Candidate, Peer, Source};
use super::{Extent, outcome_of};
use crate::error::{Result, replaced};
use crate::limits::{ADMISSION_WAIT, SCRUB_CHUNK_BYTES};
use crate::registry::{Id, Registry};
use crate::wal::reader::Reader;
use crate::wal::repair::{Repair, Repaired};
use crate::wal::{BLOCK_SIZE, segment};
use ironpage_daemon::cli::Address;
use ironpage_daemon::scrub::Outcome;
use ironpage_io::sched::Class;
use ironpage_io::time::timeout;
use ironpage_layout::Lsn;

pub async fn check(registry: &Registry, id: Id, number: u64) -> Outcome {
    try_check(registry, id, number).await.unwrap_or_else(|error| outcome_of(id, &error))
}

async fn try_check(registry: &Registry, id: Id, number: u64) -> Result<Outcome> {
    let (mut extent, mut has_failed) = (registry.extent(id).await?, false);
    while extent.segments().contains(&number) {
        let Err(fault) = records::check(&mut reader(&extent), &extent, number).await else { return Ok(Outcome::Intact) };
        // A single read may have gone wrong, so only a second fault counts.
        let outcome = if has_failed { Some(repair(registry, &extent, number, &fault).await) } else { None };
        if let Some(good @ (Outcome::Intact | Outcome::Repaired(_))) = outcome {
            return Ok(good);
        }
        // A trim may be the reason. That cannot repeat for ever, because each one comes closer to this segment.
        let before = std::mem::replace(&mut extent, registry.extent(id).await?);
        has_failed = before.begin == extent.begin && before.commit_lsn <= extent.commit_lsn;
        if let Some(outcome) = outcome.filter(|_| has_failed) {
            return Ok(outcome);
        }
    }
    Ok(Outcome::NotNeeded)
}

async fn repair(registry: &Registry, extent: &Extent, number: u64, fault: &Fault) -> Outcome {
    let file = segment::path(&extent.dir, number).display().to_string();
    if !fault.is_damage {
        return Outcome::Unchecked(format!("{file} cannot be checked {fault}"));
    }
    let damaged = |why| Outcome::Damaged { message: format!("{file} is damaged {fault}. {why}"), tables: Vec::new() };
    let (peer, wal) = match good_copy(registry, extent, number).await {
        Ok(found) => found,
        Err(_) if fault.at.segment() != number => {
            let other = fault.at.segment_file_name();
            return Outcome::Unchecked(format!("{file} cannot be checked, because segment {other} is damaged {fault}"));
        }
        Err(reasons) => {
            return damaged(format!(
                "No other safekeeper has given a good copy ({reasons}). Keep the file, and start all safekeepers: the scrub tries \
                 again. If the bucket has this WAL, nothing is lost, and a later trim removes the file"
            ));
        }
    };
    let repair = compare(extent, number, wal).await;
    if repair.blocks.is_empty() {
        // The damage is in a segment that shares a record with this one, and has its own check.
        return Outcome::Intact;
    }
    // The load of a timeline may find damage just after the start, before a peer has confirmed the disk.
    let _ = timeout(ADMISSION_WAIT, registry.context.admitted.wait_for(|is_admitted| *is_admitted)).await;
    match registry.repair(&repair).await {
        Ok(Repaired::Wholly) => Outcome::Repaired(format!("{file} was damaged {fault}. It was repaired from safekeeper {peer}")),
        Ok(Repaired::NotNeeded) => Outcome::NotNeeded,
        Ok(Repaired::ExceptLastBlock) => damaged(format!(
            "The block in which committed WAL ends is not repaired, because it may have uncommitted WAL too. The scrub tries again. \
             If this finding stays after the next commit, {}",
            replaced(Some(registry.context.node))
        )),
        Err(error) => damaged(format!("Safekeeper {peer} has a good copy, but the repair has failed: {error}")),
    }
}

/// The committed part of the segment from the first peer that has it intact, or the reasons of all peers.
async fn good_copy(registry: &Registry, extent: &Extent, number: u64) -> std::result::Result<(Address, Vec<u8>), String> {
    let mut reasons = Vec::new();
    for address in registry.context.peers.of(&extent.membership, registry.context.node) {
        match fetch(&address, extent, number).await {
            Ok(Ok(wal)) => return Ok((address, wal)),
            Ok(Err(fault)) => reasons.push(format!("the copy of {address} fails its check {fault}")),
            Err(error) => reasons.push(error.to_string()),
        }
    }
    Err(if reasons.is_empty() { "there are no --peers".into() } else { reasons.join("; ") })
}

async fn fetch(address: &Address, extent: &Extent, number: u64) -> Result<std::result::Result<Vec<u8>, Fault>> {
    let mut peer = Peer::connect(address, &extent.properties).await?;
    let wal = peer.bytes(extent.part(number)).await?;
    // The segments around this one may be damaged on either side, or trimmed at the peer.
    let mut checked = records::check(&mut Candidate { number, wal: &wal, others: &mut reader(extent) }, extent, number).await;
    if checked.is_err() {
        checked = records::check(&mut Candidate { number, wal: &wal, others: &mut peer }, extent, number).await;
    }
    Ok(checked.map(|()| wal))
}

/// Finds the blocks on this disk that cannot be read, or differ from `wal`.
async fn compare(extent: &Extent, number: u64, mut wal: Vec<u8>) -> Repair {
    let (mut reader, mut blocks, mut at) = (reader(extent), Vec::new(), extent.part(number).start);
    for chunk in wal.chunks_mut(SCRUB_CHUNK_BYTES as usize) {
        let read = reader.read(at, chunk.len()).await;
        let mut own_blocks = read.as_deref().unwrap_or_default().chunks(BLOCK_SIZE as usize);
        for theirs in chunk.chunks_mut(BLOCK_SIZE as usize) {
            let alone = if read.is_err() { reader.read(at, theirs.len()).await.ok() } else { None };
            match own_blocks.next().or(alone.as_deref()) {
                Some(ours) if ours == theirs => {}
                Some(ours) if is_kept(extent, at, ours) => theirs.copy_from_slice(ours),
                _ => blocks.push(at.segment_offset()),
            }
            at = at + BLOCK_SIZE;
        }
    }
    Repair { properties: extent.properties.clone(), number, wal, blocks }
}

/// No CRC says which copy of a page before the timeline's start is right. So a peer's copy only replaces a block that is lost.
fn is_kept(extent: &Extent, at: Lsn, block: &[u8]) -> bool {
    at < extent.properties.start_lsn.page_start() && block.iter().any(|byte| *byte != 0)
}

fn reader(extent: &Extent) -> Reader {
    Reader::new(&extent.dir).with_class(Class::Scrub)
}
