//! Reads WAL that is known to be committed, of a timeline that may have no primary.
//!
//! Safekeepers give committed WAL to anybody. But they learn from the primary how far that reaches, and note it a
//! little late. After a crash of all of them, their position lies before the last commit until the next election. Then
//! the bytes come from the donor that this election would have: of a quorum, the safekeeper with the newest log, which
//! has everything that was ever committed.

use crate::error::{Error, Result};
use crate::wal;
use ironpage_client::{Client, Identity, Peer};
use ironpage_layout::wire::append::VoteReply;
use ironpage_layout::wire::hello::Role;
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{Lsn, Term};
use std::time::Duration;

/// How long a safekeeper may take to say where it stands.
const GREETING: Duration = Duration::from_secs(1);

/// Where one safekeeper stands.
struct Standing<'a> {
    peer: &'a Peer,
    term: Term,
    state: VoteReply,
}

/// Reads the WAL from `from` to `until`, which is known to be committed, from `peers`. `quorum` is the number of
/// safekeepers that decide. Returns `None` if they have trimmed this WAL or deleted the timeline.
pub fn read(peers: &[Peer], quorum: usize, identity: Identity, from: Lsn, until: Lsn) -> Result<Option<Vec<u8>>> {
    let mut errors = Vec::new();
    let standings: Vec<_> =
        peers.iter().filter_map(|peer| greet(peer, identity).map_err(|error| errors.push(error)).ok()).collect();
    for standing in standings.iter().filter(|standing| standing.state.commit_lsn >= until) {
        match wal::read_committed(standing.peer, identity, from, until) {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(error) => errors.push(error),
        }
    }
    let donor = standings.iter().max_by_key(|standing| {
        let flush_lsn = standing.state.flush_lsn;
        (standing.state.history.term_at(flush_lsn), flush_lsn)
    });
    match donor.filter(|donor| standings.len() >= quorum && donor.state.flush_lsn >= until) {
        Some(donor) => match wal::read_flushed(donor.peer, identity, donor.term, from, until) {
            Ok(bytes) => return Ok(Some(bytes)),
            Err(error) => errors.push(error),
        },
        None => {
            let stand = standings.iter().map(|standing| format!("{} has {}", standing.peer.name, standing.state.flush_lsn));
            errors.extend(stand.map(Error::Endpoint));
        }
    }
    let said = |code| errors.iter().filter(|error| matches!(error, Error::Daemon(error) if error.code() == Some(code))).count();
    // As long as a quorum may still have the timeline, "not found" only means that a safekeeper has lost its disk.
    if said(ErrorCode::OutOfRange) > 0 || said(ErrorCode::NotFound) > peers.len().saturating_sub(quorum) {
        return Ok(None);
    }
    let reasons: Vec<_> = errors.iter().map(Error::to_string).collect();
    Err(Error::Endpoint(format!("no safekeeper gives the WAL from {from} to {until}: {}", reasons.join("; "))))
}

/// Asks a safekeeper for its state. Only candidates get a greeting, so this connects as one, but asks for no vote.
fn greet(peer: &Peer, identity: Identity) -> Result<Standing<'_>> {
    let mut client = Client::connect(peer, Role::Proposer, identity, GREETING)?;
    let (header, payload) = client.expect(Kind::Greeting, "Greeting")?;
    let state = VoteReply::decode(&payload).map_err(|error| peer.wire(error))?;
    Ok(Standing { peer, term: header.term, state })
}
