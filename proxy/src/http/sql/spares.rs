//! The sessions that requests to pooled names share.
//!
//! PgBouncer cannot serve these requests: in transaction mode it gives a connection away before the proxy could reset it.

use super::session::Session;
use crate::backend::Guest;
use crate::failure::{Failure, state};
use crate::limits::{PATIENCE, Place, Purpose, Turn, Turns};
use crate::lock;
use crate::startup::Startup;
use ironpage_agent_wire::EndpointId;
use ironpage_api::catalog::Role;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout, timeout_at};

/// Less than the five seconds for which DROP DATABASE waits for other sessions.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// `ALTER ROLE ... SET` and `REVOKE CONNECT` reach only new sessions.
const LIFETIME: Duration = Duration::from_secs(60);
/// How often the first waiting request looks whether an ordinary client has left.
const LOOK_EVERY: Duration = Duration::from_millis(25);

#[derive(Default)]
pub struct Spares {
    /// The idle sessions of each endpoint, with the longest idle first.
    idle: Mutex<BTreeMap<EndpointId, Vec<Spare>>>,
    turns: Turns<EndpointId>,
    /// Orders the requests that have a turn but no session. Otherwise new requests would take each session that comes back.
    seekers: Turns<EndpointId>,
    returned: Notify,
}

enum Found {
    Spare(Session),
    Place(Place<'static>),
}

struct Spare {
    session: Session,
    /// The session serves only requests with the same login, and only while the role and its verifier stay the same.
    startup: Startup,
    role: Option<Role>,
    since: Instant,
}

/// A request's right to use one of the shared sessions.
pub struct Loan {
    turn: Turn<'static, EndpointId>,
    _place: Place<'static>,
}

impl Spares {
    /// Waits for the request's turn. Shared sessions take at most half of the direct connections, so migrations still get in.
    pub async fn borrow(&'static self, guest: &Guest<'static>) -> Result<(Session, Loan), Failure> {
        let (place, width) = (guest.pooled_place().await?, (guest.admission.connections_max as usize / 2).max(1));
        let deadline = tokio::time::Instant::now() + PATIENCE;
        let busy = |_| {
            let problem = format!("endpoint {} had no free session for {} s", guest.id, PATIENCE.as_secs());
            let fix = "send fewer requests, close direct connections, or raise its limit";
            Failure::new(state::TOO_MANY_CONNECTIONS, format!("{problem}; {fix}"))
        };
        let turn = timeout_at(deadline, self.turns.wait(guest.id.clone(), width)).await.map_err(busy)?;
        let loan = Loan { turn, _place: place };
        loop {
            match timeout_at(deadline, self.seek(guest, &loan)).await.map_err(busy)? {
                Found::Place(place) => return Ok((Session::new(guest, guest.connect_to_postgres().await?, place), loan)),
                Found::Spare(mut session) => {
                    if session.is_alive().await {
                        return Ok((session, loan));
                    }
                }
            }
        }
    }

    /// Waits for an idle session with the request's login, or for room to open a new one.
    async fn seek(&self, guest: &Guest<'static>, loan: &Loan) -> Found {
        let _first = self.seekers.wait(guest.id.clone(), 1).await;
        let fits = |spare: &Spare| spare.startup == guest.startup && spare.role == guest.admission.role;
        loop {
            let returned = self.returned.notified();
            if let Some(session) = self.remove(&guest.id, |idle| idle.iter().rposition(fits)) {
                return Found::Spare(session);
            }
            // Idle sessions of other logins make room.
            while let Some(session) = self.remove(&guest.id, |idle| (idle.len() > loan.turn.vacancies()).then_some(0)) {
                session.close().await;
            }
            if let Some(place) = guest.try_place(Purpose::Direct, guest.admission.connections_max).await {
                return Found::Place(place);
            }
            let _ = timeout(LOOK_EVERY, returned).await;
        }
    }

    /// Frees a direct place by closing the session that has been idle longest. Returns whether there was one.
    pub async fn close_one(&self, id: &EndpointId) -> bool {
        let Some(session) = self.remove(id, |_| Some(0)) else { return false };
        session.close().await;
        true
    }

    /// The loan ends last, so the next request finds the session.
    pub async fn take_back(&'static self, guest: &Guest<'static>, mut session: Session, _loan: Loan) {
        if session.opened.elapsed() >= LIFETIME || !session.reset().await {
            return session.close().await;
        }
        let spare = Spare { session, startup: guest.startup.clone(), role: guest.admission.role.clone(), since: Instant::now() };
        lock(&self.idle).entry(guest.id.clone()).or_default().push(spare);
        self.returned.notify_waiters();
        let id = guest.id.clone();
        tokio::spawn(async move {
            sleep(IDLE_TIME).await;
            if let Some(session) = self.remove(&id, |idle| idle.iter().position(|spare| spare.since.elapsed() >= IDLE_TIME)) {
                session.close().await;
            }
        });
    }

    fn remove(&self, id: &EndpointId, choose: impl FnOnce(&[Spare]) -> Option<usize>) -> Option<Session> {
        let mut all = lock(&self.idle);
        let idle = all.get_mut(id)?;
        let spare = idle.remove(choose(idle)?);
        if idle.is_empty() {
            all.remove(id);
        }
        Some(spare.session)
    }
}
