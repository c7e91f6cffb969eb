//! Decides whether a client gets in. Nothing here wakes an endpoint.

use crate::backend::persist;
use crate::failure::{Failure, state};
use crate::greeting::Visitor;
use crate::limits::STEP_TIME;
use crate::scram::server::{Exchange, Opening, mechanisms};
use crate::scram::{self, Credentials, Verifier};
use crate::stream::{self, Client};
use crate::{Proxy, message};
use ironpage_agent_wire::{ADMINISTRATOR, Admission, EndpointId};
use ironpage_api::catalog::Role;
use std::net::IpAddr;
use std::time::{Instant, SystemTime, UNIX_EPOCH};
use tokio::time::timeout;

/// Far more than a SCRAM message needs.
const SASL_BYTES_MAX: usize = 2048;

/// Ends with AuthenticationOk, if the client has proved its password and the role may log in.
pub async fn admit(
    proxy: &Proxy,
    visitor: &mut Visitor,
    id: &EndpointId,
    address: IpAddr,
) -> Result<(Admission, Credentials), Failure> {
    let name = visitor.startup.role.clone();
    if name == ADMINISTRATOR {
        let text =
            format!("the role {name:?} belongs to Ironpage; connect as another role, such as the one that came with the project");
        return Err(Failure::new(state::NOT_AUTHORIZED, text));
    }
    let ask = persist(id, || async { Ok(proxy.agent.admit(id, &name, address).await?) });
    let admission = stream::while_present(&mut visitor.client, ask).await?;
    let stored = admission.role.as_ref().and_then(|role| role.verifier.as_ref()).map(|verifier| &verifier.0[..]);
    if stored.is_some_and(|verifier| verifier.starts_with("md5")) {
        let fix = "set the password again: through the API, or with SET password_encryption = 'scram-sha-256'; ALTER ROLE ... PASSWORD '...'";
        let text = format!("the role {name:?} has an md5 password, and this server accepts only SCRAM; {fix}");
        return Err(Failure::new(state::NOT_AUTHORIZED, text));
    }
    let verifier = stored.and_then(Verifier::parse).unwrap_or_else(|| Verifier::mock(&proxy.name_key, id.as_str(), &name));

    let late = |_| Failure::violation(format!("the client has not sent its password within {} s", STEP_TIME.as_secs()));
    let (exchange, proof) = timeout(STEP_TIME, challenge(visitor, verifier)).await.map_err(late)??;
    let braked = |_| Failure::new(state::NOT_AUTHORIZED, "too many failed logins come from this address; try again later");
    timeout(STEP_TIME, proxy.brake.wait(address, id)).await.map_err(braked)?;
    let (Some((credentials, signature)), Some(role)) = (exchange.finish(&proof)?, &admission.role) else {
        proxy.brake.failed(address, id, Instant::now());
        return Err(Failure::new(state::INVALID_PASSWORD, format!("password authentication failed for user {name:?}")));
    };
    check_role(role)?;
    let last = message::authentication(message::SASL_FINAL, signature.as_bytes());
    stream::send(&mut visitor.client, &[last, message::authentication(message::AUTHENTICATED, &[])].concat()).await?;
    Ok((admission, credentials))
}

/// Runs SCRAM up to the client's last message, and returns that.
async fn challenge(visitor: &mut Visitor, verifier: Verifier) -> Result<(Exchange, Vec<u8>), Failure> {
    let binding = visitor.binding.as_deref();
    let offer = message::authentication(message::SASL, mechanisms(binding).as_bytes());
    let response = ask(&mut visitor.client, &[&visitor.startup.negotiation[..], &offer].concat()).await?;
    let (mechanism, client_first) =
        message::parse_sasl_initial_response(&response).ok_or_else(|| Failure::violation("malformed SASL response"))?;
    let exchange = Exchange::begin(verifier, Opening { mechanism, client_first, binding }, &scram::nonce())?;
    let proof =
        ask(&mut visitor.client, &message::authentication(message::SASL_CONTINUE, exchange.server_first.as_bytes())).await?;
    Ok((exchange, proof))
}

async fn ask(client: &mut Client, request: &[u8]) -> Result<Vec<u8>, Failure> {
    stream::send(client, request).await?;
    match stream::receive(client, SASL_BYTES_MAX).await? {
        (b'p', response) => Ok(response),
        (b'X', _) => Err(Failure::Gone),
        (tag, _) => Err(Failure::violation(format!("expected a SASL response, got message type {tag}"))),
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
