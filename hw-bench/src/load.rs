//! Generates load on Ironpage's own ring. Many clients run as tasks of one thread, in a closed loop or at a fixed rate.

use crate::histogram::{Histogram, Quantiles};
use crate::report::{Better, Cell, Line};
use crate::{cpu, interrupt, progress};
use anyhow::{Context, bail};
use ironpage_io::sched::DeviceModel;
use ironpage_io::time::{self, Instant};
use std::cell::RefCell;
use std::future::Future;
use std::rc::Rc;
use std::time::Duration;

/// How long the last operations of a run may take. After that, the run fails.
const PATIENCE: Duration = Duration::from_secs(30);
/// Interval for checking whether the user has interrupted the measurement.
const LOOK_EVERY: Duration = Duration::from_millis(100);
/// Most slices of time that a run is divided into.
const SLICES_MAX: u32 = 60;
/// Operations between two reports of progress.
const COUNT_EVERY: u64 = 64;

/// A client that sends a request and waits for the answer.
pub trait Client {
    /// Runs one operation from start to end.
    fn operation(&mut self) -> impl Future<Output = anyhow::Result<()>>;

    /// Whether the client has nothing more to do, so that its run ends early.
    fn is_done(&self) -> bool {
        false
    }
}

#[derive(Clone, Copy, PartialEq, Debug)]
pub enum Pace {
    /// Each client sends the next request when it has its answer.
    Closed,
    /// All clients together start this many operations per second. Each starts at its due time, even if earlier ones have not
    /// ended.
    PerSecond(f64),
}

/// The results of a run.
#[derive(Clone)]
pub struct Measured {
    /// At a fixed rate, latencies count from the time at which an operation was due, and not from its start. That is how long a
    /// user would have to wait.
    pub latencies: Histogram,
    pub time: Duration,
    /// CPU time of this process, including the ring's kernel workers.
    pub cpu: Duration,
    /// Number of operations that ended in each slice of time.
    slices: Vec<u64>,
    slice: Duration,
}

struct Run {
    pace: Pace,
    clients: usize,
    begun: Instant,
    end: Instant,
    measured: RefCell<Measured>,
}

/// Runs `main` on a new ring in its own thread, and on the given CPU if there is one.
pub fn on_ring<T: Send, F: Future<Output = anyhow::Result<T>>>(
    cpu: Option<usize>,
    main: impl FnOnce() -> F + Send,
) -> anyhow::Result<T> {
    // This measures the device, so the scheduler must not hold back any operations.
    let mut model = DeviceModel::default();
    model.caps.page_reads_in_flight = 4096;
    on_ring_of(model, cpu, main)
}

/// Like [`on_ring`], but the scheduler uses `model`.
pub fn on_ring_of<T: Send, F: Future<Output = anyhow::Result<T>>>(
    model: DeviceModel,
    cpu: Option<usize>,
    main: impl FnOnce() -> F + Send,
) -> anyhow::Result<T> {
    std::thread::scope(|scope| {
        let ring = scope.spawn(move || {
            if let Some(cpu) = cpu {
                cpu::pin(0, cpu);
            }
            // Set timers to be accurate to a microsecond; the default is 50.
            let _ = rustix::thread::set_current_timer_slack(std::num::NonZeroU64::new(1));
            let config = ironpage_io::Config { sq_entries: 1024, model, ..Default::default() };
            ironpage_io::run(config, main)?
        });
        ring.join().map_err(|_| anyhow::anyhow!("the load's thread panicked"))?
    })
}

/// Lets the clients work for `time`, and returns them. If one of them fails, this fails.
pub async fn drive<C: Client + 'static>(clients: Vec<C>, pace: Pace, time: Duration) -> anyhow::Result<(Measured, Vec<C>)> {
    let begun = time::now();
    let cpu = cpu::of_this_process();
    let measured = RefCell::new(Measured::of(time));
    let run = Rc::new(Run { pace, clients: clients.len(), begun, end: begun + time, measured });
    let tasks: Vec<_> = clients
        .into_iter()
        .enumerate()
        .map(|(number, client)| ironpage_io::spawn(run_client(Rc::clone(&run), number, client)))
        .collect();
    let mut back = Vec::new();
    for mut task in tasks {
        let client = loop {
            match time::timeout(LOOK_EVERY, &mut task).await {
                Ok(done) => break done.context("a client was aborted")??,
                Err(_) => interrupt::check()?,
            }
            if time::now() > run.end + PATIENCE {
                bail!("no answer for {} s", PATIENCE.as_secs());
            }
        };
        back.push(client);
    }
    let mut measured = run.measured.borrow().clone();
    measured.time = begun.elapsed();
    measured.cpu = cpu::of_this_process() - cpu;
    Ok((measured, back))
}

