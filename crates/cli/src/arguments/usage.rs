//! The arguments of the commands for usage, quotas, prices and statements.

use super::{size, time};
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Command {
    /// Show compute time, WAL, stored bytes and history
    Usage(UsageRequest),
    /// Show or set the quotas of an organisation or a project
    Quota(QuotaRequest),
    /// Show or set the price lists
    Prices(PricesRequest),
    /// Show what an organisation's usage in a month costs
    Statement(StatementRequest),
}

#[derive(Args)]
pub struct Owner {
    /// Organisation to work on, unless --project is given [default: IRONPAGE_ORGANISATION, or your only one]
    #[arg(long, global = true, visible_alias = "org", alias = "organization", value_name = "NAME")]
    pub organisation: Option<String>,
}

#[derive(Args)]
pub struct PricesRequest {
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    #[command(subcommand)]
    pub subcommand: Option<PricesCommand>,
}

#[derive(Subcommand)]
pub enum PricesCommand {
    /// Set a price list. It holds from its first month, by default this one, until the next list begins
    Set {
        /// The list, in TOML
        file: PathBuf,
        /// Allow a list that begins in a past month, and so changes past statements
        #[arg(long)]
        backdate: bool,
    },
}

#[derive(Args)]
pub struct StatementRequest {
    /// Month of UTC, like 2027-01 [default: this one, so far]
    pub month: Option<String>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    /// Print CSV
    #[arg(long, conflicts_with = "json")]
    pub csv: bool,
    #[command(flatten)]
    pub owner: Owner,
}

#[derive(Args)]
pub struct QuotaRequest {
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    #[command(flatten)]
    pub owner: Owner,
    #[command(subcommand)]
    pub subcommand: Option<QuotaCommand>,
}

#[derive(Subcommand)]
pub enum QuotaCommand {
    /// Change limits. `none` removes one
    Set(Set),
}

#[derive(Args)]
#[group(required = true, multiple = true)]
pub struct Set {
    /// Compute time each month, like 200h
    #[arg(long, value_name = "DURATION", value_parser = parse_seconds)]
    pub compute: Option<Limit>,
    /// WAL each month, like 500GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub wal: Option<Limit>,
    /// Data and history together, like 50GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub stored: Option<Limit>,
    /// Number of projects
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub projects: Option<Limit>,
    /// Number of branches
    #[arg(long, value_name = "COUNT", value_parser = parse_count)]
    pub branches: Option<Limit>,
    /// Most CPUs of each endpoint in the organisation, like 4
    #[arg(long, value_name = "CPUS", value_parser = parse_millicpus)]
    pub max_cpu: Option<Limit>,
    /// Most memory of each endpoint in the organisation, like 8GiB
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    pub max_memory: Option<Limit>,
    /// For how long a quota that is used up only warns, like 1d
    #[arg(long, value_name = "DURATION", value_parser = parse_grace)]
    pub grace: Option<u32>,
}

/// `None` for no limit.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Limit(pub Option<u64>);

#[derive(clap::Args)]
pub struct UsageRequest {
    /// Count only the branches with this name or id
    pub branch: Option<String>,
    /// Begin with the period that contains this time, or this day of UTC [default: the start of the month]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub from: Option<String>,
    /// End with the last period that begins before this time [default: now]
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub to: Option<String>,
    /// Length of a period
    #[arg(long, value_parser = ["hour", "day", "month"], default_value = "month")]
    pub step: String,
    /// Print one row for each branch, for each project, or for the total
    #[arg(long, value_parser = ["branch", "project", "total"], default_value = "branch")]
    pub by: String,
    /// Print JSON, with exact figures
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub owner: Owner,
}

fn parse_limit(text: &str, example: &str, parse: impl FnOnce() -> Option<u64>) -> std::result::Result<Limit, String> {
    match text {
        "none" => Ok(Limit(None)),
        _ => parse().map(|amount| Limit(Some(amount))).ok_or_else(|| format!("give {example}, or none for no limit")),
    }
}

fn parse_seconds(text: &str) -> std::result::Result<Limit, String> {
    parse_limit(text, "a duration like 200h or 90m", || time::parse_duration(text).ok().map(u64::from))
}

fn parse_count(text: &str) -> std::result::Result<Limit, String> {
    parse_limit(text, "a whole number", || text.parse().ok())
}

fn parse_bytes(text: &str) -> std::result::Result<Limit, String> {
    parse_limit(text, "a size with a unit, like 500MB or 50GB", || size::parse_bytes(text).ok())
}

fn parse_millicpus(text: &str) -> std::result::Result<Limit, String> {
    let cpus = text.parse::<f64>().ok().filter(|cpus| cpus.is_finite() && *cpus > 0.0);
    parse_limit(text, "a number like 0.5 or 4", || cpus.map(|cpus| (cpus * 1000.0).round() as u64))
}

fn parse_grace(text: &str) -> std::result::Result<u32, String> {
    let seconds = time::parse_duration(text).ok().filter(|seconds| (1..=31 * 86_400).contains(seconds));
    seconds.ok_or("give a duration from 1s to 31d".into())
}

/// A date means a day of UTC. In a zone east of it, local midnight would add the previous day or month.
fn parse_time(text: &str) -> std::result::Result<String, String> {
    let day = format!("{text}T00:00:00Z").parse::<jiff::Timestamp>().ok();
    day.map_or_else(|| time::parse_time(text).map(ironpage_cluster::time::utc), |day| Ok(day.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_needs_a_unit() {
        assert_eq!(["50GB", "7 b", "none"].map(|text| parse_bytes(text).unwrap().0), [Some(50 << 30), Some(7), None]);
        for text in ["50", "GiB", "-1B", "99999999TiB", ""] {
            assert!(parse_bytes(text).is_err(), "{text}");
        }
    }
}
