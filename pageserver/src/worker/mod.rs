//! The client of the redo worker. It sends pages and WAL records to a stock Postgres in a sandbox, and gets pages back.
//!
//! Each core has at most one worker process for each version of Postgres. It is started when there is a request, and ended when there was none for a while.
//! Requests are sent without waiting for earlier answers. Each request is for one page, so a record that kills the worker only
//! makes the request for its own page fail.

mod error;
mod pinned;
mod programs;
pub mod protocol;
mod session;

pub use error::WorkerError;
pub use pinned::{Program, pin};
pub use programs::{Places, Programs};
pub use protocol::{HintBits, PageTag, RedoRecord};

use ironpage_io::cores;
use ironpage_io::sync::{Notify, OneSender, oneshot};
use ironpage_layout::Major;
use ironpage_layout::rel::PAGE_SIZE;
use std::cell::{Cell, RefCell};
use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Duration;

/// A page's bytes.
pub type Page = Box<[u8; PAGE_SIZE]>;

/// Maximum number of requests that were sent to the worker and are not answered yet. This is enough to keep its pipe busy.
const IN_FLIGHT_MAX: usize = 64;

/// Limits of a worker.
#[derive(Clone, Debug)]
pub struct WorkerConfig {
    pub programs: Programs,
    /// How long an answer may take after the one before it. After that, the process is killed.
    pub timeout: Duration,
    /// A process that had no requests for this long is ended.
    pub idle_max: Duration,
}

impl WorkerConfig {
    /// A worker with one program, of that version.
    pub fn new(major: Major, program: Program) -> WorkerConfig {
        WorkerConfig::of(Programs::only(major, program))
    }

    pub fn of(programs: Programs) -> WorkerConfig {
        WorkerConfig { programs, timeout: Duration::from_secs(10), idle_max: Duration::from_secs(60) }
    }
}

/// What a worker has done since the start.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct WorkerCounters {
    pub batches: u64,
    pub records: u64,
    pub failures: u64,
    /// Processes started, the first included.
    pub starts: u64,
}

/// A handle to the core's redo worker, for clusters of one version and kind (see [`HintBits`]). Clones refer to the same worker.
/// The process is started at the first request.
#[derive(Clone)]
pub struct Worker {
    hint_bits: HintBits,
    shared: Rc<Shared>,
    /// One for each version, including `shared`.
    all: Rc<[Rc<Shared>; Major::ALL.len()]>,
}

struct Shared {
    major: Major,
    config: WorkerConfig,
    queue: RefCell<VecDeque<Job>>,
    /// Notified when a request was queued, or when the worker has to stop.
    queued: Notify,
    running: Cell<bool>,
    /// Whether there is a process.
    process: Cell<bool>,
    /// Whether a process has ever answered. Then the program works, and if a process dies, its input is the cause.
    proven: Cell<bool>,
    stopping: Cell<bool>,
    counters: Cell<WorkerCounters>,
}

impl Shared {
    fn count(&self, change: impl FnOnce(&mut WorkerCounters)) {
        let mut counters = self.counters.get();
        change(&mut counters);
        self.counters.set(counters);
    }
}

impl Job {
    /// Sends the result, unless the caller was dropped meanwhile.
    fn finish(self, result: Result<Page, WorkerError>) {
        let _ = self.answer.send(result);
    }
}

/// A request, and the channel for its answer.
struct Job {
    request: Request,
    answer: OneSender<Result<Page, WorkerError>>,
    /// Whether a worker died while this was its oldest request. If another one dies too, this request is the cause.
    suspect: bool,
}

enum Request {
    Redo { page: PageTag, hint_bits: HintBits, base: Option<Page>, records: Rc<[RedoRecord]> },
    Ping,
}

impl Request {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Request::Redo { page, hint_bits, base, records } => {
                protocol::encode_redo(out, *page, *hint_bits, base.as_deref(), records)
            }
            Request::Ping => protocol::encode_ping(out),
        }
    }
}

impl Worker {
    /// Creates a worker for clusters of the first version of `config` that do not log hint bits.
    pub fn new(config: WorkerConfig) -> Worker {
        let all = Rc::new(Major::ALL.map(|major| {
            Rc::new(Shared {
                major,
                config: config.clone(),
                queue: RefCell::default(),
                queued: Notify::new(),
                running: Cell::new(false),
                process: Cell::new(false),
                proven: Cell::new(false),
                stopping: Cell::new(false),
                counters: Cell::default(),
            })
        }));
        Worker { hint_bits: HintBits::Unlogged, shared: all[config.programs.first as usize].clone(), all }
    }