async fn run_client<C: Client>(run: Rc<Run>, number: usize, mut client: C) -> anyhow::Result<C> {
    let mut uncounted = 0;
    for turn in 0u64.. {
        // One look at the clock decides. With two, a closed loop could find that its run has ended between them.
        let now = time::now();
        let due = match run.pace {
            Pace::Closed => now,
            Pace::PerSecond(rate) => {
                let nth = turn as f64 * run.clients as f64 + number as f64;
                run.begun + Duration::from_secs_f64(nth / rate.max(1e-6))
            }
        };
        if due >= run.end || client.is_done() {
            break;
        }
        interrupt::check()?;
        if now >= run.end {
            // The operation was due but never started in time, so it has waited for at least this long.
            run.measured.borrow_mut().latencies.record(run.end - due);
            continue;
        }
        if time::now() < due {
            time::sleep_until(due).await;
        }
        client.operation().await?;
        let now = time::now();
        run.measured.borrow_mut().note(now - due, now - run.begun);
        uncounted += 1;
        if uncounted == COUNT_EVERY {
            progress::count(std::mem::take(&mut uncounted));
        }
    }
    progress::count(uncounted);
    Ok(client)
}

impl Measured {
    /// Empty results for a run that will take `time`.
    pub fn of(time: Duration) -> Measured {
        let slice = (time / SLICES_MAX).max(Duration::from_millis(20));
        Measured { latencies: Histogram::default(), time, cpu: Duration::ZERO, slices: Vec::new(), slice }
    }

    /// Records an operation that ended at `at` after the start of the run.
    pub fn note(&mut self, latency: Duration, at: Duration) {
        self.latencies.record(latency);
        let slice = (at.as_nanos() / self.slice.as_nanos().max(1)) as usize;
        if slice >= self.slices.len() {
            self.slices.resize(slice + 1, 0);
        }
        if let Some(count) = self.slices.get_mut(slice) {
            *count += 1;
        }
    }

    /// Adds the results of another client from the same run.
    pub fn absorb(&mut self, other: &Measured) {
        self.latencies.merge(&other.latencies);
        if self.slices.len() < other.slices.len() {
            self.slices.resize(other.slices.len(), 0);
        }
        self.slices.iter_mut().zip(&other.slices).for_each(|(ours, theirs)| *ours += theirs);
    }

    /// Number of finished operations.
    pub fn operations(&self) -> u64 {
        self.slices.iter().sum()
    }

    pub fn per_second(&self) -> f64 {
        self.operations() as f64 / self.time.as_secs_f64().max(1e-9)
    }

    pub fn quantiles(&self) -> Quantiles {
        self.latencies.quantiles()
    }

    /// CPU time of this process per operation, in microseconds.
    pub fn cpu_us(&self) -> f64 {
        self.cpu.as_secs_f64() * 1e6 / (self.operations() as f64).max(1.0)
    }

    /// Rate over time, in seconds. Leaves out the last slice, which may be incomplete.
    pub fn over_time(&self, name: &str) -> Line {
        let seconds = self.slice.as_secs_f64();
        let whole = self.slices.len().saturating_sub(1).max(1);
        let points = self.slices.iter().take(whole).enumerate();
        let points = points.map(|(at, count)| ((at as f64 + 0.5) * seconds, *count as f64 / seconds));
        Line { name: name.into(), points: points.collect() }
    }

    /// The latencies of all repetitions in one distribution.
    pub fn merged(all: &[Measured]) -> Histogram {
        let mut histogram = Histogram::default();
        all.iter().for_each(|one| histogram.merge(&one.latencies));
        histogram
    }
}

/// The columns for `cells`.
pub const COLUMNS: [(&str, Better); 6] = [
    ("/s", Better::Higher),
    ("p50 µs", Better::Lower),
    ("p99 µs", Better::Lower),
    ("p99.9 µs", Better::Lower),
    ("max µs", Better::Neither),
    ("CPU µs", Better::Lower),
];

