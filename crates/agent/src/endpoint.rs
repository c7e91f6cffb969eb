//! One endpoint, as the threads that answer requests see it. They say what they want and wait; only its worker starts and stops it.

use crate::cgroups::Cgroup;
use crate::fleet::Fleet;
use crate::machine::secrets;
use crate::mutex::lock;
use crate::office::Office;
use crate::pools::Pools;
use crate::provisioner::Provisioner;
use crate::record::{Record, Records};
use crate::scaling::Share;
use crate::sql::{Lender, Session};
use crate::{activity, quota, roles, socket, sql};
use ironpage_agent_wire::machines::{Assignment, Ending, MachineId, Message, Resources, Secret};
use ironpage_agent_wire::{Answer as Reply, Code, Counts, Definition, EndpointId, Gate, PoolLimits, Refusal, Report, State};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::process::Process;
use ironpage_endpoint::{Error, Specification, fence, lease};
use ironpage_storage_api::catalog::{Catalog, Role};
use rustix::process::{Pid, WaitOptions, waitpid};
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// The worker's stop takes less than this.
const SUSPEND_PATIENCE: Duration = Duration::from_secs(150);
const PAGESERVER_PATIENCE: Duration = Duration::from_secs(15);

pub type Answer<T> = Result<T, Refusal>;

/// The state that all endpoints share.
pub struct Context {
    pub provisioner: Provisioner,
    pub records: Records,
    /// `None` unless we are root.
    pub groups: Option<Cgroup>,
    /// Supervisors that nobody has waited for yet.
    pub children: Mutex<Vec<Pid>>,
    /// Without those of the proxy.
    pub counts: Mutex<Counts>,
    /// Whether this machine has joined a cluster. Otherwise this agent is the scheduler.
    pub is_member: bool,
    /// Never lock an endpoint while its view is locked.
    pub fleet: Fleet,
    pub office: Office,
}

impl Context {
    pub fn adopt(&self, child: &Process) {
        lock(&self.children).extend(Pid::from_raw(child.pid));
    }

    /// Removes the children that have ended from the table of processes.
    pub fn reap(&self) {
        lock(&self.children).retain(|pid| matches!(waitpid(Some(*pid), WaitOptions::NOHANG), Ok(None)));
    }
}

pub struct Endpoint {
    pub context: Arc<Context>,
    life: Mutex<Life>,
    /// Signalled at each change of the state, and of what is wanted.
    changed: Condvar,
    session: Lender,
    /// Held while a joined machine applies an order of the scheduler, and while the scheduler fences it.
    pub ordering: Mutex<()>,
}

pub struct Life {
    pub record: Record,
    /// A worker exists in the states starting, running and suspending.
    pub state: State,
    pub message: Option<String>,
    pub warnings: Vec<String>,
    /// Stays until the next suspension, because a client may wake the endpoint before anybody has seen it.
    pub stop_warning: Option<String>,
    pub share: Option<Share>,
    pub last_used: Option<Instant>,
    /// The same, as the machine that runs it has seen it.
    pub last_used_elsewhere: Option<Instant>,
    /// Whether an operation has woken it behind its held gate, and no client has connected since.
    pub is_unvisited: bool,
    pub pools: Pools,
    /// Set while a drain moves it. New connections wait meanwhile.
    pub moving_since: Option<Instant>,
    /// A move has failed, because the pageserver has not taken its unlogged tables.
    pub is_held_back: bool,
    /// The requests that wait for it to run.
    pub waiting: u32,
    pub must_suspend: bool,
    /// The number of workers that have ended.
    pub ends: u64,
    pub ended_at: Option<Instant>,
    pub ending: Ending,
    pub is_removed: bool,
    /// Whether its definition is known to be the present one. Nothing starts or logs in otherwise.
    pub is_confirmed: bool,
    /// The failed machine from which it was taken, and when, until it runs again.
    pub evicted: Option<(String, Instant)>,
}

impl Life {
    pub fn has_worker(&self) -> bool {
        !matches!(self.state, State::Suspended | State::Failed)
    }

