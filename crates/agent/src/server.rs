//! Answers the requests of the proxy and the control plane, each in a thread of its own.

use crate::cgroups::Cgroup;
use crate::endpoint::{Answer as Answered, Context, Endpoint, refusal};
use crate::mutex::lock;
use crate::provisioner::Provisioner;
use crate::record::{NUMBERS, Record, Records};
use crate::{outages, pgbouncer, quota, runs, wakeup};
use ironpage_agent_wire::{
    Admission, Answer, Code, Counts, Definition, EndpointId, Gate, Keeps, ProxyCounts, Range, Refusal, Request, Size,
};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::{commands, lease};
use ironpage_layout::Major;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Requests that one service may have under way. Clients that wait for a start have one each.
const REQUESTS_MAX: usize = 2048;
/// Requests for one endpoint, so that an endpoint that hangs cannot block the others.
const REQUESTS_PER_ENDPOINT_MAX: usize = 128;
const WAKE_AGAIN_AFTER: Duration = Duration::from_secs(30);
const REQUEST_BYTES_MAX: u64 = 1 << 20;
/// How long a service may take to send its request, and to read the answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// The most connections that Postgres or the pool are set up for.
const CONNECTIONS_MAX: u32 = 100_000;

/// The service that connects to a socket.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    Proxy,
    Control,
}

struct Server {
    context: Arc<Context>,
    endpoints: Mutex<BTreeMap<EndpointId, Arc<Endpoint>>>,
    /// The number for the next endpoint, unless it is taken. Held while one is added.
    next_number: Mutex<u16>,
    creating_tenant: Mutex<()>,
    /// The proxy's last counters, and when they came.
    proxy_counts: Mutex<Option<(ProxyCounts, Instant)>>,
}

/// Serves the listeners in other threads, until this process ends.
pub fn serve(
    provisioner: Provisioner,
    records: Records,
    groups: Option<Cgroup>,
    listeners: Vec<(Role, UnixListener)>,
) -> ironpage_endpoint::Result<()> {
    let context = Arc::new(Context { provisioner, records, groups, children: Mutex::default(), counts: Mutex::default() });
    let (mut endpoints, next_number) = (BTreeMap::new(), context.records.next_number());
    for id in context.records.ids()? {
        match context.records.read(&id) {
            Ok(record) => endpoints.extend(record.map(|record| (id, Endpoint::new(context.clone(), record)))),
            Err(error) => {
                log::write(Level::Error, &format!("endpoint {id} waits for the control plane to define it again: {error}"))
            }
        }
    }
    for (id, endpoint) in &endpoints {
        if let Err(error) = adopt(endpoint) {
            log::write(Level::Error, &format!("endpoint {id}: {error}"));
        }
    }
    let (endpoints, next_number) = (Mutex::new(endpoints), Mutex::new(next_number));
    let server =
        Arc::new(Server { context, endpoints, next_number, creating_tenant: Mutex::default(), proxy_counts: Mutex::default() });
    for (role, listener) in listeners {
        let server = server.clone();
        std::thread::spawn(move || accept(&server, role, &listener));
    }
    std::thread::spawn(move || keep_awake(&server));
    Ok(())
}

/// Takes over an endpoint that an earlier agent left running, or cleans up after it.
fn adopt(endpoint: &Arc<Endpoint>) -> Answered<()> {
    let specification = endpoint.specification()?;
    if commands::runs(&specification.paths) {
        return wakeup::begin(endpoint, &mut endpoint.life());
    }
    lease::keep(&specification);
    pgbouncer::stop(&specification.paths).and_then(|()| endpoint.group().map_or(Ok(()), |group| group.remove())).map_err(refusal)
}

/// Starts the endpoints that have work of their own: at once, and again some time after each failure.
fn keep_awake(server: &Server) {
    loop {
        for endpoint in server.all() {
            let mut life = endpoint.life();
            let is_due = life.ended_at.is_none_or(|at| at.elapsed() >= WAKE_AGAIN_AFTER) && !life.has_worker();
            let is_open = life.record.definition.gate == Gate::Open && quota::check_open(&life.record.definition).is_ok();
            if is_due && life.record.stays_awake && is_open && !life.is_removed {
                // The next round tries again.
                let _ = wakeup::begin(&endpoint, &mut life);
            }
        }
        server.context.reap();
        std::thread::sleep(WAKE_AGAIN_AFTER / 6);
    }
}

fn accept(server: &Arc<Server>, role: Role, listener: &UnixListener) {
    let under_way = Arc::new(());
    loop {
        let accepted = if Arc::strong_count(&under_way) > REQUESTS_MAX { None } else { listener.accept().ok() };
        let Some((stream, _)) = accepted else {
            std::thread::sleep(Duration::from_millis(10));
            continue;
        };
        let (server, under_way) = (server.clone(), under_way.clone());
        // After a failure the service finds its connection closed, and asks again.
        let _ = std::thread::Builder::new().spawn(move || {
            let _ = server.converse(role, stream);
            drop(under_way);
        });
    }
}

