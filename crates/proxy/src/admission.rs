//! Decides whether a client gets in. Nothing here wakes an endpoint.

use crate::backend::{Setback, persist};
use crate::failure::{Failure, state};
use crate::greeting::{Method, Visitor};
use crate::limits::{Attempt, LoginThrottle, STEP_TIME};
use crate::scram::server::{Exchange, Opening, mechanisms};
use crate::scram::{self, Credentials, Verifier};
use crate::stream::{self, Client};
use crate::{Proxy, message};
use ironpage_agent_wire::{ADMINISTRATOR, Admission, Code, EndpointId};
use ironpage_storage_api::catalog::Role;
use std::net::IpAddr;
use std::time::{SystemTime, UNIX_EPOCH};
use tokio::time::timeout;

/// Far more than a SCRAM message or a password needs.
const RESPONSE_BYTES_MAX: usize = 2048;

/// Who a client says it is, and where it wants to go.
#[derive(Clone, Copy)]
pub struct Claim<'a> {
    pub id: &'a EndpointId,
    pub role: &'a str,
    pub address: IpAddr,
}

/// A new client can try another proxy. One that is logged in would lose its session.
#[derive(Clone, Copy)]
enum Standing {
    New,
    LoggedIn,
}

/// Ends with AuthenticationOk, if the client has proved its password and the role may log in.
pub async fn admit(proxy: &'static Proxy, visitor: &mut Visitor, claim: Claim<'_>) -> Result<(Admission, Credentials), Failure> {
    let (admission, verifier) = stream::while_present(&mut visitor.client, look_up(proxy, claim, Standing::New)).await?;
    let late = |_| Failure::violation(format!("the client has not sent its password within {} s", STEP_TIME.as_secs()));
    let (credentials, last) = match visitor.method.clone() {
        Method::Scram { binding } => {
            let (exchange, proof) =
                timeout(STEP_TIME, challenge(visitor, verifier, binding.as_deref())).await.map_err(late)??;
            let attempt = wait_for_throttle(&proxy.scram_throttle, claim).await?;
            let (credentials, signature) = decide(attempt, claim, admission.role.as_ref(), exchange.finish(&proof))?;
            (credentials, message::authentication(message::SASL_FINAL, signature.as_bytes()))
        }
        Method::Password => {
            let request = [&visitor.startup.negotiation[..], &message::authentication(message::PASSWORD, &[])].concat();
            let response = timeout(STEP_TIME, ask(&mut visitor.client, &request, "password")).await.map_err(late)??;
            let (password, _) = message::string(&response).ok_or_else(|| Failure::violation("malformed password message"))?;
            require(password)?;
            (check_password(proxy, claim, &admission, verifier, password).await?, Vec::new())
        }
    };
    stream::send(&mut visitor.client, &[last, message::authentication(message::AUTHENTICATED, &[])].concat()).await?;
    Ok((admission, credentials))
}

/// For a request that brings its password along.
pub async fn admit_request(
    proxy: &'static Proxy,
    claim: Claim<'_>,
    password: &[u8],
) -> Result<(Admission, Credentials), Failure> {
    require(password)?;
    let (admission, verifier) = look_up(proxy, claim, Standing::New).await?;
    let credentials = check_password(proxy, claim, &admission, verifier, password).await?;
    Ok((admission, credentials))
}

/// For a client that has logged in earlier, and needs a new backend. So a change of the password, the role or the allow list keeps
/// it from waking the endpoint.
pub async fn check_again(proxy: &Proxy, claim: Claim<'_>, credentials: &Credentials) -> Result<(), Failure> {
    let (admission, verifier) = look_up(proxy, claim, Standing::LoggedIn).await?;
    let text = || format!("the password of role {:?} was changed after this client had proved it; connect again", claim.role);
    let role = admission.role.filter(|_| credentials.fit(&verifier));
    check_role(&role.ok_or_else(|| Failure::new(state::INVALID_PASSWORD, text()))?)
}

/// Asks the agent, which also checks the client's address. A missing role gets a verifier that no password fits.
async fn look_up(
    proxy: &Proxy,
    Claim { id, role: name, address }: Claim<'_>,
    standing: Standing,
) -> Result<(Admission, Verifier), Failure> {
    if name == ADMINISTRATOR {
        let text =
            format!("the role {name:?} belongs to Ironpage; connect as another role, such as the one that came with the project");
        return Err(Failure::new(state::NOT_AUTHORIZED, text));
    }
    let attempt = || async {
        proxy.agent.admit(id, name, address).await.map_err(|error| match (error.code(), standing) {
            // After this SQLSTATE, libpq tries its next host (PQconnectPoll, fe-connect.c).
            (Code::CutOff, Standing::New) => Setback::Lasting(Failure::new(state::CANNOT_CONNECT_NOW, error.to_string())),
            _ => error.into(),
        })
    };
    let admission = persist(&proxy.peers, id, attempt).await?;
    let stored = admission.role.as_ref().and_then(|role| role.verifier.as_ref()).map(|verifier| &verifier.0[..]);
    if stored.is_some_and(|verifier| verifier.starts_with("md5")) {
        let fix = "set the password again: through the API, or with SET password_encryption = 'scram-sha-256'; ALTER ROLE ... PASSWORD '...'";
        let text = format!("the role {name:?} has an md5 password, and this server accepts only SCRAM; {fix}");
        return Err(Failure::new(state::NOT_AUTHORIZED, text));
    }
    let verifier = stored.and_then(Verifier::parse).unwrap_or_else(|| Verifier::mock(&proxy.name_key, id.as_str(), name));
    Ok((admission, verifier))
}

