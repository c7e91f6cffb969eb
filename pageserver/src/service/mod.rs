//! The pageserver's port: checks the hello of each connection, and serves the requests that its role may make.
//!
//! The first core accepts all connections. Those of endpoints then move to one of their tenant's cores.

mod admin;
mod basebackup;
mod clean_stop;
mod error;
mod import;
mod lanes;
mod observation;
mod old_wal;
mod pages;
mod reads;
mod status;
#[cfg(test)]
mod tests;

pub use observation::{Observed, log_reads_from};

use crate::branches::Branches;
use crate::scope;
use crate::timeline::Timeline;
use error::{Failure, refusal};
use ironpage_daemon::frames::{Accepted, FrameError, accept};
use ironpage_daemon::unauthenticated::{UNAUTHENTICATED_MAX, Unauthenticated, UnauthenticatedSlot};
use ironpage_daemon::{debug, warn};
use ironpage_io::cores::{self, Kept};
use ironpage_io::net::{Listener, Stream};
use ironpage_io::sync::Permits;
use ironpage_io::time::sleep;
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::{ErrorCode, RemoteError};
use ironpage_layout::{NodeId, TenantId};
use std::cell::{Cell, RefCell};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

/// Maximum number of connections. Each backend has one, and administration needs a few.
const CONNECTIONS_MAX: usize = 4096;
/// Pause after the kernel could not accept a connection, because it is out of files or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);
/// How long a hello waits for its tenant's attach. Clients wait 3 s or more for the answer.
const ARRIVAL_WAIT: Duration = Duration::from_millis(1500);

/// The state that all connections share.
#[derive(Clone)]
pub struct Service {
    shared: Rc<Shared>,
}

struct Shared {
    node: NodeId,
    branches: Branches,
    connections: Cell<usize>,
    /// Number of endpoints' connections on each core.
    readers: RefCell<Vec<usize>>,
    old_segments: Permits,
}

impl Service {
    pub fn new(node: NodeId, branches: Branches) -> Service {
        let (readers, old_segments) = (RefCell::new(vec![0; cores::count()]), Permits::new(old_wal::SEGMENTS_MAX));
        let shared = Shared { node, branches, connections: Cell::new(0), readers, old_segments };
        Service { shared: Rc::new(shared) }
    }

    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    pub fn branches(&self) -> &Branches {
        &self.shared.branches
    }