    /// Has an endpoint suspended if it was started with another access than it has now, because that also ends its open sessions.
    /// Returns whether this call has decided so.
    pub fn suspend_if_outdated(&mut self) -> bool {
        let is_outdated =
            self.state == State::Running && !self.must_suspend && self.record.access != quota::access(&self.record.definition);
        self.must_suspend |= is_outdated;
        is_outdated
    }

    pub fn pool_limits(&self, proxy: MachineId) -> PoolLimits {
        PoolLimits { is_moving: self.moving_since.is_some(), ..self.pools.share_of(proxy, self.record.definition.pool_limits()) }
    }

    /// Notes that a query ran `ago`.
    pub fn note_use(&mut self, ago: Duration) {
        self.last_used = self.last_used.max(Instant::now().checked_sub(ago));
    }
}

pub fn refusal(error: ironpage_endpoint::Error) -> Refusal {
    Refusal::new(if error.may_pass() { Code::Unavailable } else { Code::Failed }, error)
}

impl Endpoint {
    pub fn new(context: Arc<Context>, record: Record) -> Arc<Endpoint> {
        let life = Life {
            record,
            state: State::Suspended,
            message: None,
            warnings: Vec::new(),
            stop_warning: None,
            share: None,
            last_used: None,
            is_unvisited: false,
            pools: Pools::default(),
            moving_since: None,
            is_held_back: false,
            last_used_elsewhere: None,
            waiting: 0,
            must_suspend: false,
            ends: 0,
            ended_at: None,
            ending: Ending::default(),
            is_removed: false,
            is_confirmed: true,
            evicted: None,
        };
        let (changed, session, ordering) = Default::default();
        Arc::new(Endpoint { context, life: Mutex::new(life), changed, session, ordering })
    }

