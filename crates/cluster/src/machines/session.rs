//! A connection from the command line of a joined machine to that of the pageserver host. It carries one [`Request`] and its
//! [`Reply`]s, each a line of JSON. The host's agent has checked the caller.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::{connstr, place};
use ironpage_agent::machine::member::Member;
use ironpage_agent::machine::registry::Registry;
use ironpage_agent::machine::service_files::{self, LocalLogin};
use ironpage_agent::machine::settings::Machine;
use ironpage_agent::machine::{control, probe};
use ironpage_agent_wire::machines::{MachineId, MachineReport, Message, Question, Secret};
use ironpage_agent_wire::{Answer, Code, link, tunnel};
use ironpage_auth::credentials::{AUTHORITIES, TOKEN};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::interrupts;
use ironpage_endpoint::process::Process;
use ironpage_endpoint::sys::Woken;
use ironpage_layout::TenantId;
use ironpage_storage_client::transport;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::Shutdown;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::{Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// Has an administrator's token, on a machine whose own certificate gives no such rights.
pub const TOKEN_VARIABLE: &str = "IRONPAGE_TOKEN";
const TAKEOVER_TIME: Duration = Duration::from_secs(8);
const DEPUTY_PATIENCE: Duration = Duration::from_secs(15);

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Request {
    /// Runs `ironpage` with these arguments. The end of the connection interrupts it.
    Run(Vec<String>),
    Login,
    /// Holds the lock of an import until the connection ends.
    LockImport(String),
    /// After the reply, the connection leads to the branch's endpoint.
    Connect {
        tenant: String,
        branch: String,
    },
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Reply {
    Output(String),
    Progress(String),
    Exit(u8),
    Login(LocalLogin),
    Done,
    Refused(String),
}

pub struct Session(BufReader<UnixStream>);

fn broken(error: io::Error) -> Error {
    Error::Refused(format!("the connection to the pageserver host has ended ({error}). A change may have been made or not"))
}

fn token() -> Option<String> {
    std::env::var(TOKEN_VARIABLE).ok().filter(|token| !token.is_empty())
}

pub fn may_administer(member: &Member) -> bool {
    member.cluster.storage.is_some() || token().is_some()
}

fn check_rights(member: &Member) -> Result<()> {
    may_administer(member).then_some(()).ok_or_else(|| Error::Refused(format!(
        "a machine without storage needs an administrator's token for this: set {TOKEN_VARIABLE} to one from `ironpage tokens issue --admin` on the pageserver host. For projects, `ironpage login URL` works too"
    )))
}

fn send(mut socket: &UnixStream, value: &impl Serialize) -> Result<()> {
    link::line_of(value).and_then(|line| socket.write_all(&line)).map_err(broken)
}

impl Session {
    pub fn open(member: &Member) -> Result<Session> {
        Session::try_open(member)?
    }

    /// The inner error says that the host is silent.
    fn try_open(member: &Member) -> Result<Result<Session>> {
        check_rights(member)?;
        let (relay, caller, (sender, opened)) = (member.relay_of(MachineId::HOST), member.as_caller()?, mpsc::sync_channel(1));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(broken)?;
        let (ours, theirs) = UnixStream::pair().map_err(broken)?;
        let far = runtime
            .block_on(async { theirs.set_nonblocking(true).and_then(|()| tokio::net::UnixStream::from_std(theirs)) })
            .map_err(broken)?;
        std::thread::spawn(move || {
            runtime.block_on(async {
                match tunnel::call(&relay, Some(&caller), Message::Administer { token: token().map(Secret) }).await {
                    Ok(stream) => {
                        drop(sender);
                        tunnel::forward(far, stream).await;
                    }
                    Err(error) => _ = sender.send(error),
                }
            });
        });
        match opened.recv() {
            Ok(link::Error::Refused(refusal)) if refusal.code != Code::NoAgent => {
                Err(Error::Refused(format!("the pageserver host refuses: {refusal}")))
            }
            Ok(link::Error::Refused(refusal)) => Ok(Err(Error::Refused(format!("the pageserver host refuses: {refusal}")))),
            Ok(silent) => Ok(Err(Error::Refused(match member.scheduler() {
                host if host.machine == MachineId::HOST => member.with_pause(format!("{silent}. Run `ironpage status` there")),
                deputy => format!(
                    "{silent}, and this command needs it. Machine {} has taken over SQL, the API and the commands for projects",
                    deputy.name
                ),
            }))),
            Err(_) => Ok(Ok(Session(BufReader::new(ours)))),
        }
    }

    fn receive<T: DeserializeOwned>(&mut self) -> Result<T> {
        let mut line = Vec::new();
        (&mut self.0).take(link::LINE_BYTES_MAX).read_until(b'\n', &mut line).map_err(broken)?;
        if !line.ends_with(b"\n") {
            return Err(broken(io::ErrorKind::UnexpectedEof.into()));
        }
        serde_json::from_slice(&line).map_err(|_| strange())
    }

    fn ask(&mut self, request: &Request) -> Result<Reply> {
        send(self.0.get_ref(), request)?;
        self.receive().and_then(|reply| if let Reply::Refused(why) = reply { Err(Error::Refused(why)) } else { Ok(reply) })
    }

    /// Returns the command's exit code.
    pub fn run(mut self, arguments: Vec<String>, print: impl Fn(&str) -> Result<()>) -> Result<u8> {
        let mut reply = self.ask(&Request::Run(arguments))?;
        loop {
            match reply {
                Reply::Output(text) => print(&text)?,
                Reply::Progress(text) => ironpage_endpoint::progress::line(text.trim_end_matches('\n')),
                Reply::Refused(why) => return Err(Error::Refused(why)),
                Reply::Exit(code) => return Ok(code),
                _ => return Err(strange()),
            }
            reply = self.receive()?;
        }
    }

    /// The lock lasts as long as the session.
    pub fn lock_import(mut self, branch: &str) -> Result<Session> {
        self.ask(&Request::LockImport(branch.into())).map(|_| self)
    }
}

fn strange() -> Error {
    Error::Refused("the two machines do not understand each other: install the same release on both".into())
}

/// `None` unless a deputy is the scheduler.
fn ask_deputy(member: &Member, question: Question) -> Result<Option<Answer>> {
    let (relay, message) = (member.scheduler(), Message::Deputy { question, token: token().map(Secret) });
    if relay.machine == MachineId::HOST {
        return Ok(None);
    }
    check_rights(member)?;
    match link::call(&relay, Some(&member.as_caller()?), message, DEPUTY_PATIENCE) {
        Err(link::Error::Refused(refusal)) if refusal.code == Code::Denied => {
            Err(Error::Refused(format!("{relay} refuses: {refusal}")))
        }
        // The host may be back.
        answer => Ok(answer.ok()),
    }
}

/// The machines as a deputy sees them, while that is the scheduler.
pub fn machines_of_deputy(member: &Member) -> Result<Option<Vec<MachineReport>>> {
    Ok(if let Some(Answer::Machines(all)) = ask_deputy(member, Question::Machines)? { Some(all) } else { None })
}

/// Waits for a deputy if the host has just failed.
pub fn login(member: &Member) -> Result<LocalLogin> {
    check_rights(member)?;
    let (began, has_deputy) = (Instant::now(), member.cluster.failover.as_ref().is_some_and(|it| it.group.candidates.len() > 1));
    let reply = loop {
        if let Some(Answer::Login(login)) = ask_deputy(member, Question::Login)? {
            break Reply::Login(serde_json::from_value(login).map_err(|_| strange())?);
        }
        let is_last = !has_deputy || began.elapsed() > TAKEOVER_TIME;
        // The host may die after it has opened the session.
        let ask = |mut session: Session| {
            session.0.get_ref().set_read_timeout((!is_last).then_some(TAKEOVER_TIME / 2)).map_err(broken)?;
            send(session.0.get_ref(), &Request::Login).and_then(|()| session.receive())
        };
        match Session::try_open(member)?.and_then(ask) {
            Ok(Reply::Refused(why)) => return Err(Error::Refused(why)),
            Ok(reply) => break reply,
            Err(silence) if is_last => return Err(silence),
            Err(_) => std::thread::sleep(TAKEOVER_TIME / 40),
        }
    };
    let Reply::Login(mut login) = reply else { return Err(strange()) };
    // This machine's API server follows the scheduler, so the command outlasts a failover.
    let own = member
        .own
        .api
        .map(control::reachable)
        .filter(|api| has_deputy && probe::tcp(*api, crate::daemons::ANSWER_TIMEOUT).is_ok());
    if let Some((address, identity)) = own.zip(member.cluster.api.as_ref()) {
        (login.url, login.identity) = (format!("https://{address}"), service_files::certificate_in(&identity.0));
    }
    Ok(LocalLogin { authority: login.authority.and(service_files::client_ca(&member.machine())), ..login })
}

fn private_dir() -> Result<TempDir> {
    let mut builder = tempfile::Builder::new();
    builder.permissions(std::os::unix::fs::PermissionsExt::from_mode(0o700));
    Ok(builder.tempdir().at("create a directory in", &std::env::temp_dir())?)
}

/// The settings of the pageserver host or of a joined machine, for a command that talks to the daemons itself.
pub fn machine_in(dir: &Path) -> Result<Machine> {
    match Cluster::open(dir) {
        Err(Error::Joined) => {
            Member::open(dir).map_err(Error::from).and_then(|member| log_in(&member).map(|()| member.machine()))
        }
        cluster => cluster.and_then(|cluster| cluster.log_in().map(|()| cluster.machine())),
    }
}

/// From now on, this process connects to the daemons as an administrator.
pub(super) fn log_in(member: &Member) -> Result<()> {
    check_rights(member)?;
    let Some(token) = token().filter(|_| member.cluster.storage.is_none()) else {
        return Ok(transport::use_credentials(Some(&member.machine().places().credentials()))?);
    };
    // The process keeps its credentials when their files are gone.
    let dir = private_dir()?;
    for (name, text) in [(AUTHORITIES, &member.cluster.authority), (TOKEN, &token)] {
        std::fs::write(dir.path().join(name), text).at("write to", dir.path())?;
    }
    Ok(transport::use_credentials(Some(dir.path()))?)
}

/// Runs a client of Postgres with a unix socket that leads to an endpoint on the pageserver host.
pub fn run_client(member: &Member, tenant: &str, branch: &str, command: &mut Command) -> Result<ExitStatus> {
    check_rights(member)?;
    let (member, request) = (member.clone(), Request::Connect { tenant: tenant.into(), branch: branch.into() });
    let connect = move || Session::open(&member).and_then(|mut session| session.ask(&request).map(|_| session.0.into_inner()));
    let dir = private_dir()?;
    let listener = UnixListener::bind(dir.path().join(".s.PGSQL.5432")).at("listen in", dir.path())?;
    connstr::connect_at(command, dir.path(), 5432, connstr::USER);
    let mut child = command.spawn().at("run", command.get_program().as_ref())?;
    // Ctrl-C is for the client, which then opens another connection to cancel its statement.
    let signals = interrupts::catch()?;
    std::thread::spawn(move || {
        for client in listener.incoming().map_while(io::Result::ok) {
            match connect() {
                Ok(server) => drop(std::thread::spawn(move || splice(&client, &server))),
                Err(error) => ironpage_endpoint::progress::line(&error.to_string()),
            }
        }
    });
    if let Some(client) = Process::of(child.id().cast_signed()).and_then(|process| process.hold()) {
        loop {
            match signals.wait(Some(&client), Duration::from_secs(3600)) {
                Woken::ProcessEnded => break,
                Woken::Signal(libc::SIGINT) | Woken::Timeout => {}
                // It can only fail because the client has ended.
                Woken::Signal(other) => _ = client.signal(other),
            }
        }
    }
    Ok(child.wait().at("run", command.get_program().as_ref())?)
}

fn splice(one: &UnixStream, other: &UnixStream) {
    let copy = |mut from: &UnixStream, mut to: &UnixStream| {
        // Either end sees a failure as the end of its connection.
        let _ = io::copy(&mut from, &mut to);
        let _ = to.shutdown(Shutdown::Write);
    };
    std::thread::scope(|scope| {
        scope.spawn(|| copy(one, other));
        copy(other, one);
    });
}

/// The host's side, whose input is the connection. `check` refuses the commands that another machine may not run.
pub fn serve(cluster: &Cluster, caller: u64, check: impl FnOnce(&[String]) -> Result<()>) -> Result<()> {
    let mut session = Session(BufReader::new(io::stdin().as_fd().try_clone_to_owned().map_err(broken)?.into()));
    let (request, machine, mut socket) = (session.receive(), cluster.machine(), session.0.get_ref());
    let served = request.and_then(|request| match request {
        Request::Run(arguments) => check(&arguments).and_then(|()| run_here(cluster, &arguments, socket)),
        Request::Login => {
            let registry = Registry::read(&machine)?;
            let entry =
                registry.entry(MachineId(caller)).ok_or_else(|| Error::Refused("this machine has been removed".into()))?;
            send(socket, &Reply::Login(service_files::login_for(&machine, Some(entry))?.ok_or_else(strange)?))
        }
        Request::LockImport(branch) => {
            let _lock = cluster.lock_import(&branch)?;
            send(socket, &Reply::Done).map(|()| _ = socket.read(&mut [0]))
        }
        Request::Connect { tenant, branch } => {
            let tenant = if tenant.parse::<TenantId>().is_ok() { place::tenant_name(cluster, &tenant)? } else { tenant };
            let server = machine.connect(connstr::endpoint_of(cluster, &tenant, &branch)?)?;
            server.set_write_timeout(None).map_err(broken)?;
            send(socket, &Reply::Done).map(|()| splice(socket, &server))
        }
    });
    // The caller may be gone.
    served.unwrap_or_else(|error| _ = send(socket, &Reply::Refused(error.to_string())));
    Ok(())
}

fn run_here(cluster: &Cluster, arguments: &[String], socket: &UnixStream) -> Result<()> {
    let mut command = Command::new(std::env::current_exe().map_err(broken)?);
    command.arg("--dir").arg(&cluster.dir).args(arguments).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let (mut child, mut caller) =
        (command.spawn().at("run", command.get_program().as_ref())?, socket.try_clone().map_err(broken)?);
    let process = Process::of(child.id().cast_signed());
    // A daemon may have inherited that SIGINT is ignored.
    std::thread::spawn(move || {
        caller.read_exact(&mut [0]).is_err() && process.is_some_and(|it| it.end(libc::SIGTERM, Duration::ZERO))
    });
    let socket = Mutex::new(socket);
    let reply = |reply: Reply| send(&socket.lock().unwrap_or_else(PoisonError::into_inner), &reply);
    let pass_on = |pipe: &mut dyn Read, wrap: fn(String) -> Reply| {
        let lines = BufReader::new(pipe).split(b'\n').map_while(io::Result::ok);
        lines.for_each(|line| _ = reply(wrap(String::from_utf8_lossy(&line).into_owned() + "\n")));
    };
    let (mut output, mut progress) = child.stdout.take().zip(child.stderr.take()).expect("both are pipes");
    std::thread::scope(|scope| {
        scope.spawn(|| pass_on(&mut progress, Reply::Progress));
        pass_on(&mut output, Reply::Output);
    });
    let status = child.wait().map_err(broken)?;
    let code = status.code().and_then(|code| code.try_into().ok());
    reply(code.map_or_else(|| Reply::Refused(format!("the command has ended on the pageserver host ({status})")), Reply::Exit))
}
