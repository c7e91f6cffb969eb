//! `ironpage-sim`: runs seeds until the time is up or one of them fails. `./dev sim` builds and starts it.

// This is a developers' tool. It uses the real clock to know when to stop, and to choose seeds.
#![allow(clippy::disallowed_methods)]

use clap::Parser;
use ironpage_sim::shrink::shrink;
use ironpage_sim::tally::Tally;
use ironpage_sim::{Plan, run, store};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// For each seed, simulates the stores of a pageserver alone, and then a whole cluster.
#[derive(Parser)]
struct Arguments {
    /// Only the stores.
    #[arg(long)]
    store: bool,
    /// Only this seed, with the log of its programs.
    #[arg(long)]
    seed: Option<u64>,
    /// How long, in seconds; at least one seed is run.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Run at most this many seeds.
    #[arg(long, default_value_t = u64::MAX)]
    seeds: u64,
    /// The first seed; the others follow in sequence. By default it comes from the clock.
    #[arg(long)]
    from: Option<u64>,
    /// Do not look for a shorter plan that fails.
    #[arg(long)]
    no_shrink: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(seed) = arguments.seed {
        let log = |line: &str| print!("{line}");
        let result = store::run(seed, log).and_then(|stores| match arguments.store {
            true => Ok(stores.to_string()),
            false => run(&Plan::new(seed), log).map(|outcome| format!("{outcome:?}")).map_err(|failure| failure.to_string()),
        });
        return match result {
            Ok(outcome) => {
                println!("seed {seed}: {outcome}");
                ExitCode::SUCCESS
            }
            Err(failure) => {
                println!("{failure}");
                ExitCode::FAILURE
            }
        };
    }
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_micros() as u64);
    let first = arguments.from.unwrap_or(clock);
    let (begin, time) = (Instant::now(), Duration::from_secs(arguments.seconds));
    let (mut seeds, mut stores, mut tally) = (0, Tally::default(), Tally::default());
    while seeds == 0 || (seeds < arguments.seeds && begin.elapsed() < time) {
        let seed = first.wrapping_add(seeds);
        seeds += 1;
        match store::run(seed, |_| {}) {
            Ok(happened) => stores.merge(&happened),
            Err(failure) => {
                println!("seed {seed}, in the stores alone: {failure}");
                return ExitCode::FAILURE;
            }
        }
        if arguments.store {
            continue;
        }
        match run(&Plan::new(seed), |_| {}) {
            Ok(outcome) => tally.add(&outcome),
            Err(failure) => {
                println!("{failure}");
                if !arguments.no_shrink {
                    println!("the least of it that fails so:\n{}", shrink(failure));
                }
                println!("found by seed {seed}, the {seeds}. of this run, after {:.1} s", begin.elapsed().as_secs_f64());
                println!("to see it again: ./dev sim --seed {seed}");
                return ExitCode::FAILURE;
            }
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    println!(
        "{seeds} seeds from {first} on in {seconds:.1} s, {:.2} seeds a second, nothing found: {tally}",
        seeds as f64 / seconds
    );
    println!("in the stores alone: {stores}");
    ExitCode::SUCCESS
}
