//! Tests that an idle daemon gives memory back. This needs its own process, because it measures the whole process.

// This test is no daemon, so it may use std's blocking calls.
#![allow(clippy::disallowed_methods)]

use ironpage_io::{Config, IoBuf, cores, run, time};
use std::hint::black_box;
use std::time::Duration;

const MIB: usize = 1 << 20;

fn resident_mib() -> usize {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:")).unwrap();
    line.split_whitespace().nth(1).unwrap().parse::<usize>().unwrap() >> 10
}

/// Uses memory like a core of a busy pageserver, and frees all but one block in the middle. Returns that block.
fn work() -> Vec<u8> {
    // A large block that is freed makes glibc raise its thresholds.
    drop(black_box(vec![1u8; 30 * MIB]));
    let mut chunks: Vec<_> = (0..96).map(|_| vec![1u8; MIB / 2]).collect();
    black_box((0..24).map(|_| IoBuf::zeroed(MIB)).collect::<Vec<_>>());
    black_box(&mut chunks).swap_remove(48)
}

#[test]
#[cfg_attr(any(miri, feature = "plain-buffers"), ignore = "needs a ring, and the allocator of the C library")]
fn idle_cores_give_back_what_they_have_freed() {
    run(Config::default(), || async {
        cores::start(4).await.unwrap();
        let (begin, at_start) = (time::now(), resident_mib());
        let kept = cores::call_each(cores::all(), async || work()).await;
        // Each core has its block, and up to 4 MiB at the end of its arena.
        while resident_mib() > at_start + 20 {
            assert!(begin.elapsed() < Duration::from_secs(60), "{} MiB remain, after {at_start} at the start", resident_mib());
            time::sleep(Duration::from_millis(200)).await;
        }
        assert!(kept.iter().flatten().all(|byte| *byte == 1));
    })
    .unwrap();
}
