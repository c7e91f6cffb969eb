//! Tests the scheduler's promise: with a full load of flushes and compactions, the p99 of page reads is at most twice the p99
//! without any. And background operations reach at least 80 % of the throughput that is possible within that limit.

use std::time::Duration;

use super::device::{Background, measured, run};

const WARM_UP: Duration = Duration::from_secs(4);
const SPAN: Duration = Duration::from_secs(8);

/// The highest throughput that evenly paced background operations can have within the limit, found by binary search.
pub(super) fn possible(seed: u64, model: &crate::sched::DeviceModel, depth: u32, bound_us: u64) -> u64 {
    let piece = u64::from(model.caps.background_piece_bytes);
    let (mut low, mut high, mut most) = (0, model.write_bytes_per_s, 0);
    for _ in 0..7 {
        let rate = (low + high) / 2;
        let paced = Background::Paced(piece * 1_000_000_000 / rate.max(1));
        let outcome = run(seed, model, depth, paced, Duration::ZERO, SPAN);
        if outcome.p99_us <= bound_us {
            low = rate;
            most = most.max(outcome.background_bytes_per_s);
        } else {
            high = rate;
        }
    }
    most
}

/// Chance influences a 99th percentile. So the promise must hold for the mean of several seeds, and each of them is measured for
/// a long time.
const SEEDS: u64 = 4;

#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn reads_stay_quick_beside_all_the_background_that_this_allows() {
    keeps_the_promise(SEEDS, (1, 1));
}

/// The model was measured on a busier machine, or on a less busy one. Pauses of the background operations show how long reads
/// really take.
#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn a_model_whose_latencies_are_far_off_is_put_right() {
    for off in [(1, 5), (5, 1)] {
        keeps_the_promise(SEEDS / 2, off);
    }
}

/// Checks the promise at each depth, with models whose latencies are `off.0 / off.1` of the right ones.
fn keeps_the_promise(seeds: u64, off: (u32, u32)) {
    for depth in [1, 8, 32] {
        let (mut alone_us, mut beside_us, mut texts) = (0, 0, Vec::new());
        for seed in 1..=seeds {
            let mut model = measured(seed);
            for at in &mut model.read_latency {
                at.us.p99 = (at.us.p99 * off.0 / off.1).max(at.us.p50 * off.0 / off.1);
            }
            let alone = run(seed, &model, depth, Background::None, Duration::ZERO, SPAN);
            let beside = run(seed, &model, depth, Background::Scheduled, WARM_UP, SPAN);
            let possible = possible(seed, &model, depth, 2 * alone.p99_us);
            let reached = beside.background_bytes_per_s * 100 / possible.max(1);
            let text = format!(
                "seed {seed}, depth {depth}, model off by {off:?}: p99 {} us alone, {} us beside {} MB/s ({reached} % of the \
                 possible), {} and {} reads, share {}",
                alone.p99_us,
                beside.p99_us,
                beside.background_bytes_per_s / 1_000_000,
                alone.reads,
                beside.reads,
                beside.share,
            );
            eprintln!("{text}");
            assert!(reached >= 80, "{text}");
            (alone_us, beside_us) = (alone_us + alone.p99_us, beside_us + beside.p99_us);
            texts.push(text);
        }
        assert!(beside_us <= 2 * alone_us, "{}", texts.join("\n"));
    }
}
