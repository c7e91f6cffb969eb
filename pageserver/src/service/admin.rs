//! Serves connections of the command line.

use super::error::{Failure, refusal};
use super::{Service, basebackup, clean_stop, import};
use ironpage_auth::Scope;
use ironpage_daemon::frames::{Accepted, FrameError};
use ironpage_daemon::warn;
use ironpage_io::IoBuf;
use ironpage_io::time::timeout;
use ironpage_layout::Term;
use ironpage_layout::wire::admin::{Status, TimelineCreate};
use ironpage_layout::wire::basebackup::{BaseBackup, LATEST};
use ironpage_layout::wire::{ErrorCode, Kind};
use std::time::Duration;

/// How long the rest of a refused import is read and ignored.
const DRAIN_MAX: Duration = Duration::from_secs(10);

/// Why a request got no answer but an error.
pub enum Refused {
    /// The client gets the error, and the connection goes on.
    Request(Failure),
    /// The client gets the error, and the connection ends, because nothing sensible can follow.
    Last(Failure),
    /// The connection itself failed.
    Connection(FrameError),
}

impl From<FrameError> for Refused {
    fn from(error: FrameError) -> Refused {
        Refused::Connection(error)
    }
}

/// Serves one request after the other until the client disconnects.
pub async fn serve(service: &Service, accepted: Accepted) -> Result<(), FrameError> {
    let Accepted { hello, rights, mut reader, writer, .. } = accepted;
    const EXPECTED: &str = "Status, BaseBackup, TimelineCreate or a CleanStop request";
    const KINDS: &[Kind] =
        &[Kind::Status, Kind::BaseBackup, Kind::TimelineCreate, Kind::CleanStopWrite, Kind::CleanStopRead, Kind::CleanStopRemove];
    loop {
        let frame = match reader.expect(KINDS, EXPECTED).await {
            Ok(frame) => frame,
            Err(error) => {
                if let Some(reply) = error.reply() {
                    writer.send_error(0, Term(0), &reply).await?;
                }
                return Err(error);
            }
        };
        let (id, term) = (frame.header.request_id, frame.header.term);
        // The hello has shown that its timeline is the client's own. A snapshot has no term, and no clean stop.
        let allows = |scope: &Scope| match frame.header.kind {
            Kind::Status | Kind::TimelineCreate => false,
            // Any other base backup could raise the term, and so fence the primary.
            kind if matches!(scope, Scope::Replica(_)) => {
                kind == Kind::BaseBackup && BaseBackup::decode(frame.payload).is_ok_and(|request| request.flags.get() == LATEST)
            }
            kind => matches!(scope, Scope::Branch(_)) || kind == Kind::BaseBackup,
        };
        if let Err(why) = rights.check("this request", allows) {
            let error = FrameError::denied(writer.peer(), why);
            writer.send_error(id, Term(0), &refusal(ErrorCode::Denied, error.to_string()).remote()).await?;
            return Err(error);
        }
        let result = match frame.header.kind {
            Kind::Status => match Status::decode(frame.payload) {
                Ok(_) => {
                    let status = service.status().await;
                    writer.send(Kind::StatusReply, id, Term(0), |out| status.encode(out)).await.map_err(Refused::from)
                }
                Err(error) => Err(Refused::Last(error.into())),
            },
            Kind::BaseBackup => match BaseBackup::decode(frame.payload) {
                Ok(request) => match service.timeline_of(&hello) {
                    Ok(timeline) => basebackup::send(service.branches(), &timeline, &writer, id, term, request).await,
                    Err(failure) => Err(Refused::Request(failure)),
                },
                Err(error) => Err(Refused::Last(error.into())),
            },
            Kind::CleanStopWrite | Kind::CleanStopRead | Kind::CleanStopRemove => {
                let request = clean_stop::Request { service, writer: &writer, header: frame.header };
                request.serve(&hello, IoBuf::copy_of(frame.payload), &mut reader).await
            }
            _ => match TimelineCreate::decode(frame.payload) {
                Ok(request) => import::receive(service, &mut reader, &writer, id, request).await,
                Err(error) => Err(Refused::Last(error.into())),
            },
        };
        let (failure, goes_on) = match result {
            Ok(()) => continue,
            Err(Refused::Connection(error)) => return Err(error),
            Err(Refused::Request(failure)) => (failure, true),
            Err(Refused::Last(failure)) => (failure, false),
        };
        let failure = service.as_owner(hello.tenant, failure).await;
        warn!("{}: {}", writer.peer(), failure.message());
        writer.send_error(id, failure.term.unwrap_or(Term(0)), &failure.remote()).await?;
        if !goes_on {
            // The client may still be sending. If a socket is closed while it has unread bytes, the connection is reset, and the
            // client may see the reset instead of the error.
            let _ = timeout(DRAIN_MAX, async { while reader.next().await.is_ok() {} }).await;
            return Ok(());
        }
    }
}
