//! Answers the requests of the proxy, the control plane and the relay, each in a thread of its own.

mod access;
mod adoption;
mod failover;
mod following;
mod logs;
mod member;
mod numbers;
mod scheduling;
mod storage;

use crate::cgroups::Cgroup;
use crate::endpoint::{Answer as Answered, Context, Endpoint, refusal};
use crate::fleet::Fleet;
use crate::machine::settings::Machine;
use crate::mutex::lock;
use crate::office::{self, Office};
use crate::provisioner::Provisioner;
use crate::record::{NUMBERS, Record};
use crate::watch::Watch;
use crate::{quota, runs, ticket, wakeup};
use ironpage_agent_wire::link::LINE_BYTES_MAX;
use ironpage_agent_wire::machines::{self, Call, Freshness, MachineId, Message, Ticket};
use ironpage_agent_wire::{
    Admission, Answer, Code, Counts, Definition, EndpointId, Gate, Keeps, ProxyCounts, Range, Refusal, Request, Size, State,
    Target,
};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::process;
use ironpage_layout::Major;
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::process::Pid;
use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, BufRead, BufReader, IoSlice, Read, Write};
use std::mem::MaybeUninit;
use std::net::IpAddr;
use std::os::fd::AsFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::{Duration, Instant};

/// Requests that one service may have under way. Clients that wait for a start have one each.
const REQUESTS_MAX: usize = 2048;
/// Requests for one endpoint, so that an endpoint that hangs cannot block the others.
const REQUESTS_PER_ENDPOINT_MAX: usize = 128;
const WAKE_AGAIN_AFTER: Duration = Duration::from_secs(30);
const SURVEY_EVERY: Duration = Duration::from_secs(1);
/// A machine that has missed a deletion hears of it after this time. By then, the control plane has defined lost records again.
const SWEEP_EVERY: Duration = Duration::from_secs(600);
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
    Relay,
    /// The API server of a deputy, which is the control plane while that machine is the scheduler.
    Deputy,
}

/// An answer, and the socket that goes with it.
type Reply = (Answer, Option<UnixStream>);

pub struct Server {
    context: Arc<Context>,
    endpoints: Mutex<BTreeMap<EndpointId, Arc<Endpoint>>>,
    /// The number for the next endpoint, unless it is taken. Held while one is added.
    next_number: Mutex<u16>,
    creating_tenant: Mutex<()>,
    /// The proxy's last counters, and when they came.
    proxy_counts: Mutex<Option<(ProxyCounts, Instant)>>,
    contact: Mutex<member::Contact>,
    configuring: Mutex<()>,
    numbers: numbers::Numbers,
    acceptor: access::Acceptor,
    /// The scheduler of a joined machine, once that has been elected.
    deputy: OnceLock<Arc<Server>>,
}

/// Finds the endpoints of earlier agents, and looks after them in other threads until this process ends.
pub fn begin(
    provisioner: Provisioner,
    machine: &Machine,
    groups: Option<Cgroup>,
    watch: Arc<Watch>,
) -> ironpage_endpoint::Result<Arc<Server>> {
    // An agent keeps its children when it restarts in place.
    let children = Mutex::new(process::children().filter(|_| machine.deputy.is_none()).filter_map(Pid::from_raw).collect());
    let (counts, is_member, office, fleet) =
        (Mutex::default(), machine.member.is_some(), Office::new(watch.clone()), Fleet::new(watch));
    let context =
        Arc::new(Context { provisioner, records: machine.records(), groups, children, counts, is_member, fleet, office });
    if !is_member {
        context.fleet.reload(machine);
    }
    let (mut endpoints, next_number) = (BTreeMap::new(), context.records.next_number());
    for id in context.records.ids()? {
        match context.records.read(&id) {
            Ok(record) => endpoints.extend(record.map(|record| (id, Endpoint::new(context.clone(), record)))),
            Err(error) => {
                log::write(Level::Error, &format!("endpoint {id} waits for the control plane to define it again: {error}"))
            }
        }
    }
    let (endpoints, next_number) = (Mutex::new(endpoints), Mutex::new(next_number));
    let (creating_tenant, proxy_counts, contact, configuring, numbers, acceptor) = Default::default();
    let server = Arc::new(Server {
        context,
        endpoints,
        next_number,
        creating_tenant,
        proxy_counts,
        contact,
        configuring,
        numbers,
        acceptor,
        deputy: OnceLock::new(),
    });
    let mut tasks: Vec<fn(&Server)> =
        vec![keep_awake, watch_machines, Server::keep_snapshots, Server::keep_daemons, Server::keep_plan];
    if is_member {
        server.adopt_all(&BTreeMap::new(), None);
        tasks.push(Server::keep_route);
    } else if machine.manages_storage() || machine.deputy.is_some() {
        tasks.extend([Server::take_office, Server::keep_tenants, Server::keep_events, Server::keep_outlook]);
    } else {
        server.take_office();
    }
    if is_member || machine.manages_storage() {
        tasks.extend([Server::keep_watch, Server::keep_detours]);
    }
    for task in tasks {
        let server = server.clone();
        std::thread::spawn(move || task(&server));
    }
    Ok(server)
}