    pub fn life(&self) -> MutexGuard<'_, Life> {
        lock(&self.life)
    }

    pub fn record(&self) -> Record {
        self.life().record.clone()
    }

    /// Changes the endpoint's life, and tells everybody who waits.
    pub fn change<T>(&self, change: impl FnOnce(&mut Life) -> T) -> T {
        let done = change(&mut self.life());
        self.notify();
        done
    }

    /// Wakes the threads in [`Endpoint::wait_while`].
    pub fn notify(&self) {
        self.changed.notify_all();
    }

    pub fn wait_while<'a>(
        &self,
        life: MutexGuard<'a, Life>,
        time: Duration,
        goes_on: impl Fn(&Life) -> bool,
    ) -> MutexGuard<'a, Life> {
        self.changed.wait_timeout_while(life, time, |life| goes_on(life)).unwrap_or_else(PoisonError::into_inner).0
    }

    /// Changes the record, on disk first.
    pub fn save(&self, change: impl FnOnce(&mut Record)) -> ironpage_endpoint::Result<()> {
        self.save_in(&mut self.life(), change)
    }

    fn save_in(&self, life: &mut Life, change: impl FnOnce(&mut Record)) -> ironpage_endpoint::Result<()> {
        let mut record = life.record.clone();
        change(&mut record);
        if record != life.record && !life.is_removed {
            self.context.records.write(&record)?;
        }
        life.record = record;
        Ok(())
    }

    /// Stores a new assignment. Its machine hears of it only afterwards, so the next agent knows where the endpoint may run.
    pub fn assign(&self, machine: MachineId) -> ironpage_endpoint::Result<()> {
        let assignment = new_assignment(machine)?;
        self.save(|record| {
            record.assignment = Some(assignment);
            // No fence raises the number of a read-only endpoint, and the next scheduler must find this assignment later than its own.
            if record.definition.at.is_some() {
                record.placement = record.placement.max(self.context.office.tenure().first_placement());
            }
        })
    }

    /// An endpoint that runs on the pageserver host without an assignment gets one.
    pub fn assignment_if_running(&self) -> ironpage_endpoint::Result<Option<Assignment>> {
        let mut life = self.life();
        if life.state == State::Running && life.record.assignment.is_none() {
            let assignment = new_assignment(MachineId::HOST)?;
            self.save_in(&mut life, |record| record.assignment = Some(assignment))?;
        }
        Ok(life.record.assignment.clone())
    }

    /// Makes the snapshot of a read-only endpoint last while it sleeps. Only the scheduler has the right.
    pub fn keep_snapshot(&self, specification: &Specification) {
        if !self.context.is_member {
            lease::keep(specification);
        }
    }

    /// Writes the record again if its file is missing or damaged. The supervisor reads that file.
    pub fn repair_record(&self) -> ironpage_endpoint::Result<()> {
        let (life, records) = (self.life(), &self.context.records);
        let id = life.record.id();
        if life.is_removed || records.read(id).is_ok_and(|stored| stored.as_ref() == Some(&life.record)) {
            return Ok(());
        }
        log::write(Level::Warn, &format!("endpoint {id}: its record was missing or damaged, and is written again"));
        records.write(&life.record)
    }

    pub fn specification(&self) -> Answer<Specification> {
        self.context.provisioner.specification(&self.record()).map_err(refusal)
    }

    pub fn define(&self, new: Definition) -> Answer<()> {
        let old = self.record().definition;
        if (&old.tenant, &old.branch, old.at) != (&new.tenant, &new.branch, new.at) {
            return Err(Refusal::new(Code::Failed, format!("endpoint {} exists, and stays on its branch", old.id)));
        }
        let (has_new_ownership, need) = (old.ownership != new.ownership, Resources::minimum_of(new.size));
        self.save(|record| record.definition = new).and_then(|()| self.note_lasting_work(None)).map_err(refusal)?;
        if has_new_ownership {
            self.context.provisioner.write_allowed_extensions(&self.record()).map_err(refusal)?;
        }
        // An always-on endpoint that has only waited for this need not pause as after a failure.
        self.change(|life| (life.ended_at, life.is_confirmed) = (life.ended_at.filter(|_| life.is_confirmed), true));
        self.change(Life::suspend_if_outdated);
        self.context.fleet.view().resize(&old.id, need);
        Ok(())
    }

    /// Records whether the endpoint must start again by itself. `has_work` is `None` if its sessions were not looked at.
    pub fn note_lasting_work(&self, has_work: Option<bool>) -> ironpage_endpoint::Result<()> {
        let mut life = self.life();
        let (was, never_sleeps) = (life.record.stays_awake, life.record.definition.suspend_after_seconds.is_none());
        let stays_awake = has_work.unwrap_or(was) || never_sleeps && (was || life.state == State::Running);
        // This must not undo a suspension.
        if life.must_suspend { Ok(()) } else { self.save_in(&mut life, |record| record.stays_awake = stays_awake) }
    }

    pub fn report(&self) -> Report {
        let life = self.life();
        let used_at = life
            .last_used
            .max(life.last_used_elsewhere)
            .and_then(|at| (SystemTime::now() - at.elapsed()).duration_since(SystemTime::UNIX_EPOCH).ok());
        let view = self.context.fleet.view();
        let promise = view.promises.get(life.record.id()).filter(|_| view.registry.is_some());
        let cramped = promise.filter(|(_, promised)| !Resources::minimum_of(life.record.definition.size).fits(*promised));
        Report {
            machine: promise.and_then(|(machine, _)| view.name(*machine)).map(String::from),
            definition: life.record.definition.clone(),
            state: life.state,
            message: life.message.clone(),
            warnings: [
                quota::warnings(&life.record.definition),
                life.warnings.clone(),
                Vec::from_iter(
                    cramped.map(|_| "its machine has no room for its new minimum; it gets another at its next start".into()),
                ),
                Vec::from_iter(life.stop_warning.clone()),
            ]
            .concat(),
            millicpus: life.share.map(|share| share.millicpus),
            memory_mib: life.share.map(|share| share.memory_mib),
            last_used_at_us: used_at.and_then(|time| time.as_micros().try_into().ok()),
            pool: life.pools.sum(),
        }
    }

    /// Returns when the processes that ran at the call are gone.
    pub fn suspend(&self) -> Answer<()> {
        let mut life = self.life();
        // A restore holds the gate. Its endpoint starts again afterwards, because scheduled jobs must not wait for a client.
        self.save_in(&mut life, |record| record.stays_awake &= record.definition.gate == Gate::Held).map_err(refusal)?;
        life.must_suspend |= life.has_worker();
        drop(life);
        self.stop()?;
        self.fence_predecessors().map_err(|error| Refusal::new(Code::Unavailable, error))
    }

    /// Ends the primaries that earlier schedulers may have started.
    pub fn fence_predecessors(&self) -> ironpage_endpoint::Result<()> {
        if self.context.is_member {
            return Ok(());
        }
        let _one_at_a_time = lock(&self.ordering);
        if self.context.office.must_fence(&self.record()) { self.fence() } else { Ok(()) }
    }

    /// Wins a term under a new placement number, which ends the assignment wherever it runs.
    pub fn fence(&self) -> ironpage_endpoint::Result<()> {
        let Context { provisioner, office, .. } = &*self.context;
        provisioner.refuse_if_replaced()?;
        // The stored number rises only afterwards, so that no order takes it to the old machine.
        let mut next = self.record();
        next.assignment = Some(new_assignment(MachineId::UNKNOWN)?);
        loop {
            // A later placement may be that of a successor.
            office.enter().map_err(|refusal| Error::Refused(refusal.message))?;
            next.placement = next.placement.saturating_add(1).max(office.tenure().first_placement());
            match fence::earlier_placements(&provisioner.specification(&next)?) {
                Err(Error::LaterPlacement(later)) => next.placement = later,
                fenced => break fenced?,
            }
        }
        self.save(|record| (record.placement, record.assignment, record.fenced_in) = (next.placement, None, office.tenure()))
    }

    /// A Postgres that runs has used up the files of its last stop, so a failover has nothing to wait for.
    pub fn forget_kept_files(&self) -> ironpage_endpoint::Result<()> {
        let mut life = self.life();
        if life.state == State::Running { self.save_in(&mut life, |record| record.kept_on = None) } else { Ok(()) }
    }

    /// Counts a wake-up that has succeeded.
    pub fn note_wake(&self, began: Instant, machine: MachineId) {
        let mut counts = lock(&self.context.counts);
        (counts.wakes, counts.wake_us) = (counts.wakes + 1, counts.wake_us + began.elapsed().as_micros() as u64);
        drop(counts);
        let Some((from, at)) = self.life().evicted.take() else { return };
        let (id, to, seconds) = (self.record().definition.id, self.context.fleet.name(machine), at.elapsed().as_secs_f32());
        let message = format!("endpoint {id} runs on machine {to}, {seconds:.1} s after its failover from machine {from} began");
        self.context.fleet.watch.events.record("endpoint_moved", &from, message);
    }

    /// The same for an endpoint that starts again.
    pub fn stop(&self) -> Answer<()> {
        let (ends, had_worker) = self.change(|life| {
            life.must_suspend = life.has_worker();
            (life.ends, life.has_worker())
        });
        let life = self.wait_while(self.life(), SUSPEND_PATIENCE, |life| had_worker && life.ends == ends);
        match had_worker && life.ends == ends {
            true => {
                let why = life.message.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
                Err(Refusal::new(Code::Unavailable, format!("endpoint {} does not stop{why}", life.record.id())))
            }
            false => Ok(()),
        }
    }

    /// The record goes last, so that an interrupted removal can be repeated.
    pub fn remove(&self) -> Answer<()> {
        self.change(|life| life.is_removed = true);
        self.suspend()?;
        let (record, specification) = (self.record(), self.specification()?);
        specification
            .point()
            .filter(|_| !self.context.is_member)
            .map_or(Ok(()), |_| lease::release(&specification))
            .map_err(refusal)?;
        self.context.provisioner.remove_files(&record).and_then(|()| self.context.records.remove(record.id())).map_err(refusal)
    }

    /// Does `work` in the agent's own session.
    pub fn in_session<T>(&self, work: impl Fn(&mut Session) -> io::Result<T>) -> io::Result<T> {
        let open = || Session::open(socket::connect(&self.specification().map_err(io::Error::other)?)?);
        self.session.with(open, work)
    }

    pub fn close_session(&self) {
        self.session.close();
    }

    pub fn group(&self) -> Option<Cgroup> {
        Some(self.context.groups.as_ref()?.of(self.record().id()))
    }

    pub fn role(&self, name: &str) -> Answer<Option<Role>> {
        let stored = || Ok(self.stored_catalog()?.roles.into_iter().find(|role| role.name == name));
        self.live_role(name).map_or_else(stored, Ok)
    }

    pub fn catalog(&self) -> Answer<Catalog> {
        self.live_catalog().map_or_else(|| self.stored_catalog(), Ok)
    }

    /// These three ask Postgres, on whichever machine it runs. `None` if it does not answer.
    pub fn live_role(&self, name: &str) -> Option<Option<Role>> {
        let answer =
            self.ask_if_running(|id| Message::Role { id, name: name.into() }, |it| roles::find(it, name).map(Reply::Role));
        if let Reply::Role(role) = answer? { Some(role) } else { None }
    }

    pub fn live_catalog(&self) -> Option<Catalog> {
        let answer = self.ask_if_running(|id| Message::Catalog { id }, |session| roles::catalog(session).map(Reply::Catalog));
        if let Reply::Catalog(catalog) = answer? { Some(catalog) } else { None }
    }

    pub fn transactions(&self, age: Duration) -> Option<u64> {
        let count = |session: &mut Session| {
            let rows = session.query(&activity::count_transactions(age))?;
            rows.first().and_then(|row| row.first()?.as_ref()?.parse().ok()).map(Reply::Transactions).ok_or_else(sql::strange)
        };
        let answer = self.ask_if_running(|id| Message::Transactions { id, age_ms: age.as_millis() as u64 }, count);
        if let Reply::Transactions(count) = answer? { Some(count) } else { None }
    }

    fn ask_if_running(
        &self,
        elsewhere: impl FnOnce(EndpointId) -> Message,
        here: impl Fn(&mut Session) -> io::Result<Reply>,
    ) -> Option<Reply> {
        let life = Some(self.life()).filter(|life| life.state == State::Running)?;
        let (id, machine) = (life.record.id().clone(), life.record.elsewhere().map(|assignment| assignment.machine));
        drop(life);
        match machine.filter(|_| !self.context.is_member) {
            Some(machine) => self.context.fleet.call(machine, elsewhere(id)).ok(),
            None => self.in_session(here).ok(),
        }
    }

    /// The catalog in the branch's pages, after all acknowledged commits.
    fn stored_catalog(&self) -> Answer<Catalog> {
        let specification = self.specification()?;
        let (api, tenant) = (specification.api_with_patience(PAGESERVER_PATIENCE), &specification.tenant);
        let present = || api.catalog(tenant, &specification.branch, None);
        specification
            .point()
            .map_or_else(present, |point| lease::catalog(&api, tenant, &specification.name, point))
            .map_err(refusal)
    }
}

static LAST_SERIAL: Mutex<u64> = Mutex::new(0);

/// Makes the next assignments later ones than this.
pub fn note_serial(serial: u64) {
    let mut last = lock(&LAST_SERIAL);
    *last = serial.max(*last);
}

/// The serial comes from the clock, so it also grows if the record was lost.
fn new_assignment(machine: MachineId) -> ironpage_endpoint::Result<Assignment> {
    let (now, mut last) = (SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default(), lock(&LAST_SERIAL));
    *last = last.saturating_add(1).max(now.as_micros() as u64);
    Ok(Assignment { machine, serial: *last, key: Secret(secrets::hex(&secrets::random_bytes()?)) })
}
