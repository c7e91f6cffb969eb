//! Accepts connections, and passes each to the code that serves its role.
//!
//! The first core accepts them all. After its hello, a proposer or reader moves to the home of its timeline. Its task on the first
//! core stays, and keeps its place until the connection has ended.

use crate::admin;
use crate::error::{Error, Result};
use crate::home;
use crate::identity::Identity;
use crate::limits::{ACCEPT_PAUSE, CLOSE_TIMEOUT};
use crate::pass::Pass;
use crate::places::{self, Place};
use crate::proposer_service;
use crate::registers::Registers;
use crate::registry::Registry;
use crate::timeline::Timeline;
use crate::wal_service;
use ironpage_auth::Reach;
use ironpage_daemon::frames::{self, Accepted, FrameError, FrameWriter};
use ironpage_daemon::log::Level;
use ironpage_daemon::unauthenticated::{UNAUTHENTICATED_MAX, Unauthenticated, UnauthenticatedSlot};
use ironpage_daemon::{debug, log, warn};
use ironpage_io::net::{Listener, Stream};
use ironpage_io::spawn;
use ironpage_io::time::{self, timeout};
use ironpage_layout::Major;
use ironpage_layout::Term;
use ironpage_layout::wire::hello::{Hello, Role};
use std::convert::Infallible;
use std::rc::Rc;

/// Accepts connections for ever.
pub async fn run(mut listener: Listener, registry: Rc<Registry>, identity: Rc<Identity>) {
    let (unauthenticated, registers) = (Unauthenticated::new(UNAUTHENTICATED_MAX), Rc::new(Registers::below(&registry.dir)));
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                warn!("{error}; going on");
                time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let slot = unauthenticated.enter().await;
        let (registry, registers, identity) = (registry.clone(), registers.clone(), identity.clone());
        spawn(async move {
            let peer = stream.peer().to_string();
            let Err(error) = connection(stream, &registry, &registers, &identity, slot).await;
            match error {
                Error::Frame(error) if error.is_close() => debug!("{peer}: closed"),
                // Refusals are logged where they are counted.
                error @ (Error::Frame(FrameError::Denied(_) | FrameError::Tls(_)) | Error::Stranger(_)) => {
                    debug!("{peer}: {error}")
                }
                // The wait for admission is logged once.
                error if error.is_absence() || matches!(error, Error::NotAdmitted { .. }) => debug!("{peer}: {error}"),
                error => {
                    registry.context.counters.connections_refused.add(1);
                    warn!("connection ended: {}", told(&peer, &error));
                }
            }
        });
    }
}

/// The error's text, with the client's address if that is missing.
fn told(peer: &str, error: &Error) -> String {
    let text = error.to_string();
    if text.contains(peer) { text } else { format!("{peer}: {text}") }
}

async fn connection(
    stream: Stream,
    registry: &Rc<Registry>,
    registers: &Registers,
    identity: &Rc<Identity>,
    slot: UnauthenticatedSlot,
) -> Result<Infallible> {
    let mut accepted = match slot.unless_evicted(frames::accept(stream)).await {
        Some(Ok(accepted)) => accepted,
        Some(Err(error)) if error.is_close() => return Err(error.into()),
        failed => {
            registry.context.counters.connections_refused.add(1);
            return Err(Error::Stranger(failed.and_then(|it| it.err()).map_or("it was too slow".into(), |it| it.to_string())));
        }
    };
    drop(slot);
    let reach = accepted.or_deny(accepted.rights.reach(accepted.hello.tenant, accepted.hello.timeline)).await?;
    let _place = or_refuse(&accepted, place_for(accepted.hello.role)).await?;
    if accepted.hello.role == Role::Admin {
        accepted.or_deny(accepted.rights.check("administration of an ancestor", |_| reach == Reach::Whole)).await?;
        welcome(&accepted, registry).await?;
        let Err(error) = admin::serve(registry, registers, identity, &mut accepted).await;
        return close(&accepted.writer, error).await;
    }
    if accepted.hello.role == Role::Proposer {
        or_refuse(&accepted, identity.admitted().await).await?;
    }
    let id = (accepted.hello.tenant, accepted.hello.timeline);
    if home::of(id).is_current() {
        return serve_timeline(accepted, reach, registry).await;
    }
    let detached = accepted.detach();
    home::visit(registry, id, async move |home| serve_timeline(detached.attach(), reach, &home).await).await
}

fn place_for(role: Role) -> Result<Place> {
    match role {
        Role::PageReader => Err(Error::WrongRole),
        Role::WalReader => places::of_daemon().readers.take(),
        Role::Proposer | Role::Admin => places::of_daemon().others.take(),
    }
}

/// Serves a proposer or a reader on the home of its timeline.
async fn serve_timeline(accepted: Accepted, reach: Reach, registry: &Registry) -> Result<Infallible> {
    let timeline = or_refuse(&accepted, admit(&accepted.hello, registry).await).await?;
    welcome(&accepted, registry).await?;
    let Accepted { hello, rights, mut reader, writer, .. } = accepted;
    let pass = Pass { peer: writer.peer().into(), rights, reach };
    if hello.role == Role::Proposer {
        // A proposer gets the error through the queue of its replies.
        let ended = proposer_service::serve(timeline, &pass, &mut reader, writer.clone()).await;
        writer.shutdown();
        return ended;
    }
    let Err(error) = wal_service::serve(timeline, &pass, &mut reader, writer.clone()).await;
    close(&writer, error).await
}

/// If `result` is an error, answers the hello with it.
async fn or_refuse<T>(accepted: &Accepted, result: Result<T>) -> Result<T> {
    if let Some(remote) = result.as_ref().err().and_then(Error::to_remote) {
        accepted.refuse(&remote).await?;
    }
    result
}

async fn welcome(accepted: &Accepted, registry: &Registry) -> Result<()> {
    accepted.welcome(registry.context.node).await?;
    registry.context.counters.connections.add(1);
    let Accepted { hello, reader, .. } = accepted;
    // Pageservers connect again and again to ask for news and for their registers, which would fill the log.
    let level = if hello.role == Role::Proposer { Level::Info } else { Level::Debug };
    log!(level, "{}: {:?} of timeline {}", reader.peer(), hello.role, hello.timeline);
    Ok(())
}

/// Tells the client why its connection ends.
async fn close(writer: &FrameWriter, error: Error) -> Result<Infallible> {
    if let Some(remote) = error.to_remote() {
        let _ = timeout(CLOSE_TIMEOUT, writer.send_error(0, Term(0), &remote)).await;
    }
    writer.shutdown();
    Err(error)
}

/// Checks a hello, and returns the timeline that it names.
async fn admit(hello: &Hello, registry: &Registry) -> Result<Rc<Timeline>> {
    let timeline = registry.get(hello.tenant, hello.timeline).await?;
    let (ours, theirs) = (timeline.properties.system_id, hello.system_id);
    if theirs != 0 && theirs != ours {
        return Err(Error::OtherSystem { timeline: hello.timeline, ours, theirs });
    }
    if hello.postgres_version != 0 {
        Major::supporting(hello.postgres_version)?;
    }
    if hello.role == Role::Proposer {
        timeline.check_answers()?;
    }
    Ok(timeline)
}
