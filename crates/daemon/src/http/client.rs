//! Sends one request on a connection of its own. The caller limits the time.

use super::message::{FORWARDED, Response, Token};
use super::server::Whole;
use super::socket::Socket;
use crate::transport::{Channel, TransportError};
use hyper::Method;
use hyper::body::{Body, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use ironpage_io::JoinHandle;
use ironpage_io::net::Stream;
use ironpage_io::time::timeout;
use std::future::poll_fn;
use std::net::SocketAddr;
use std::pin::Pin;
use std::time::Duration;

/// How long a connect and a handshake may each take.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest answer that is read.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// Why a request got no answer.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClientError {
    /// The request was not sent.
    #[error(transparent)]
    Connect(#[from] TransportError),
    #[error("no TLS handshake within {} s", CONNECT_TIMEOUT.as_secs())]
    Handshake,
    #[error("the request cannot be written: {0}")]
    Request(#[from] hyper::http::Error),
    #[error("the connection broke off: {0}")]
    Broken(#[from] hyper::Error),
    #[error("its answer has more than {ANSWER_BYTES_MAX} bytes")]
    TooLong,
}

pub struct Call<'a> {
    pub method: Method,
    /// The path and the query, percent-encoded.
    pub target: &'a str,
    /// JSON, or empty.
    pub body: &'a [u8],
    /// Only for a daemon: a note for it, and the token of the client whose request this is.
    pub forwarded: Option<(&'a str, &'a Token)>,
}

/// An answer whose body may still be arriving. Its drop closes the connection.
pub struct Answer {
    pub status: u16,
    body: Incoming,
    _connection: Connection,
}

struct Connection(JoinHandle<()>);

impl Drop for Connection {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// Asks another daemon of this cluster.
pub async fn ask_daemon(address: SocketAddr, call: &Call<'_>) -> Result<Response, ClientError> {
    let stream = Stream::connect_tcp(address, CONNECT_TIMEOUT).await.map_err(TransportError::from)?;
    let channel = timeout(CONNECT_TIMEOUT, Channel::connect(stream)).await.map_err(|_| ClientError::Handshake)??;
    let answer = send(channel, &address.to_string(), call).await?;
    Ok(Response::new(answer.status, answer.whole().await?))
}

/// Returns as soon as the head of the answer is there.
pub async fn send(channel: Channel, host: &str, call: &Call<'_>) -> Result<Answer, ClientError> {
    let mut request = hyper::Request::builder().method(call.method.clone()).uri(call.target);
    request = request.header(HOST, host).header(CONTENT_TYPE, "application/json");
    if let Some((note, Token(token))) = call.forwarded {
        request = request.header(FORWARDED, note);
        if !token.is_empty() {
            request = request.header(AUTHORIZATION, [b"Bearer ", token.as_slice()].concat());
        }
    }
    let request = request.body(Whole((!call.body.is_empty()).then(|| call.body.to_vec().into())))?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(Socket::new(channel)).await?;
    // The request or the body reports an error of the connection.
    let connection = Connection(ironpage_io::spawn(async move { drop(connection.await) }));
    let (head, body) = sender.send_request(request).await?.into_parts();
    Ok(Answer { status: head.status.as_u16(), body, _connection: connection })
}

impl Answer {
    /// Appends the next piece of the body to `bytes`. Returns false at the end.
    pub async fn read(&mut self, bytes: &mut Vec<u8>) -> Result<bool, ClientError> {
        let Some(frame) = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await.transpose()? else { return Ok(false) };
        bytes.extend_from_slice(frame.data_ref().map_or(&[], |data| data));
        if bytes.len() > ANSWER_BYTES_MAX { Err(ClientError::TooLong) } else { Ok(true) }
    }

    pub async fn whole(mut self) -> Result<Vec<u8>, ClientError> {
        let mut bytes = Vec::new();
        while self.read(&mut bytes).await? {}
        Ok(bytes)
    }
}
