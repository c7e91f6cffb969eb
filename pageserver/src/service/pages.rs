//! Serves connections of endpoints: pages, and how far ingest is.

use super::Service;
use super::error::{Failure, refusal};
use super::lanes::Lanes;
use crate::page::PageBuf;
use crate::reconstruct::ReconstructError;
use crate::store::Pin;
use crate::timeline::Timeline;
use ironpage_daemon::frames::{Accepted, FrameError, FrameReader, FrameWriter};
use ironpage_daemon::{debug, warn};
use ironpage_io::sched::{Class, try_room};
use ironpage_io::time::timeout;
use ironpage_layout::wire::pages::{GetPages, IngestStatus, IngestStatusReply, Pages, WriteLimit};
use ironpage_layout::wire::{ErrorCode, Kind, MAX_PAGES, WireError};
use ironpage_layout::{BlockNumber, Fork, Lsn, RelTag, Term};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

/// Number of requests of one connection that are answered at the same time. Further ones stay in its socket.
const REQUESTS_MAX: usize = 16;
/// A request waits no longer than this, whatever it asks for.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// How long an endpoint may take to read its last answers after it has stopped asking.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// A decoded request. It must not refer to the frame, whose memory the reader uses again for the next one.
struct Asked {
    id: u64,
    term: Term,
    request: Request,
}

enum Request {
    Pages(Result<GetPages, WireError>),
    Status(Result<IngestStatus, WireError>),
}

/// Serves an endpoint until it disconnects. Returns only once its requests have ended too, so that nothing of the connection is
/// left.
pub async fn serve(service: &Service, timeline: Rc<Timeline>, accepted: Accepted) -> Result<(), FrameError> {
    let Accepted { mut reader, writer, .. } = accepted;
    let mut lanes = Lanes::new(REQUESTS_MAX, {
        let (service, timeline, writer) = (service.clone(), timeline.clone(), writer.clone());
        async move |asked| answer(&service, &timeline, &writer, asked).await
    });
    let Err(error) = take_requests(&timeline, &mut reader, &mut lanes).await;
    let last_words = async {
        if let Some(reply) = error.reply() {
            let _ = writer.send_error(0, timeline.term(), &reply).await;
        }
        lanes.answered().await;
    };
    let _ = timeout(CLOSE_TIMEOUT, last_words).await;
    // Gives up answers that the endpoint does not read.
    writer.shutdown();
    lanes.answered().await;
    Err(error)
}

async fn take_requests<A: AsyncFn(Asked) + 'static>(
    timeline: &Timeline,
    reader: &mut FrameReader,
    lanes: &mut Lanes<Asked, A>,
) -> Result<Infallible, FrameError> {
    // A connection keeps the last LSN that it named, so a reader of the past can take longer than the history window.
    let mut _kept: Option<Pin> = None;
    loop {
        lanes.ready().await;
        let frame = reader.expect(&[Kind::GetPages, Kind::IngestStatus], "GetPages or IngestStatus").await?;
        let request = match frame.header.kind {
            Kind::GetPages => Request::Pages(GetPages::decode(frame.payload)),
            _ => Request::Status(IngestStatus::decode(frame.payload)),
        };
        if let Request::Pages(Ok(request)) = &request
            && (1..=timeline.store().last_record_lsn().0).contains(&request.request_lsn.get())
            && let Ok(pin) = timeline.store().pin(Lsn(request.request_lsn.get()))
        {
            _kept = Some(pin);
        }
        lanes.give(Asked { id: frame.header.request_id, term: frame.header.term, request });
    }
}

async fn answer(service: &Service, timeline: &Rc<Timeline>, writer: &FrameWriter, asked: Asked) {
    let Asked { id, term, request } = asked;
    let result = match request {
        Request::Pages(Ok(request)) => match service.get_pages(timeline, term, request).await {
            Ok((head, pages)) => {
                let with_crcs = pages.iter().map(|page| (&**page, page.crc()));
                writer.send_frame(|out| head.encode_frame(out, id, timeline.term(), with_crcs)).await
            }
            Err(failure) => send_failure(writer, id, timeline, &failure).await,
        },
        Request::Status(Ok(request)) => answer_status(service, writer, id, timeline, term, request).await,
        Request::Pages(Err(error)) | Request::Status(Err(error)) => send_failure(writer, id, timeline, &error.into()).await,
    };
    // If the reply could not be sent, the reading side of the connection fails too, and ends the connection.
    if let Err(error) = result {
        debug!("{error}");
    }
}

