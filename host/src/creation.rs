//! The first start of a branch: creates its timeline at the safekeepers, with the WAL before it.
//!
//! A branch is metadata and a timeline of the pageserver. The safekeepers do not know it before somebody wants to write
//! to it. Then each safekeeper gets the timeline: it begins at the branch point X, with the WAL of X's segment up to X,
//! so that the segment can be read from its start like any other. If the safekeepers no longer have that WAL, blank pages
//! take its place: Postgres starts at X and replays nothing before it.
//!
//! **No acknowledged commit is lost by this.** If a member of an election had acknowledged WAL and came back empty, a
//! quorum that lacks this WAL could win. So a safekeeper that took part and lost its disk must never be given the
//! timeline again: it has to answer NotFound until somebody replaces it knowingly. Three rules ensure that:
//!
//! 1. The metadata holds, durably, the set of safekeepers that were given the timeline. Elections, and the Postgres
//!    that follows one, only use members of that set, and the set never shrinks. Nobody stands for election before the
//!    set is durable and has a quorum of all safekeepers. So a safekeeper outside the set has acknowledged nothing.
//! 2. Only safekeepers outside the set are given the timeline. The set is read *after* the safekeeper has answered on
//!    the connection that the creation uses. So from that reading to the creation, the same process runs at the other
//!    end, on the same disk. If the safekeeper was not in the set, it had acknowledged nothing that its disk could have
//!    lost. If it has joined meanwhile, because another launcher was faster, it has its files, and the repeated
//!    creation changes nothing. Without this order, a launcher that slept could empty a member that lost its disk
//!    meanwhile.
//! 3. A larger set keeps the promises of a smaller one. Sets have two or three of three members, and quorums of both
//!    have two, so any two quorums share a member. A new term is therefore won with a member that has everything
//!    acknowledged before, and it fences the old term.
//!
//! If this process or the pageserver ends between the creation and its registration, the new timeline is empty and
//! votes nowhere. Creating it again has no effect.
//!
//! A safekeeper that is away at the first start is given the timeline at a later one. Until then, both others must
//! answer.

use crate::api::{Api, ApiCode, Branch, Kind, Member};
use crate::error::{Error, Result};
use crate::log;
use crate::place::Place;
use crate::settled;
use crate::specification::Specification;
use ironpage_client::timeline::{self, Start};
use ironpage_client::{Client, Identity, Peer};
use ironpage_layout::Lsn;
use ironpage_layout::wire::admin::KIND_BRANCH;
use std::time::Duration;

/// How long a safekeeper may take to answer a hello. One that takes longer is left out until a later start.
const CONNECT: Duration = Duration::from_secs(5);
/// How long the pageserver may take to answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// Longest line of ancestors that is followed.
const ANCESTORS_MAX: usize = 10_000;

/// Returns the safekeepers that keep the branch's timeline, at least a quorum of all. Before that, gives the timeline
/// to those that may get it.
pub fn members(specification: &Specification, place: &Place) -> Result<Vec<Peer>> {
    let all: Vec<(Member, Peer)> = all(specification).collect();
    refuse_read_only(&place.branch)?;
    if all.iter().all(|(id, _)| place.branch.safekeepers.contains(id)) {
        return Ok(all.into_iter().map(|(_, peer)| peer).collect());
    }
    let mut trouble = Vec::new();
    // Connect before reading the set. The module's documentation says why.
    let strangers = all.iter().filter(|(id, _)| !place.branch.safekeepers.contains(id));
    let connected = each(strangers, &mut trouble, |(id, peer)| Ok((*id, timeline::connect(peer, place.identity(), CONNECT)?)));
    let branch = present(specification, place)?;
    let candidates: Vec<_> = connected.into_iter().filter(|(id, _)| !branch.safekeepers.contains(id)).collect();
    let made = give(specification, place, &branch, candidates, &mut trouble);

    let set: Vec<Member> = branch.safekeepers.iter().chain(&made).copied().collect();
    let quorum = all.len() / 2 + 1;
    if set.len() < quorum {
        return Err(Error::NoQuorum {
            branch: branch.name.clone(),
            answered: set.len(),
            members: all.len(),
            needed: quorum,
            reasons: format!("The first start on a branch must create it on a quorum of safekeepers: {}", trouble.join("; ")),
        });
    }
    if !made.is_empty() {
        register(specification, place, &branch, &made)?;
        let names: Vec<_> = made.iter().map(|id| format!("safekeeper-{id}")).collect();
        log::line("INFO", &format!("branch '{}' begins at {} on {}", branch.name, branch.start_lsn, names.join(", ")));
    }
    if !trouble.is_empty() {
        let text =
            format!("branch '{}' is not on all safekeepers, a later start tries again: {}", branch.name, trouble.join("; "));
        log::line("WARN", &text);
    }
    Ok(all.into_iter().filter(|(id, _)| set.contains(id)).map(|(_, peer)| peer).collect())
}

/// Returns the branch as it is now, by its id. If it is gone, the error says so.
pub fn present(specification: &Specification, place: &Place) -> Result<Branch> {
    let (tenant, id) = (place.tenant.to_string(), place.branch.id.to_string());
    match api(specification).branch(&tenant, &id) {
        Err(Error::Api { code: ApiCode::NotFound, .. }) => Err(Error::BranchGone(place.branch.name.clone())),
        found => found,
    }
}

