//! One client of the pool, from its login to its end.

use crate::backend::{BUFFER_BYTES, Backend, Connection};
use crate::cancel::Canceller;
use crate::exchange::{self, End, Exchange};
use crate::failure::{Failure, state};
use crate::memory::Charge;
use crate::message;
use crate::pins::Pins;
use crate::planted::Planted;
use crate::pool::{Lease, Member, Mode, Pool};
use crate::schedule::{Grant, Login, Phase, Status, Turn};
use crate::session::Session;
use crate::wire::{Frame, Report};
use std::io::Cursor;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncWrite, BufReader};
use tokio::time::{Instant, sleep, timeout_at};

/// How long a login or a query waits for a backend.
const PATIENCE: Duration = Duration::from_secs(120);
/// Lets a connector that has had the whole time give its own reason.
const CONNECTOR_GRACE: Duration = Duration::from_secs(1);
/// Bounds the parameters and notices of a login.
const WELCOME_BYTES_MAX: usize = 64 << 10;
/// How often a login is repeated if its backend ends without a word. A login trigger may be what crashes it.
const LOST_LOGINS_MAX: u32 = 3;
/// How much of a request that waits is read, to see whether its client has left.
const WAITING_BYTES_MAX: usize = 1 << 20;
/// A client that says goodbye this soon after a request never meant to wait for the answer, so its request runs.
const HASTE: Duration = Duration::from_millis(100);
const TERMINATE: &[u8] = b"X\0\0\0\x04";

/// Opens backends for one client, with that client's password.
pub trait Connect {
    /// Wakes the endpoint, and waits for it if need be.
    fn connect(&self) -> impl Future<Output = Result<Connection, Failure>> + Send;
}

/// What a client gets before its cancel key.
pub struct Welcome {
    /// ParameterStatus and NoticeResponse.
    pub messages: Vec<u8>,
    /// The process id of its first backend.
    pub pid: u32,
}

type Loan = (Lease, Box<Backend>);

pub struct Client<C> {
    member: Member,
    connector: C,
    session: Session,
    canceller: Canceller,
    /// The session's last report.
    report: Report,
    /// The backend that it keeps between transactions.
    kept: Option<Loan>,
}

impl<C: Connect> Client<C> {
    /// `parameters` are those of the client's startup packet except the role and the database, each as two strings with their
    /// zeros. The caller has checked the password. Fails with Postgres's own error if a direct login would fail.
    pub async fn log_in(pool: &Arc<Pool>, login: Login, parameters: &[u8], connector: C) -> Result<(Self, Welcome), Failure> {
        let mut client = Client {
            member: Member::new(pool, login),
            connector,
            session: Session::new(&pool.definitions, Planted::chosen_by(parameters)),
            canceller: Canceller::default(),
            report: Report { consumed: 0, pins: Pins::NONE, idle_timeout: None },
            kept: None,
        };
        let (mut search, mut losses) = (Search::new(Purpose::Login), 0);
        loop {
            let (mut lease, mut backend) = client.borrow(&mut search).await?;
            client.session.log_in(&mut backend.contents, parameters, &mut backend.frames);
            // The client gets nothing of an attempt that fails, so a login can always be repeated.
            let (silence, _open) = tokio::io::duplex(1);
            let mut stream =
                tokio::io::join(BufReader::with_capacity(1, silence), Cursor::new(vec![0; WELCOME_BYTES_MAX].into_boxed_slice()));
            let mut exchange = Exchange::new(&mut client.session, &mut backend, &mut lease, Pins::NONE);
            exchange.ends_when_pinned = true;
            let end = exchange.run(&mut stream).await;
            let messages = stream.writer().get_ref()[..stream.writer().position() as usize].to_vec();
            match (end, last_error(&messages)) {
                (End::Rested(report), _) => {
                    let pid = backend.pid();
                    client.rest((lease, backend), report);
                    return Ok((client, Welcome { messages, pid }));
                }
                (End::Violation, _) => return Err(violation()),
                (End::Lost, Some(error)) if ![state::SHUTDOWN, state::CRASH].contains(&error.state()) => return Err(error),
                (End::Lost, None) if losses == LOST_LOGINS_MAX => {
                    return Err(Failure::new(state::CANNOT_CONNECT, "Postgres has ended during the login; its log says why"));
                }
                (End::Lost, None) => losses += 1,
                (End::Lost | End::Unread, _) => {}
            }
            search.failed = Some((lease, backend));
        }
    }

