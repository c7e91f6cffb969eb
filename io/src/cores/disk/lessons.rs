//! What the page reads of all cores have shown: how long a read takes alone, and how much background the reads tolerate.
//!
//! The samples are pooled, because a core with few reads would otherwise never have enough of them. It would judge its reads by
//! the device model, and if that is wrong, its verdicts alone could keep the share of all cores at the minimum.

use std::array;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU32, AtomicU64};

use crate::sched::Scheduler;
use crate::sched::baseline::{BUCKETS, ROWS, SAMPLES_MAX, Summary};
use crate::sched::learner::Verdict;

pub(super) struct Lessons {
    learner: SharedLearner,
    /// For each of the scheduler's two baselines.
    pools: [Pool; 2],
}

#[derive(Default)]
#[repr(align(128))]
struct SharedLearner([AtomicU64; 3]);

#[repr(align(128))]
struct Pool {
    /// For each row, the number of samples in the upper half, and the p99 or zero in the lower.
    summaries: [AtomicU64; ROWS],
    counts: [[AtomicU32; BUCKETS]; ROWS],
}

impl Lessons {
    pub(super) fn new() -> Lessons {
        let pool = |_| Pool { summaries: Default::default(), counts: array::from_fn(|_| array::from_fn(|_| AtomicU32::new(0))) };
        Lessons { learner: SharedLearner::default(), pools: array::from_fn(pool) }
    }

    pub(super) fn begin_with<T: Copy + PartialEq>(&self, scheduler: &mut Scheduler<T>) {
        self.learner.0.iter().zip(scheduler.learner().0.words()).for_each(|(word, value)| word.store(value, Relaxed));
    }

    /// Applies the scheduler's verdicts to the common learner, and gives the scheduler what all cores have learnt.
    pub(super) fn learn<T: Copy + PartialEq>(&self, scheduler: &mut Scheduler<T>) {
        for (pool, baseline) in self.pools.iter().zip(scheduler.baselines()) {
            (0..ROWS).for_each(|row| baseline.adopt(row, pool.summary(row)));
        }
        let (learner, verdicts) = scheduler.learner();
        let before = self.learner.0.each_ref().map(|word| word.load(Relaxed));
        learner.set_words(before);
        if verdicts.is_empty() {
            return;
        }
        verdicts.iter().for_each(|verdict| learner.apply(*verdict));
        // If another core has changed the share meanwhile, these verdicts are dropped. That hits slow and quick reads alike.
        verdicts.clear();
        let ([share, rest @ ..], [new_share, new_rest @ ..]) = (&self.learner.0, learner.words());
        if share.compare_exchange(before[0], new_share, Relaxed, Relaxed).is_ok() {
            rest.iter().zip(new_rest).for_each(|(word, value)| word.store(value, Relaxed));
        }
    }

    /// Moves the scheduler's samples to the pools.
    pub(super) fn pool_samples<T: Copy + PartialEq>(&self, scheduler: &mut Scheduler<T>) {
        let mut is_new = false;
        for (pool, baseline) in self.pools.iter().zip(scheduler.baselines()) {
            for row in 0..ROWS {
                is_new |= baseline.take_samples(row).is_some_and(|samples| pool.add(row, &samples));
            }
        }
        if is_new {
            scheduler.learner().1.push(Verdict::WrongBaseline);
        }
    }
}

impl Pool {
    fn summary(&self, row: usize) -> Summary {
        let word = self.summaries[row].load(Relaxed);
        Summary { samples: (word >> 32) as u32, p99: Some(word as u32).filter(|p99| *p99 > 0) }
    }

    /// Returns true if this makes the row's p99 known for the first time.
    fn add(&self, row: usize, samples: &[u32; BUCKETS]) -> bool {
        let counts = &self.counts[row];
        let Summary { samples, p99 } = Summary::of(&array::from_fn(|bucket| match samples[bucket] {
            0 => counts[bucket].load(Relaxed),
            more => counts[bucket].fetch_add(more, Relaxed) + more,
        }));
        if samples >= SAMPLES_MAX {
            // If two cores do this at the same time, old samples only fade sooner.
            counts.iter().for_each(|count| _ = count.try_update(Relaxed, Relaxed, |count| (count > 0).then_some(count / 2)));
        }
        let before = self.summaries[row].swap(u64::from(samples) << 32 | u64::from(p99.unwrap_or(0)), Relaxed);
        before as u32 == 0 && p99.is_some()
    }
}