impl Server {
    fn converse(&self, role: Role, mut stream: UnixStream) -> io::Result<()> {
        stream.set_read_timeout(Some(PATIENCE))?;
        stream.set_write_timeout(Some(PATIENCE))?;
        let mut line = Vec::new();
        BufReader::new((&stream).take(REQUEST_BYTES_MAX)).read_until(b'\n', &mut line)?;
        let unknown =
            |error| Refusal::new(Code::Failed, format!("the agent does not know this request ({error}): run `ironpage restart`"));
        let answered = serde_json::from_slice(&line).map_err(unknown).and_then(|request| self.answer(role, request));
        let (answer, socket) = answered.unwrap_or_else(|refusal| (Answer::Refused(refusal), None));
        let line = serde_json::to_string(&answer)? + "\n";
        let sent = socket.map_or(Ok(0), |socket| send_socket(&stream, line.as_bytes(), &socket))?;
        stream.write_all(&line.as_bytes()[sent..])
    }

    fn answer(&self, role: Role, request: Request) -> Answered<(Answer, Option<UnixStream>)> {
        let gate = |definition: &Definition| match (role, definition.gate) {
            (Role::Proxy, Gate::Held) => {
                Err(Refusal::new(Code::Unavailable, format!("the control plane is changing endpoint {}", definition.id)))
            }
            _ => Ok(()),
        };
        let done = |()| Answer::Done;
        let answer = match request {
            Request::Admit { id, role: name, client } => {
                let endpoint = self.find_unless_busy(role, &id)?;
                let definition = endpoint.record().definition;
                check_address(&definition, client)?;
                gate(&definition)?;
                // A reset or a deletion may have begun meanwhile.
                let role = endpoint.role(&name).or_else(|refusal| gate(&endpoint.record().definition).and(Err(refusal)))?;
                let (connections_max, pooled_connections_max) = (definition.connections_max, definition.pool.clients_max);
                let (pool, pool_keeps, warnings) = (Some(definition.pool_limits()), Keeps::Session, quota::warnings(&definition));
                Answer::Admission(Admission { role, connections_max, pooled_connections_max, pool, pool_keeps, warnings })
            }
            Request::Connect { id, target } => {
                // A client hears of quotas only here, after it has proved its password.
                let allows = |it: &Definition| gate(it).and(if role == Role::Proxy { quota::check_open(it) } else { Ok(()) });
                return Ok((Answer::Connected, Some(wakeup::connect(&self.find_unless_busy(role, &id)?, target, &allows)?)));
            }
            Request::Used { id, idle_ms } => {
                self.find(role, &id)?.life().note_use(Duration::from_millis(idle_ms));
                Answer::Done
            }
            Request::Pool { id, state, idle_ms } => {
                let endpoint = self.find(role, &id)?;
                let mut life = endpoint.life();
                life.note_use(Duration::from_millis(idle_ms));
                life.pool = (state.clients > 0 || state.backends > 0).then(|| (state, Instant::now()));
                Answer::PoolLimits(life.record.definition.pool_limits())
            }
            Request::ProxyCounts(counts) => {
                *lock(&self.proxy_counts) = Some((counts, Instant::now()));
                Answer::Done
            }
            _ if role == Role::Proxy => return Err(Refusal::new(Code::Denied, "only the control plane may ask this")),
            Request::AsProxy(request) => return self.answer(Role::Proxy, *request),
            Request::Define(definition) => self.define(definition).map(done)?,
            Request::Remove { id } => self.remove(&id).map(done)?,
            Request::Wake { id } => wakeup::wake(&self.find(role, &id)?, &gate).map(done)?,
            Request::Suspend { id } => self.find(role, &id)?.suspend().map(done)?,
            Request::Report { id: Some(id) } => Answer::Reports(vec![self.find(role, &id)?.report()]),
            Request::Report { id: None } => Answer::Reports(self.all().iter().map(|endpoint| endpoint.report()).collect()),
            Request::Catalog { id } => Answer::Catalog(self.find(role, &id)?.catalog()?),
            Request::Counts => {
                let proxy = lock(&self.proxy_counts).filter(|(_, came)| came.elapsed() < 3 * ProxyCounts::EVERY);
                Answer::Counts(Counts { proxy: proxy.map(|(counts, _)| counts), ..*lock(&self.context.counts) })
            }
            Request::Outages { tenants } => {
                let mut endpoints = self.all();
                endpoints.retain(|endpoint| tenants.contains(&endpoint.life().record.definition.tenant));
                Answer::Outages(outages::find(&(self.context.provisioner.source)().map_err(refusal)?, &endpoints))
            }
            Request::Following { tenant } => Answer::Following((self.context.provisioner.followers)(&tenant).map_err(refusal)?),
            Request::Runs => Answer::Runs(runs::list(&self.context.records.runs()).map_err(refusal)?),
            Request::ForgetRuns { ids } => self.context.records.runs().remove(&ids).map(done).map_err(refusal)?,
            Request::CreateTenant { name, postgres } => {
                let postgres = postgres.map(|number| number.to_string().parse::<Major>()).transpose();
                let postgres = postgres.map_err(|error| refusal(error.into()))?;
                // A control plane that was killed asks again, perhaps while its first request is still at work.
                let _one_at_a_time = lock(&self.creating_tenant);
                match self.context.provisioner.create_tenant(&name, postgres) {
                    Err(error @ ironpage_endpoint::Error::Missing { .. }) if postgres.is_some() => {
                        return Err(Refusal::new(Code::Denied, error));
                    }
                    created => created.map(done).map_err(refusal)?,
                }
            }
        };
        Ok((answer, None))
    }

