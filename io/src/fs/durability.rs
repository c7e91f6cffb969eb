//! There are two ways to make a write durable. This module finds out which one suits a disk.
//!
//! A write that is linked to an fdatasync costs a worker thread of the kernel, and the flush only begins when the write has
//! ended.
//!
//! A write to a descriptor with O_DSYNC is a single operation. If the device needs no flush for it, because it has no volatile
//! cache or supports forced unit access, the write ends with the device's interrupt. Otherwise a kernel thread starts the flush,
//! and that thread has to queue for a processor behind all computing tasks. In measurements the two ways were alike until the
//! processors got busy; then O_DSYNC took up to 47 times as long (docs/decisions/0015). So O_DSYNC is only chosen if it is
//! clearly faster: a small lead says nothing about a busy machine.

use std::fmt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::{File, Options, remove_file};
use crate::IoBuf;
use crate::error::IoError;
use crate::executor::Core;
use crate::sched::{Class, DeviceModel};
use crate::time::now;

/// How a stream of durable writes, such as WAL, is flushed.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Durability {
    /// [`File::write_durable_at`] on an ordinary descriptor: a write linked to an fdatasync.
    #[default]
    Linked,
    /// The same on a descriptor that was opened with [`Options::dsync`]: a single write, which is durable when it ends.
    Dsync,
}

/// The way that was chosen for a disk, and the reason.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Choice {
    pub durability: Durability,
    /// Median durations of a small durable write, for both ways.
    pub linked: Duration,
    pub dsync: Duration,
    pub source: Source,
}

/// The source of the medians.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    DeviceModel,
    Probe,
}

/// Size of each write in a probe; about what a small commit writes.
const BLOCK: usize = 8192;
const ROUNDS: u64 = 15;
/// Number of rounds that even a slow disk has to do, and the time after which the probe then stops.
const ROUNDS_MIN: usize = 3;
const TIME_MAX: Duration = Duration::from_millis(250);

/// Chooses how to write durably to the disk of `dir`. Uses the figures of the core's device model. If it has none, runs a probe,
/// which leaves nothing behind unless the process ends during it. If the probe fails, callers should use the default.
pub async fn choose_durability(dir: &Path) -> Result<Choice, IoError> {
    match Core::current().with_model(measured) {
        Some((linked, dsync)) => Ok(choose(linked, dsync, Source::DeviceModel)),
        None => probe(dir).await,
    }
}

fn measured(model: &DeviceModel) -> Option<(Duration, Duration)> {
    let median = |us: u32| Duration::from_micros(us.into());
    Some((median(model.flush_linked_us?.p50), median(model.flush_dsync_us?.p50)))
}

fn choose(linked: Duration, dsync: Duration, source: Source) -> Choice {
    // O_DSYNC must take at most three quarters of the time; the module's documentation says why.
    let durability = if dsync * 4 <= linked * 3 { Durability::Dsync } else { Durability::Linked };
    Choice { durability, linked, dsync, source }
}

async fn probe(dir: &Path) -> Result<Choice, IoError> {
    let path = dir.join("durability.probe");
    let probed = probe_in(&path).await;
    let removed = remove_file(&path).await;
    let choice = probed?;
    removed?;
    Ok(choice)
}

async fn probe_in(path: &PathBuf) -> Result<Choice, IoError> {
    let options = Options { write: true, direct: true, class: Class::Wal, ..Options::default() };
    let new = File::open(path, Options { create: true, truncate: true, ..options }).await?;
    // Like in a WAL segment, the space exists already, so flushes need not write any metadata.
    new.fill_zeros(0, 2 * ROUNDS * BLOCK as u64).await?;
    new.sync_data().await?;
    drop(new);
    let files = [File::open(path, options).await?, File::open(path, Options { dsync: true, ..options }).await?];
    let mut times = [Vec::new(), Vec::new()];
    let mut buf = IoBuf::zeroed(BLOCK);
    let begin = now();
    for round in 0..ROUNDS {
        for place in 0..2 {
            // Alternate which way goes first.
            let side = ((round + place) % 2) as usize;
            buf.fill(round as u8 + 1);
            let before = now();
            let (result, back) = files[side].write_durable_at(buf, (2 * round + place) * BLOCK as u64).await;
            times[side].push(now().saturating_duration_since(before));
            result?;
            buf = back;
        }
        if times[0].len() >= ROUNDS_MIN && now().saturating_duration_since(begin) > TIME_MAX {
            break;
        }
    }
    let [linked, dsync] = times.map(|mut times| {
        times.sort_unstable();
        times.get(times.len() / 2).copied().unwrap_or_default()
    });
    Ok(choose(linked, dsync, Source::Probe))
}