    pub fn canceller(&self) -> Canceller {
        self.canceller.clone()
    }

    /// Serves the client until it or its session ends. The caller sends the client a failure, which always comes between two
    /// messages. When this returns, the session has given up its locks, unless a query of it still runs.
    pub async fn serve(mut self, stream: &mut (impl AsyncBufRead + AsyncWrite + Unpin)) -> Result<(), Failure> {
        loop {
            let (end, (lease, mut backend)) = match self.kept.take_if(|_| !self.report.pins.is_empty()) {
                Some((mut lease, mut backend)) => {
                    self.canceller.attach(backend.key);
                    let exchange = Exchange::new(&mut self.session, &mut backend, &mut lease, self.report.pins);
                    (exchange.run(stream).await, (lease, backend))
                }
                None => {
                    let Some(first) = self.next_request(stream).await? else { return Ok(()) };
                    self.run_request(first, stream).await?
                }
            };
            backend.is_spent |= !self.canceller.detach().await;
            let End::Rested(report) = end else {
                let is_between_messages = backend.scanner.is_between_messages();
                lease.close(backend).await;
                return if end == End::Violation && is_between_messages { Err(violation()) } else { Ok(()) };
            };
            self.rest((lease, backend), report);
        }
    }

    /// Returns the first bytes of the client's next request, or `None` at its end. Its end must not wake the endpoint.
    async fn next_request(&mut self, stream: &mut (impl AsyncBufRead + Unpin)) -> Result<Option<Vec<u8>>, Failure> {
        let deadline = self.report.idle_timeout.map(|time| Instant::now() + time);
        loop {
            tokio::select! {
                biased;
                () = must_give_back(&self.member.pool, &self.kept) => {
                    if let Some((lease, mut backend)) = self.kept.take() {
                        // Looking at a backend that speaks takes a byte of its message.
                        backend.is_spent = true;
                        lease.give_back(backend);
                    }
                }
                bytes = stream.fill_buf() => {
                    let Some(bytes @ [_, ..]) = bytes.ok().filter(|bytes| !bytes.starts_with(&TERMINATE[..1])) else { return Ok(None) };
                    let first = bytes[..bytes.len().min(BUFFER_BYTES)].to_vec();
                    stream.consume(first.len());
                    return Ok(Some(first));
                }
                () = until(deadline) => {
                    return Err(Failure::new(state::IDLE_SESSION_TIMEOUT, "terminating connection due to idle-session timeout"));
                }
            }
        }
    }

    /// Goes on to another backend only if the first has provably not read the request.
    async fn run_request(
        &mut self,
        mut first: Vec<u8>,
        stream: &mut (impl AsyncBufRead + AsyncWrite + Unpin),
    ) -> Result<(End, Loan), Failure> {
        let mut search = Search::new(Purpose::Request);
        self.canceller.begin_request();
        loop {
            let (mut lease, mut backend) = match self.kept.take() {
                Some((mut lease, backend)) => {
                    lease.note(status(Phase::Running, Pins::NONE, &backend));
                    (lease, backend)
                }
                None => tokio::select! {
                    biased;
                    loan = self.borrow(&mut search) => loan?,
                    () = gives_up(stream, &mut first, &self.member.pool) => return Err(Failure::Gone),
                },
            };
            self.session.move_to(&mut backend.contents, &mut backend.frames);
            if self.canceller.attach(backend.key) {
                Frame::Cancel.write(&mut backend.frames, |_| {});
            }
            first.chunks(BUFFER_BYTES).for_each(|piece| exchange::send(&mut backend, piece));
            match Exchange::new(&mut self.session, &mut backend, &mut lease, Pins::NONE).run(stream).await {
                End::Unread => search.failed = Some((lease, backend)),
                end => return Ok((end, (lease, backend))),
            }
            self.canceller.detach().await;
        }
    }