    /// Accepts connections for ever.
    pub async fn serve(&self, mut listener: Listener) {
        let unauthenticated = Unauthenticated::new(UNAUTHENTICATED_MAX);
        loop {
            match listener.accept().await {
                Ok(stream) => drop(ironpage_io::spawn(self.clone().connection(stream, unauthenticated.enter().await))),
                Err(error) => {
                    warn!("{error}");
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    async fn connection(self, stream: Stream, slot: UnauthenticatedSlot) {
        let result = async {
            let Some(accepted) = slot.unless_evicted(accept(stream)).await.transpose()? else { return Ok(()) };
            drop(slot);
            let Hello { tenant, timeline, .. } = accepted.hello;
            // Only the owner can check a token for a snapshot, so this comes first.
            if accepted.rights.confined_to().is_none_or(|own| scope::home(own).is_some_and(|(own, _)| own == tenant))
                && let Some(address) = Box::pin(self.elsewhere(&accepted.hello)).await
            {
                return accepted.refuse(&RemoteError::moved(address)).await;
            }
            let record = self.shared.branches.state().branch(tenant, timeline).cloned();
            let owns = |own: &_| scope::owns(own, (tenant, timeline), record.as_deref());
            accepted.or_deny(accepted.rights.check(&format!("access to timeline {timeline}"), owns)).await?;
            let connections = &self.shared.connections;
            if connections.get() >= CONNECTIONS_MAX {
                let text = format!("there are {CONNECTIONS_MAX} connections already");
                warn!("{}: refused, {text}", accepted.writer.peer());
                return accepted.refuse(&refusal(ErrorCode::Unavailable, text).remote()).await;
            }
            connections.update(|count| count + 1);
            let served = self.role(accepted).await;
            connections.update(|count| count - 1);
            served
        };
        match result.await {
            Err(error) if error.is_close() => {}
            // At a higher log level, a client that sends garbage could fill the log.
            Err(error) => debug!("{error}"),
            Ok(()) => {}
        }
    }

    /// The address of the pageserver that has the hello's tenant, if that is another. Waits for a tenant that is on its way here.
    async fn elsewhere(&self, hello: &Hello) -> Option<SocketAddr> {
        let (branches, tenant) = (self.branches(), hello.tenant);
        let placements = branches.placements().filter(|_| tenant != TenantId::default())?;
        if placements.of(tenant).is_none() && branches.state().tenant(tenant).is_none() {
            placements.try_refresh().await;
        }
        branches.wait_for_arrival(tenant, ARRIVAL_WAIT).await;
        let row = placements.of(tenant).filter(|row| row.owner != placements.node())?;
        let serves_pages =
            row.former == Some(placements.node()) && !branches.is_in_transit(tenant) && self.timeline_of(hello).is_ok();
        placements
            .map()
            .pageserver(row.owner)
            .filter(|_| hello.role != Role::PageReader || !serves_pages)
            .map(|owner| owner.address)
    }

    async fn role(&self, accepted: Accepted) -> Result<(), FrameError> {
        match accepted.hello.role {
            Role::PageReader => match self.timeline_of(&accepted.hello) {
                Ok(timeline) => self.serve_reader(timeline, accepted).await,
                Err(failure) => accepted.refuse(&self.as_owner(accepted.hello.tenant, failure).await.remote()).await,
            },
            Role::Admin => {
                accepted.welcome(self.shared.node).await?;
                admin::serve(self, accepted).await
            }
            Role::Proposer | Role::WalReader => {
                let text = format!("this is pageserver {}: it neither takes nor sends WAL; check the address", self.shared.node);
                accepted.refuse(&refusal(ErrorCode::Refused, text).remote()).await
            }
        }
    }

    /// Serves the connection on that core of its tenant which has the fewest.
    async fn serve_reader(&self, timeline: Rc<Timeline>, accepted: Accepted) -> Result<(), FrameError> {
        let (readers, placement) = (&self.shared.readers, timeline.store().placement());
        let core = placement.cores().min_by_key(|core| readers.borrow()[core.index()]).unwrap_or(placement.home());
        let (node, id, connection) = (self.shared.node, timeline.store().id(), accepted.detach());
        let _connected = timeline.connect();
        let main = Kept::new(pages::Main { service: self.clone(), timeline });
        readers.borrow_mut()[core.index()] += 1;
        let served = cores::call(core, async move || {
            let (accepted, timeline) =
                (connection.attach(), Timeline::here(id).await.expect("the connection keeps its timeline"));
            accepted.welcome(node).await?;
            pages::serve(main, timeline, accepted).await
        });
        let result = served.await;
        readers.borrow_mut()[core.index()] -= 1;
        result
    }

    /// A pageserver that has lost a tenant may lack its newer branches, and the objects that its successor has deleted. So only the
    /// owner says that something is gone or damaged, and any other sends the client on.
    async fn as_owner(&self, tenant: TenantId, failure: Failure) -> Failure {
        if !failure.is_lasting() {
            return failure;
        }
        self.branches().refuse_unless_owner(&tenant.to_string()).await.map_or_else(Failure::from, |()| failure)
    }

    /// The timeline that a hello names, if the client belongs to the same cluster and major version.
    fn timeline_of(&self, hello: &Hello) -> Result<Rc<Timeline>, Failure> {
        if self.shared.branches.is_unrecovered(hello.tenant) {
            let text = format!("tenant {} is not recovered from the bucket; `ironpage status` says why", hello.tenant);
            return Err(refusal(ErrorCode::Unavailable, text));
        }
        let found = self.shared.branches.timelines().get(hello.tenant, hello.timeline);
        let timeline = found.filter(|timeline| !timeline.is_deleted()).ok_or_else(|| {
            let text = format!("no timeline {} of tenant {} on pageserver {}", hello.timeline, hello.tenant, self.shared.node);
            refusal(ErrorCode::NotFound, text)
        })?;
        let record = timeline.record();
        if hello.system_id != 0 && hello.system_id != record.system_id {
            let text = format!(
                "timeline {} is of the cluster with system identifier {}, not {}",
                record.timeline, record.system_id, hello.system_id
            );
            return Err(refusal(ErrorCode::Refused, text));
        }
        if hello.postgres_version != 0 && hello.postgres_version / 10_000 != record.postgres_version / 10_000 {
            let text = format!(
                "timeline {} is of PostgreSQL {}, not {}",
                record.timeline,
                record.postgres_version / 10_000,
                hello.postgres_version / 10_000
            );
            return Err(refusal(ErrorCode::Unsupported, text));
        }
        Ok(timeline)
    }
}