    /// The same worker, for pages of a cluster of the other kind.
    pub fn for_hint_bits(&self, hint_bits: HintBits) -> Worker {
        Worker { hint_bits, ..self.clone() }
    }

    /// This core's worker for another version.
    pub fn for_major(&self, major: Major) -> Worker {
        Worker { shared: self.all[major as usize].clone(), ..self.clone() }
    }

    pub fn major(&self) -> Major {
        self.shared.major
    }

    /// A function that returns the worker of the core that calls it, with the settings of this one.
    pub fn for_another_core(&self) -> impl FnOnce() -> Worker + Send + use<> {
        let (config, hint_bits, major) = (self.shared.config.clone(), self.hint_bits, self.major());
        move || {
            let worker = cores::local::<Worker>().unwrap_or_else(|| {
                let worker = Rc::new(Worker::new(config));
                cores::set_local(worker.clone());
                worker
            });
            worker.for_major(major).for_hint_bits(hint_bits)
        }
    }

    /// Applies `records`, in order, to `base`, or to a page of zeros.
    ///
    /// Long chains are sent in several requests, each built on the answer to the one before.
    pub async fn redo(&self, page: PageTag, base: Option<Page>, records: Vec<RedoRecord>) -> Result<Page, WorkerError> {
        let mut base = base;
        let mut rest = records.into_iter().peekable();
        while rest.peek().is_some() {
            let mut batch = Vec::new();
            let mut bytes = 0;
            while let Some(record) =
                rest.next_if(|next| batch.is_empty() || bytes + next.request_bytes() <= protocol::MAX_BATCH_BYTES)
            {
                bytes += record.request_bytes();
                batch.push(record);
            }
            if bytes + PAGE_SIZE + 64 > protocol::MAX_REQUEST_BYTES {
                let record = batch.first().map(RedoRecord::to_string).unwrap_or_default();
                return Err(WorkerError::RecordTooLong { page, record, bytes });
            }
            self.shared.count(|counters| {
                counters.batches += 1;
                counters.records += batch.len() as u64;
            });
            let page = self.batch(page, base.take(), batch.into()).await;
            base = Some(page.inspect_err(|_| self.shared.count(|counters| counters.failures += 1))?);
        }
        Ok(base.unwrap_or_else(|| Box::new([0; PAGE_SIZE])))
    }

    async fn batch(&self, page: PageTag, base: Option<Page>, records: Rc<[RedoRecord]>) -> Result<Page, WorkerError> {
        let request = |base, records| Request::Redo { page, hint_bits: self.hint_bits, base, records };
        let answer = self.ask(request(base.clone(), records.clone())).await;
        if records.len() == 1 || !matches!(answer, Err(WorkerError::Died { .. })) {
            return answer;
        }
        // Send the records one by one, so that the error names the record that kills the worker.
        let mut base = base;
        for record in records.iter() {
            base = Some(self.ask(request(base, [record.clone()].into())).await?);
        }
        base.map_or(answer, Ok)
    }

    /// Starts a process if there is none, and waits for its answer. This shows whether the program works.
    pub async fn check(&self) -> Result<(), WorkerError> {
        self.ask(Request::Ping).await.map(drop)
    }

    /// Like [`Worker::check`], unless the program has worked before, or this worker has only a fixed program.
    pub async fn check_installed(&self) -> Result<(), WorkerError> {
        if self.shared.proven.get() || !self.shared.config.programs.are_searched() { Ok(()) } else { self.check().await }
    }

    /// Whether there is a process, which costs some 18 MiB.
    pub fn has_process(&self) -> bool {
        self.shared.process.get()
    }

    /// The sums over all versions.
    pub fn counters(&self) -> WorkerCounters {
        self.all.iter().map(|shared| shared.counters.get()).fold(WorkerCounters::default(), |sum, one| WorkerCounters {
            batches: sum.batches + one.batches,
            records: sum.records + one.records,
            failures: sum.failures + one.failures,
            starts: sum.starts + one.starts,
        })
    }

    /// Ends the processes of all versions. Pending and later requests fail.
    pub fn stop(&self) {
        for shared in self.all.iter() {
            shared.stopping.set(true);
            shared.queued.notify_all();
        }
    }

    async fn ask(&self, request: Request) -> Result<Page, WorkerError> {
        if self.shared.stopping.get() {
            return Err(WorkerError::Stopped);
        }
        let (sender, answer) = oneshot();
        self.shared.queue.borrow_mut().push_back(Job { request, answer: sender, suspect: false });
        self.shared.queued.notify_all();
        if !self.shared.running.replace(true) {
            drop(ironpage_io::spawn(session::run(self.shared.clone())));
        }
        answer.await.unwrap_or(Err(WorkerError::Stopped))
    }
}

#[cfg(test)]
mod tests;
