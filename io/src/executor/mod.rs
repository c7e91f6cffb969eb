//! A core: tasks that run in turns on one thread, and the operations that they wait for.
//!
//! A turn runs the ready tasks, and then for a few rounds the tasks that these made ready. It hands the submitted operations to
//! the driver: file operations a few at a time, the others all at once. It blocks only if no task is ready. Finally it reaps
//! completions and fires timers.

mod core;
mod join;
mod operation;
mod remote;
pub(crate) mod room;
mod slab;
mod stepped;
mod task;
mod timers;

use std::future::Future;
use std::panic::Location;
use std::sync::Arc;

pub(crate) use self::core::Core;
pub use join::{Aborted, JoinHandle};
pub(crate) use operation::{Operation, Outcome, Payload};
pub(crate) use stepped::Stepped;
pub(crate) use timers::TimerKey;

use crate::driver::Driver;
use crate::driver::ring::Ring;
use crate::error::Error;
use crate::fs::DataDir;
use crate::metrics::{Stall, TaskName};
use crate::sched::DeviceModel;

/// Settings of a core.
#[derive(Debug, Clone)]
pub struct Config {
    /// Submission queue entries (8 to 16384), rounded up to a power of two. The completion queue has four times as many. Half of
    /// that is the limit for operations in flight; further ones wait in the core.
    pub sq_entries: u32,
    /// Seed of [`random`]; `None` gets one from the kernel.
    pub seed: Option<u64>,
    /// The directory that this process has locked.
    pub data_dir: Option<Arc<DataDir>>,
    /// The performance of the disk, for the scheduler.
    pub model: DeviceModel,
    /// Called for tasks that held the core for longer than [`STALL`](crate::metrics::STALL): once a minute with all of them since
    /// the last time, and at once for a task that did so for much longer.
    pub on_stall: Option<fn(&Stall)>,
}

impl Default for Config {
    fn default() -> Self {
        Self { sq_entries: 512, seed: None, data_dir: None, model: DeviceModel::default(), on_stall: None }
    }
}

/// Turns the calling thread into a core, and runs the future that `main` returns until it is done.
///
/// Tasks that are still running then are dropped. Operations in flight are cancelled, and `run` waits for their end. So when
/// `run` returns, or unwinds from a panic in a task, the kernel uses no memory of this core any more. SIGXFSZ is ignored from
/// then on, and the limit for open files is raised to the hard limit (RLIMIT_NOFILE).
pub fn run<F: Future>(config: Config, main: impl FnOnce() -> F) -> Result<F::Output, Error> {
    // A file that would exceed RLIMIT_FSIZE then makes one write fail (EFBIG), like a full disk, and does not end the process.
    // SAFETY: no handler is installed.
    unsafe { libc::signal(libc::SIGXFSZ, libc::SIG_IGN) };
    raise_open_files();
    let mut ring = Ring::new(config.sq_entries, config.seed)?;
    if let Some(dir) = &config.data_dir {
        ring.work_in(dir.clone())?;
    }
    crate::buf::prepare();
    let core = Core::enter(Box::new(ring), config.model.clone(), config.on_stall)?;
    *core.core().threads.config.borrow_mut() = Some(config);
    core.run(main)
}

/// Raises the limit for open files. Shells and systemd start processes with 1,024, for the sake of programs that use select(2).
fn raise_open_files() {
    let mut limit = open_files();
    if limit.rlim_cur < limit.rlim_max {
        limit.rlim_cur = limit.rlim_max;
        // Raising it up to the hard limit is always allowed. If it fails anyway, opens wait for free descriptors.
        // SAFETY: the call reads a struct rlimit that lives through it.
        unsafe { libc::setrlimit(libc::RLIMIT_NOFILE, &limit) };
    }
}

fn open_files() -> libc::rlimit {
    let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: the call writes a struct rlimit that lives through it.
    unsafe { libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit) };
    limit
}

/// Number of files and sockets that the process may have open at the same time.
pub fn open_files_max() -> usize {
    open_files().rlim_cur as usize
}

/// Like [`run`], but on any driver and with the built-in device model.
pub fn run_on<F: Future>(driver: Box<dyn Driver>, main: impl FnOnce() -> F) -> Result<F::Output, Error> {
    run_with(driver, DeviceModel::default(), main)
}

/// Like [`run`], but on any driver, with `model` for its disk.
pub fn run_with<F: Future>(driver: Box<dyn Driver>, model: DeviceModel, main: impl FnOnce() -> F) -> Result<F::Output, Error> {
    Core::enter(driver, model, None)?.run(main)
}

/// Starts a task on this core. It runs even if nobody awaits the handle.
#[track_caller]
pub fn spawn<F: Future + 'static>(future: F) -> JoinHandle<F::Output> {
    join::spawn(&Core::current(), TaskName::Spawned(Location::caller()), future)
}

/// Like [`spawn`], but metrics and logs show this name instead of the place of the call.
pub fn spawn_named<F: Future + 'static>(name: &'static str, future: F) -> JoinHandle<F::Output> {
    join::spawn(&Core::current(), TaskName::Named(name), future)
}

/// Lets the other ready tasks run first, and the completions that have arrived.
pub async fn yield_now() {
    let mut yielded = false;
    std::future::poll_fn(|cx| {
        if std::mem::replace(&mut yielded, true) {
            return std::task::Poll::Ready(());
        }
        Core::current().wake_later(cx.waker().clone());
        std::task::Poll::Pending
    })
    .await
}

/// A random number from the core's generator. It is good enough for jitter, sampling, and ids that need not resist an adversary,
/// but not for secrets.
pub fn random() -> u64 {
    Core::current().random()
}

#[cfg(test)]
mod tests;
