//! Takes a new connection through TLS to its startup packet.

use crate::failure::{Failure, state};
use crate::startup::{self, CancelKey, Packet, Startup};
use crate::stream::{self, Client};
use crate::{Proxy, scram};
use tokio::io::AsyncWrite;
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

pub const ALPN: &[u8] = b"postgresql";
/// The first byte of a TLS handshake. As the first byte of a length it would mean 369 MB.
const HANDSHAKE: u8 = 0x16;

pub enum Greeting {
    Login(Box<Visitor>),
    /// The connection must stay open until the request is delivered: the client waits for its end before the next query.
    Cancel(CancelKey, Box<dyn AsyncWrite + Send + Unpin>),
}

pub struct Visitor {
    pub client: Client,
    pub startup: Startup,
    /// The hash of the certificate that this client has seen.
    pub binding: Option<Vec<u8>>,
}

enum Opening {
    RequestedTls,
    DirectTls,
    Cancel(CancelKey),
}

/// Tells the client about a failure, if it can.
pub async fn greet(proxy: &Proxy, mut socket: TcpStream) -> Result<Greeting, Failure> {
    let opening = match open(&mut socket).await {
        Ok(Opening::Cancel(key)) => return Ok(Greeting::Cancel(key, Box::new(socket))),
        Ok(opening) => opening,
        Err(failure) => {
            stream::refuse(&mut socket, &failure).await;
            return Err(failure);
        }
    };
    let identity = proxy.identity.current();
    let mut client = TlsAcceptor::from(identity.config).accept(socket).await.map_err(|error| match error.kind() {
        std::io::ErrorKind::InvalidData => Failure::violation(format!("the TLS handshake failed: {error}")),
        _ => Failure::Gone,
    })?;
    // Without ALPN, a client of another protocol could be misled to this port. Postgres 17 has the same rule.
    let packet = if matches!(opening, Opening::DirectTls) && client.get_ref().1.alpn_protocol() != Some(ALPN) {
        Err(Failure::violation("TLS without an SSLRequest needs the ALPN protocol \"postgresql\""))
    } else {
        stream::receive_untagged(&mut client, startup::BYTES_MAX).await.and_then(|body| startup::parse(&body))
    };
    let failure = match packet {
        Ok(Packet::Startup(startup)) => {
            let binding = scram::binding::of_certificate(&identity.certificate);
            return Ok(Greeting::Login(Box::new(Visitor { client, startup, binding })));
        }
        Ok(Packet::Cancel(key)) => return Ok(Greeting::Cancel(key, Box::new(client))),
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
    if first == [HANDSHAKE] {
        return Ok(Opening::DirectTls);
    }
    let mut has_asked_for_gss = false;
    loop {
        match startup::parse(&stream::receive_untagged(socket, startup::BYTES_MAX).await?)? {
            Packet::Cancel(key) => return Ok(Opening::Cancel(key)),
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