async fn send_failure(writer: &FrameWriter, id: u64, timeline: &Timeline, failure: &Failure) -> Result<(), FrameError> {
    if matches!(failure.code(), ErrorCode::Corrupt | ErrorCode::Storage) {
        warn!("timeline {}: {}", timeline.id(), failure.message());
    }
    writer.send_error(id, failure.term.unwrap_or(timeline.term()), &failure.remote()).await
}

async fn answer_status(
    service: &Service,
    writer: &FrameWriter,
    id: u64,
    timeline: &Timeline,
    term: Term,
    request: IngestStatus,
) -> Result<(), FrameError> {
    timeline.learn_term(term);
    let wait = Duration::from_millis(request.wait_ms_max.get().into()).min(WAIT_MAX);
    if request.wait_for.get() > 0 {
        // If the wait fails, the answer still says how far ingest is.
        let _ = timeline.wait_for(Lsn(request.wait_for.get()), wait).await;
    }
    let reply = IngestStatusReply {
        last_record_lsn: timeline.store().last_record_lsn().0.into(),
        disk_consistent_lsn: timeline.store().disk_consistent_lsn().0.into(),
    };
    let reason = timeline.unreadable().filter(|_| request.ask_why.get() != 0).unwrap_or_default();
    let branches = &service.shared.branches;
    let mut limit = branches.room().limit_of(timeline).filter(|_| request.ask_why.get() == IngestStatus::ASK_LIMIT);
    if let Some((_, why)) = &mut limit {
        why.extend(branches.mirrors().holdup(timeline.tenant()).map(|holdup| format!("; {holdup}")));
    }
    let limit = limit.as_ref().map(|(bytes_per_s, why)| WriteLimit { bytes_per_s: *bytes_per_s, why });
    writer.send(Kind::IngestStatusReply, id, timeline.term(), |out| reply.encode_with(out, &reason, limit)).await
}

/// A request whose fields are in range.
struct Wanted {
    rel: RelTag,
    fork: Fork,
    first: u32,
    count: u32,
    /// `None` for the newest.
    lsn: Option<Lsn>,
    not_modified_since: Lsn,
    wait: Duration,
}

impl Wanted {
    fn check(request: &GetPages, timeline: &Timeline) -> Result<Wanted, Failure> {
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
        Ok(Wanted { rel, fork, first, count, lsn, not_modified_since, wait })
    }
}

impl Service {
    async fn get_pages(&self, timeline: &Rc<Timeline>, term: Term, request: GetPages) -> Result<(Pages, Vec<PageBuf>), Failure> {
        let counters = &self.shared.counters;
        counters.getpages.set(counters.getpages.get() + 1);
        let wanted = Wanted::check(&request, timeline)?;
        // A request with an LSN but without a term reads history, which no new primary changes. So its term is not checked.
        let leads = term != Term(0) || wanted.lsn.is_none();
        if leads {
            self.check_term(timeline, term)?;
        }
        let last = timeline.wait_for(wanted.not_modified_since.max(timeline.record().readable_lsn), wanted.wait).await?;
        // If the requested LSN is beyond the last record, the endpoint vouches that the pages did not change in between.
        let lsn = wanted.lsn.unwrap_or(last).min(last);
        let _pin = timeline.store().pin(lsn).map_err(ReconstructError::from)?;
        let fork = Rc::new(timeline.fork(wanted.rel, wanted.fork, lsn).await?);
        let pages = if wanted.count == 1 {
            vec![timeline.page(&fork, BlockNumber(wanted.first)).await?]
        } else {
            let mut pages = Vec::with_capacity(wanted.count as usize);
            // Read the pages concurrently, so that the reads overlap and the redo worker's pipe is kept busy.
            let reads: Vec<_> = (wanted.first..wanted.first + wanted.count)
                .map(|block| {
                    let (timeline, fork) = (timeline.clone(), fork.clone());
                    ironpage_io::spawn(async move { timeline.page(&fork, BlockNumber(block)).await })
                })
                .collect();
            for read in reads {
                let page = read.await.map_err(|_| refusal(ErrorCode::Unavailable, "the pageserver is going down".into()))?;
                pages.push(page?);
            }
            pages
        };
        // If a new primary has taken over meanwhile, the old one must not get pages that may be newer than what it knows.
        if leads {
            self.check_term(timeline, term)?;
        }
        counters.pages_served.set(counters.pages_served.get() + u64::from(wanted.count));
        let head = Pages {
            lsn: lsn.0.into(),
            relation_blocks: fork.blocks.into(),
            count: wanted.count.into(),
            // While the queue of page reads is full, more reads would only wait longer.
            slow_down: u32::from(try_room(Class::PageRead).is_err()).into(),
            reserved: 0.into(),
        };
        Ok((head, pages))
    }

