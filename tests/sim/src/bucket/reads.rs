//! Reads pages from a cluster's pageservers and positions from its safekeepers, and compares them with the model.

use super::computes::commit_on_all;
use super::model::{Branch, Seat, Site};
use super::plan::LONG_WINDOW_SECONDS;
use super::{Event, Shared};
use crate::btree::INDEX;
use crate::pages::{Blocks, SILENCE};
use crate::random::on_this_core;
use crate::world::{TENANT, hello};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, FrameError};
use ironpage_io::time::{now, sleep, timeout};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::walstream::{WalData, WalStart};
use ironpage_layout::wire::{ErrorCode, Kind};
use ironpage_layout::{Lsn, Term};
use ironpage_pageserver::receiver::{Position, positions, trim};
use std::ops::RangeInclusive;
use std::rc::Rc;
use std::time::Duration;

const BLOCKS_PER_REQUEST: u32 = 8;
const RETRY: Duration = Duration::from_millis(500);

/// Reads relations at random, for ever.
pub async fn run(shared: Rc<Shared>, site: Rc<Site>) {
    let mut random = on_this_core();
    loop {
        sleep(shared.plan.pause(100, 2000, &mut random)).await;
        let (known, seats) = (site.branches(), site.seats.borrow().iter().flatten().cloned().collect::<Vec<_>>());
        if site.is_quiet.get() || known.is_empty() {
            continue;
        }
        let (branch, rel) = (random.pick(&known), random.between(0, INDEX.into()) as u32);
        let past = Lsn(random.between(branch.start().0, branch.committed().0));
        let lsn = branch.oracle.borrow().committed_record_end(random.pick(&[past, Lsn::MAX]));
        read(&shared, &site, &random.pick(&seats), &branch, lsn, rel..=rel).await;
    }
}

/// Returns once all pages of all branches were read with their last commits.
pub async fn read_all(shared: Rc<Shared>, site: Rc<Site>) {
    for branch in site.branches() {
        let seat = || site.serving().expect("a cluster with branches has had a pageserver");
        while !branch.is_forgotten.get() && !read(&shared, &site, &seat(), &branch, branch.committed(), 0..=INDEX).await {
            sleep(RETRY).await;
        }
    }
}

/// Checks whole relations. Returns false if the pageserver does not give them, and has an excuse.
async fn read(shared: &Shared, site: &Site, seat: &Rc<Seat>, branch: &Branch, lsn: Lsn, rels: RangeInclusive<u32>) -> bool {
    let (timeline, expected, was_serving) = (branch.timeline, branch.oracle.borrow().tables_at(lsn), site.is_served_by(seat));
    let reading = async {
        let (mut reader, writer, _) = frames::connect(&seat.address, &Hello { timeline, ..hello(Role::PageReader) }).await?;
        for rel in rels {
            for first in (0..expected.blocks(rel).max(1) as u32).step_by(BLOCKS_PER_REQUEST as usize) {
                let blocks = Blocks { timeline, lsn, rel, first, count: BLOCKS_PER_REQUEST };
                blocks.request(&writer).await?;
                let pages = blocks.check(&expected, reader.expect(&[Kind::Pages], "Pages").await?.payload);
                shared.events.count(Event::PageRead, pages as u64);
            }
        }
        Ok(())
    };
    match timeout(2 * SILENCE, reading).await {
        Ok(Ok(())) => return true,
        Ok(Err(FrameError::Remote { error, .. })) if was_serving && site.is_served_by(seat) && !branch.is_forgotten.get() => {
            let may_be_collected = shared.plan.window_seconds < LONG_WINDOW_SECONDS;
            let is_excused = matches!(error.code, ErrorCode::Unavailable | ErrorCode::Moved)
                || error.code == ErrorCode::OutOfRange && may_be_collected;
            assert!(is_excused, "branch '{}' cannot be read at {lsn}: {}", branch.name, error.message);
        }
        Ok(Err(FrameError::Wire { peer, error })) => panic!("{peer} sent what does not decode: {error}"),
        _ => {}
    }
    false
}