impl fmt::Display for Choice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let way = match self.durability {
            Durability::Linked => "by writes linked to fdatasync",
            Durability::Dsync => "by O_DSYNC writes",
        };
        let source = match self.source {
            Source::DeviceModel => "the device model has",
            Source::Probe => "a probe took",
        };
        let us = |time: Duration| time.as_micros();
        write!(f, "{way}: {source} {} us linked, {} us with O_DSYNC", us(self.linked), us(self.dsync))
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::driver::both::on_both;
    use crate::driver::simulator::{Disk, Faults, Simulator};
    use crate::executor::{run_on, run_with};
    use crate::fs::{create_dir_all, read_dir, remove_dir_all};
    use crate::sched::model::Percentiles;

    #[test]
    fn a_small_lead_is_none() {
        let us = Duration::from_micros;
        for (linked, dsync, chosen) in [
            (120, 110, Durability::Linked),
            (120, 4000, Durability::Linked),
            (120, 91, Durability::Linked),
            (120, 90, Durability::Dsync),
            (60, 25, Durability::Dsync),
        ] {
            assert_eq!(choose(us(linked), us(dsync), Source::Probe).durability, chosen, "{linked} {dsync}");
        }
    }

    #[test]
    fn the_probe_measures_both_ways_and_leaves_nothing() {
        let dir = crate::driver::both::temp_path();
        on_both(|| async {
            create_dir_all(&dir).await.unwrap();
            let choice = choose_durability(&dir).await.unwrap();
            assert_eq!(choice.source, Source::Probe);
            assert!(choice.linked > Duration::ZERO && choice.dsync > Duration::ZERO, "{choice:?}");
            assert_eq!(choice, choose(choice.linked, choice.dsync, Source::Probe));
            assert!(read_dir(&dir).await.unwrap().is_empty());
            remove_dir_all(&dir).await.unwrap();
        });
    }

    #[test]
    fn simulated_disks_are_of_both_kinds() {
        let (linked, dsync) = (Cell::new(0), Cell::new(0));
        for seed in 0..20 {
            let simulator = Simulator::new(seed, Disk::new(), Faults::default());
            let chosen = run_on(Box::new(simulator), || async { choose_durability(Path::new("/")).await.unwrap().durability });
            let count = if chosen.unwrap() == Durability::Linked { &linked } else { &dsync };
            count.set(count.get() + 1);
        }
        assert!(linked.get() >= 5 && dsync.get() >= 5, "{linked:?} {dsync:?}");
    }

    #[test]
    fn figures_of_the_device_model_spare_the_probe() {
        let at = |p50| Some(Percentiles { p50, p99: 500 });
        for (linked, dsync, chosen) in [(100, 40, Durability::Dsync), (100, 100, Durability::Linked)] {
            let model = DeviceModel { flush_linked_us: at(linked), flush_dsync_us: at(dsync), ..DeviceModel::default() };
            let simulator = Simulator::new(1, Disk::new(), Faults { disk_full: true, ..Faults::default() });
            let choice = run_with(Box::new(simulator), model, || choose_durability(Path::new("/"))).unwrap().unwrap();
            assert_eq!((choice.durability, choice.source), (chosen, Source::DeviceModel));
        }
    }

    #[test]
    fn a_probe_that_fails_says_so_and_leaves_nothing() {
        let disk = Disk::new();
        for faults in [Faults { disk_full: true, ..Faults::default() }, Faults { failed_syncs: 1000, ..Faults::default() }] {
            let simulator = Simulator::new(1, disk.clone(), faults);
            run_on(Box::new(simulator), || async {
                assert!(choose_durability(Path::new("/")).await.is_err());
                assert!(read_dir("/").await.unwrap().is_empty());
            })
            .unwrap();
        }
    }
}
