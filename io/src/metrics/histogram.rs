//! A histogram of durations, with buckets that get wider for longer durations.

use std::time::Duration;

/// Width of the finest bucket in nanoseconds, as a power of two.
const UNIT_BITS: u32 = 8;
/// Buckets per power of two, itself as a power of two. So a bucket is at most an eighth of its start wide.
const FINE_BITS: u32 = 3;
const FINE: usize = 1 << FINE_BITS;
/// The buckets reach up to 2^43 ns, which is more than two hours.
const BUCKETS: usize = (43 - UNIT_BITS as usize) * FINE;

/// Counts durations. Recording one is a single increment, and a quantile is off by an eighth at most.
#[derive(Clone, Debug)]
pub struct Histogram {
    counts: [u64; BUCKETS],
    count: u64,
    sum_ns: u64,
    max: Duration,
}

impl Default for Histogram {
    fn default() -> Self {
        Self { counts: [0; BUCKETS], count: 0, sum_ns: 0, max: Duration::ZERO }
    }
}

fn bucket_of(ns: u64) -> usize {
    let units = ns >> UNIT_BITS;
    if units < FINE as u64 {
        return units as usize;
    }
    let power = units.ilog2() - FINE_BITS;
    let fine = (units >> power) as usize & (FINE - 1);
    ((power as usize + 1) * FINE + fine).min(BUCKETS - 1)
}

/// The first duration above this bucket, in nanoseconds.
fn end_of(bucket: usize) -> u64 {
    let (row, fine) = (bucket / FINE, (bucket % FINE) as u64);
    let units = match row.checked_sub(1) {
        None => fine + 1,
        Some(power) => (FINE as u64 + fine + 1) << power,
    };
    units << UNIT_BITS
}

impl Histogram {
    pub fn record(&mut self, took: Duration) {
        let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.counts[bucket_of(ns)] += 1;
        self.count += 1;
        self.sum_ns = self.sum_ns.wrapping_add(ns);
        self.max = self.max.max(took);
    }

    /// Adds the durations that `other` has recorded.
    pub fn merge(&mut self, other: &Histogram) {
        self.counts.iter_mut().zip(&other.counts).for_each(|(count, more)| *count += more);
        self.count += other.count;
        self.sum_ns = self.sum_ns.wrapping_add(other.sum_ns);
        self.max = self.max.max(other.max);
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns)
    }

    /// How many durations were shorter than `bound`. This is exact if `bound` is a power of two in nanoseconds.
    pub fn count_below(&self, bound: Duration) -> u64 {
        self.counts[..bucket_of(u64::try_from(bound.as_nanos()).unwrap_or(u64::MAX))].iter().sum()
    }

    pub fn max(&self) -> Duration {
        self.max
    }

    /// A duration that `permille` of the recorded ones do not exceed. It is at most an eighth too long. Zero if nothing was
    /// recorded.
    pub fn quantile(&self, permille: u64) -> Duration {
        let wanted = (self.count * permille.min(1000)).div_ceil(1000).max(1);
        let mut seen = 0;
        for (bucket, count) in self.counts.iter().enumerate() {
            seen += count;
            if seen >= wanted {
                return Duration::from_nanos(end_of(bucket)).min(self.max);
            }
        }
        Duration::ZERO
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::random::SplitMix;

    #[test]
    fn every_duration_lies_in_its_bucket() {
        let mut random = SplitMix(1);
        for _ in 0..100_000 {
            let ns = random.next() >> (21 + random.next() % 43);
            let bucket = bucket_of(ns);
            let begin = bucket.checked_sub(1).map_or(0, end_of);
            assert!(ns < end_of(bucket) && ns >= begin, "{ns}: bucket {bucket}, {begin} to {}", end_of(bucket));
            assert!(end_of(bucket) - begin <= 256.max(begin / 8), "bucket {bucket} is too wide");
        }
        assert_eq!(bucket_of(u64::MAX), BUCKETS - 1);
    }

    #[test]
    fn quantiles_are_off_by_an_eighth_at_most() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile(500), Duration::ZERO);
        for us in 1..=1000u64 {
            histogram.record(Duration::from_micros(us));
        }
        for permille in [10, 500, 990, 1000] {
            let (exact, found) = (Duration::from_micros(permille), histogram.quantile(permille));
            assert!(found >= exact && found <= exact + exact / 8 + Duration::from_nanos(256), "{permille}: {found:?}");
        }
        assert_eq!((histogram.count(), histogram.max()), (1000, Duration::from_millis(1)));
    }
}
