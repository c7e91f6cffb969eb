//! Measures how long page reads currently take without background operations beside them. The device model is from another time,
//! and other programs, the host or the device itself may have been busier or less busy then.

use std::time::Duration;

/// Number of rows. Each covers the depths of one power of two.
pub(crate) const ROWS: usize = 9;
/// Latencies are recorded relative to the model's p99 at their depth. This many parts are one p99.
const ONE: u64 = 256;
/// The buckets reach from an eighth to 256 times that p99. Each power of two has 32 buckets.
const PARTS_MIN: u64 = 32;
const PARTS_MAX: u64 = (1 << 16) - 1;
const FINE_BITS: u32 = 5;
pub(crate) const BUCKETS: usize = 11 << FINE_BITS;
/// The 99th percentile of fewer samples means little. Until then, the model's value is used.
const SAMPLES_MIN: u32 = 400;
/// From this many samples on, the value is reliable.
const SAMPLES_ENOUGH: u32 = 2000;
/// At this many samples all counts are halved, so that old samples fade.
pub(crate) const SAMPLES_MAX: u32 = 16_384;
/// Number of samples between two updates of the percentile.
const LOOK_EVERY: u32 = 64;

/// Latencies of page reads that had no background operations beside them.
pub(crate) struct Baseline {
    rows: [Row; ROWS],
}

struct Row {
    counts: [u32; BUCKETS],
    count: u32,
    unseen: u32,
    /// The measured p99, as parts of the model's p99. `None` until there are enough samples.
    p99: Option<u64>,
    /// Number of samples that all cores have pooled. If it is set, `p99` comes from the pool, and `counts` has only new samples.
    pooled: Option<u32>,
}

/// What the samples of one row say.
#[derive(Clone, Copy)]
pub(crate) struct Summary {
    pub(crate) samples: u32,
    /// As parts of the model's p99, and never zero. `None` if there are too few samples.
    pub(crate) p99: Option<u32>,
}

impl Summary {
    pub(crate) fn of(counts: &[u32; BUCKETS]) -> Summary {
        let samples = counts.iter().sum();
        Summary { samples, p99: (samples >= SAMPLES_MIN).then(|| percentile(counts, samples) as u32) }
    }
}

impl Baseline {
    pub(super) fn new() -> Self {
        Self { rows: std::array::from_fn(|_| Row { counts: [0; BUCKETS], count: 0, unseen: 0, p99: None, pooled: None }) }
    }

    /// Records a read at `depth` that took `took`, where the model's p99 is `model_ns`. Returns true if this makes the p99 at
    /// that depth known for the first time.
    pub(super) fn add(&mut self, depth: u32, took: Duration, model_ns: u64) -> bool {
        let parts = took.as_nanos().saturating_mul(u128::from(ONE)) / u128::from(model_ns.max(1));
        let row = &mut self.rows[row_of(depth)];
        row.counts[bucket_of(u64::try_from(parts).unwrap_or(PARTS_MAX))] += 1;
        row.count += 1;
        if row.pooled.is_some() {
            return false;
        }
        row.unseen += 1;
        let known = row.p99.is_some();
        if row.unseen >= LOOK_EVERY && row.count >= SAMPLES_MIN {
            row.unseen = 0;
            row.p99 = Some(percentile(&row.counts, row.count));
        }
        if row.count >= SAMPLES_MAX {
            row.counts.iter_mut().for_each(|count| *count /= 2);
            row.count = row.counts.iter().sum();
        }
        row.p99.is_some() && !known
    }

    pub(super) fn knows_well(&self, depth: u32) -> bool {
        let row = &self.rows[row_of(depth)];
        row.pooled.unwrap_or(row.count) >= SAMPLES_ENOUGH
    }

    /// Removes the samples of a row, so that they can be pooled with those of other cores.
    pub(crate) fn take_samples(&mut self, row: usize) -> Option<[u32; BUCKETS]> {
        let row = &mut self.rows[row];
        (std::mem::take(&mut row.count) > 0).then(|| std::mem::replace(&mut row.counts, [0; BUCKETS]))
    }

    /// Uses the samples of all cores for a row.
    pub(crate) fn adopt(&mut self, row: usize, pooled: Summary) {
        (self.rows[row].pooled, self.rows[row].p99) = (Some(pooled.samples), pooled.p99.map(u64::from));
    }

    /// The current p99 at `depth`, where the model's p99 is `model_ns`.
    pub(super) fn p99_ns(&self, depth: u32, model_ns: u64) -> u64 {
        match self.rows[row_of(depth)].p99 {
            Some(parts) => u64::try_from(u128::from(model_ns) * u128::from(parts) / u128::from(ONE)).unwrap_or(u64::MAX / 4),
            None => model_ns,
        }
    }
}

fn percentile(counts: &[u32; BUCKETS], samples: u32) -> u64 {
    let mut above = samples / 100;
    for (bucket, count) in counts.iter().enumerate().rev() {
        match above.checked_sub(*count) {
            Some(rest) => above = rest,
            None => return middle_of(bucket),
        }
    }
    ONE
}

fn row_of(depth: u32) -> usize {
    (depth.max(1).ilog2() as usize).min(ROWS - 1)
}

fn bucket_of(parts: u64) -> usize {
    let parts = parts.clamp(PARTS_MIN, PARTS_MAX);
    let power = parts.ilog2() - FINE_BITS;
    let fine = (parts >> power) & ((1 << FINE_BITS) - 1);
    ((power as usize) << FINE_BITS) + fine as usize
}

fn middle_of(bucket: usize) -> u64 {
    let (power, fine) = (bucket >> FINE_BITS, bucket & ((1 << FINE_BITS) - 1));
    let begin = ((1u64 << FINE_BITS) + fine as u64) << power;
    begin + (1 << power) / 2
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::random::SplitMix;

    #[test]
    fn buckets_are_narrow() {
        for parts in PARTS_MIN..=PARTS_MAX {
            let middle = middle_of(bucket_of(parts));
            assert!(middle.abs_diff(parts) <= parts / 32 + 1, "{parts} is taken for {middle}");
        }
        assert_eq!((bucket_of(0), bucket_of(u64::MAX)), (0, BUCKETS - 1));
    }

    /// Latencies are spread evenly up to 100 us, so their p99 is 99 us, whatever the model says.
    #[test]
    fn the_model_is_put_right_in_both_directions_and_at_each_depth() {
        for model_ns in [25_000, 99_000, 600_000] {
            let mut baseline = Baseline::new();
            let mut random = SplitMix(model_ns);
            let mut add = |count: u32, longest: u64| {
                for _ in 0..count {
                    baseline.add(8, Duration::from_nanos(random.next() % longest), model_ns);
                }
                (baseline.p99_ns(8, model_ns), baseline.p99_ns(4, model_ns), baseline.knows_well(8))
            };
            assert_eq!(add(SAMPLES_MIN - 1, 100_000), (model_ns, model_ns, false));
            let (p99, other, knows) = add(5000, 100_000);
            assert!((93_000..105_000).contains(&p99) && other == model_ns && knows, "{p99} ns");
            // The device changes. Older samples must be forgotten.
            let (p99, _, _) = add(60_000, 400_000);
            assert!((372_000..420_000).contains(&p99), "{p99} ns");
            let (p99, _, _) = add(60_000, 100_000);
            assert!((90_000..110_000).contains(&p99), "{p99} ns");
        }
    }
}
