//! Serves connections of endpoints: pages, old WAL, and how far ingest is.

use super::Service;
use super::error::{Failure, refusal};
use super::lanes::Lanes;
use super::observation::observe;
use super::old_wal;
use super::reads::{self, WAIT_MAX};
use crate::store::Pin;
use crate::timeline::Timeline;
use ironpage_auth::Scope;
use ironpage_daemon::frames::{Accepted, FrameError, FrameReader, FrameWriter};
use ironpage_daemon::{debug, warn};
use ironpage_io::cores::Kept;
use ironpage_io::time::{now, timeout};
use ironpage_layout::wire::pages::{Feedback, GetPages, GetWal, IngestStatus, IngestStatusReply, WriteLimit};
use ironpage_layout::wire::{ErrorCode, Kind, WireError, encode_frame};
use ironpage_layout::{Lsn, Term};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

/// Number of requests of one connection that are answered at the same time. Further ones stay in its socket.
const REQUESTS_MAX: usize = 16;
/// How long an endpoint may take to read its last answers after it has stopped asking.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);

/// What a connection needs on the first core.
pub struct Main {
    pub service: Service,
    pub timeline: Rc<Timeline>,
}

/// Keeps an LSN readable on all cores, because the main store has the pin.
enum Held {
    Here { _pin: Pin },
    OnMain { _pin: Kept<Pin> },
}

/// A decoded request. It must not refer to the frame, whose memory the reader uses again for the next one.
struct Asked {
    id: u64,
    term: Term,
    request: Request,
    _held: Option<Rc<Held>>,
}

enum Request {
    Pages(Result<GetPages, WireError>),
    Status(Result<IngestStatus, WireError>),
    Wal(Result<GetWal, WireError>),
}

/// Serves an endpoint until it disconnects. Returns only once its requests have ended too, so that nothing of the connection is
/// left.
pub async fn serve(main: Kept<Main>, timeline: Rc<Timeline>, accepted: Accepted) -> Result<(), FrameError> {
    let (Accepted { mut reader, writer, rights, .. }, main) = (accepted, Rc::new(main));
    let has_term = !matches!(rights.confined_to(), Some(Scope::Replica(_)));
    let mut lanes = Lanes::new(REQUESTS_MAX, {
        let (main, timeline, writer) = (main.clone(), timeline.clone(), writer.clone());
        async move |asked| answer(&main, &timeline, &writer, asked).await
    });
    let Err(error) = take_requests(&main, &timeline, &mut reader, &mut lanes, has_term).await;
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

/// Without `has_term`, the terms of requests are ignored, so that the client cannot fence a primary.
async fn take_requests<A: AsyncFn(Asked) + 'static>(
    main: &Kept<Main>,
    timeline: &Timeline,
    reader: &mut FrameReader,
    lanes: &mut Lanes<Asked, A>,
    has_term: bool,
) -> Result<Infallible, FrameError> {
    // A connection keeps the last LSN that it named, so a reader of the past can take longer than the history window.
    let mut kept: Option<(Lsn, Rc<Held>)> = None;
    loop {
        lanes.ready().await;
        let frame =
            reader.expect(&[Kind::GetPages, Kind::IngestStatus, Kind::GetWal], "GetPages, IngestStatus or GetWal").await?;
        if timeline.is_detached() {
            // The endpoint connects again, and then hears where the tenant is.
            return Err(FrameError::Closed { peer: reader.peer().to_string(), within: "" });
        }
        let request = match frame.header.kind {
            Kind::GetPages => Request::Pages(GetPages::decode(frame.payload)),
            Kind::GetWal => Request::Wal(GetWal::decode(frame.payload)),
            _ => Request::Status(IngestStatus::decode(frame.payload)),
        };
        let (id, term) = (frame.header.request_id, if has_term { frame.header.term } else { Term(0) });
        if let Request::Pages(Ok(request)) = &request
            && let lsn = Lsn(request.request_lsn.get())
            && lsn.is_valid()
            && request.reserved[0] & GetPages::OF_REPLICA == 0
            && kept.as_ref().is_none_or(|(kept, _)| *kept != lsn)
            && let Some(held) = hold(main, timeline, lsn).await
        {
            kept = Some((lsn, Rc::new(held)));
        }
        lanes.give(Asked { id, term, request, _held: kept.as_ref().map(|(_, held)| held.clone()) });
    }
}