    fn rest(&mut self, (mut lease, backend): Loan, report: Report) {
        self.report = report;
        if report.pins.is_empty() && (*self.member.pool.mode.borrow() == Mode::Transaction || backend.is_spent) {
            return lease.give_back(backend);
        }
        lease.note(status(if report.pins.is_empty() { Phase::Kept } else { Phase::Idle }, report.pins, &backend));
        self.kept = Some((lease, backend));
    }

    async fn borrow(&self, search: &mut Search) -> Result<Loan, Failure> {
        if search.failed.is_none()
            && let Some(loan) = self.member.lend_at_once(self.session.stamp)
        {
            if loan.1.is_silent() {
                return Ok(loan);
            }
            search.failed = Some(loan);
        }
        // This future is large, and most transactions do not need it.
        Box::pin(self.wait_for_backend(search)).await
    }

    async fn wait_for_backend(&self, search: &mut Search) -> Result<Loan, Failure> {
        let deadline = *search.deadline.get_or_insert_with(|| Instant::now() + PATIENCE);
        let mut turn = Turn::Last;
        loop {
            if Instant::now() >= deadline {
                return Err(self.timeout(search));
            }
            let (mut lease, grant) = match search.failed.take() {
                Some((lease, backend)) => (lease, Grant::Replace(backend)),
                None => {
                    let granted = timeout_at(deadline, self.member.wait(self.session.stamp, turn)).await;
                    granted.map_err(|_| self.timeout(search))?.ok_or_else(|| self.all_pinned())?
                }
            };
            match grant {
                Grant::Ready(backend) if backend.is_silent() => return Ok((lease, backend)),
                Grant::Ready(backend) | Grant::Replace(backend) => {
                    lease.note(status(Phase::Opening, Pins::NONE, &backend));
                    backend.close().await;
                    // An endpoint that is stopping may let a few more backends in, and end them at once.
                    sleep(search.pause).await;
                    search.pause = (search.pause * 2 + Duration::from_millis(1)).min(Duration::from_millis(250));
                }
                Grant::Open => {}
            }
            let failure =
                match timeout_at(deadline + CONNECTOR_GRACE, self.connector.connect()).await.map_err(|_| self.timeout(search))? {
                    Ok(connection) => {
                        let backend = Backend::new(connection);
                        lease.note(status(Phase::Running, Pins::NONE, &backend));
                        return Ok((lease, backend));
                    }
                    Err(failure) => failure,
                };
            // A client that has logged in goes on with the backends that there are, even if it could not log in again.
            let is_full = failure.state() == state::TOO_MANY_CONNECTIONS;
            let can_wait = (is_full || search.purpose == Purpose::Request) && lease.note_refusal();
            drop(lease);
            // Another group's backend may be what fills the limit. If the limit is that of a role or a database, it may not be.
            let may_make_room = is_full && !can_wait && !std::mem::replace(&mut search.has_made_room, true);
            if !(can_wait || may_make_room && self.member.pool.close_longest_idle().await) {
                return Err(self.explain(failure, search.purpose));
            }
            (turn, search.refusal) = (Turn::First, Some(self.explain(failure, search.purpose)));
        }
    }

    /// A client that has logged in does not expect the errors of a login.
    fn explain(&self, failure: Failure, purpose: Purpose) -> Failure {
        let role = &self.member.login.role;
        match (purpose, failure.state()) {
            (Purpose::Request, state::INVALID_PASSWORD) => {
                let text =
                    format!("the password of role {role:?} has changed or expired since this client logged in; connect again");
                Failure::new(state::INVALID_PASSWORD, text)
            }
            // Drivers know this state for a lost connection, and DROP DATABASE ... WITH (FORCE) sends it to direct clients.
            (Purpose::Request, state::NO_SUCH_DATABASE) => {
                Failure::new(state::SHUTDOWN, format!("terminating connection: {failure}"))
            }
            _ => failure,
        }
    }

