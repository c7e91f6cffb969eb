//! Takes a new connection through TLS to its startup packet, or finds that it speaks HTTP.

use crate::failure::{Failure, state};
use crate::startup::{self, Packet, Startup};
use crate::stream::{self, Client};
use crate::{Proxy, balancer, cancel, http, scram};
use ironpage_pool::CancelKey;
use std::sync::Arc;
use tokio::io::{AsyncBufReadExt, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

pub const ALPN: &[u8] = b"postgresql";
/// The first byte of a TLS handshake. As the first byte of a length it would mean 369 MB.
const HANDSHAKE: u8 = 0x16;

pub enum Greeting {
    Login(Box<Visitor>),
    /// The connection must stay open until the request is delivered: the client waits for its end before the next query.
    Cancel(CancelKey, Box<dyn AsyncWrite + Send + Unpin>),
    Http(Client),
    /// It was a health check, or a request of another proxy.
    Answered,
}

pub struct Visitor {
    pub client: Client,
    pub startup: Startup,
    /// The host name by which the client has reached the proxy.
    pub host: Option<String>,
    pub method: Method,
}

/// How a client proves its password.
#[derive(Clone)]
pub enum Method {
    /// `binding` is the hash of the certificate that the client has seen.
    Scram { binding: Option<Vec<u8>> },
    /// It sends the password itself. Neon's driver does so in a WebSocket, without waiting for the server's choice.
    Password,
}

enum Opening {
    RequestedTls,
    DirectTls,
    PlainHttp,
    Cancel(CancelKey),
    PeerCancel(CancelKey),
}

/// Tells the client about a failure, if it can.
pub async fn greet(proxy: &Proxy, mut socket: TcpStream) -> Result<Greeting, Failure> {
    let opening = match open(&mut socket).await {
        Ok(Opening::Cancel(key)) => return Ok(Greeting::Cancel(key, Box::new(socket))),
        Ok(Opening::PeerCancel(key)) => {
            cancel::deliver_here(proxy, key).await;
            return Ok(Greeting::Answered);
        }
        Ok(Opening::PlainHttp) => {
            if let Some(response) = balancer::answer_health_check(proxy, &mut socket).await {
                stream::end_with(&mut socket, &response).await;
                return Ok(Greeting::Answered);
            }
            let failure = Failure::new(state::NOT_AUTHORIZED, "this server requires TLS; use https:// or wss://");
            stream::end_with(&mut socket, &http::refusal_without_tls(&failure)).await;
            return Err(failure);
        }
        Ok(opening) => opening,
        Err(failure) => {
            stream::refuse(&mut socket, &failure).await;
            return Err(failure);
        }
    };
    let identity = proxy.identity.current();
    let mut config = identity.config;
    let is_direct = matches!(opening, Opening::DirectTls);
    if is_direct {
        Arc::make_mut(&mut config).alpn_protocols.push(http::ALPN.to_vec());
    }
    let mut client = TlsAcceptor::from(config).accept(socket).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidData => Failure::violation(format!("the TLS handshake failed: {error}")),
        _ => Failure::Gone,
    })?;
    let host = client.get_ref().1.server_name().map(String::from);
    if is_direct && client.get_ref().1.alpn_protocol() != Some(ALPN) {
        // A startup packet begins with the high byte of its length.
        if !client.fill_buf().await?.starts_with(&[0]) {
            return Ok(Greeting::Http(Box::new(client)));
        }
        // Without ALPN, a client of another protocol could be misled to this port. Postgres 17 has the same rule.
        let failure = Failure::violation("TLS without an SSLRequest needs the ALPN protocol \"postgresql\"");
        stream::refuse(&mut client, &failure).await;
        return Err(failure);
    }
    let binding = scram::binding::of_certificate(&identity.certificate);
    read_startup(Box::new(client), host, Method::Scram { binding }).await
}

/// The part inside the encryption. Tells the client about a failure, if it can.
pub async fn read_startup(mut client: Client, host: Option<String>, method: Method) -> Result<Greeting, Failure> {
    let failure = match stream::receive_untagged(&mut client, startup::BYTES_MAX).await.and_then(|body| startup::parse(&body)) {
        Ok(Packet::Startup(startup)) => return Ok(Greeting::Login(Box::new(Visitor { client, startup, host, method }))),
        Ok(Packet::Cancel(key) | Packet::PeerCancel(key)) => return Ok(Greeting::Cancel(key, Box::new(client))),
        Ok(Packet::Tls | Packet::Gss) => Failure::violation("the connection is encrypted already"),
        Err(failure) => failure,
    };
    stream::refuse(&mut client, &failure).await;
    Err(failure)
}

/// The part without encryption. It reads no byte too many, so nothing from here can pass as part of the encrypted stream.
async fn open(socket: &mut TcpStream) -> Result<Opening, Failure> {
    let mut first = [0];
    socket.peek(&mut first).await?;
    match first {
        [HANDSHAKE] => return Ok(Opening::DirectTls),
        [b'A'..=b'Z'] => return Ok(Opening::PlainHttp),
        _ => {}
    }
    let mut has_asked_for_gss = false;
    loop {
        match startup::parse(&stream::receive_untagged(socket, startup::BYTES_MAX).await?)? {
            Packet::Cancel(key) => return Ok(Opening::Cancel(key)),
            Packet::PeerCancel(key) => return Ok(Opening::PeerCancel(key)),
            Packet::Tls if socket.try_read(&mut [0]).is_ok_and(|bytes| bytes > 0) => {
                return Err(Failure::violation("received unencrypted data after the SSL request"));
            }
            Packet::Tls => {
                stream::send(socket, b"S").await?;
                return Ok(Opening::RequestedTls);
            }
            Packet::Gss if has_asked_for_gss => return Err(Failure::violation("GSSAPI encryption is not supported")),
            Packet::Gss => {
                has_asked_for_gss = true;
                stream::send(socket, b"N").await?;
            }
            Packet::Startup(_) => {
                let text = "this server requires TLS; add sslmode=require to the connection string";
                return Err(Failure::new(state::NOT_AUTHORIZED, text));
            }
        }
    }
}
