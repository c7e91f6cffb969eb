//! Accepts HTTP connections, and enforces the limits of each.

use super::message::{FORWARDED, Request, Response, Token};
use super::socket::Socket;
use crate::transport::{Channel, Gate};
use crate::unauthenticated::{UNAUTHENTICATED_MAX, Unauthenticated, UnauthenticatedSlot};
use crate::{debug, warn};
use hyper::body::{Body, Bytes, Frame, Incoming, SizeHint};
use hyper::header::{ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_TYPE, HeaderValue, WWW_AUTHENTICATE};
use ironpage_auth::Rights;
use ironpage_io::futures::{First, race};
use ironpage_io::net::{Listener, Stream};
use ironpage_io::sync::Notify;
use ironpage_io::time::{Instant, now, sleep, sleep_until, timeout};
use ironpage_storage_api::ApiCode;
use std::cell::Cell;
use std::convert::Infallible;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

/// Answers requests. Each call runs to its end, even if the client has gone.
pub type Handler = Rc<dyn Fn(Request) -> Pin<Box<dyn Future<Output = Response>>>>;

/// Limits for connections and requests.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// How many connections may be open whose clients have not shown a valid token yet. The oldest makes room for another.
    pub unauthenticated: usize,
    /// How many other connections may be open. Another one is answered with 503.
    pub connections: usize,
    /// How many requests may be in progress. Another one is answered with 503.
    pub requests: usize,
    /// Bytes of the request line and the headers. A longer head is answered with 431.
    pub head_bytes: usize,
    /// A longer body is answered with 413.
    pub body_bytes: usize,
    /// From the start of the connection to the end of the headers.
    pub head_time: Duration,
    /// From the end of the headers to the end of the body. A slower client gets a 408.
    pub body_time: Duration,
    /// From the end of the body to the answer. After that the client gets a 504, but the request goes on.
    pub answer_time: Duration,
    /// How long the client may take to receive the answer.
    pub send_time: Duration,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            // Each can hold about 130 KiB in the buffers of TLS and of hyper.
            unauthenticated: UNAUTHENTICATED_MAX / 2,
            connections: 256,
            requests: 128,
            head_bytes: 16 << 10,
            body_bytes: 1 << 20,
            head_time: Duration::from_secs(10),
            body_time: Duration::from_secs(20),
            answer_time: Duration::from_secs(120),
            send_time: Duration::from_secs(20),
        }
    }
}

/// Pause after the kernel failed to accept a connection, because it is out of files or memory.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

struct Server {
    limits: Limits,
    handler: Handler,
    connections: Cell<usize>,
    requests: Cell<usize>,
}

