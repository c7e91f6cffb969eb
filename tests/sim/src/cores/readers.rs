//! The clients that read pages while the history goes on.

use super::connection::{Connection, PIPELINED_MAX, Request, attempt};
use super::history::{BURST_BLOCKS, burst_relations};
use super::model::Place;
use super::wal::Wal;
use super::world::Shared;
use crate::random::{Random, on_this_core};
use ironpage_daemon::frames::FrameError;
use ironpage_io::time::sleep;
use ironpage_io::{JoinHandle, spawn};
use ironpage_layout::wire::MAX_PAGES;
use ironpage_layout::{Lsn, Term};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

/// A primary has this many connections when it is replaced, so that every core has one.
const DEPOSED_CONNECTIONS: usize = 8;

/// Reads for ever, on one connection after the other.
pub async fn run(shared: Rc<Shared>) {
    let mut random = on_this_core();
    loop {
        sleep(Duration::from_millis(random.between(1, 10))).await;
        let branch = random.below(shared.branches.len() as u64 * 3 / 2) as usize;
        let branch = if shared.branches.get(branch).is_some_and(|state| state.is_live()) { branch } else { 0 };
        match random.below(5) {
            0..2 => attempt(&shared, branch, read_newest(&shared, branch, &mut random)).await,
            2..4 => attempt(&shared, branch, read_many_moments(&shared, branch, &mut random)).await,
            _ => attempt(&shared, branch, read_one_moment(&shared, branch, &mut random)).await,
        };
    }
}

/// One of the first `count` items, more often a late one.
fn recent<T: Copy>(items: &[T], count: usize, random: &mut Random) -> T {
    let range = random.pick(&[4, 100, count]).min(count);
    items[count - 1 - random.below(range as u64) as usize]
}

/// A record end up to `last`.
fn some_lsn(wal: &Wal, last: Lsn, random: &mut Random) -> Lsn {
    recent(&wal.ends, wal.ends.partition_point(|end| *end <= last), random)
}

/// A request for the state at `lsn`, around a block that was changed before.
fn some_request(wal: &Wal, lsn: Lsn, random: &mut Random) -> Request {
    let (_, place) = recent(&wal.changes, wal.changes.partition_point(|(end, _)| *end <= lsn), random);
    let count = random.pick(&[1, 1, 1, 3, 8]);
    let first = Place { block: place.block.saturating_sub(random.below(count.into()) as u32), ..place };
    Request { first, count, term: Term(0), lsn: Some(lsn), horizon: lsn }
}

fn some_requests(random: &mut Random, mut request: impl FnMut(&mut Random) -> Request) -> Vec<Request> {
    (0..random.pick(&[1, 2, 4, PIPELINED_MAX])).map(|_| request(random)).collect()
}

/// Reads like a primary, sometimes like one that was replaced long ago.
async fn read_newest(shared: &Shared, branch: usize, random: &mut Random) -> Result<(), FrameError> {
    let (wal, state) = (&shared.history.branches[branch].wal, &shared.branches[branch]);
    let newest = state.readers_term.get();
    let term = if random.chance(150) { Term(random.between(1, newest.0)) } else { newest };
    let mut connection = Connection::open(shared, branch).await?;
    for _ in 0..random.between(1, 8) {
        let end = state.end_for(term);
        let requests = some_requests(random, |random| {
            let (lsn, horizon) = (random.chance(100).then_some(end), some_lsn(wal, end, random));
            Request { term, lsn, horizon, ..some_request(wal, end, random) }
        });
        if !connection.exchange(&requests).await? {
            break;
        }
        sleep(Duration::from_micros(random.below(10_000))).await;
    }
    Ok(())
}

/// Reads at another LSN each time, on both sides of the cutoff and where children begin.
async fn read_many_moments(shared: &Shared, branch: usize, random: &mut Random) -> Result<(), FrameError> {
    let (wal, state) = (&shared.history.branches[branch].wal, &shared.branches[branch]);
    let children = shared.history.branches.iter().filter(|child| child.parent == Some(branch));
    let starts: Vec<_> = children.map(|child| child.wal.start()).filter(|start| *start <= state.committed.get()).collect();
    let mut connection = Connection::open(shared, branch).await?;
    for _ in 0..random.between(1, 4) {
        let requests = some_requests(random, |random| {
            let is_at_child = !starts.is_empty() && random.chance(250);
            let lsn = if is_at_child { random.pick(&starts) } else { some_lsn(wal, state.committed.get(), random) };
            some_request(wal, lsn, random)
        });
        connection.exchange(&requests).await?;
        sleep(Duration::from_micros(random.below(10_000))).await;
    }
    Ok(())
}

