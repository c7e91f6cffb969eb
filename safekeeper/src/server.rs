//! Accepts connections, and passes each to the code that serves its role.

use crate::admin;
use crate::error::{Error, Result};
use crate::limits::{ACCEPT_PAUSE, CLOSE_TIMEOUT};
use crate::places::Place;
use crate::proposer_service;
use crate::registry::Registry;
use crate::timeline::Timeline;
use crate::wal_service;
use ironpage_daemon::frames::{self, Accepted};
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
pub async fn run(mut listener: Listener, registry: Rc<Registry>) {
    loop {
        let stream = match listener.accept().await {
            Ok(stream) => stream,
            Err(error) => {
                warn!("{error}; going on");
                time::sleep(ACCEPT_PAUSE).await;
                continue;
            }
        };
        let place = match registry.context.places.newcomers.take() {
            Ok(place) => place,
            Err(error) => {
                warn!("{}: closed before its hello: {error}", stream.peer());
                continue;
            }
        };
        let registry = registry.clone();
        spawn(async move {
            let peer = stream.peer().to_string();
            let Err(error) = connection(stream, &registry, place).await;
            match error {
                Error::Frame(error) if error.is_close() => debug!("{peer}: closed"),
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

async fn connection(stream: Stream, registry: &Registry, mut place: Place) -> Result<Infallible> {
    let accepted = frames::accept(stream).await?;
    let timeline = match admit(&accepted.hello, registry, &mut place).await {
        Ok(timeline) => timeline,
        Err(error) => {
            if let Some(remote) = error.to_remote() {
                accepted.refuse(&remote).await?;
            }
            return Err(error);
        }
    };
    accepted.welcome(registry.context.node).await?;
    registry.context.counters.connections.add(1);
    let Accepted { hello, mut reader, writer, .. } = accepted;
    // Pageservers connect again and again to ask for news and for their registers, which would fill the log.
    let level = if hello.role == Role::Proposer { Level::Info } else { Level::Debug };
    log!(level, "{}: {:?} of timeline {}", reader.peer(), hello.role, hello.timeline);
    let Err(error) = match (hello.role, timeline) {
        (Role::Proposer, Some(timeline)) => proposer_service::serve(timeline, &mut reader, writer.clone()).await,
        (Role::WalReader, Some(timeline)) => wal_service::serve(timeline, &mut reader, writer.clone()).await,
        _ => admin::serve(registry, &mut reader, writer.clone()).await,
    };
    // A proposer gets the error through the queue of its replies.
    if hello.role != Role::Proposer
        && let Some(remote) = error.to_remote()
    {
        let _ = timeout(CLOSE_TIMEOUT, writer.send_error(0, Term(0), &remote)).await;
    }
    writer.shutdown();
    Err(error)
}

/// Checks a hello, and returns the timeline that it names, or `None` for administration. An admitted connection exchanges its
/// place among the newcomers for one of its own kind.
async fn admit(hello: &Hello, registry: &Registry, place: &mut Place) -> Result<Option<Rc<Timeline>>> {
    let places = &registry.context.places;
    *place = match hello.role {
        Role::PageReader => return Err(Error::WrongRole),
        Role::WalReader => places.readers.take()?,
        Role::Proposer | Role::Admin => places.others.take()?,
    };
    if hello.role == Role::Admin {
        return Ok(None);
    }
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
    Ok(Some(timeline))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::context::Context;
    use crate::places::Places;
    use crate::registry::tests::creation;
    use ironpage_daemon::cli::Address;
    use ironpage_daemon::frames::{FrameError, FrameReader, FrameWriter};
    use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
    use ironpage_io::fs::{self, Durability};
    use ironpage_layout::NodeId;
    use ironpage_layout::wire::walstream::WalStart;
    use ironpage_layout::wire::{ErrorCode, Kind};
    use std::path::Path;

    /// Connects as `role`. A reader also requests WAL up to `until`. The connection stays open as long as the result is kept.
    async fn open(address: &Address, role: Role, until: u64) -> std::result::Result<(FrameReader, FrameWriter), FrameError> {
        let create = creation();
        let (tenant, timeline, system_id) = (create.tenant, create.timeline, create.system_id);
        let hello = Hello { role, tenant, timeline, system_id, postgres_version: 0, token: Vec::new() };
        let (mut reader, writer, _) = frames::connect(address, &hello).await?;
        if role == Role::WalReader {
            let start =
                WalStart { from: create.start_lsn.0.into(), until: until.into(), uncommitted: 0.into(), reserved: 0.into() };
            writer.send(Kind::WalStart, 1, Term(0), |out| start.encode(out)).await?;
            reader.expect(&[Kind::WalKeepalive], "a keepalive").await?;
        }
        Ok((reader, writer))
    }

    #[test]
    fn many_followers_keep_nobody_else_out() {
        let simulator = Simulator::new(1, Disk::new(), Faults::default());
        ironpage_io::run_on(Box::new(simulator), || async {
            let (dir, create) = (Path::new("/safekeeper"), creation());
            fs::create_durable_dir(dir).await.unwrap();
            let mut context = Context::new(NodeId(1), Vec::new(), Durability::Linked);
            (context.places.readers, context.places.others) = (Places::new(8), Places::new(2));
            let registry = Rc::new(Registry::new(dir, Rc::new(context)));
            registry.create(&create, &[]).await.unwrap();
            let listener = Listener::bind_tcp(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
            let address = listener.name().parse().unwrap();
            let _server = spawn(run(listener, registry.clone()));

            let is_refused = |opened: std::result::Result<_, FrameError>| {
                matches!(opened, Err(FrameError::Remote { error, .. }) if error.code == ErrorCode::Unavailable)
            };
            let mut held = Vec::new();
            for _ in 0..6 {
                held.push(open(&address, Role::WalReader, 0).await.unwrap());
            }
            assert!(is_refused(open(&address, Role::WalReader, 0).await), "one that stays");
            for role in [Role::Proposer, Role::Admin, Role::WalReader, Role::WalReader] {
                held.push(open(&address, role, create.start_lsn.0).await.unwrap());
            }
            for role in [Role::Proposer, Role::Admin, Role::WalReader] {
                assert!(is_refused(open(&address, role, create.start_lsn.0).await), "{role:?}");
            }
        })
        .unwrap();
    }
}