    fn all(&self) -> Vec<Arc<Endpoint>> {
        lock(&self.endpoints).values().cloned().collect()
    }

    fn find(&self, role: Role, id: &EndpointId) -> Answered<Arc<Endpoint>> {
        let found = lock(&self.endpoints).get(id).cloned().filter(|_| role == Role::Control || *id != EndpointId::of_metadata());
        found.ok_or_else(|| match role == Role::Proxy && self.context.records.read(id).is_err() {
            true => {
                Refusal::new(Code::Unavailable, format!("endpoint {id} has a damaged record, which the control plane repairs"))
            }
            false => Refusal::new(Code::NoEndpoint, format!("there is no endpoint {id}")),
        })
    }

    /// Each request holds a reference to its endpoint.
    fn find_unless_busy(&self, role: Role, id: &EndpointId) -> Answered<Arc<Endpoint>> {
        let has_room =
            |endpoint: &Arc<Endpoint>| role == Role::Control || Arc::strong_count(endpoint) <= REQUESTS_PER_ENDPOINT_MAX;
        let busy = || Refusal::new(Code::Unavailable, format!("many clients are waiting for endpoint {id}"));
        Some(self.find(role, id)?).filter(has_room).ok_or_else(busy)
    }

    fn define(&self, definition: Definition) -> Answered<()> {
        check_definition(&definition)?;
        let mut next_number = lock(&self.next_number);
        if let Ok(endpoint) = self.find(Role::Control, &definition.id) {
            drop(next_number);
            return endpoint.define(definition);
        }
        // A number is reused as late as possible, because its user may have left files in /tmp.
        let taken: BTreeSet<_> = self.all().iter().map(|endpoint| endpoint.life().record.number).collect();
        let number = (*next_number..NUMBERS).chain(0..*next_number).find(|number| !taken.contains(number));
        let number = number.ok_or_else(|| Refusal::new(Code::Failed, format!("a machine has {NUMBERS} endpoints at most")))?;
        let (definition_id, record) = (definition.id.clone(), Record::new(definition, number));
        // An endpoint whose record was lost has left files, which belong to another user.
        self.context.provisioner.remove_files(&record).map_err(refusal)?;
        *next_number = (number + 1) % NUMBERS;
        let records = &self.context.records;
        records.write_next_number(*next_number).and_then(|()| records.write(&record)).map_err(refusal)?;
        let endpoint = Endpoint::new(self.context.clone(), record);
        lock(&self.endpoints).insert(definition_id, endpoint.clone());
        drop(next_number);
        lease::keep(&endpoint.specification()?);
        Ok(())
    }

    fn remove(&self, id: &EndpointId) -> Answered<()> {
        let Ok(endpoint) = self.find(Role::Control, id) else { return Ok(()) };
        endpoint.remove()?;
        lock(&self.endpoints).remove(id);
        Ok(())
    }
}

fn check_address(definition: &Definition, client: IpAddr) -> Answered<()> {
    // A socket for both families shows IPv4 clients as ::ffff:a.b.c.d.
    let (client, networks) = (client.to_canonical(), &definition.allowed_networks);
    if networks.is_empty() || networks.iter().any(|network| network.contains(&client)) {
        return Ok(());
    }
    Err(Refusal::new(Code::Denied, format!("the address {client} is not on the allow list of endpoint {}", definition.id)))
}

fn check_definition(definition: &Definition) -> Answered<()> {
    let fits = |range: Range, limits: Range| limits.min <= range.min && range.min <= range.max && range.max <= limits.max;
    let (size, pool) = (definition.size, definition.pool);
    let counts_fit =
        [definition.connections_max, pool.size, pool.clients_max].iter().all(|it| (1..=CONNECTIONS_MAX).contains(it));
    match fits(size.millicpus, Size::LIMITS.millicpus) && fits(size.memory_mib, Size::LIMITS.memory_mib) && counts_fit {
        true => Ok(()),
        false => Err(Refusal::new(Code::Failed, format!("the size or a limit of endpoint {} is out of range", definition.id))),
    }
}

/// Returns how many of the bytes went with the socket.
fn send_socket(stream: &UnixStream, bytes: &[u8], socket: &UnixStream) -> io::Result<usize> {
    let (mut space, sockets) = ([MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))], [socket.as_fd()]);
    let mut control = SendAncillaryBuffer::new(&mut space);
    assert!(control.push(SendAncillaryMessage::ScmRights(&sockets)), "there is space for one socket");
    Ok(sendmsg(stream, &[IoSlice::new(bytes)], &mut control, SendFlags::NOSIGNAL)?)
}
