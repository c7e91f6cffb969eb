//! One endpoint, as the threads that answer requests see it. They say what they want and wait; only its worker starts and stops it.

use crate::cgroups::Cgroup;
use crate::mutex::lock;
use crate::provisioner::Provisioner;
use crate::record::{Record, Records};
use crate::scaling::Share;
use crate::sql::{Lender, Session};
use crate::{quota, roles, socket};
use ironpage_agent_wire::{Code, Counts, Definition, Gate, PoolState, Refusal, Report, State};
use ironpage_endpoint::log::{self, Level};
use ironpage_endpoint::process::Process;
use ironpage_endpoint::{Specification, lease};
use ironpage_storage_api::catalog::{Catalog, Role};
use rustix::process::{Pid, WaitOptions, waitpid};
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// The worker's stop takes less than this.
const SUSPEND_PATIENCE: Duration = Duration::from_secs(150);
/// The proxy describes each pool more often than this, unless it has ended.
const POOL_STATE_TIME: Duration = Duration::from_secs(15);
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
    /// Whether an operation has woken it behind its held gate, and no client has connected since.
    pub is_unvisited: bool,
    /// The proxy's last description of the pool, and when it came.
    pub pool: Option<(PoolState, Instant)>,
    /// The requests that wait for it to run.
    pub waiting: u32,
    pub must_suspend: bool,
    /// The number of workers that have ended.
    pub ends: u64,
    pub ended_at: Option<Instant>,
    /// Whether the last failure may pass by itself.
    pub may_pass: bool,
    pub is_removed: bool,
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
            pool: None,
            waiting: 0,
            must_suspend: false,
            ends: 0,
            ended_at: None,
            may_pass: false,
            is_removed: false,
        };
        let (changed, session) = Default::default();
        Arc::new(Endpoint { context, life: Mutex::new(life), changed, session })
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
        let mut life = self.life();
        let mut record = life.record.clone();
        change(&mut record);
        if record != life.record && !life.is_removed {
            self.context.records.write(&record)?;
            life.record = record;
        }
        Ok(())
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
        let has_new_ownership = old.ownership != new.ownership;
        self.save(|record| record.definition = new).map_err(refusal)?;
        if has_new_ownership {
            self.context.provisioner.write_allowed_extensions(&self.record()).map_err(refusal)?;
        }
        self.change(Life::suspend_if_outdated);
        Ok(())
    }

    pub fn report(&self) -> Report {
        let life = self.life();
        let used_at =
            life.last_used.and_then(|at| (SystemTime::now() - at.elapsed()).duration_since(SystemTime::UNIX_EPOCH).ok());
        Report {
            definition: life.record.definition.clone(),
            state: life.state,
            message: life.message.clone(),
            warnings: [
                quota::warnings(&life.record.definition),
                life.warnings.clone(),
                Vec::from_iter(life.stop_warning.clone()),
            ]
            .concat(),
            millicpus: life.share.map(|share| share.millicpus),
            memory_mib: life.share.map(|share| share.memory_mib),
            last_used_at_us: used_at.and_then(|time| time.as_micros().try_into().ok()),
            pool: life.pool.as_ref().filter(|(_, at)| at.elapsed() < POOL_STATE_TIME).map(|(pool, _)| pool.clone()),
        }
    }

    /// Returns when the processes that ran at the call are gone.
    pub fn suspend(&self) -> Answer<()> {
        // A restore holds the gate. Its endpoint starts again afterwards, because scheduled jobs must not wait for a client.
        self.save(|record| record.stays_awake &= record.definition.gate == Gate::Held).map_err(refusal)?;
        let (ends, had_worker) = self.change(|life| {
            life.must_suspend = life.has_worker();
            (life.ends, life.has_worker())
        });
        let life = self.wait_while(self.life(), SUSPEND_PATIENCE, |life| had_worker && life.ends == ends);
        match had_worker && life.ends == ends {
            true => Err(Refusal::new(Code::Unavailable, format!("endpoint {} does not stop", life.record.id()))),
            false => Ok(()),
        }
    }

    /// The record goes last, so that an interrupted removal can be repeated.
    pub fn remove(&self) -> Answer<()> {
        self.change(|life| life.is_removed = true);
        self.suspend()?;
        let (record, specification) = (self.record(), self.specification()?);
        specification.at.map_or(Ok(()), |_| lease::release(&specification)).map_err(refusal)?;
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
        self.ask_if_running(|session| roles::find(session, name)).map_or_else(stored, Ok)
    }

    pub fn catalog(&self) -> Answer<Catalog> {
        self.ask_if_running(roles::catalog).map_or_else(|| self.stored_catalog(), Ok)
    }

    fn ask_if_running<T>(&self, work: impl Fn(&mut Session) -> io::Result<T>) -> Option<T> {
        let is_running = self.life().state == State::Running;
        is_running.then(|| self.in_session(work).ok())?
    }

    /// The catalog in the branch's pages, after all acknowledged commits.
    fn stored_catalog(&self) -> Answer<Catalog> {
        let specification = self.specification()?;
        let (api, tenant) = (specification.api_with_patience(PAGESERVER_PATIENCE), &specification.tenant);
        let present = || api.catalog(tenant, &specification.branch, None);
        specification.at.map_or_else(present, |point| lease::catalog(&api, tenant, &specification.name, point)).map_err(refusal)
    }
}
