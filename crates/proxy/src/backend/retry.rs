//! Repeats a step while the endpoint, the agent or the storage is on its way.

use crate::failure::{Failure, state};
use crate::limits::PATIENCE;
use crate::peers::Peers;
use ironpage_agent_wire::{Code, EndpointId, machines};
use std::time::Duration;
use tokio::time::{sleep, timeout};

const PAUSE_MIN: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_millis(250);

pub enum Setback {
    Passing(String),
    Lasting(Failure),
}

pub async fn persist<T, F>(peers: &Peers, id: &EndpointId, attempt: impl Fn() -> F) -> Result<T, Failure>
where
    F: Future<Output = Result<T, Setback>>,
{
    let mut reason = String::from("it has not answered");
    let attempts = async {
        let mut pause = PAUSE_MIN;
        loop {
            match attempt().await {
                Ok(done) => return Ok(done),
                Err(Setback::Lasting(failure)) => return Err(failure),
                Err(Setback::Passing(text)) if peers.is_stranded() => return Err(Failure::new(state::CANNOT_CONNECT_NOW, text)),
                Err(Setback::Passing(text)) => reason = text,
            }
            sleep(pause).await;
            pause = PAUSE_MAX.min(pause * 2);
        }
    };
    timeout(PATIENCE, attempts).await.unwrap_or_else(|_| {
        Err(Failure::new(
            state::CANNOT_CONNECT_NOW,
            format!("endpoint {id} is not ready after {} s: {reason}", PATIENCE.as_secs()),
        ))
    })
}

impl From<ironpage_agent_wire::Error> for Setback {
    fn from(error: ironpage_agent_wire::Error) -> Setback {
        let state = match error.code() {
            Code::CutOff if [machines::REMOVED, machines::OUT_OF_SERVICE].iter().any(|end| error.to_string().ends_with(end)) => {
                state::CANNOT_CONNECT_NOW
            }
            Code::Unavailable | Code::NoAgent | Code::CutOff => return Setback::Passing(error.to_string()),
            Code::NoEndpoint => state::REJECTED,
            Code::Denied => state::NOT_AUTHORIZED,
            Code::OverQuota => state::OVER_QUOTA,
            Code::Failed => state::CANNOT_CONNECT,
        };
        Setback::Lasting(Failure::new(state, error.to_string()))
    }
}

/// For failures of a login at Postgres.
impl From<Failure> for Setback {
    fn from(failure: Failure) -> Setback {
        match failure.state() {
            _ if failure == Failure::Gone => Setback::Passing("it has closed the connection during the login".into()),
            state::SHUTDOWN | state::CRASH | state::CANNOT_CONNECT_NOW => Setback::Passing(failure.to_string()),
            _ => Setback::Lasting(failure),
        }
    }
}