/// `None` if the LSN is collected, or not ingested yet.
async fn hold(main: &Kept<Main>, timeline: &Timeline, lsn: Lsn) -> Option<Held> {
    let pin = move |timeline: &Timeline| (lsn <= timeline.store().last_record_lsn()).then(|| timeline.store().pin(lsn).ok())?;
    match timeline.store().is_part() {
        true => main.call(async move |main| pin(&main.timeline).map(Kept::new)).await.map(|_pin| Held::OnMain { _pin }),
        false => pin(timeline).map(|_pin| Held::Here { _pin }),
    }
}

async fn answer(main: &Kept<Main>, timeline: &Rc<Timeline>, writer: &FrameWriter, asked: Asked) {
    let Asked { id, term, request, _held } = asked;
    let result = match request {
        Request::Pages(Ok(request)) => {
            let began = now();
            let read = reads::get_pages(timeline, term, request).await;
            observe(timeline.id(), (id, &request), began.elapsed(), read.as_ref().err());
            match read {
                Ok(pages) => writer.send_frame(|out| pages.encode(out, id, timeline.term())).await,
                Err(failure) => {
                    send_failure(writer, id, timeline, &Box::pin(main.call(async |main| main.explain(failure).await)).await).await
                }
            }
        }
        Request::Status(Ok(request)) => {
            let frame = main.call(async move |main| main.status_frame(id, term, request).await).await;
            writer.send_frame(|out| out.extend_from_slice(&frame)).await
        }
        Request::Wal(Ok(request)) => match Box::pin(main.call(async move |main| main.old_segment(request).await)).await {
            Ok(segment) => Box::pin(segment.send(writer, id, timeline.term())).await,
            Err(failure) => send_failure(writer, id, timeline, &failure).await,
        },
        Request::Pages(Err(error)) | Request::Status(Err(error)) | Request::Wal(Err(error)) => {
            send_failure(writer, id, timeline, &error.into()).await
        }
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

impl Main {
    async fn explain(&self, failure: Failure) -> Failure {
        match self.service.as_owner(self.timeline.tenant(), failure).await {
            // The tenant may be back already, with other timelines than the connection's.
            _ if self.timeline.is_detached() => refusal(ErrorCode::Unavailable, "the tenant has left this pageserver".into()),
            failure => failure,
        }
    }

    async fn old_segment(&self, request: GetWal) -> Result<old_wal::Segment, Failure> {
        match old_wal::read(&self.service, &self.timeline, request).await {
            Err(failure) => Err(self.explain(failure).await),
            read => read,
        }
    }

    async fn status_frame(&self, id: u64, term: Term, request: IngestStatus) -> Vec<u8> {
        let Main { service, timeline } = self;
        timeline.accept_term(term).await;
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
        let wants_feedback = request.ask_why.get() == IngestStatus::ASK_FEEDBACK && term != Term(0);
        let wants_limit = wants_feedback || request.ask_why.get() == IngestStatus::ASK_LIMIT;
        let mut limit = branches.room().limit_of(timeline).filter(|_| wants_limit);
        if let Some((_, why)) = &mut limit {
            why.extend(branches.mirrors().holdup(timeline.tenant()).map(|holdup| format!("; {holdup}")));
        }
        let limit = limit.as_ref().map(|(bytes_per_s, why)| WriteLimit { bytes_per_s: *bytes_per_s, why });
        let mut frame = Vec::new();
        let xmin = wants_feedback.then(|| timeline.feedback(Lsn(request.wait_for.get())));
        encode_frame(
            &mut frame,
            if wants_feedback { Kind::Feedback } else { Kind::IngestStatusReply },
            id,
            timeline.term(),
            |out| {
                if let Some(xmin) = xmin {
                    Feedback { xmin: xmin.into() }.encode(out);
                }
                reply.encode_with(out, &reason, limit);
            },
        );
        frame
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branches::tests::simulate;
    use crate::service::tests::{hello, serve};
    use ironpage_io::driver::simulator::{Disk, Faults};
    use ironpage_io::net::Stream;
    use ironpage_io::time::sleep;
    use ironpage_layout::wire::MAX_PAGES;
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
}