fn all(specification: &Specification) -> impl Iterator<Item = (Member, Peer)> {
    specification.roster.safekeepers.iter().map(|it| (it.id.0, Peer::safekeeper(it.id, it.address)))
}

fn api(specification: &Specification) -> Api {
    specification.api_with_patience(PATIENCE)
}

fn refuse_read_only(branch: &Branch) -> Result<()> {
    let why = match branch.kind {
        Kind::Branch | Kind::Backup => return Ok(()),
        Kind::Snapshot => "is the lease of a read-only endpoint",
        Kind::Archive => "is history from before the cluster was restored",
        Kind::Follow => "follows another server",
    };
    let name = &branch.name;
    Err(Error::Refused(format!(
        "branch '{name}' {why}, so you cannot write to it: `ironpage branch create NAME --from {name}` makes a branch that you \
         can write to"
    )))
}

/// Creates the timeline at all of `candidates`. Returns the ids of those that have it now.
fn give(
    specification: &Specification,
    place: &Place,
    branch: &Branch,
    candidates: Vec<(Member, Client)>,
    trouble: &mut Vec<String>,
) -> Vec<Member> {
    if candidates.is_empty() {
        return Vec::new();
    }
    let wal = match prefix(specification, place, branch) {
        Ok(wal) => wal,
        Err(error) => {
            trouble.push(error.to_string());
            return Vec::new();
        }
    };
    let start = Start { lsn: branch.start_lsn, prev_record_lsn: branch.prev_record_lsn };
    each(candidates, trouble, |(id, mut client)| {
        timeline::create(&mut client, place.identity(), &branch.name, KIND_BRANCH, start, &wal)?;
        Ok(id)
    })
}

/// Notes durably which safekeepers have the timeline.
fn register(specification: &Specification, place: &Place, branch: &Branch, made: &[Member]) -> Result<()> {
    match api(specification).add_safekeepers(&place.tenant.to_string(), &branch.id.to_string(), made) {
        Err(Error::Api { code: ApiCode::NotFound, .. }) => {
            // The branch was deleted meanwhile. Its id is never used again, so what was just created would stay forever.
            for (_, peer) in all(specification) {
                if let Err(error) = timeline::delete(&peer, place.identity()) {
                    log::line(
                        "WARN",
                        &format!("timeline {} of a deleted branch may be left on a safekeeper: {error}", branch.id),
                    );
                }
            }
            Err(Error::BranchGone(branch.name.clone()))
        }
        done => done,
    }
}

/// The WAL from the start of the branch point's segment to the branch point, or blank pages if it is gone for good.
fn prefix(specification: &Specification, place: &Place, branch: &Branch) -> Result<Vec<u8>> {
    let (from, until) = (branch.start_lsn.segment_start(), branch.start_lsn);
    if from == until {
        return Ok(Vec::new());
    }
    let blank = || ironpage_client::wal::blank(from, until, branch.system_id);
    let mut reasons = Vec::new();
    let mut source = branch.clone();
    let quorum = specification.roster.copies / 2 + 1;
    for _ in 0..ANCESTORS_MAX {
        // Only the bucket has the WAL of an archive, and of a written timeline that has no safekeepers any more.
        if source.kind == Kind::Archive || (source.safekeepers.is_empty() && source.start_lsn < until) {
            return Ok(blank());
        }
        let identity = Identity { timeline: source.id, ..place.identity() };
        let peers: Vec<_> = all(specification).filter(|(id, _)| source.safekeepers.contains(id)).map(|(_, peer)| peer).collect();
        if peers.is_empty() {
            reasons.push(format!("'{}' was never written", source.name));
        } else {
            match settled::read(&peers, quorum, identity, from, until) {
                Ok(wal) => return Ok(wal.unwrap_or_else(blank)),
                Err(error) => reasons.push(format!("'{}': {error}", source.name)),
            }
        }
        // If a timeline begins before the branch point, it has the WAL up to there, and its ancestors have different WAL.
        // So may the ancestor of a written branch, if it has taken the place of a deleted one.
        let ancestor = source.ancestor_id.filter(|_| source.start_lsn == until && peers.is_empty());
        let Some(ancestor) = ancestor else { break };
        source = api(specification).ancestor(place.tenant, ancestor)?;
    }
    Err(no_prefix(branch, from, &reasons))
}

fn no_prefix(branch: &Branch, from: Lsn, reasons: &[String]) -> Error {
    let text = format!(
        "cannot read the WAL from {from} to {}, where branch '{}' begins: {}",
        branch.start_lsn,
        branch.name,
        reasons.join("; ")
    );
    Error::Endpoint(text)
}

/// Does `what` with all `items` at the same time. Errors go into `trouble`.
fn each<I: Send, O: Send>(
    items: impl IntoIterator<Item = I>,
    trouble: &mut Vec<String>,
    what: impl Fn(I) -> Result<O> + Sync,
) -> Vec<O> {
    let what = &what;
    let results: Vec<Result<O>> = std::thread::scope(|scope| {
        let threads: Vec<_> = items.into_iter().map(|item| scope.spawn(move || what(item))).collect();
        let ended = |_| Err(Error::Endpoint("a thread of the creation panicked".into()));
        threads.into_iter().map(|thread| thread.join().unwrap_or_else(ended)).collect()
    });
    let mut done = Vec::new();
    for result in results {
        match result {
            Ok(output) => done.push(output),
            Err(error) => trouble.push(error.to_string()),
        }
    }
    done
}
