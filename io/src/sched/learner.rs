//! Learns how much of the device's time background operations can have while there are page reads.

use super::bucket::WHOLE;

/// The wanted number of slow reads per million page reads. A read is slow if it takes longer than twice the 99th percentile
/// without background operations. The promise allows 10,000; this is a tenth less, because devices and hosts change all the time.
const SLOW_PARTS: u64 = 9_000;
/// Each slow read lowers the share by this fraction (one in so many parts). The steps are large at first and while the share is
/// far from its equilibrium, and get small after some hundreds of slow reads near it. There, the number of slow reads hardly
/// depends on the share, and large steps would make the share jump around.
const STEP_FIRST: u64 = 8;
const STEP_FAR: u64 = 32;
const STEP_LAST: u64 = 512;
/// The share counts as far from its equilibrium if, among the last reads, less than 0.4 times or more than 1.8 times the wanted
/// number were slow.
const FAR_BELOW: u64 = SLOW_PARTS * 4 / 10;
const FAR_ABOVE: u64 = SLOW_PARTS * 18 / 10;
/// The fraction of slow reads is a moving average over about this many reads, times the number in flight. A disturbance that
/// slows one read also slows the others in flight, so they count as one.
const LAST_READS: u64 = 4000;

/// Follows a quantile. Each slow read lowers the share by a step. Each quick read raises it by a much smaller step, in the ratio
/// of wanted slow reads to quick ones. So the share settles where the wanted fraction of reads is slow.
#[derive(Clone, Copy)]
pub(crate) struct Learner {
    begin: u64,
    /// A step is one in this many parts of the share.
    step: u64,
    /// The share in millionths of the device's time, scaled up so that the smallest step is not rounded away.
    scaled: u64,
    min: u64,
    max: u64,
    /// The fraction of the last reads that was slow, in millionths, scaled up in the same way.
    slow: u64,
}

/// What a page read has shown. The number is the depth of reads at that time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Verdict {
    Slow(u32),
    Quick(u32),
    /// Earlier reads were judged by the model, and now the baseline is known.
    WrongBaseline,
}

const SCALE: u64 = 1 << 20;

impl Learner {
    /// Both values are in millionths.
    pub(super) fn new(begin: u64, min: u64) -> Self {
        let min = min.clamp(1, WHOLE);
        let begin = begin.clamp(min, WHOLE) * SCALE;
        Self { begin, step: STEP_FIRST, scaled: begin, min: min * SCALE, max: WHOLE * SCALE, slow: SLOW_PARTS * SCALE }
    }

    pub(crate) fn apply(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Slow(depth) => self.slow(depth),
            Verdict::Quick(depth) => self.quick(depth),
            Verdict::WrongBaseline => self.begin_again(),
        }
    }

    /// Everything that changes, with the share first. Words from different moments also make a valid state.
    pub(crate) fn words(&self) -> [u64; 3] {
        [self.scaled, self.step, self.slow]
    }

    pub(crate) fn set_words(&mut self, words: [u64; 3]) {
        [self.scaled, self.step, self.slow] = words;
    }

    /// A read was slow, with `depth` reads in flight.
    fn slow(&mut self, depth: u32) {
        self.scaled = (self.scaled - self.scaled / self.step).max(self.min);
        self.step = (self.step + 1).min(STEP_LAST);
        self.slow += (WHOLE * SCALE - self.slow) / (LAST_READS * u64::from(depth.max(1)));
        self.look_where();
    }

    fn quick(&mut self, depth: u32) {
        let raise = self.scaled / self.step * SLOW_PARTS / (WHOLE - SLOW_PARTS);
        self.scaled = (self.scaled + raise).min(self.max);
        self.slow -= self.slow / (LAST_READS * u64::from(depth.max(1)));
        self.look_where();
    }

    /// Starts again, because the reads that lowered the share were judged by a wrong baseline.
    fn begin_again(&mut self) {
        self.scaled = self.scaled.max(self.begin);
        self.step = STEP_FIRST;
        self.slow = SLOW_PARTS * SCALE;
    }

    /// Uses larger steps while the share is far from its equilibrium. It also may be far if it is at its minimum or maximum.
    fn look_where(&mut self) {
        let is_far = !(FAR_BELOW * SCALE..=FAR_ABOVE * SCALE).contains(&self.slow);
        if is_far || self.scaled == self.min || self.scaled == self.max {
            self.step = self.step.min(STEP_FAR);
        }
    }

    pub(super) fn share(&self) -> u64 {
        self.scaled / SCALE
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::random::SplitMix;

    /// A device whose fraction of slow reads grows with the square of the share, and has the wanted size at the share `rest`.
    /// Reads become slow in groups of `together`.
    struct Device {
        random: SplitMix,
        rest: u64,
        together: u32,
        slow: u32,
    }

    impl Device {
        fn read(&mut self, learner: &mut Learner) -> bool {
            let share = learner.share();
            let parts = SLOW_PARTS * share / self.rest * share / self.rest / u64::from(self.together);
            if self.slow == 0 && self.random.next() % WHOLE < parts {
                self.slow = self.together;
            }
            let is_slow = self.slow > 0;
            self.slow = self.slow.saturating_sub(1);
            if is_slow {
                learner.slow(self.together)
            } else {
                learner.quick(self.together)
            }
            is_slow
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes too long")]
    fn comes_to_rest_where_the_wanted_part_is_slow() {
        for (begin, together) in [(WHOLE / 100, 1), (WHOLE / 2, 1), (WHOLE, 1), (WHOLE, 16)] {
            let mut device = Device { random: SplitMix(begin), rest: WHOLE / 2, together, slow: 0 };
            let mut learner = Learner::new(begin, WHOLE / 1000);
            (0..100_000).for_each(|_| _ = device.read(&mut learner));
            const READS: u64 = 500_000;
            let slow = (0..READS).filter(|_| device.read(&mut learner)).count() as u64;
            let parts = slow * WHOLE / READS;
            assert!(
                (SLOW_PARTS * 85 / 100..=SLOW_PARTS * 109 / 100).contains(&parts),
                "{parts} of a million are slow, {together} together"
            );
        }
    }

    /// The learner must settle within a second or two at 20,000 reads per second, whether the device has become busier or less
    /// busy.
    #[test]
    #[cfg_attr(miri, ignore = "takes too long")]
    fn finds_soon_where_to_rest() {
        let mut device = Device { random: SplitMix(7), rest: WHOLE / 20, together: 1, slow: 0 };
        let mut learner = Learner::new(WHOLE / 20, WHOLE / 1000);
        for rest in [WHOLE / 20, WHOLE / 2, WHOLE / 10, WHOLE / 3] {
            device.rest = rest;
            (0..30_000).for_each(|_| _ = device.read(&mut learner));
            let share = learner.share();
            assert!((rest * 4 / 5..=rest * 5 / 4).contains(&share), "a share of {share}, not {rest}");
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes too long")]
    fn stays_within_its_bounds() {
        let mut learner = Learner::new(300_000, 50_000);
        (0..10_000).for_each(|_| learner.slow(1));
        assert_eq!(learner.share(), 50_000);
        (0..10_000_000).for_each(|_| learner.quick(1));
        assert_eq!(learner.share(), WHOLE);
    }
}
