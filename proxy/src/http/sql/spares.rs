//! The sessions that requests to pooled names share.
//!
//! PgBouncer cannot serve these requests: in transaction mode it gives a connection away before the proxy could reset it.

use super::session::Session;
use crate::backend::Guest;
use crate::failure::{Failure, state};
use crate::limits::{PATIENCE, Place, Turn, Turns};
use crate::lock;
use crate::startup::Startup;
use ironpage_agent_wire::EndpointId;
use ironpage_api::catalog::Role;
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Less than the five seconds for which DROP DATABASE waits for other sessions.
const IDLE_TIME: Duration = Duration::from_secs(3);
/// `ALTER ROLE ... SET` and `REVOKE CONNECT` reach only new sessions.
const LIFETIME: Duration = Duration::from_secs(60);

#[derive(Default)]
pub struct Spares {
    /// The idle sessions of each endpoint, with the longest idle first.
    idle: Mutex<BTreeMap<EndpointId, Vec<Spare>>>,
    turns: Turns<EndpointId>,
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
        let turn = timeout(PATIENCE, self.turns.wait(guest.id.clone(), width)).await.map_err(|_| {
            let problem = format!("the {width} sessions of endpoint {} were busy for {} s", guest.id, PATIENCE.as_secs());
            Failure::new(state::TOO_MANY_CONNECTIONS, format!("{problem}; send fewer requests, or raise its limit"))
        })?;
        let loan = Loan { turn, _place: place };
        let fits = |spare: &Spare| spare.startup == guest.startup && spare.role == guest.admission.role;
        while let Some(mut session) = self.remove(&guest.id, |idle| idle.iter().rposition(fits)) {
            if session.is_alive().await {
                return Ok((session, loan));
            }
        }
        // Idle sessions of other logins make room.
        while let Some(session) = self.remove(&guest.id, |idle| (idle.len() > loan.turn.vacancies()).then_some(0)) {
            session.close().await;
        }
        Ok((Session::open(guest, Some("SQL over HTTP does not use PgBouncer")).await?, loan))
    }

    /// The loan ends last, so the next request finds the session.
    pub async fn take_back(&'static self, guest: &Guest<'static>, mut session: Session, _loan: Loan) {
        if session.opened.elapsed() >= LIFETIME || !session.reset().await {
            return session.close().await;
        }
        let spare = Spare { session, startup: guest.startup.clone(), role: guest.admission.role.clone(), since: Instant::now() };
        lock(&self.idle).entry(guest.id.clone()).or_default().push(spare);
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
