//! Clients on several rings at once, because one ring cannot keep many cores busy.

use super::usage::{Snapshot, Usage};
use crate::load::{Client, Measured, Pace, drive, on_ring};
use anyhow::{Context, anyhow};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::Duration;

/// A kind of clients. Each is created on the ring that drives it.
pub trait Crowd: Sync {
    type Client: Client + 'static;

    fn connect(&self, number: usize) -> impl Future<Output = anyhow::Result<Self::Client>>;

    /// Takes a client back after the measurement.
    fn leave(&self, _number: usize, _client: Self::Client) -> impl Future<Output = anyhow::Result<()>> {
        async { Ok(()) }
    }
}

/// The clients of one thread.
pub struct Ring<'a, C> {
    pub crowd: &'a C,
    pub cpu: Option<usize>,
    pub numbers: Vec<usize>,
    pub pace: Pace,
}

/// Spreads `count` clients in a closed loop over one ring for each of `cpus`.
pub fn spread<'a, C>(crowd: &'a C, count: usize, cpus: &[Option<usize>]) -> Vec<Ring<'a, C>> {
    let numbers = |first| (first..count).step_by(cpus.len()).collect();
    let rings = cpus.iter().take(count).enumerate();
    rings.map(|(first, cpu)| Ring { crowd, cpu: *cpu, numbers: numbers(first), pace: Pace::Closed }).collect()
}

/// Drives all rings for `time`. Returns the results of each, and what daemon `pid` used meanwhile. Connecting and leaving do not
/// count.
pub fn run<C: Crowd>(rings: &[Ring<C>], pid: u32, time: Duration) -> anyhow::Result<(Vec<Measured>, Usage)> {
    std::thread::scope(|scope| {
        let (mut threads, mut gates) = (Vec::new(), Vec::new());
        for ring in rings {
            let ((arrive, arrived), (open, opened)) = (channel(), channel());
            threads.push(scope.spawn(move || on_ring(ring.cpu, move || ring.run(Gate { arrive, opened }, time))));
            gates.push((arrived, open));
        }
        let usage = watch(gates, pid);
        let results: Vec<_> = threads.into_iter().map(|thread| thread.join().map_err(|_| anyhow!("a ring panicked"))?).collect();
        // The error of a ring says more than that of `watch`.
        let measured = results.into_iter().collect::<anyhow::Result<Vec<Measured>>>()?;
        Ok((measured, usage?))
    })
}

/// Takes a snapshot when all rings are ready, and one when all have ended. Dropping the gates lets the rings go on.
fn watch(gates: Vec<(Receiver<()>, Sender<()>)>, pid: u32) -> anyhow::Result<Usage> {
    let wait_for_all = || gates.iter().try_for_each(|(arrived, _)| arrived.recv()).context("a ring has failed");
    wait_for_all()?;
    let before = Snapshot::of(pid)?;
    gates.iter().try_for_each(|(_, open)| open.send(())).context("a ring has failed")?;
    wait_for_all()?;
    before.until_now()
}

/// The place where a ring waits for the others. Nothing else runs on the ring then, so it may block.
struct Gate {
    arrive: Sender<()>,
    opened: Receiver<()>,
}

impl Gate {
    /// Returns `false` if the measurement is over.
    fn pass(&self) -> bool {
        self.arrive.send(()).is_ok() && self.opened.recv().is_ok()
    }
}

impl<C: Crowd> Ring<'_, C> {
    async fn run(&self, gate: Gate, time: Duration) -> anyhow::Result<Measured> {
        let mut clients = Vec::new();
        for number in &self.numbers {
            clients.push(self.crowd.connect(*number).await?);
        }
        if !gate.pass() {
            return Ok(Measured::of(time));
        }
        let (measured, clients) = drive(clients, self.pace, time).await?;
        gate.pass();
        for (number, client) in self.numbers.iter().zip(clients) {
            self.crowd.leave(*number, client).await?;
        }
        Ok(measured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use anyhow::ensure;

    /// Has so many clients. Further ones fail to connect.
    struct Sleepers(usize);
    struct Sleeper;

    impl Crowd for Sleepers {
        type Client = Sleeper;

        async fn connect(&self, number: usize) -> anyhow::Result<Sleeper> {
            ensure!(number < self.0, "no client {number}");
            Ok(Sleeper)
        }
    }

    impl Client for Sleeper {
        async fn operation(&mut self) -> anyhow::Result<()> {
            ironpage_io::time::sleep(Duration::from_millis(1)).await;
            Ok(())
        }
    }

    #[test]
    fn all_rings_run_and_one_that_fails_ends_the_others() {
        let (crowd, pid, time) = (Sleepers(5), std::process::id(), Duration::from_millis(100));
        let rings = spread(&crowd, 5, &[None, None]);
        assert_eq!((&rings[0].numbers[..], &rings[1].numbers[..]), (&[0, 2, 4][..], &[1, 3][..]));
        let (measured, usage) = run(&rings, pid, time).unwrap();
        assert!(measured.len() == 2 && usage.time >= time);
        let failed = run(&spread(&crowd, 6, &[None, None]), pid, Duration::from_secs(3600));
        assert_eq!(failed.err().unwrap().to_string(), "no client 5");
    }
}
