//! Asks one of several equal peers without waiting for one that is silent.
//!
//! A dead machine refuses no connection, so only a timeout would show it. Timeouts must be long, because a busy peer may be the only
//! one that can help. So the next peer is asked long before the timeout, and the first one may still answer.

use ironpage_io::futures::try_join_all;
use ironpage_io::time::sleep;
use std::time::Duration;

/// How long a peer may take before the next one is asked too.
pub const HEAD_START: Duration = Duration::from_millis(250);

/// Runs `attempt(0)`. While that has not ended, begins another of the `count` attempts after each [`HEAD_START`]. Returns the first
/// success with its number, or else the error of attempt 0.
pub async fn hedged<T, E>(count: usize, attempt: impl AsyncFn(usize) -> Result<T, E>) -> Result<(usize, T), E> {
    let attempt = &attempt;
    let in_turn = (0..count.max(1)).map(|number| async move {
        if number > 0 {
            sleep(HEAD_START * number as u32).await;
        }
        // An `Err` ends the other attempts.
        match attempt(number).await {
            Err(_) if number > 0 => Ok(()),
            outcome => Err(outcome.map(|output| (number, output))),
        }
    });
    try_join_all(in_turn).await.expect_err("attempt 0 always decides")
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
    use ironpage_io::run_on;
    use ironpage_io::time::now;

    #[test]
    fn a_silent_peer_costs_only_its_head_start() {
        let ran = run_on(Box::new(Simulator::new(1, Disk::new(), Faults::default())), || async {
            let (quick, silent) = (10, 10_000);
            // Each peer ends after so many milliseconds, with a success or not.
            for (peers, outcome, ms) in [
                ([(quick, true), (quick, true), (quick, true)], Ok(0), 10),
                ([(quick, false), (quick, true), (quick, true)], Err(0), 10),
                ([(silent, false), (quick, true), (quick, true)], Ok(1), 260),
                ([(silent, false), (quick, false), (quick, true)], Ok(2), 510),
                ([(2000, true), (quick, false), (silent, true)], Ok(0), 2000),
                ([(silent, false), (quick, false), (quick, false)], Err(0), 10_000),
            ] {
                let begun = now();
                let ask = async |number: usize| {
                    let (ms, succeeds) = peers[number];
                    sleep(Duration::from_millis(ms)).await;
                    if succeeds { Ok(()) } else { Err(number) }
                };
                assert_eq!(hedged(peers.len(), ask).await.map(|(number, ())| number), outcome, "{peers:?}");
                assert!(begun.elapsed().as_millis().abs_diff(ms) < 5, "{peers:?} took {:?}", begun.elapsed());
            }
        });
        ran.unwrap();
    }
}