/// Stays at one LSN while the cutoff passes it.
async fn read_one_moment(shared: &Shared, branch: usize, random: &mut Random) -> Result<(), FrameError> {
    let wal = &shared.history.branches[branch].wal;
    let lsn = some_lsn(wal, shared.branches[branch].committed.get(), random);
    let mut connection = Connection::open(shared, branch).await?;
    for round in 0..random.between(3, 6) {
        if !connection.exchange(&some_requests(random, |random| some_request(wal, lsn, random))).await? {
            break;
        }
        // A connection pins the LSN that it names, if that is ingested. So the second round does at the latest.
        if round > 0 {
            connection.pinned = Some(lsn);
            sleep(Duration::from_millis(random.below(100))).await;
        }
    }
    Ok(())
}

/// Starts the last requests of a primary that is about to be replaced. Returns once they are under way, with the task that ends
/// when the primary is fenced. Other readers use the new term only then, so that the pageserver has to learn it from the WAL.
pub async fn depose(shared: &Rc<Shared>, branch: usize) -> JoinHandle<()> {
    let (term, starting) = (shared.branches[branch].term(), Rc::new(Cell::new(DEPOSED_CONNECTIONS)));
    let read = |number| {
        let (shared, starting, has_started) = (shared.clone(), starting.clone(), Cell::new(false));
        spawn(async move {
            let started = || starting.update(|count| count - usize::from(!has_started.replace(true)));
            attempt(&shared, branch, read_until_fenced(&shared, (branch, term), number, started)).await;
            started();
        })
    };
    let connections: Vec<_> = (0..DEPOSED_CONNECTIONS).map(read).collect();
    while starting.get() > 0 {
        sleep(Duration::from_millis(1)).await;
    }
    let shared = shared.clone();
    spawn(async move {
        for connection in connections {
            connection.await.expect("nobody aborts the task");
        }
        shared.branches[branch].readers_term.update(|known| known.max(Term(term.0 + 1)));
    })
}

async fn read_until_fenced(
    shared: &Shared,
    (branch, term): (usize, Term),
    number: usize,
    started: impl Fn(),
) -> Result<(), FrameError> {
    let (wal, end, mut random) = (&shared.history.branches[branch].wal, shared.branches[branch].end_for(term), on_this_core());
    let mut request = |horizon| Request { term, lsn: None, horizon, count: 1, ..some_request(wal, end, &mut random) };
    let mut connection = Connection::open(shared, branch).await?;
    connection.exchange(&[request(end)]).await?;
    // These wait for WAL of the primary that will never be committed. The first record of the next term wakes them.
    let waiting = 4;
    for _ in 0..waiting {
        connection.send(request(end + 8)).await?;
    }
    started();
    if number.is_multiple_of(2) {
        while connection.exchange(&[request(end)]).await? {
            sleep(Duration::from_micros(500)).await;
        }
    }
    for _ in 0..waiting {
        connection.receive().await?;
    }
    Ok(())
}

/// Asks one core after the other for twice as many bytes as it may have under way to this connection's core.
pub async fn flood(shared: Rc<Shared>, number: usize) {
    let (relations, state, mut random) = (burst_relations(), &shared.branches[0], on_this_core());
    let (term, horizon) = (state.term(), state.committed.get());
    let work = async {
        let mut connection = Connection::open(&shared, 0).await?;
        // These two relations lie in different halves of the hash.
        for rel in [number / 2, number / 2 + 4].map(|eighth| relations[eighth % relations.len()]) {
            let request = |_| {
                let first = Place::main(rel, random.below((BURST_BLOCKS - MAX_PAGES).into()) as u32);
                Request { first, count: MAX_PAGES, term, lsn: None, horizon }
            };
            connection.exchange(&(0..PIPELINED_MAX).map(request).collect::<Vec<_>>()).await?;
        }
        Ok(())
    };
    attempt(&shared, 0, work).await;
}
