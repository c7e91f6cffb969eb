//! Starts the other cores of a daemon, gives each its CPUs, and ends them together with the first.

use super::cpus::{own_cpus, pin, share_of, unpin, unpinned};
use super::disk::SharedDisk;
use super::exchange::Inboxes;
use super::{CoreId, local, set_local};
use crate::error::{Errno, Error};
use crate::executor::{Config, Core, open_files_max, run, spawn_named};
use crate::sync::{Notify, doorbell};
use crate::{buf, memory, signal};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

/// Most cores that a daemon may have.
pub const CORES_MAX: usize = 256;
/// Open files that a core takes: its ring, and the descriptor that wakes it.
pub(crate) const FILES_PER_CORE: usize = 2;
/// Open files that the cores must leave. With fewer, the daemon's start would fail later, with an error that does not name them.
const OTHER_FILES_MIN: usize = 32;
/// As large as the stack of a main thread.
const STACK_BYTES: usize = 8 << 20;

/// The threads that the first core has started.
#[derive(Default)]
pub(crate) struct Threads {
    /// What the first core was started with. `None` in the simulator.
    pub(crate) config: RefCell<Option<Config>>,
    running: RefCell<Vec<(CoreId, Inboxes, JoinHandle<()>)>>,
}

/// Notified when the core has to end.
#[derive(Default)]
struct Stop(Notify);

/// Number of CPUs that the process can use, considering its affinity and the quota of its control group.
pub fn available() -> usize {
    unpinned(std::thread::available_parallelism).map_or(1, usize::from).min(CORES_MAX)
}

/// Gives the daemon `count` cores in all. The caller's core is the first. The others run only what they are sent, and end when the
/// first does. If one of them panics, so does the first.
///
/// Each core gets its own share of the process's CPUs. So with as many cores as CPUs, each is pinned to one.
///
/// From now on, the daemon gives free memory back to the kernel whenever it is idle, also if it has only one core.
pub async fn start(count: usize) -> Result<(), Error> {
    assert!((1..=CORES_MAX).contains(&count), "a daemon cannot have {count} cores");
    if count > 1 {
        start_others(count).await?;
    }
    if Core::current().threads.config.borrow().is_some() {
        memory::give_back_when_idle();
    }
    Ok(())
}

async fn start_others(count: usize) -> Result<(), Error> {
    let (first, inboxes) = (Core::current(), Inboxes::new(count));
    first.exchange.join(CoreId::FIRST, inboxes.clone());
    let disk = SharedDisk::new(count, first.with_model(Clone::clone));
    first.share_disk(|scheduler| disk.first_seat(scheduler));
    drop(spawn_named("messages", async { Core::current().exchange.receive().await }));
    let others = (1..count as u16).map(CoreId);
    let Some(config) = first.threads.config.borrow().clone() else {
        others.for_each(|id| first.start_simulated(Box::pin(serve(id, inboxes.clone(), disk.clone()))));
        return Ok(());
    };
    let limit = open_files_max();
    let too_few_files = Error::OpenFiles { cores: count, limit };
    if count * FILES_PER_CORE + OTHER_FILES_MIN > limit {
        return Err(too_few_files);
    }
    let (cpus, (report, mut reports)) = (own_cpus(), doorbell(count));
    let budget = buf::share(count);
    for id in others {
        let config = Config { seed: config.seed.map(|seed| seed.wrapping_add(id.0.into())), ..config.clone() };
        let (its_inboxes, report, share) = (inboxes.clone(), report.clone(), share_of(&cpus, id, count).to_vec());
        let (disk, budget) = (disk.clone(), budget.clone());
        let builder = Builder::new().name(format!("core-{id}")).stack_size(STACK_BYTES);
        let main = move || {
            buf::join(budget);
            run_thread(id, config, &share, its_inboxes, disk, report)
        };
        let thread = signal::blocked(|| builder.spawn(main));
        let thread = thread.map_err(|error| Error::Thread { core: id.index(), errno: Errno::from(error) })?;
        first.threads.running.borrow_mut().push((id, inboxes.clone(), thread));
    }
    pin(share_of(&cpus, CoreId::FIRST, count));
    for _ in 1..count {
        match reports.recv().await {
            // The process may have inherited more open files than the check above allows for.
            Some(Err(Error::Ring { errno: Errno(libc::EMFILE), .. })) => return Err(too_few_files),
            Some(Err(error)) => return Err(error),
            Some(Ok(())) | None => {}
        }
    }
    Ok(())
}

fn run_thread(
    id: CoreId,
    config: Config,
    cpus: &[usize],
    inboxes: Inboxes,
    disk: Arc<SharedDisk>,
    report: doorbell::Sender<Result<(), Error>>,
) {
    let mut alarm = Alarm { id, inboxes: inboxes.clone(), error: None };
    let mut has_started = false;
    let result = run(config, || {
        has_started = true;
        pin(cpus);
        let _ = report.try_send(Ok(()));
        serve(id, inboxes, disk)
    });
    match result {
        Err(error) if has_started => alarm.error = Some(error),
        Err(error) => drop(report.try_send(Err(error))),
        Ok(()) => {}
    }
}

/// The main future of every core but the first.
async fn serve(id: CoreId, inboxes: Inboxes, disk: Arc<SharedDisk>) {
    let (core, stop) = (Core::current(), Rc::new(Stop::default()));
    core.exchange.join(id, inboxes);
    core.share_disk(|scheduler| disk.seat(id, scheduler));
    set_local(stop.clone());
    drop(spawn_named("messages", async { Core::current().exchange.receive().await }));
    stop.0.notified().await;
}

/// Ends the daemon if a core fails. The other cores would wait for its replies for ever.
struct Alarm {
    id: CoreId,
    inboxes: Inboxes,
    error: Option<Error>,
}

impl Drop for Alarm {
    fn drop(&mut self) {
        let why = self.error.take().map(|error| error.to_string()).or(std::thread::panicking().then(|| "it panicked".into()));
        if let (id, Some(why)) = (self.id, why) {
            self.inboxes.interrupt(CoreId::FIRST, move || panic!("core {id} has ended: {why}"));
        }
    }
}

impl Threads {
    /// CPU time that the calling core's thread has used. Zero in the simulator, whose runs must be repeatable.
    pub(crate) fn cpu_time(&self) -> Duration {
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        if self.config.borrow().is_some() {
            // SAFETY: the call writes a timespec that lives through it.
            unsafe { libc::clock_gettime(libc::CLOCK_THREAD_CPUTIME_ID, &mut time) };
        }
        Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    }

    /// Ends the threads, and waits until their rings are gone. The calling thread gets its CPUs back. Returns a core that has
    /// panicked, if there is one.
    pub(crate) fn stop(&self) -> Option<CoreId> {
        if self.config.borrow().is_some() {
            unpin();
        }
        let running = self.running.take();
        for (id, inboxes, _) in &running {
            inboxes.interrupt(*id, || local::<Stop>().iter().for_each(|stop| stop.0.notify_one()));
        }
        let panicked: Vec<_> = running.into_iter().filter_map(|(id, _, thread)| thread.join().is_err().then_some(id)).collect();
        panicked.first().copied()
    }
}
