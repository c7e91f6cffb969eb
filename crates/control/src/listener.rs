//! Accepts HTTPS connections, with limits on their number and on the time that a client may take.

use crate::forwarding;
use axum::Router;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use ironpage_agent_wire::service::Upstream;
use ironpage_agent_wire::tls::IdentityFile;
use ironpage_telemetry::log::{self, Level};
use std::convert::Infallible;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

/// Further connections wait in the kernel's queue.
pub const CONNECTIONS_MAX: usize = 1024;
const HANDSHAKE_TIME: Duration = Duration::from_secs(10);
/// Also the time for which an idle connection stays open.
const HEADER_TIME: Duration = Duration::from_secs(15);
const HEADER_BYTES_MAX: usize = 32 << 10;
/// After this time a connection takes no new request, and after [`LAST_ANSWER_TIME`] more it ends. So a client that never
/// reads its answers cannot keep its slot.
const CONNECTION_TIME: Duration = Duration::from_secs(300);
const LAST_ANSWER_TIME: Duration = Duration::from_secs(120);
pub const LONGEST_TIME: Duration = CONNECTION_TIME.saturating_add(LAST_ANSWER_TIME);
const CLOSING_TIME: Duration = Duration::from_secs(2);

/// The client's address. Every request has it among its extensions.
#[derive(Clone, Copy)]
pub struct Peer(pub std::net::IpAddr);

#[derive(Clone)]
pub enum Destination {
    Here(Router),
    /// With the service's directory.
    Host(PathBuf, Upstream),
}

pub async fn serve(listener: TcpListener, identity: IdentityFile, destination: Destination) -> Infallible {
    let (slots, identity) = (Arc::new(Semaphore::new(CONNECTIONS_MAX)), Arc::new(identity));
    loop {
        let slot = slots.clone().acquire_owned().await;
        match listener.accept().await {
            Ok((stream, peer)) => {
                let (identity, destination) = (identity.clone(), destination.clone());
                tokio::spawn(async move {
                    converse(stream, &identity, destination, Peer(peer.ip().to_canonical())).await;
                    drop(slot);
                });
            }
            Err(error) => {
                log::write(Level::Warn, &format!("cannot accept a connection: {error}"));
                sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

/// Failures of a single connection are the client's business, and are not logged.
async fn converse(mut stream: TcpStream, identity: &IdentityFile, destination: Destination, peer: Peer) {
    let handshake = async {
        stream.set_nodelay(true)?;
        let mut first = [0];
        if stream.peek(&mut first).await? == 1 && !ironpage_auth::is_tls(first[0]) {
            refuse_plain_text(&mut stream).await?;
            return Err(std::io::ErrorKind::InvalidData.into());
        }
        TlsAcceptor::from(identity.current().config).accept(stream).await
    };
    let Ok(Ok(mut stream)) = timeout(HANDSHAKE_TIME, handshake).await else { return };
    match destination {
        Destination::Here(router) => answer_requests(&mut stream, router, peer).await,
        Destination::Host(dir, upstream) => Box::pin(forwarding::pass_on(&mut stream, &dir, &upstream, peer)).await,
    }
    let _ = close(stream.get_mut().0).await;
}

pub async fn answer_requests(stream: impl AsyncRead + AsyncWrite + Unpin, router: Router, peer: Peer) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(|mut request: hyper::Request<hyper::body::Incoming>| {
        request.extensions_mut().insert(peer);
        router.call(request)
    });
    let mut http = http1::Builder::new();
    http.timer(TokioTimer::new()).header_read_timeout(HEADER_TIME).max_buf_size(HEADER_BYTES_MAX);
    let mut connection = pin!(http.serve_connection(TokioIo::new(stream), service));
    if timeout(CONNECTION_TIME, connection.as_mut()).await.is_err() {
        connection.as_mut().graceful_shutdown();
        let _ = timeout(LAST_ANSWER_TIME, connection).await;
    }
}

async fn refuse_plain_text(stream: &mut TcpStream) -> std::io::Result<()> {
    let body = r#"{"error":{"code":"bad_request","message":"this server only speaks TLS: use https:// instead of http://"}}"#;
    let head = "HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-type: application/json";
    stream.write_all(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes()).await?;
    close(stream).await
}

/// A refusal does not wait for the request's body. Closing with unread bytes would reset the connection, and the client might lose
/// the answer. So this reads on for a while.
async fn close(stream: &mut TcpStream) -> std::io::Result<()> {
    // Hyper has usually done this already.
    let _ = stream.shutdown().await;
    timeout(CLOSING_TIME, tokio::io::copy(stream, &mut tokio::io::sink())).await?.map(drop)
}
