//! Answers a request for pages, on the core that holds its first page.

use super::error::{Failure, refusal};
use super::status::Counters;
use crate::page::PageBuf;
use crate::reconstruct::ReconstructError;
use crate::timeline::{Timeline, WaitError};
use ironpage_io::cores::{self, CoreId};
use ironpage_io::sched::{Class, try_room};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::pages::{GetPages, Pages};
use ironpage_layout::wire::{ErrorCode, MAX_PAGES};
use ironpage_layout::{BlockNumber, Fork, Key, Lsn, RelTag, Term};
use std::rc::Rc;
use std::time::Duration;

/// A request waits no longer than this, whatever it asks for.
pub const WAIT_MAX: Duration = Duration::from_secs(60);

/// The answer to a request.
pub struct Read {
    head: Pages,
    pages: Vec<PageBuf>,
    /// The core that has read the pages.
    core: CoreId,
}

impl Read {
    /// Appends the reply to `out`, on any core.
    pub fn encode(self, out: &mut Vec<u8>, id: u64, term: Term) {
        self.head.encode_frame(out, id, term, self.pages.iter().map(|page| (&**page, page.crc())));
        cores::drop_on(self.core, self.pages.len() * PAGE_SIZE, self.pages);
    }
}

/// A request whose fields are in range.
#[derive(Clone, Copy)]
struct Wanted {
    rel: RelTag,
    fork: Fork,
    first: u32,
    count: u32,
    /// `None` for the newest.
    lsn: Option<Lsn>,
    not_modified_since: Lsn,
    wait: Duration,
    /// `None` for a request that reads history, which no new primary changes: it has an LSN, but no term.
    term: Option<Term>,
}

impl Wanted {
    fn check(request: &GetPages, term: Term, timeline: &Timeline) -> Result<Wanted, Failure> {
        let protocol = |text: String| refusal(ErrorCode::Protocol, text);
        let fork = Fork::from_number(request.fork).ok_or_else(|| protocol(format!("GetPages of fork {}", request.fork)))?;
        let (first, count) = (request.block.get(), request.count.get());
        if count == 0 || count > MAX_PAGES || first.checked_add(count).is_none() {
            return Err(protocol(format!("GetPages of {count} blocks from {first} on; 1 to {MAX_PAGES} are allowed")));
        }
        let lsn = Some(Lsn(request.request_lsn.get())).filter(|lsn| lsn.is_valid());
        let not_modified_since = Lsn(request.not_modified_since.get());
        if lsn.is_some_and(|lsn| lsn < not_modified_since) {
            return Err(protocol(format!(
                "GetPages at {} of blocks modified until {not_modified_since}",
                lsn.unwrap_or_default()
            )));
        }
        // A branch can be read from its start on, and an imported base backup from its end on.
        let start = timeline.record().readable_lsn;
        if lsn.is_some_and(|lsn| lsn < start) {
            let text =
                format!("timeline {} is readable from {start} on; it has nothing at {}", timeline.id(), lsn.unwrap_or_default());
            return Err(refusal(ErrorCode::OutOfRange, text));
        }
        let rel =
            RelTag { tablespace: request.tablespace.get(), database: request.database.get(), relation: request.relation.get() };
        let wait = Duration::from_millis(request.wait_ms_max.get().into()).min(WAIT_MAX);
        let term = Some(term).filter(|term| *term != Term(0) || lsn.is_none());
        let not_modified_since = not_modified_since.max(start);
        Ok(Wanted { rel, fork, first, count, lsn, not_modified_since, wait, term })
    }
}

pub async fn get_pages(timeline: &Rc<Timeline>, term: Term, request: GetPages) -> Result<Read, Failure> {
    let counters = Counters::of_this_core();
    counters.getpages.update(|count| count + 1);
    let wanted = Wanted::check(&request, term, timeline)?;
    if let Some(term) = wanted.term {
        accept_term(timeline, term).await?;
    }
    // The wait for WAL comes first, so that a waiting request takes no space in the queue between the cores.
    timeline.wait_for(wanted.not_modified_since, wanted.wait).await?;
    let holder = timeline.store().holder_of(Key::page(wanted.rel, wanted.fork, BlockNumber(wanted.first)));
    let answer = match holder.is_current() {
        true => read(timeline, wanted).await?,
        false => {
            counters.forwarded.update(|count| count + 1);
            forward(timeline, holder, wanted).await?
        }
    };
    counters.pages_served.update(|count| count + u64::from(wanted.count));
    Ok(answer)
}