/// Accepts connections forever.
pub async fn serve(mut listener: Listener, limits: Limits, handler: Handler) {
    let server = Rc::new(Server { limits, handler, connections: Cell::new(0), requests: Cell::new(0) });
    let unauthenticated = Unauthenticated::new(limits.unauthenticated);
    loop {
        match listener.accept().await {
            Ok(stream) => drop(ironpage_io::spawn(server.clone().connection(stream, unauthenticated.enter().await))),
            Err(error) => {
                warn!("{error}");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

impl Server {
    async fn connection(self: Rc<Self>, stream: Stream, slot: UnauthenticatedSlot) {
        let phase = Phase { deadline: Cell::new(now() + self.limits.head_time), changed: Notify::new() };
        let client = Client { peer: stream.peer().to_string(), phase, slot, place: Cell::new(None) };
        let served = client.slot.unless_evicted(race(self.converse(stream, &client), client.phase.late())).await;
        if let Some(First::Left(Err(error))) = served {
            // Log this at debug level only, since clients that send garbage could fill the log.
            debug!("{}: {error}", client.peer);
        }
    }

    async fn converse(self: &Rc<Self>, stream: Stream, client: &Client) -> Result<(), Box<dyn std::error::Error>> {
        let channel = Channel::accept(stream).await?;
        let gate = &channel.incoming.gate();
        let service =
            hyper::service::service_fn(|request| async move { Ok::<_, Infallible>(self.request(request, gate, client).await) });
        let connection = hyper::server::conn::http1::Builder::new()
            .keep_alive(false)
            // Some clients close their sending direction once they have sent the request.
            .half_close(true)
            .max_header_size(self.limits.head_bytes)
            // This limits how much hyper reads ahead of the body. hyper demands at least 8 KiB.
            .max_buf_size(self.limits.head_bytes.max(8 << 10) + 8192)
            .serve_connection(Socket::new(channel), service);
        Ok(connection.await?)
    }

    async fn request(self: &Rc<Self>, request: hyper::Request<Incoming>, gate: &Gate, client: &Client) -> hyper::Response<Whole> {
        let Client { peer, phase, .. } = client;
        let header = request.headers().get(AUTHORIZATION).map_or(&[][..], HeaderValue::as_bytes);
        let token = ironpage_auth::token::of_header(header);
        let forwarded = request.headers().get(FORWARDED).map(|note| String::from_utf8_lossy(note.as_bytes()).into_owned());
        let rights = match if forwarded.is_some() { gate.rights_on_behalf(token) } else { gate.rights(token) } {
            Ok(rights) => rights,
            Err(why) => return encode(Response::denied(peer, &why)),
        };
        let token = if rights == Rights::All { Token::default() } else { Token(token.into()) };
        if self.connections.get() >= self.limits.connections {
            let text = format!("{} connections are open already; try again", self.limits.connections);
            return encode(Response::error(503, ApiCode::Unavailable, text));
        }
        client.slot.leave();
        client.place.set(Some(Counted::new(self, |server| &server.connections)));
        let limits = self.limits;
        // A slow body is answered after `body_time`. This later deadline is for a client that does not take that answer.
        phase.ends_in(limits.body_time + limits.send_time);
        let (head, body) = request.into_parts();
        // Any web page can make a browser on this machine send requests here. The browser adds an `Origin` header to all requests
        // that could change something.
        if head.headers.contains_key(hyper::header::ORIGIN) {
            return encode(Response::error(
                403,
                ApiCode::BadRequest,
                "requests of web pages are not served: this one has an Origin",
            ));
        }
        let response = match timeout(limits.body_time, collect(body, limits.body_bytes)).await {
            Ok(Ok(body)) => {
                let (path, query) = (head.uri.path().to_string(), head.uri.query().unwrap_or_default().to_string());
                let request = Request { peer: peer.clone(), method: head.method, path, query, body, rights, token, forwarded };
                phase.ends_in(limits.answer_time + limits.send_time);
                self.answer(request).await
            }
            Ok(Err(response)) => response,
            Err(_) => Response::error(
                408,
                ApiCode::BadRequest,
                format!("the request's body took more than {} s", limits.body_time.as_secs()),
            ),
        };
        phase.ends_in(limits.send_time);
        encode(response)
    }

    async fn answer(self: &Rc<Self>, request: Request) -> Response {
        if self.requests.get() >= self.limits.requests {
            let text = format!("{} requests are under way already; try again", self.limits.requests);
            return Response::error(503, ApiCode::Unavailable, text);
        }
        let counted = Counted::new(self, |server| &server.requests);
        let handling = (self.handler)(request);
        let answer = ironpage_io::spawn(async move {
            let response = handling.await;
            drop(counted);
            response
        });
        match timeout(self.limits.answer_time, answer).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Response::error(503, ApiCode::Unavailable, "the daemon is stopping"),
            Err(_) => {
                let seconds = self.limits.answer_time.as_secs();
                Response::error(504, ApiCode::Unavailable, format!("not done within {seconds} s; it goes on, look again later"))
            }
        }
    }
}

/// The state of one connection.
struct Client {
    peer: String,
    phase: Phase,
    slot: UnauthenticatedSlot,
    /// Its place among the connections, once it has authenticated.
    place: Cell<Option<Counted>>,
}

/// Counts a connection or a request for as long as it lives.
struct Counted {
    server: Rc<Server>,
    counter: fn(&Server) -> &Cell<usize>,
}

impl Counted {
    fn new(server: &Rc<Server>, counter: fn(&Server) -> &Cell<usize>) -> Counted {
        counter(server).set(counter(server).get() + 1);
        Counted { server: server.clone(), counter }
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        let counter = (self.counter)(&self.server);
        counter.set(counter.get() - 1);
    }
}

/// The current phase of a connection. Its deadline ends the connection unless the next phase begins before.
struct Phase {
    deadline: Cell<Instant>,
    changed: Notify,
}

impl Phase {
    fn ends_in(&self, time: Duration) {
        self.deadline.set(now() + time);
        self.changed.notify_all();
    }

    async fn late(&self) {
        loop {
            if let First::Right(()) = race(self.changed.notified(), sleep_until(self.deadline.get())).await {
                return;
            }
        }
    }
}

/// Collects the whole body. If it is too long or cut short, returns the answer to send instead.
async fn collect(mut body: Incoming, max: usize) -> Result<Vec<u8>, Response> {
    let too_long = || Response::error(413, ApiCode::BadRequest, format!("the request's body has more than {max} bytes"));
    if body.size_hint().lower() > max as u64 {
        return Err(too_long());
    }
    let mut bytes = Vec::new();
    while let Some(frame) = poll_fn(|cx| Pin::new(&mut body).poll_frame(cx)).await {
        let frame = frame.map_err(|error| Response::error(400, ApiCode::BadRequest, format!("the request's body: {error}")))?;
        let Ok(data) = frame.into_data() else { continue };
        if bytes.len() + data.len() > max {
            return Err(too_long());
        }
        bytes.extend_from_slice(&data);
    }
    Ok(bytes)
}

fn encode(response: Response) -> hyper::Response<Whole> {
    let has_body = !response.body.is_empty();
    let mut encoded = hyper::Response::new(Whole(has_body.then(|| response.body.into())));
    *encoded.status_mut() = hyper::StatusCode::from_u16(response.status).unwrap_or(hyper::StatusCode::INTERNAL_SERVER_ERROR);
    let headers = encoded.headers_mut();
    if has_body {
        headers.insert(CONTENT_TYPE, HeaderValue::from_static(response.content_type));
    }
    if response.status == 401 {
        headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
    }
    headers.insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    if let Some(allow) = response.allow.and_then(|allow| HeaderValue::from_str(&allow).ok()) {
        headers.insert(ALLOW, allow);
    }
    encoded
}

/// A body in one piece.
pub(super) struct Whole(pub Option<Bytes>);

impl Body for Whole {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        Poll::Ready(self.get_mut().0.take().map(|bytes| Ok(Frame::data(bytes))))
    }

    fn is_end_stream(&self) -> bool {
        self.0.is_none()
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.0.as_ref().map_or(0, |bytes| bytes.len() as u64))
    }
}
