//! Accepts connections, and passes each to the code that serves its role.
//!
//! The first core accepts them all. After its hello, a proposer or reader moves to the home of its timeline. Its task on the first
//! core stays, and keeps its place until the connection has ended.

use crate::admin;
use crate::error::{Error, Result};
use crate::home;
use crate::identity::Identity;
use crate::limits::{ACCEPT_PAUSE, CLOSE_TIMEOUT};
use crate::places::{self, Place};
use crate::proposer_service;
use crate::registers::Registers;
use crate::registry::Registry;
use crate::timeline::Timeline;
use crate::wal_service;
use ironpage_daemon::frames::{self, Accepted, FrameWriter};
use ironpage_daemon::log::Level;
use ironpage_daemon::{debug, log, warn};
use ironpage_io::net::{Listener, Stream};
use ironpage_io::spawn;
use ironpage_io::time::{self, timeout};
use ironpage_layout::Term;
use ironpage_layout::wire::hello::{Hello, Role};
use std::convert::Infallible;
use std::rc::Rc;

/// Accepts connections for ever.
pub async fn run(mut listener: Listener, registry: Rc<Registry>, identity: Rc<Identity>) {
    let (places, registers) = (places::of_daemon(), Rc::new(Registers::below(&registry.dir)));
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                warn!("{error}; going on");
                time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let place = match places.newcomers.take() {
            Ok(place) => place,
            Err(error) => {
                warn!("{}: closed before its hello: {error}", stream.peer());
                continue;
            }
        };
        let (registry, registers, identity) = (registry.clone(), registers.clone(), identity.clone());
        spawn(async move {
            let peer = stream.peer().to_string();
            let Err(error) = connection(stream, &registry, &registers, &identity, place).await;
            match error {
                Error::Frame(error) if error.is_close() => debug!("{peer}: closed"),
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
    mut place: Place,
) -> Result<Infallible> {
    let mut accepted = frames::accept(stream).await?;
    or_refuse(&accepted, exchange(&mut place, accepted.hello.role)).await?;
    if accepted.hello.role == Role::Admin {
        welcome(&accepted, registry).await?;
        let Err(error) = admin::serve(registry, registers, identity, &mut accepted.reader, accepted.writer.clone()).await;
        return close(&accepted.writer, error).await;
    }
    if accepted.hello.role == Role::Proposer {
        or_refuse(&accepted, identity.admitted().await).await?;
    }
    let id = (accepted.hello.tenant, accepted.hello.timeline);
    if home::of(id).is_current() {
        return serve_timeline(accepted, registry).await;
    }
    let detached = accepted.detach();
    home::visit(registry, id, async move |home| serve_timeline(detached.attach(), &home).await).await
}

/// Exchanges a connection's place among the newcomers for one of its own kind.
fn exchange(place: &mut Place, role: Role) -> Result<()> {
    let places = places::of_daemon();
    *place = match role {
        Role::PageReader => return Err(Error::WrongRole),
        Role::WalReader => places.readers.take()?,
        Role::Proposer | Role::Admin => places.others.take()?,
    };
    Ok(())
}

/// Serves a proposer or a reader on the home of its timeline.
async fn serve_timeline(accepted: Accepted, registry: &Registry) -> Result<Infallible> {
    let timeline = or_refuse(&accepted, admit(&accepted.hello, registry).await).await?;
    welcome(&accepted, registry).await?;
    let Accepted { hello, mut reader, writer, .. } = accepted;
    if hello.role == Role::Proposer {
        // A proposer gets the error through the queue of its replies.
        let ended = proposer_service::serve(timeline, &mut reader, writer.clone()).await;
        writer.shutdown();
        return ended;
    }
    let Err(error) = wal_service::serve(timeline, &mut reader, writer.clone()).await;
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
    if hello.postgres_version != 0 && hello.postgres_version / 10_000 != 15 {
        return Err(Error::PostgresVersion { version: hello.postgres_version });
    }
    if hello.role == Role::Proposer {
        timeline.check_answers()?;
    }
    Ok(timeline)
}