async fn forward(timeline: &Timeline, holder: CoreId, wanted: Wanted) -> Result<Read, Failure> {
    let (store, gone) = (timeline.store().id(), WaitError::Deleted { timeline: timeline.id() });
    let _space = cores::reserve(holder, wanted.count as usize * PAGE_SIZE).await;
    let answer = async move || {
        let timeline = Timeline::here(store).await.ok_or(gone)?;
        // The first core has this LSN already, so this takes one exchange with it at most.
        timeline.wait_for(wanted.not_modified_since, wanted.wait).await?;
        read(&timeline, wanted).await
    };
    cores::call(holder, answer).await
}

async fn read(timeline: &Rc<Timeline>, wanted: Wanted) -> Result<Read, Failure> {
    let store = timeline.store();
    if store.is_part() && wanted.lsn.is_some_and(|lsn| lsn > store.last_record_lsn()) {
        store.catch_up().await.map_err(ReconstructError::from)?;
    }
    // If the requested LSN is beyond the last record, the endpoint vouches that the pages did not change in between.
    let lsn = wanted.lsn.unwrap_or(Lsn::MAX).min(store.last_record_lsn());
    let _pin = store.pin(lsn).map_err(ReconstructError::from)?;
    let fork = timeline.fork(wanted.rel, wanted.fork, lsn).await?;
    let relation_blocks = fork.blocks;
    let pages = if wanted.count == 1 {
        vec![timeline.page(&fork, BlockNumber(wanted.first)).await?]
    } else {
        Box::pin(timeline.pages(&fork, wanted.first..wanted.first + wanted.count)).await?
    };
    // If a new primary has taken over meanwhile, the old one must not get pages that may be newer than what it knows.
    if let Some(term) = wanted.term {
        check_term(timeline, term)?;
    }
    let head = Pages {
        lsn: lsn.0.into(),
        relation_blocks: relation_blocks.into(),
        count: wanted.count.into(),
        // While the queue of page reads is full, more reads would only wait longer.
        slow_down: u32::from(try_room(Class::PageRead).is_err()).into(),
        reserved: 0.into(),
    };
    Ok(Read { head, pages, core: cores::current() })
}

/// Learns a higher term, and refuses a lower one.
pub async fn accept_term(timeline: &Timeline, term: Term) -> Result<(), Failure> {
    timeline.accept_term(term).await;
    check_term(timeline, term)
}

/// Refuses a term that is lower than the one which this core knows.
fn check_term(timeline: &Timeline, term: Term) -> Result<(), Failure> {
    let known = timeline.term();
    if term >= known {
        return Ok(());
    }
    Counters::of_this_core().fenced.update(|count| count + 1);
    let text =
        format!("timeline {} is led with term {known}: whoever asks with term {term} is no longer its primary", timeline.id());
    Err(refusal(ErrorCode::Fenced, text).with_term(known))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branches::tests::{import, open, simulate};
    use ironpage_io::driver::simulator::{Disk, Faults};
    use ironpage_io::fs::{File, Options};
    use ironpage_io::{IoBuf, spawn, yield_now};
    use zerocopy::FromZeros;

    #[test]
    fn computes_are_asked_to_slow_down_while_the_queue_of_page_reads_is_full() {
        simulate(1, &Disk::new(), Faults::default(), || async {
            let branches = open().await.unwrap();
            import(&branches).await;
            let timeline = branches.timeline(&branches.branch("main", "main").unwrap()).unwrap();
            timeline.load_head().await.unwrap();
            let slow_down = async || {
                let mut request = GetPages::new_zeroed();
                request.count = 1.into();
                let read = get_pages(&timeline, Term(0), request).await;
                read.unwrap_or_else(|failure| panic!("{}", failure.message())).head.slow_down.get()
            };
            assert_eq!(slow_down().await, 0);
            let options = Options { read: true, write: true, create: true, ..Options::default() };
            let file = File::open("/data/f", options).await.unwrap();
            let read = |_| {
                let file = file.clone();
                spawn(async move { file.read_at(IoBuf::zeroed(8192), 0).await.0 })
            };
            let reads: Vec<_> = (0..2000).map(read).collect();
            yield_now().await;
            assert_eq!(slow_down().await, 1);
            for read in reads {
                read.await.unwrap().unwrap();
            }
            assert_eq!(slow_down().await, 0);
        });
    }
}