async fn check_password(
    proxy: &'static Proxy,
    claim: Claim<'_>,
    admission: &Admission,
    verifier: Verifier,
    password: &[u8],
) -> Result<Credentials, Failure> {
    let attempt = wait_for_throttle(&proxy.http_throttle, claim).await?;
    decide(attempt, claim, admission.role.as_ref(), proxy.hasher.check(claim.id, verifier, password).await)
}

fn require(password: &[u8]) -> Result<(), Failure> {
    if password.is_empty() {
        return Err(Failure::new(state::INVALID_PASSWORD, "the connection has no password; add it to the connection string"));
    }
    Ok(())
}

async fn wait_for_throttle<'a>(throttle: &'a LoginThrottle, claim: Claim<'_>) -> Result<Attempt<'a>, Failure> {
    let throttled = |_| Failure::new(state::NOT_AUTHORIZED, "too many failed logins come from this address; try again later");
    timeout(STEP_TIME, throttle.wait(claim.address, claim.id)).await.map_err(throttled)
}

/// `proof` is `Ok(None)` if the password is wrong. An error means that no password was checked, so it does not count as a guess.
fn decide<T>(attempt: Attempt, claim: Claim, role: Option<&Role>, proof: Result<Option<T>, Failure>) -> Result<T, Failure> {
    let outcome = match (proof, role) {
        (Ok(Some(proof)), Some(role)) => check_role(role).map(|()| proof),
        (Err(failure), _) => Err(failure),
        (Ok(_), _) => {
            let text = format!("password authentication failed for user {:?}", claim.role);
            return Err(Failure::new(state::INVALID_PASSWORD, text));
        }
    };
    attempt.excuse();
    outcome
}

/// Runs SCRAM up to the client's last message, and returns that.
async fn challenge(visitor: &mut Visitor, verifier: Verifier, binding: Option<&[u8]>) -> Result<(Exchange, Vec<u8>), Failure> {
    let offer = message::authentication(message::SASL, mechanisms(binding).as_bytes());
    let response = ask(&mut visitor.client, &[&visitor.startup.negotiation[..], &offer].concat(), "SASL").await?;
    let (mechanism, client_first) =
        message::parse_sasl_initial_response(&response).ok_or_else(|| Failure::violation("malformed SASL response"))?;
    let exchange = Exchange::begin(verifier, Opening { mechanism, client_first, binding }, &scram::nonce())?;
    let proof =
        ask(&mut visitor.client, &message::authentication(message::SASL_CONTINUE, exchange.server_first.as_bytes()), "SASL")
            .await?;
    Ok((exchange, proof))
}

async fn ask(client: &mut Client, request: &[u8], kind: &str) -> Result<Vec<u8>, Failure> {
    stream::send(client, request).await?;
    match stream::receive(client, RESPONSE_BYTES_MAX).await? {
        (b'p', response) => Ok(response),
        (b'X', _) => Err(Failure::Gone),
        (tag, _) => Err(Failure::violation(format!("expected a {kind} response, got message type {tag}"))),
    }
}

/// Postgres checks both again. Only a client that knows the password learns these reasons.
fn check_role(role: &Role) -> Result<(), Failure> {
    let (name, now) = (&role.name, SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default());
    if role.valid_until_us.is_some_and(|end| i128::from(end) < now.as_micros() as i128) {
        let text = format!("the password of role {name:?} has expired; extend it with ALTER ROLE ... VALID UNTIL");
        return Err(Failure::new(state::INVALID_PASSWORD, text));
    }
    if !role.can_login {
        return Err(Failure::new(state::NOT_AUTHORIZED, format!("role {name:?} is not permitted to log in")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[tokio::test]
    async fn only_wrong_passwords_count_as_guesses() {
        let claim = Claim { id: &"ep-a".parse().unwrap(), role: "app", address: [192, 0, 2, 1].into() };
        let busy = Failure::new(state::CANNOT_CONNECT_NOW, "the hasher is busy");
        for (proof, is_throttled) in [(Err(busy), false), (Ok(None::<()>), true)] {
            let throttle = LoginThrottle::default();
            for _ in 0..10 {
                decide(wait_for_throttle(&throttle, claim).await.unwrap(), claim, None, proof.clone()).unwrap_err();
            }
            assert_eq!(timeout(Duration::ZERO, wait_for_throttle(&throttle, claim)).await.is_err(), is_throttled);
        }
    }
}
