//! `ironpage-sim`: runs seeds until the time is up or one of them fails. `./dev sim` builds and starts it.

// This is a developers' tool. It uses the real clock to know when to stop, and to choose seeds.
#![allow(clippy::disallowed_methods)]

use clap::{Parser, ValueEnum};
use ironpage_sim::shrink::shrink;
use ironpage_sim::tally::Tally;
use ironpage_sim::{Plan, bucket, cores, run, store};
use std::process::ExitCode;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// For each seed, simulates the stores of a pageserver alone, then a cluster with a bucket, and then one without. Every fourth
/// seed also compares pageservers with different numbers of cores.
#[derive(Parser)]
struct Arguments {
    /// Only the stores.
    #[arg(long, conflicts_with_all = ["bucket", "scenario"])]
    store: bool,
    /// Only the cluster with a bucket.
    #[arg(long)]
    bucket: bool,
    /// Only this scenario: `cores`, `full-queues`, or one of the cluster with a bucket.
    #[arg(long, conflicts_with = "bucket", value_parser = Scenario::parse)]
    scenario: Option<Scenario>,
    /// The bucket is encrypted.
    #[arg(long)]
    encrypted: bool,
    /// Go on after a seed has failed.
    #[arg(long)]
    keep_going: bool,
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

#[derive(Clone, Copy)]
enum Scenario {
    Bucket(bucket::Scenario),
    Cores(cores::Scenario),
}

impl Scenario {
    fn parse(name: &str) -> Result<Scenario, String> {
        let of_bucket = bucket::Scenario::value_variants().iter().map(|it| (it.to_string(), Scenario::Bucket(*it)));
        let of_cores = cores::Scenario::value_variants().iter().map(|it| (it.to_string(), Scenario::Cores(*it)));
        let (names, all): (Vec<_>, Vec<_>) = of_bucket.chain(of_cores).unzip();
        let found = names.iter().position(|known| known == name);
        found.map(|index| all[index]).ok_or_else(|| format!("the scenarios are {}", names.join(", ")))
    }
}

/// What has happened in each of the simulations.
#[derive(Default)]
struct Tallies {
    stores: Tally,
    bucket: Tally,
    cluster: Tally,
    cores: Tally,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let clock = SystemTime::now().duration_since(UNIX_EPOCH).map_or(1, |since| since.as_micros() as u64);
    let first = arguments.seed.or(arguments.from).unwrap_or(clock);
    let (begin, time) = (Instant::now(), Duration::from_secs(arguments.seconds));
    let (mut seeds, mut failures, mut tallies) = (0, 0, Tallies::default());
    while seeds == 0 || (arguments.seed.is_none() && seeds < arguments.seeds && begin.elapsed() < time) {
        let seed = first.wrapping_add(seeds);
        seeds += 1;
        if let Err(failure) = simulate(&arguments, seed, &mut tallies) {
            println!("{failure}");
            println!("found by seed {seed}, the {seeds}. of this run, after {:.1} s", begin.elapsed().as_secs_f64());
            println!("to see it again: ./dev sim --seed {seed}");
            failures += 1;
            if !arguments.keep_going {
                return ExitCode::FAILURE;
            }
        }
    }
    let seconds = begin.elapsed().as_secs_f64();
    println!("{seeds} seeds from {first} on in {seconds:.1} s, {:.2} seeds a second, {failures} failed", seeds as f64 / seconds);
    let all = [
        ("in the stores alone", tallies.stores),
        ("with a bucket", tallies.bucket),
        ("without a bucket", tallies.cluster),
        ("with several cores", tallies.cores),
    ];
    for (name, tally) in all.iter().filter(|(_, tally)| *tally != Tally::default()) {
        println!("{name}: {tally}");
    }
    if failures == 0 { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}

/// Runs one seed in the simulations that the arguments choose.
fn simulate(arguments: &Arguments, seed: u64, tallies: &mut Tallies) -> Result<(), String> {
    let (is_alone, has_all) = (arguments.seed.is_some(), !arguments.store && !arguments.bucket && arguments.scenario.is_none());
    let log = move |line: &str| {
        if is_alone {
            print!("{line}");
        }
    };
    if has_all || arguments.store {
        tallies.stores.merge(&store::run(seed, log).map_err(|failure| format!("seed {seed}, in the stores alone: {failure}"))?);
    }
    let bucket_plan = match arguments.scenario {
        Some(Scenario::Bucket(scenario)) => Some(bucket::Plan::of(scenario, seed)),
        _ => (has_all || arguments.bucket).then(|| bucket::Plan::new(seed)),
    };
    if let Some(plan) = bucket_plan.map(|plan| if arguments.encrypted { plan.encrypted() } else { plan }) {
        tallies.bucket.merge(&bucket::run(&plan, log).map_err(|failure| format!("seed {seed}, with a bucket: {failure}"))?.tally);
    }
    if has_all {
        tallies.cluster.add(&run(&Plan::new(seed), log).map_err(|failure| match is_alone || arguments.no_shrink {
            true => failure.to_string(),
            false => format!("{failure}\nthe least of it that fails so:\n{}", shrink(failure.clone())),
        })?);
    }
    let of_cores = match arguments.scenario {
        Some(Scenario::Cores(scenario)) => Some(scenario),
        _ if has_all && seed.is_multiple_of(16) => Some(cores::Scenario::FullQueues),
        _ => (has_all && seed.is_multiple_of(4)).then_some(cores::Scenario::Cores),
    };
    if let Some(scenario) = of_cores {
        tallies.cores.merge(&cores::run(scenario, seed, log).map_err(|failure| format!("seed {seed}, {failure}"))?.tally);
    }
    Ok(())
}
