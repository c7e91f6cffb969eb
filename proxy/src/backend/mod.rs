//! Gets a client its connection to Postgres or PgBouncer, and waits for the endpoint if need be.

mod login;
mod retry;

pub use login::Backend;
pub use retry::persist;

use crate::Proxy;
use crate::failure::{Failure, state};
use crate::limits::{Place, Purpose};
use crate::scram::Credentials;
use crate::startup::Startup;
use ironpage_agent_wire::{Admission, EndpointId, Target};
use retry::Setback;
use std::time::Duration;
use tokio::time::sleep;

/// A client that closes a connection and opens another may arrive before the proxy has seen the first one end.
const PLACE_WAITS: [Duration; 3] = [Duration::from_millis(5), Duration::from_millis(50), Duration::from_millis(250)];
/// After this much silence of PgBouncer, the proxy asks Postgres whether the login can succeed at all.
const POOL_SILENCE: Duration = Duration::from_millis(300);
const POOL_REFUSALS_MAX: u32 = 3;

/// A client that has proved its password.
pub struct Guest<'a> {
    pub proxy: &'a Proxy,
    pub id: EndpointId,
    pub startup: Startup,
    pub admission: Admission,
    pub credentials: Credentials,
}

impl<'a> Guest<'a> {
    /// `detour` says why a client of the pooled address needs a direct connection.
    pub async fn connect_directly(&self, detour: Option<&str>) -> Result<(Backend, Place<'a>), Failure> {
        let limit = self.admission.connections_max;
        let place = self.place(Purpose::Direct, limit).await.ok_or_else(|| {
            let advice = match detour {
                Some(reason) => format!("this session cannot be pooled because {reason}"),
                None => "close some, use its pooled address, or raise its limit".into(),
            };
            Failure::new(state::TOO_MANY_CONNECTIONS, format!("endpoint {} allows {limit} direct connections; {advice}", self.id))
        })?;
        Ok((self.connect_to_postgres().await?, place))
    }

    /// The caller must hold a direct place.
    pub async fn connect_to_postgres(&self) -> Result<Backend, Failure> {
        persist(&self.id, || self.log_in(Target::Postgres)).await
    }

    pub async fn pooled_place(&self) -> Result<Place<'a>, Failure> {
        let limit = self.admission.pooled_connections_max;
        self.place(Purpose::Pooled, limit).await.ok_or_else(|| {
            let text = format!("endpoint {} allows {limit} pooled connections; close some, or raise its limit", self.id);
            Failure::new(state::TOO_MANY_CONNECTIONS, text)
        })
    }

    pub async fn connect_to_pool(&self) -> Result<(Backend, Place<'a>), Failure> {
        let place = self.pooled_place().await?;
        let attempt = || async {
            let socket = self.proxy.agent.connect(&self.id, Target::Pool).await?;
            tokio::select! {
                result = login::log_in(socket, Target::Pool, &self.startup, &self.credentials) => Ok::<_, Setback>(result?),
                failure = self.probe() => Err(Setback::Lasting(failure)),
            }
        };
        let mut refusals = 0;
        let refusal = loop {
            match persist(&self.id, attempt).await {
                // PgBouncer gives all its errors this state, also when Postgres stops under it. Then the next attempt waits.
                Err(failure @ Failure::Relayed(_)) if failure.state() == state::PROTOCOL_VIOLATION => {
                    refusals += 1;
                    if refusals == POOL_REFUSALS_MAX {
                        break failure;
                    }
                }
                result => return Ok((result?, place)),
            }
        };
        // Postgres either names the real problem, or serves the client.
        let direct = self.connect_directly(Some(&format!("PgBouncer says: {refusal}"))).await?;
        self.proxy.journal.warn(&format!("a session on {} is not pooled, because PgBouncer says: {refusal}", self.id));
        Ok(direct)
    }

    /// Returns only if Postgres refuses this client. PgBouncer 1.18 lets a client of a missing database wait for a minute
    /// (`kill_pool_logins` in its src/server.c skips clients that wait for `auth_query`).
    async fn probe(&self) -> Failure {
        // One probe at a time, or a crowd that slows PgBouncer down would also flood Postgres.
        let place = loop {
            sleep(POOL_SILENCE).await;
            if let Some(place) = self.proxy.places.take(&self.id, Purpose::Probe, 1) {
                break place;
            }
        };
        match self.log_in(Target::RunningPostgres).await {
            Err(Setback::Lasting(failure @ Failure::Relayed(_))) if failure.state() != state::TOO_MANY_CONNECTIONS => {
                return failure;
            }
            other => drop((other, place)),
        }
        std::future::pending().await
    }

    async fn log_in(&self, target: Target) -> Result<Backend, Setback> {
        let socket = self.proxy.agent.connect(&self.id, target).await?;
        Ok(login::log_in(socket, target, &self.startup, &self.credentials).await?)
    }

    async fn place(&self, purpose: Purpose, limit: u32) -> Option<Place<'a>> {
        for wait in PLACE_WAITS {
            if let Some(place) = self.try_place(purpose, limit).await {
                return Some(place);
            }
            sleep(wait).await;
        }
        self.try_place(purpose, limit).await
    }

    /// Idle sessions of SQL over HTTP give up their direct places.
    pub async fn try_place(&self, purpose: Purpose, limit: u32) -> Option<Place<'a>> {
        loop {
            let place = self.proxy.places.take(&self.id, purpose, limit);
            if place.is_some() || purpose != Purpose::Direct || !self.proxy.spares.close_one(&self.id).await {
                return place;
            }
        }
    }
}