    /// Learns a higher term, and refuses a lower one.
    pub(super) fn check_term(&self, timeline: &Timeline, term: Term) -> Result<(), Failure> {
        timeline.learn_term(term);
        let known = timeline.term();
        if term == known {
            return Ok(());
        }
        let counters = &self.shared.counters;
        counters.fenced.set(counters.fenced.get() + 1);
        let text = format!(
            "timeline {} is led with term {known}: whoever asks with term {term} is no longer its primary",
            timeline.id()
        );
        Err(refusal(ErrorCode::Fenced, text).with_term(known))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branches::tests::{import, open, simulate};
    use crate::service::tests::{hello, serve};
    use ironpage_io::driver::simulator::{Disk, Faults};
    use ironpage_io::fs::{File, Options};
    use ironpage_io::net::Stream;
    use ironpage_io::time::sleep;
    use ironpage_io::{IoBuf, spawn, yield_now};
    use ironpage_layout::NodeId;
    use ironpage_layout::wire::encode_frame;
    use ironpage_layout::wire::hello::Role;
    use zerocopy::FromZeros;

    /// Such a connection once counted as closed, while its answers and its socket were kept for ever.
    #[test]
    fn a_compute_that_asks_no_more_and_reads_nothing_is_given_up() {
        simulate(1, &Disk::new(), Faults::default(), || async {
            let (service, address) = serve(&[]).await;
            let (mut read, mut write) = Stream::connect_tcp(address.socket, Duration::from_secs(5)).await.unwrap().split();
            let mut asked = Vec::new();
            encode_frame(&mut asked, Kind::Hello, 0, Term(0), |out| hello(Role::PageReader).encode(out));
            for id in 1..16 {
                let mut request = GetPages::new_zeroed();
                request.count = MAX_PAGES.into();
                encode_frame(&mut asked, Kind::GetPages, id, Term(0), |out| request.encode(out));
            }
            write.write_all(asked).await.0.unwrap();
            write.shutdown_write();
            sleep(CLOSE_TIMEOUT / 2).await;
            assert_eq!(service.shared.connections.get(), 1, "it may read them yet");
            sleep(CLOSE_TIMEOUT).await;
            assert_eq!(service.shared.connections.get(), 0);
            let mut answers = Vec::new();
            while matches!(read.read_into(&mut answers, 1 << 20).await, Ok(1..)) {}
            assert!(answers.len() < 8 << 20, "{} bytes of answers were kept", answers.len());
        });
    }

    #[test]
    fn computes_are_asked_to_slow_down_while_the_queue_of_page_reads_is_full() {
        simulate(1, &Disk::new(), Faults::default(), || async {
            let branches = open().await.unwrap();
            import(&branches).await;
            let timeline = branches.timeline(&branches.branch("main", "main").unwrap()).unwrap();
            timeline.load_head().await.unwrap();
            let service = Service::new(NodeId(1), branches);
            let slow_down = async || {
                let mut request = GetPages::new_zeroed();
                request.count = 1.into();
                let answer = service.get_pages(&timeline, Term(0), request).await;
                answer.unwrap_or_else(|failure| panic!("{}", failure.message())).0.slow_down.get()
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