/// Checks each trim of one safekeeper soon after it has happened, for ever.
pub async fn watch_trims(shared: Rc<Shared>, site: Rc<Site>, address: Address) {
    loop {
        sleep(RETRY).await;
        for branch in site.started().iter().filter(|branch| branch.committed().segment_start() > branch.wal_begin.get()) {
            if let Ok(begin) = wal_begin(&address, branch).await
                && begin > branch.wal_begin.get()
                && !branch.is_forgotten.get()
                && !site.is_replaced.get()
            {
                branch.wal_begin.set(begin);
                let mut store = shared.store.borrow_mut();
                store.catch_up(now());
                store.objects.check_trim(branch.timeline, begin);
                shared.events.note(Event::Trim);
            }
        }
    }
}

/// A safekeeper tells where its WAL begins in answer to a trim, also to one that removes nothing.
async fn wal_begin(address: &Address, branch: &Branch) -> Result<Lsn, FrameError> {
    trim(address, TENANT, branch.timeline, Lsn::INVALID).await
}

/// Returns once all safekeepers have the last commit of each branch.
pub async fn wait_for_safekeepers(_: Rc<Shared>, site: Rc<Site>) {
    for branch in site.started() {
        let hello = Hello { timeline: branch.timeline, ..hello(Role::WalReader) };
        let has_all = |position: &Position| matches!(position, Position::At(at) if at.commit_lsn >= branch.committed());
        let members: Vec<Address> = site.wanted(branch.timeline).into_iter().map(|(_, address)| address).collect();
        while !branch.is_forgotten.get() && !positions(&members, members.len() / 2 + 1, &hello).await.iter().all(has_all) {
            sleep(RETRY).await;
        }
    }
}

/// Returns once each member of each branch has given all committed WAL that it keeps, and no other safekeeper has a copy. Only a
/// leader makes a member catch up that has missed the last one, so such a member gets further leaders.
pub async fn check_copies(shared: Rc<Shared>, site: Rc<Site>) {
    for branch in site.started() {
        // No record knows the copies of a failed start, and a new disk may not know those that its predecessor has just ordered.
        let are_all_known = branch.given.borrow().len() == 1 && !shared.plan.wipes_pageserver();
        for safekeeper in site.roster().safekeepers {
            let (address, is_member) = (safekeeper.address.into(), site.roster().wanted(branch.timeline).has(safekeeper.id));
            while !branch.is_forgotten.get() {
                match timeout(SILENCE, read_wal(&address, &branch)).await {
                    Ok(Ok(())) if is_member => break,
                    Err(_) if is_member => commit_on_all(shared.clone(), site.clone()).await,
                    Ok(Err(FrameError::Remote { error, .. })) if error.code == ErrorCode::NotFound => {
                        assert!(!is_member, "safekeeper {} has lost branch '{}'", safekeeper.id, branch.name);
                        break;
                    }
                    _ if !is_member && !are_all_known => break,
                    _ => sleep(RETRY).await,
                }
            }
        }
    }
}

/// Checks a safekeeper's WAL, from where it begins up to the last commit.
async fn read_wal(address: &Address, branch: &Branch) -> Result<(), FrameError> {
    let (mut reader, writer, node) =
        frames::connect(address, &Hello { timeline: branch.timeline, ..hello(Role::WalReader) }).await?;
    let mut at = wal_begin(address, branch).await?.max(branch.start());
    let start = WalStart { from: at.0.into(), until: 0.into(), uncommitted: 0.into(), reserved: 0.into() };
    writer.send(Kind::WalStart, 1, Term(0), |out| start.encode(out)).await?;
    while at < branch.committed() {
        let frame = reader.expect(&[Kind::WalData, Kind::WalKeepalive], "WAL").await?;
        if frame.header.kind == Kind::WalData {
            let (data, wal) = WalData::decode_prefix(frame.payload).unwrap_or_else(|error| panic!("safekeeper {node}: {error}"));
            assert_eq!(Lsn(data.begin_lsn.get()), at, "safekeeper {node} left a gap");
            let (commit, who) = (Lsn(data.commit_lsn.get()), format!("safekeeper {node}"));
            branch.oracle.borrow_mut().delivered(frame.header.term, at, wal, commit, &who);
            at = at + wal.len() as u64;
        }
    }
    Ok(())
}