/// One value per repetition in each cell: the rate, latencies, and CPU time of this process per operation.
pub fn cells(repetitions: &[Measured]) -> Vec<Cell> {
    let all = |figure: fn(&Measured) -> f64| Cell::all(repetitions.iter().map(figure));
    vec![
        all(Measured::per_second),
        all(|one| one.quantiles().p50),
        all(|one| one.quantiles().p99),
        all(|one| one.quantiles().p999),
        all(|one| one.quantiles().max),
        all(Measured::cpu_us),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_io::driver::simulator::{Disk, Faults, Simulator};

    /// Runs clients in simulated time.
    fn simulated(clients: Vec<Slow>, pace: Pace, time: Duration) -> Measured {
        let simulator = Simulator::new(1, Disk::new(), Faults::default());
        let run = ironpage_io::run_on(Box::new(simulator), || drive(clients, pace, time));
        run.unwrap().unwrap().0
    }

    /// A client whose operations take 1 ms. The first one can take longer.
    struct Slow(Option<Duration>);

    impl Client for Slow {
        async fn operation(&mut self) -> anyhow::Result<()> {
            time::sleep(self.0.take().unwrap_or(Duration::from_millis(1))).await;
            Ok(())
        }
    }

    struct Failing;

    impl Client for Failing {
        async fn operation(&mut self) -> anyhow::Result<()> {
            bail!("broken")
        }
    }

    #[test]
    fn a_stall_adds_latency_to_every_operation_that_was_due() {
        let stalled = || vec![Slow(Some(Duration::from_millis(400)))];
        // In a closed loop, only one of many samples is slow, so the stall hardly shows.
        let closed = simulated(stalled(), Pace::Closed, Duration::from_secs(1));
        assert!(closed.operations() > 500 && closed.quantiles().p99 < 1_100.0, "{:?}", closed.quantiles());
        // At 100 operations per second, 40 were due during the stall. On average they waited 200 ms.
        let open = simulated(stalled(), Pace::PerSecond(100.0), Duration::from_secs(1));
        assert_eq!((open.latencies.count(), open.operations()), (100, 100));
        let late = (0..100).filter(|nth| open.latencies.quantile((f64::from(*nth) + 0.5) / 100.0) > 5_000_000).count();
        assert!((40..=46).contains(&late), "{late} were late: {:?}", open.quantiles());
    }

    #[test]
    fn unfinished_operations_count_as_late() {
        let measured = simulated(vec![Slow(None)], Pace::PerSecond(10_000.0), Duration::from_millis(100));
        assert_eq!(measured.latencies.count(), 1000);
        assert!((90..=101).contains(&measured.operations()), "{}", measured.operations());
        // Half of the operations were due in the second half of the time, and most of them never started.
        assert!(measured.quantiles().p50 > 40_000.0, "{:?}", measured.quantiles());
    }

    #[test]
    fn a_closed_loop_records_no_operation_that_never_started() {
        /// Holds its thread between the decision to start and the operation, until the run is over.
        struct Preempted;

        impl Client for Preempted {
            async fn operation(&mut self) -> anyhow::Result<()> {
                Ok(())
            }

            fn is_done(&self) -> bool {
                std::thread::sleep(Duration::from_millis(100));
                false
            }
        }

        let run = || async { Ok(drive(vec![Preempted], Pace::Closed, Duration::from_millis(50)).await?.0) };
        let measured = on_ring(None, run).unwrap();
        assert_eq!(measured.latencies.count(), measured.operations());
    }

    #[test]
    fn clients_work_side_by_side_and_rates_are_over_time() {
        let clients = (0..10).map(|_| Slow(None)).collect();
        let measured = simulated(clients, Pace::Closed, Duration::from_secs(1));
        assert!((9_000.0..=10_100.0).contains(&measured.per_second()), "{}", measured.per_second());
        let line = measured.over_time("all");
        assert!(line.points.len() > 30 && line.points.iter().all(|point| (8_000.0..=11_000.0).contains(&point.1)), "{line:?}");
    }

    #[test]
    fn an_error_of_one_client_ends_the_run() {
        let run = on_ring(None, || async { Ok(drive(vec![Failing, Failing], Pace::Closed, Duration::from_secs(60)).await?.0) });
        assert_eq!(run.err().map(|error| error.to_string()).as_deref(), Some("broken"));
    }
}