    fn timeout(&self, search: &Search) -> Failure {
        let problem = format!("the pool had no backend for this client for {} s", PATIENCE.as_secs());
        let rest = match &search.refusal {
            Some(refusal) => format!(", and could open no further one: {refusal}"),
            None if !self.member.pool.has_open_backends() => return not_ready(),
            None => {
                let advice = "end long transactions, or raise pool_size or max_connections";
                format!("; see `ironpage endpoint list` for its pinned sessions, {advice}")
            }
        };
        Failure::new(state::TOO_MANY_CONNECTIONS, problem + &rest)
    }

    fn all_pinned(&self) -> Failure {
        let census = self.member.pool.census();
        let reasons = census.pinned.iter().fold(Pins::NONE, |all, pinned| all | pinned.reasons);
        let problem = format!(
            "the endpoint is at its limit of connections, and all {} backends of its pool are pinned by their sessions ({})",
            census.pinned.len(),
            reasons.names().collect::<Vec<_>>().join(", ")
        );
        Failure::new(
            state::TOO_MANY_CONNECTIONS,
            format!("{problem}; release that state, close connections, or raise max_connections"),
        )
    }
}

impl<C> Drop for Client<C> {
    /// The backend of a pinned session ends with it.
    fn drop(&mut self) {
        if let Some((lease, backend)) = self.kept.take().filter(|_| self.report.pins.is_empty()) {
            lease.give_back(backend);
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Login,
    Request,
}

/// The attempts to get a backend for one login or request.
struct Search {
    purpose: Purpose,
    deadline: Option<Instant>,
    pause: Duration,
    has_made_room: bool,
    /// The next backend takes the place of this one.
    failed: Option<Loan>,
    /// Why the last new backend was refused.
    refusal: Option<Failure>,
}

impl Search {
    fn new(purpose: Purpose) -> Search {
        Search { purpose, deadline: None, pause: Duration::ZERO, has_made_room: false, failed: None, refusal: None }
    }
}

fn status(phase: Phase, pins: Pins, backend: &Backend) -> Status {
    Status { phase, pins, pid: backend.pid() }
}

/// Returns when a backend that is kept without pins ends or wants to, or when the pool no longer lets clients keep backends.
async fn must_give_back(pool: &Pool, kept: &Option<Loan>) {
    let Some((_, backend)) = kept else { return std::future::pending().await };
    let mut modes = pool.mode.subscribe();
    tokio::select! {
        () = async { while backend.socket.readable().await.is_ok() && backend.is_silent() {} } => {}
        _ = modes.wait_for(|mode| *mode == Mode::Transaction) => {}
    }
}

/// Reads on into `request`, and returns if the connection ends. Nobody can see a request that waits, so its application may have
/// repeated it by the time that it would run.
async fn gives_up(stream: &mut (impl AsyncBufRead + Unpin), request: &mut Vec<u8>, pool: &Pool) {
    let (mut asked_at, mut charge) = (Instant::now(), Charge::new(&pool.waiting_requests));
    while !(request.ends_with(TERMINATE) && asked_at.elapsed() < HASTE) {
        let Ok(bytes @ [_, ..]) = stream.fill_buf().await else { return };
        let (more, length) = (bytes.len(), request.len() + bytes.len());
        if length > WAITING_BYTES_MAX || !charge.resize(length.saturating_sub(BUFFER_BYTES)) {
            break;
        }
        if bytes != TERMINATE {
            asked_at = Instant::now();
        }
        request.extend_from_slice(bytes);
        stream.consume(more);
    }
    std::future::pending().await
}

async fn until(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

fn last_error(mut messages: &[u8]) -> Option<Failure> {
    let mut error = None;
    while let Some((tag, rest)) = messages.split_first() {
        let (length, rest) = message::number(rest)?;
        let body;
        (body, messages) = rest.split_at_checked((length as usize).checked_sub(4)?)?;
        error = if *tag == b'E' { Some(Failure::Relayed(body.to_vec())) } else { error };
    }
    error
}

fn not_ready() -> Failure {
    let problem = format!("the endpoint is not ready after {} s", PATIENCE.as_secs());
    Failure::new(state::CANNOT_CONNECT_NOW, problem + "; see `ironpage status` on the server")
}

fn violation() -> Failure {
    Failure::violation("the endpoint has sent the pool a malformed message; run `ironpage restart` on the server")
}