/// Serves a listener in another thread.
pub fn serve(server: &Arc<Server>, role: Role, listener: UnixListener) {
    let server = server.clone();
    std::thread::spawn(move || accept(&server, role, &listener));
}

fn watch_machines(server: &Server) {
    let (mut kept, mut swept_at) = (Some(BTreeSet::new()), Instant::now());
    loop {
        if swept_at.elapsed() >= SWEEP_EVERY {
            (kept, swept_at) = (None, Instant::now());
        }
        if let Some(machine) = server.machine().ok().filter(|machine| machine.relay().is_some()) {
            server.context.fleet.gauge.sample(&machine);
            if !server.context.is_member {
                server.tend_machines(&machine, &mut kept);
            }
        }
        std::thread::sleep(SURVEY_EVERY);
    }
}

/// Starts the endpoints that have work of their own: at once, and again some time after each failure.
fn keep_awake(server: &Server) {
    loop {
        let (is_held, was_confirmed) = (server.context.office.is_held(), server.context.office.is_confirmed());
        for endpoint in server.all() {
            let mut life = endpoint.life();
            let is_due = life.ended_at.is_none_or(|at| at.elapsed() >= WAKE_AGAIN_AFTER) && !life.has_worker();
            let is_open = life.record.definition.gate == Gate::Open && quota::check_open(&life.record.definition).is_ok();
            if is_due && life.record.stays_awake && is_open && !life.is_removed && life.is_confirmed && is_held {
                // The next round tries again.
                let _ = wakeup::begin(&endpoint, &mut life);
            }
        }
        server.context.reap();
        let is_settled = server.context.is_member || is_held && was_confirmed;
        std::thread::sleep(if is_settled { WAKE_AGAIN_AFTER / 6 } else { SURVEY_EVERY / 4 });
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
        let bytes_max = if role == Role::Relay { LINE_BYTES_MAX } else { REQUEST_BYTES_MAX };
        BufReader::new((&stream).take(bytes_max)).read_until(b'\n', &mut line)?;
        let unknown =
            |error| Refusal::new(Code::Failed, format!("the agent does not know this request ({error}): run `ironpage restart`"));
        let answered = match role {
            Role::Relay => serde_json::from_slice(&line).map_err(unknown).and_then(|call| self.answer_call(call)),
            _ => serde_json::from_slice(&line).map_err(unknown).and_then(|request| self.answer_service(role, request)),
        };
        let (answer, socket) = answered.unwrap_or_else(|refusal| (Answer::Refused(refusal), None));
        let line = serde_json::to_string(&answer)? + "\n";
        let sent = socket.map_or(Ok(0), |socket| send_socket(&stream, line.as_bytes(), &socket))?;
        stream.write_all(&line.as_bytes()[sent..])
    }

    fn answer_call(&self, call: Call) -> Answered<Reply> {
        match (call.caller, &call.message) {
            (Some((from, _)), Message::Heartbeats { host_since }) => {
                Ok((Answer::Connected, Some(self.context.fleet.watch.accept(from, *host_since)?)))
            }
            _ if self.context.is_member => self.answer_scheduler(call),
            _ => self.answer_machine(call),
        }
    }

    fn answer_service(&self, role: Role, request: Request) -> Answered<Reply> {
        let answered = match (role, &request) {
            (Role::Deputy, _) => self.deputy()?.answer(Role::Control, self.context.fleet.watch.own, request),
            (Role::Control, Request::Announce(_)) => self.answer(role, self.context.fleet.watch.own, request),
            // This ends the proxy's tunnels, in which a statement would wait until TCP gives up.
            (Role::Proxy, Request::IsAssigned { .. })
                if self.context.fleet.watch.is_in_minority() || self.context.fleet.watch.is_out_of_service() =>
            {
                Ok((Answer::IsAssigned(false), None))
            }
            // The scheduler would say the same, but this machine does not reach it.
            (Role::Proxy, Request::Admit { .. } | Request::Connect { .. } | Request::Proxies(_))
                if self.context.fleet.watch.is_out_of_service() =>
            {
                Err(Refusal::new(Code::CutOff, machines::OUT_OF_SERVICE))
            }
            _ if self.context.is_member => self.answer_locally(role, request).map(|answer| (answer, None)),
            _ => self.answer(role, MachineId::HOST, request),
        };
        answered.map_err(|refusal| match (role, refusal.code) {
            // A pooled client would wait for minutes, although another proxy could serve it.
            (Role::Proxy, Code::CutOff)
                if self.context.fleet.watch.is_in_minority()
                    && ![machines::REMOVED, machines::OUT_OF_SERVICE].contains(&&*refusal.message) =>
            {
                Refusal::new(Code::CutOff, format!("{}; {}", refusal.message, machines::OUT_OF_SERVICE))
            }
            _ => refusal,
        })
    }

    /// `from` is the machine of the service.
    fn answer(&self, role: Role, from: MachineId, request: Request) -> Answered<Reply> {
        let gate = |definition: &Definition| match (role, definition.gate) {
            (Role::Proxy, Gate::Held) => {
                Err(Refusal::new(Code::Unavailable, format!("the control plane is changing endpoint {}", definition.id)))
            }
            _ => Ok(()),
        };
        let done = |()| Answer::Done;
        let answer = match request {
            _ if role == Role::Proxy && self.context.fleet.view().is_deposed => {
                return Err(Refusal::new(Code::CutOff, machines::REMOVED));
            }
            _ if needs_office(&request)
                && let Err(refusal) = self.context.office.enter() =>
            {
                return Err(refusal);
            }
            Request::Admit { .. } | Request::Connect { .. } | Request::Proxies(_)
                if self.context.fleet.watch.has_failed(from) =>
            {
                return Err(Refusal::new(Code::CutOff, machines::OUT_OF_SERVICE));
            }
            Request::Admit { id, role: name, client } => {
                let endpoint = Some(self.find_unless_busy(role, &id)?)
                    .filter(|it| it.life().is_confirmed)
                    .ok_or_else(office::unconfirmed)?;
                let definition = endpoint.record().definition;
                check_address(&definition, client)?;
                gate(&definition)?;
                // A reset or a deletion may have begun meanwhile.
                let role = endpoint.role(&name).or_else(|refusal| gate(&endpoint.record().definition).and(Err(refusal)))?;
                let (connections_max, pooled_connections_max) = (definition.connections_max, definition.pool.clients_max);
                let (pool, pool_keeps, warnings) =
                    (Some(endpoint.life().pool_limits(from)), Keeps::Session, quota::warnings(&definition));
                Answer::Admission(Admission { role, connections_max, pooled_connections_max, pool, pool_keeps, warnings })
            }
            Request::Connect { id, target } => {
                // A client hears of quotas only here, after it has proved its password.
                let allows = |it: &Definition| gate(it).and(if role == Role::Proxy { quota::check_open(it) } else { Ok(()) });
                let endpoint = self.find_unless_busy(role, &id)?;
                if target == Target::Postgres {
                    wakeup::wake(&endpoint, &allows)?;
                }
                return self.connect(&endpoint, from, target);
            }
            Request::Used { id, idle_ms } => {
                self.find(role, &id)?.life().note_use(Duration::from_millis(idle_ms));
                Answer::Done
            }
            Request::Pool { id, state, idle_ms } => {
                let endpoint = self.find(role, &id)?;
                let mut life = endpoint.life();
                life.note_use(Duration::from_millis(idle_ms));
                life.pools.note(from, state);
                Answer::PoolLimits(life.pool_limits(from))
            }
            Request::ProxyCounts(counts) => {
                if from == self.context.fleet.watch.own {
                    *lock(&self.proxy_counts) = Some((counts, Instant::now()));
                }
                Answer::Done
            }
            Request::Proxies(own) => Answer::Proxies(self.context.fleet.other_proxies(&self.machine()?, from, own)),
            Request::IsAssigned { id, serial } => {
                Answer::IsAssigned(!self.context.fleet.watch.has_failed(from) && self.is_assigned(&id, serial))
            }
            _ if role == Role::Proxy => return Err(Refusal::new(Code::Denied, "only the control plane may ask this")),
            Request::AsProxy(request) => return self.answer(Role::Proxy, from, *request),
            Request::Define(definition) => self.define(definition).map(done)?,
            Request::Number => Answer::Number(self.numbers.next()),
            Request::DefineNumbered(number, it) => self.numbers.apply(&it.id.clone(), number, || self.define(it)).map(done)?,
            Request::Reconciled(number) if self.numbers.is_ours(number) => self.confirm_records().map(done)?,
            Request::Reconciled(_) => return Err(Refusal::new(Code::Unavailable, "the agent has restarted meanwhile")),
            Request::Announce(absence) => {
                self.context.fleet.watch.announce(absence);
                Answer::Done
            }
            Request::Events => Answer::Events(self.context.fleet.watch.events.all()),
            Request::AcceptClient => return Ok(self.acceptor.accept()),
            Request::Remove { id } => {
                self.numbers.apply(&id, self.numbers.next(), || Ok(())).and_then(|()| self.remove(&id)).map(done)?
            }
            Request::Wake { id } => wakeup::wake(&self.find(role, &id)?, &gate).map(done)?,
            Request::Suspend { id } => self.suspend(&*self.find(role, &id)?).map(done)?,
            Request::Report { id: Some(id) } => Answer::Reports(vec![self.find(role, &id)?.report()]),
            // The control plane sends the definitions that it does not find here.
            Request::Report { id: None } => {
                Answer::Reports(self.all().iter().filter(|it| it.life().is_confirmed).map(|endpoint| endpoint.report()).collect())
            }
            Request::Catalog { id } => Answer::Catalog(self.find(role, &id)?.catalog()?),
            Request::Log { id } => Answer::Log(self.log_of_any(&id)?),
            Request::Counts => {
                let proxy = lock(&self.proxy_counts).filter(|(_, came)| came.elapsed() < 3 * ProxyCounts::EVERY);
                Answer::Counts(Counts { proxy: proxy.map(|(counts, _)| counts), ..*lock(&self.context.counts) })
            }
            Request::Machines(Freshness::LastKnown) => Answer::Machines(self.context.fleet.reports(&self.machine()?)),
            Request::Machines(Freshness::Now) => {
                let machine = self.machine()?;
                if machine.relay().is_none() {
                    self.context.fleet.gauge.sample(&machine);
                }
                self.context.fleet.survey(&machine);
                self.context.fleet.survey_storage(&machine);
                let mut reports = self.context.fleet.reports(&machine);
                reports[0].problems.splice(..0, self.context.office.obstacle().filter(|_| machine.deputy.is_none()));
                Answer::Machines(reports)
            }
            Request::Outages { tenants } => Answer::Outages(self.outages_of_all(tenants)?),
            Request::Following { tenant } => Answer::Following((self.context.provisioner.followers)(&tenant).map_err(refusal)?),
            Request::Runs => Answer::Runs(self.runs_of_all()?),
            Request::ForgetRuns { ids } => {
                // A machine that misses this shows its runs again, and the control plane knows them.
                self.context.fleet.call_all(&Message::ForgetRuns { ids: ids.clone() });
                runs::forget(&self.context.records.runs(), &ids).map(done).map_err(refusal)?
            }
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
            Request::CreateEmptyBranch { tenant, name, postgres } => {
                let major = postgres.to_string().parse::<Major>().map_err(|error| refusal(error.into()))?;
                let _one_at_a_time = lock(&self.creating_tenant);
                self.context.provisioner.create_empty_branch(&tenant, &name, major).map(done).map_err(refusal)?
            }
        };
        Ok((answer, None))
    }

    /// Connects the holder of a ticket to an endpoint on this machine. `holders` are the machines of the cluster.
    fn attach(&self, ticket: &Ticket, holders: &BTreeSet<MachineId>) -> Answered<Reply> {
        // Anybody may send a ticket, so all refusals are alike.
        let refused = || Refusal::new(Code::Unavailable, "the endpoint does not run here, or the ticket is no longer valid");
        let endpoint = self.find(Role::Control, &ticket.id).map_err(|_| refused())?;
        let mut life = endpoint.life();
        let fits = holders.contains(&ticket.holder) && life.record.assignment.as_ref().is_some_and(|it| ticket::fits(ticket, it));
        if !fits || ticket.is_use && (life.state != State::Running || life.must_suspend) {
            return Err(refused());
        }
        if ticket.is_use {
            life.note_use(Duration::ZERO);
        }
        drop(life);
        Ok((Answer::Connected, Some(wakeup::connect(&endpoint)?)))
    }

    fn suspend(&self, endpoint: &Endpoint) -> Answered<()> {
        let was_always_on = endpoint.record().stays_awake;
        endpoint.suspend()?;
        // Otherwise a deputy would start it again if this machine failed now.
        if was_always_on && !self.context.is_member && self.context.fleet.watch.settings().group.voters.len() > 1 {
            self.share_always_on(&self.machine()?);
        }
        Ok(())
    }

    fn machine(&self) -> Answered<Machine> {
        (self.context.provisioner.source)().map_err(refusal)
    }

    fn of_tenants(&self, tenants: &BTreeSet<String>) -> Vec<Arc<Endpoint>> {
        self.all().into_iter().filter(|endpoint| tenants.contains(&endpoint.life().record.definition.tenant)).collect()
    }

    fn all(&self) -> Vec<Arc<Endpoint>> {
        lock(&self.endpoints).values().cloned().collect()
    }

    fn find(&self, role: Role, id: &EndpointId) -> Answered<Arc<Endpoint>> {
        let is_visible = role == Role::Control || *id != EndpointId::of_metadata();
        let look = || lock(&self.endpoints).get(id).cloned().filter(|_| is_visible);
        if let Some(endpoint) = look() {
            return Ok(endpoint);
        }
        let unavailable = |why| Refusal::new(Code::Unavailable, format!("endpoint {id} {why}"));
        let refusal = match (role == Role::Proxy && is_visible).then(|| self.context.records.read(id)) {
            Some(Err(_)) => unavailable("has a damaged record, which the control plane repairs"),
            // `define` writes the record before it adds the endpoint.
            Some(Ok(Some(_))) => unavailable("waits for its definition from the control plane"),
            _ if !self.context.office.is_confirmed() => office::unconfirmed(),
            Some(_) if self.awaits_definitions() => {
                Refusal::new(Code::CutOff, format!("there is no endpoint {id} yet; a new pageserver host needs `ironpage up`"))
            }
            _ => Refusal::new(Code::NoEndpoint, format!("there is no endpoint {id}")),
        };
        // A definition that has arrived meanwhile has also ended the reasons to wait.
        look().ok_or(refusal)
    }

    /// Whether this may be a new host whose control plane has not defined the endpoints yet.
    fn awaits_definitions(&self) -> bool {
        let is_empty = lock(&self.endpoints).keys().all(|id| *id == EndpointId::of_metadata());
        is_empty && self.context.fleet.view().registry.as_ref().is_some_and(|it| it.storage.is_some() && !it.removed.is_empty())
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
        let (definition_id, mut record) = (definition.id.clone(), Record::new(definition, number));
        record.stays_awake = self.was_always_on(&definition_id) == Some(true);
        // An endpoint whose record was lost has left files, which belong to another user.
        self.context.provisioner.remove_files(&record).map_err(refusal)?;
        *next_number = (number + 1) % NUMBERS;
        let records = &self.context.records;
        records.write_next_number(*next_number).and_then(|()| records.write(&record)).map_err(refusal)?;
        let endpoint = Endpoint::new(self.context.clone(), record);
        self.fence_if_lost(&endpoint)?;
        lock(&self.endpoints).insert(definition_id, endpoint.clone());
        drop(next_number);
        endpoint.keep_snapshot(&endpoint.specification()?);
        Ok(())
    }

    fn remove(&self, id: &EndpointId) -> Answered<()> {
        match self.find(Role::Control, id) {
            Err(refusal) if refusal.code == Code::NoEndpoint => return Ok(()),
            found => found?.remove()?,
        }
        lock(&self.endpoints).remove(id);
        Ok(())
    }
}

/// `ironpage up` and `status` must also work on a host that is not the scheduler yet.
fn needs_office(request: &Request) -> bool {
    match request {
        Request::Define(definition) => definition.id != EndpointId::of_metadata(),
        Request::Report { id: None } | Request::Machines(_) | Request::Counts | Request::Events | Request::ProxyCounts(_) => {
            false
        }
        Request::Announce(_) | Request::CreateTenant { .. } | Request::AcceptClient => false,
        _ => true,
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
