//! `ironpage-follow`: the follower process. `ironpage follow` starts it.
#![allow(clippy::disallowed_methods)]

use clap::{Parser, Subcommand};
use ironpage_follow::config::{Config, Safekeepers};
use ironpage_follow::follower::Follower;
use ironpage_follow::verify::{self, Request};
use ironpage_follow::{log, pq, slot};
use std::io::{Write, stdout};
use std::path::PathBuf;
use std::process::ExitCode;

/// Copies another server and follows its WAL into a tenant.
#[derive(Parser)]
#[command(name = "ironpage-follow", version)]
struct Arguments {
    /// The follower's directory, with its settings.json
    #[arg(long, value_name = "DIR")]
    dir: PathBuf,
    /// The file that says which safekeepers the cluster has; the pageserver must have the same
    #[arg(long, value_name = "FILE", required_unless_present = "safekeepers", conflicts_with = "safekeepers")]
    roster: Option<PathBuf>,
    /// A fixed set of safekeepers instead, in the order of their ids from 1 on
    #[arg(long, value_name = "HOST:PORT,...")]
    safekeepers: Option<String>,
    #[arg(long, value_name = "HOST:PORT")]
    pageserver: String,
    /// The pageserver's HTTP API
    #[arg(long, value_name = "HOST:PORT")]
    http: String,
    /// The directory with certificates and keys, if the cluster uses TLS
    #[arg(long, value_name = "DIR")]
    credentials: Option<PathBuf>,
    /// The form of the log's lines
    #[arg(long, value_name = "text|json", default_value = "text")]
    log_format: ironpage_telemetry::log::Format,
    /// Drop the slot at the source instead of following
    #[arg(long)]
    drop_slot: bool,
    #[command(subcommand)]
    instead: Option<Instead>,
}

/// What is done instead of following.
#[derive(Subcommand)]
enum Instead {
    /// Compare the source's pages with those redone from its WAL: exits with 0 (all the same), 1 (some differ) or 2 (cannot tell)
    Verify {
        #[arg(long)]
        database: Option<String>,
        #[arg(long)]
        relation: Option<String>,
        /// Pages a second
        #[arg(long)]
        rate: u32,
        #[arg(long)]
        json: bool,
    },
}

/// Exit status of a verification that could not compare everything.
const CANNOT_TELL: u8 = 2;

fn main() -> ExitCode {
    for name in pq::SESSION_VARIABLES {
        // SAFETY: no other thread exists yet.
        unsafe { std::env::remove_var(name) };
    }
    let arguments = Arguments::parse();
    run(&arguments).unwrap_or_else(|error| {
        log::progress(format_args!("ironpage-follow: {error}"));
        ExitCode::from(if arguments.instead.is_some() { CANNOT_TELL } else { 1 })
    })
}

fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    ironpage_telemetry::log::set_format(arguments.log_format);
    ironpage_storage_client::transport::use_credentials(arguments.credentials.as_deref())?;
    let safekeepers = match &arguments.roster {
        Some(path) => Safekeepers::Roster(path.clone()),
        None => Safekeepers::listed(arguments.safekeepers.as_deref().unwrap_or_default())?,
    };
    let config = Config::read(&arguments.dir, safekeepers, &arguments.pageserver, &arguments.http)?;
    if arguments.drop_slot {
        slot::drop(&config)?;
        log::info(&format!("slot {} is dropped", config.settings.slot));
        return Ok(ExitCode::SUCCESS);
    }
    if let Some(Instead::Verify { database, relation, rate, json }) = &arguments.instead {
        let request = Request { database: database.clone(), relation: relation.clone(), pages_per_second: *rate };
        let report = verify::verify(&config, &request)?;
        if *json {
            writeln!(stdout(), "{}", serde_json::to_string(&report)?)?;
        } else {
            writeln!(stdout(), "{report}")?;
        }
        return Ok(ExitCode::from(u8::from(!report.differences.is_empty())));
    }
    Err(Follower::open(config)?.run().into())
}
