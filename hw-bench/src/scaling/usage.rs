//! The CPU time of each core of a daemon. It comes from the kernel, so it is the same measure for every build.
//!
//! The main thread is core 0, and the other cores are threads named `core-N`. The kernel workers of a core's ring are named
//! `iou-wrk-` and the id of the core's thread.

use crate::cpu;
use crate::machine::file;
use anyhow::ensure;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The times of a daemon's threads since their start.
pub struct Snapshot {
    pid: u32,
    at: Instant,
    threads: BTreeMap<u32, Thread>,
    /// Includes threads that have ended, and living child processes.
    total: Duration,
}

#[derive(Clone, Default)]
struct Thread {
    name: String,
    running: Duration,
    /// Time in which the thread had work, but no CPU.
    queued: Duration,
}

/// What a daemon has used between two snapshots.
#[derive(Clone, PartialEq, Debug)]
pub struct Usage {
    pub time: Duration,
    /// CPU time of each core, with the kernel workers of its ring.
    pub cores: Vec<Duration>,
    /// CPU time of no known core: redo workers, other threads, and kernel workers that have ended.
    pub other: Duration,
    /// The longest time for which the thread of one core had work, with or without a CPU.
    pub with_work: Duration,
}

impl Snapshot {
    pub fn of(pid: u32) -> anyhow::Result<Snapshot> {
        let read = |id: libc::pid_t| {
            let times = file(&format!("/proc/{pid}/task/{id}/schedstat"));
            let mut times = times.split_whitespace().map(|ns| ns.parse().ok().map(Duration::from_nanos));
            let name = file(&format!("/proc/{pid}/task/{id}/comm")).trim().to_string();
            Some((id as u32, Thread { name, running: times.next()??, queued: times.next()?? }))
        };
        let threads: BTreeMap<_, _> = cpu::threads(pid).into_iter().filter_map(read).collect();
        ensure!(
            threads.get(&pid).is_some_and(|main| !main.running.is_zero()),
            "/proc/{pid}/schedstat has no CPU time: the daemon has ended, or the kernel lacks CONFIG_SCHED_INFO"
        );
        Ok(Snapshot { pid, at: Instant::now(), threads, total: cpu::of_family(pid) })
    }

    /// What the daemon has used since this snapshot.
    pub fn until_now(&self) -> anyhow::Result<Usage> {
        Ok(Snapshot::of(self.pid)?.since(self))
    }

    fn since(&self, before: &Snapshot) -> Usage {
        let count = self.threads.keys().filter_map(|id| self.core_of(*id)).max().unwrap_or(0) + 1;
        let (mut cores, mut with_work) = (vec![Duration::ZERO; count], Duration::ZERO);
        for (id, thread) in &self.threads {
            let earlier = before.threads.get(id).cloned().unwrap_or_default();
            let running = thread.running.saturating_sub(earlier.running);
            let owner = thread.name.strip_prefix("iou-wrk-").and_then(|owner| owner.parse().ok());
            let Some(core) = self.core_of(owner.unwrap_or(*id)) else { continue };
            cores[core] += running;
            if owner.is_none() {
                with_work = with_work.max(running + thread.queued.saturating_sub(earlier.queued));
            }
        }
        let other = self.total.saturating_sub(before.total).saturating_sub(cores.iter().sum());
        Usage { time: self.at - before.at, cores, other, with_work }
    }

    fn core_of(&self, thread: u32) -> Option<usize> {
        if thread == self.pid {
            return Some(0);
        }
        self.threads.get(&thread)?.name.strip_prefix("core-")?.parse().ok()
    }
}

impl Usage {
    pub fn total(&self) -> Duration {
        self.cores.iter().sum::<Duration>() + self.other
    }

    /// CPU time of the busiest core. The time of no known core is added to it, so that a daemon never seems to scale better than
    /// it does.
    pub fn busiest(&self) -> Duration {
        self.cores.iter().copied().max().unwrap_or_default() + self.other
    }

    pub fn busiest_core(&self) -> usize {
        (0..self.cores.len()).max_by_key(|core| self.cores[*core]).unwrap_or(0)
    }

    /// The percentage of the time for which the most loaded core had work. Near 100, the daemon is the bottleneck.
    pub fn saturation_percent(&self) -> f64 {
        (100.0 * self.with_work.as_secs_f64() / self.time.as_secs_f64().max(1e-9)).min(100.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(count: u64) -> Duration {
        Duration::from_millis(count)
    }

    fn snapshot(at: Instant, total: u64, threads: &[(u32, &str, u64, u64)]) -> Snapshot {
        let threads = threads.iter().map(|(id, name, running, queued)| {
            (*id, Thread { name: (*name).into(), running: ms(*running), queued: ms(*queued) })
        });
        Snapshot { pid: 10, at, threads: threads.collect(), total: ms(total) }
    }

    #[test]
    fn kernel_workers_count_for_their_core_and_no_time_is_lost() {
        let begun = Instant::now();
        let before = snapshot(begun, 35, &[(10, "pageserver", 20, 0), (11, "core-1", 10, 5), (12, "iou-wrk-10", 5, 0)]);
        // Worker 12 has ended after another 7 ms, worker 13 is new, and thread 14 is no core.
        let threads = [(10, "pageserver", 50, 0), (11, "core-1", 50, 45), (13, "iou-wrk-11", 9, 90), (14, "tokio", 3, 0)];
        let usage = snapshot(begun + ms(100), 124, &threads).since(&before);
        assert_eq!(usage, Usage { time: ms(100), cores: vec![ms(30), ms(49)], other: ms(10), with_work: ms(80) });
        assert_eq!((usage.total(), usage.busiest(), usage.busiest_core()), (ms(89), ms(59), 1));
        assert_eq!(usage.saturation_percent().round(), 80.0);
    }

    #[test]
    fn the_work_of_a_real_thread_goes_to_its_core() {
        let before = Snapshot::of(std::process::id()).unwrap();
        let work = move || {
            while cpu::of_thread() < ms(30) {}
            before.until_now().unwrap()
        };
        let usage = std::thread::Builder::new().name("core-77".into()).spawn(work).unwrap().join().unwrap();
        assert!(usage.cores[77] >= ms(30) && usage.cores[76].is_zero(), "{usage:?}");
    }
}
