//! Checks one segment, and looks for a good copy if it is damaged.

use super::records::{self, Checked, Fault};
use super::source::{Candidate, Peer, Source};
use super::{Extent, outcome_of};
use crate::error::{Error, Result, replaced};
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
use std::ops::Range;

/// The checks of the previous segments have just covered the records up to `covered`. Returns that LSN for the next segment.
pub async fn check(registry: &Registry, id: Id, number: u64, mut covered: Lsn) -> (Outcome, Lsn) {
    let outcome = try_check(registry, id, number, &mut covered).await.unwrap_or_else(|error| outcome_of(id, &error));
    let is_last = async || registry.extent(id).await.is_ok_and(|extent| !extent.is_closed(number));
    if matches!(outcome, Outcome::Damaged { .. })
        && is_last().await
        && let Err(Error::DamagedWal { .. }) = registry.check_usable(id).await
    {
        // The check of the whole timeline reports this damage, which must not count twice.
        super::suspect(id, crate::control::FILE_NAME);
        return (Outcome::NotNeeded, covered);
    }
    (outcome, covered)
}

async fn try_check(registry: &Registry, id: Id, number: u64, covered: &mut Lsn) -> Result<Outcome> {
    let (mut extent, mut has_failed) = (registry.extent(id).await?, false);
    while extent.segments().contains(&number) {
        // Otherwise a huge record would be buffered again for each of its segments.
        if number < covered.segment() && records::check_headers(&mut reader(&extent), &extent, number).await.is_ok() {
            return Ok(Outcome::Intact);
        }
        let checked = records::check(&mut reader(&extent), &extent, number).await;
        *covered = checked.as_ref().map_or(Lsn::INVALID, |records| records.range.end);
        let Err(fault) = checked else { return Ok(Outcome::Intact) };
        // A single read may have gone wrong, so only a second fault counts.
        let outcome = if has_failed { repair(registry, &extent, number, &fault).await } else { None };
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

/// `None` if the segment was closed meanwhile, and must be fetched again. That can happen only once.
async fn repair(registry: &Registry, extent: &Extent, number: u64, fault: &Fault) -> Option<Outcome> {
    let file = segment::path(&extent.dir, number).display().to_string();
    if !fault.is_damage {
        return Some(Outcome::Unchecked(format!("{file} cannot be checked {fault}")));
    }
    let damaged = |why| Outcome::Damaged { message: format!("{file} is damaged {fault}. {why}"), tables: Vec::new() };
    let replace = replaced(Some(registry.context.node));
    if !extent.is_closed(number)
        && let Some(timeline) = registry.loaded_one(extent.properties.tenant, extent.properties.timeline)
        && timeline.record_end() > timeline.position().commit_lsn
    {
        // This comes first, because a stopped timeline would not record the loss of the whole segment.
        timeline.check_last_segment().await;
        if let Err(error) = timeline.check_uncommitted().await {
            return Some(damaged(format!("The uncommitted WAL after it fails its check too: {error}")));
        }
    }
    let (peer, repair) = match good_copy(registry, extent, number, fault).await {
        Ok(found) => found,
        Err(_) if !fault.may_be_in(number) => {
            let other = fault.at.segment_file_name();
            return Some(Outcome::Unchecked(format!("{file} cannot be checked, because segment {other} is damaged {fault}")));
        }
        Err(reasons) => {
            return Some(damaged(format!(
                "No other safekeeper has given a good copy ({reasons}). Keep the file, and start all safekeepers: the scrub tries \
                 again. If the bucket has this WAL, nothing is lost, and a later trim removes the file. A new safekeeper could \
                 not copy damaged WAL either. Only if the scrub finds the other copies intact, save the timeline's directory, \
                 and {replace}"
            )));
        }
    };
    if repair.blocks.is_empty() {
        // The damage is in a segment that shares a record with this one, and has its own check.
        return Some(Outcome::Intact);
    }
    // The load of a timeline may find damage just after the start, before a peer has confirmed the disk.
    let _ = timeout(ADMISSION_WAIT, registry.context.admitted.wait_for(|is_admitted| *is_admitted)).await;
    Some(match registry.repair(&repair).await {
        Ok(Repaired::ClosedMeanwhile) => return None,
        Ok(Repaired::Wholly) => Outcome::Repaired(format!("{file} was damaged {fault}. It was repaired from safekeeper {peer}")),
        Ok(Repaired::NotNeeded) => Outcome::NotNeeded,
        Ok(Repaired::ExceptLastBlock) => damaged(format!(
            "The block in which committed WAL ends is not repaired, because it may have uncommitted WAL too. The scrub tries again. \
             If this finding stays after the next commit, {replace}"
        )),
        Ok(Repaired::ExceptUnprovenEnd) => damaged(format!(
            "The block in which the WAL ends is not repaired, because acknowledged WAL after it may be lost. Start all other \
             safekeepers, and {replace}"
        )),
        Err(error) => damaged(format!("Safekeeper {peer} has a good copy, but the repair has failed: {error}")),
    })
}

/// Why a peer's copy is not used.
#[derive(Debug, thiserror::Error)]
enum Refusal {
    #[error("cannot be fetched: {0}")]
    Unavailable(#[from] Error),
    #[error("fails its check {0}")]
    Damaged(#[from] Fault),
    #[error("has a term history that does not agree with this safekeeper's")]
    OtherHistory,
    #[error("differs from records that are valid here, in the block at {0}")]
    OtherRecords(Lsn),
}

/// A repair from the first peer that has the committed part of the segment intact, or why there is none.
async fn good_copy(
    registry: &Registry,
    extent: &Extent,
    number: u64,
    fault: &Fault,
) -> std::result::Result<(Address, Repair), String> {
    let mut reasons = Vec::new();
    let mut peers = registry.context.peers.of(&extent.membership, registry.context.node).into_iter();
    while let Some(address) = peers.next() {
        match repair_from(&address, extent, number, fault).await {
            Ok((repair, digest)) => {
                // WAL does not name its branch, so a file from another one can pass every check. It must not spread.
                for other in peers {
                    if fetch(&other, extent, number).await.is_ok_and(|(.., checked)| checked.digest != digest) {
                        return Err(format!(
                            "the copies of {address} and {other} have different records: see \"Copies that disagree\" in \
                             docs/operations/scrub.md"
                        ));
                    }
                }
                return Ok((address, repair));
            }
            Err(refusal) => reasons.push(format!("the copy of {address} {refusal}")),
        }
    }
    Err(if reasons.is_empty() { "there are no --peers".into() } else { reasons.join("; ") })
}

/// A peer's intact copy of the committed part of the segment.
async fn fetch(address: &Address, extent: &Extent, number: u64) -> std::result::Result<(Peer, Vec<u8>, Checked), Refusal> {
    let (mut peer, part) = (Peer::connect(address, &extent.properties).await?, extent.part(number));
    let wal = peer.bytes(part.clone()).await?;
    // If the branch has lost commits (`CutBelowCommit`), the peer has other committed WAL at the same LSNs.
    if !extent.agrees_with(&peer.history().await?, part.end) {
        return Err(Refusal::OtherHistory);
    }
    let checked = check_copy(&mut peer, extent, number, &wal).await?;
    Ok((peer, wal, checked))
}

/// Also returns the [`Checked::digest`] of the peer's copy.
async fn repair_from(
    address: &Address,
    extent: &Extent,
    number: u64,
    fault: &Fault,
) -> std::result::Result<(Repair, u32), Refusal> {
    let (mut peer, wal, Checked { range, digest }) = fetch(address, extent, number).await?;
    // No CRC says which copy is right before `first`, so the local bytes stay there.
    let (first, part) = (range.start, extent.part(number));
    let repair = merge(extent, number, wal, first, &fault.valid).await?;
    if first <= part.start
        || check_copy(&mut peer, extent, number, &repair.wal).await.is_ok_and(|merged| merged.range.start == first)
    {
        return Ok((repair, digest));
    }
    // The rest of a trimmed record has a damaged page header here. The bytes before the timeline's start cannot fail a check.
    drop(repair);
    let repair = merge(extent, number, peer.bytes(part).await?, extent.properties.start_lsn, &fault.valid).await?;
    check_copy(&mut peer, extent, number, &repair.wal).await?;
    Ok((repair, digest))
}

async fn check_copy(peer: &mut Peer, extent: &Extent, number: u64, wal: &[u8]) -> std::result::Result<Checked, Fault> {
    // The segments around this one may be damaged on either side, or trimmed at the peer.
    match records::check(&mut Candidate { number, wal, others: &mut reader(extent) }, extent, number).await {
        Err(_) => records::check(&mut Candidate { number, wal, others: peer }, extent, number).await,
        checked => checked,
    }
}

/// Copies the readable local bytes before `keep_until` into `wal`, and finds the blocks on this disk that cannot be read, or still
/// differ. No byte may differ within `valid`.
async fn merge(
    extent: &Extent,
    number: u64,
    mut wal: Vec<u8>,
    keep_until: Lsn,
    valid: &Range<Lsn>,
) -> std::result::Result<Repair, Refusal> {
    let (mut reader, mut blocks, mut at) = (reader(extent), Vec::new(), extent.part(number).start);
    for chunk in wal.chunks_mut(SCRUB_CHUNK_BYTES as usize) {
        let read = reader.read(at, chunk.len()).await;
        let mut own_blocks = read.as_deref().unwrap_or_default().chunks(BLOCK_SIZE as usize);
        for theirs in chunk.chunks_mut(BLOCK_SIZE as usize) {
            let alone = if read.is_err() { reader.read(at, theirs.len()).await.ok() } else { None };
            let ours = own_blocks.next().or(alone.as_deref());
            if let Some(ours) = ours {
                let [kept, from, to] = [keep_until, valid.start, valid.end].map(|lsn| ours.len().min(lsn.since(at) as usize));
                theirs[..kept].copy_from_slice(&ours[..kept]);
                if ours[from..to] != theirs[from..to] {
                    return Err(Refusal::OtherRecords(at));
                }
            }
            if ours != Some(&*theirs) {
                blocks.push(at.segment_offset());
            }
            at = at + BLOCK_SIZE;
        }
    }
    Ok(Repair { properties: extent.properties.clone(), number, wal, blocks })
}

fn reader(extent: &Extent) -> Reader {
    Reader::new(&extent.dir).with_class(Class::Scrub)
}
