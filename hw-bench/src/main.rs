//! `ironpage-bench`: the command line.

use anyhow::Context;
use clap::Parser;
use ironpage_bench::report::compare;
use ironpage_bench::{
    branches, connect, encryption, failover, first_light, hw, ingest, interrupt, pageserver, postgres, proxy, redo, safekeeper,
    scheduler, tls,
};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Measures this machine, and Ironpage on it beside its peers and the raw limits, in one run.
#[derive(Parser)]
#[command(version, args_conflicts_with_subcommands = true, subcommand_negates_reqs = true, arg_required_else_help = true)]
struct CommandLine {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    connect: connect::Arguments,
}

#[derive(clap::Subcommand)]
enum Command {
    /// This machine: CPU, memory, kernel, disk, network. Reports what is missing or slow, and how to fix it. Writes the device
    /// model.
    Hw(hw::Arguments),
    /// Page reads, beside the raw disk and socket. With --cores, their scaling curve.
    Pageserver(pageserver::Arguments),
    /// Page reads and WAL beside flush and compaction: what the scheduler of the disk achieves, and what is possible.
    Scheduler(scheduler::Arguments),
    /// How fast a pageserver takes in WAL. With --cores, its scaling curve.
    Ingest(ingest::Arguments),
    /// A safekeeper under commits, beside the raw disk and socket. With --cores, its scaling curve.
    Safekeeper(safekeeper::Arguments),
    /// pgbench, bulk load, index build, scan and start beside stock Postgres: alone, with a standby, full_page_writes on and off.
    Postgres(postgres::Arguments),
    /// pgbench, endpoint start and getpage, beside stock Postgres and the raw device.
    FirstLight(first_light::Arguments),
    /// Branches: how fast one is made, its first query and its page reads, beside copies by stock Postgres and the raw device.
    Branches(branches::Arguments),
    /// Redo of a stock Postgres's WAL in Rust, by record type, beside the stock redo worker.
    Redo(redo::Arguments),
    /// The cost of TLS per page and per commit, beside a cluster without it.
    Tls(tls::Arguments),
    /// The CPU time that the encryption of the bucket adds to uploads, beside a cluster without it.
    Encryption(encryption::Arguments),
    /// The SQL proxy: a wake-up beside `ironpage endpoint start`, connections and queries beside a plain TLS forwarder, and
    /// its pool beside PgBouncer.
    Proxy(proxy::Arguments),
    /// The time from the loss of a machine to the first commit, beside Patroni if that is installed. Needs root, etcd and MinIO.
    Failover(failover::Arguments),
    /// What changed between two reports (--save, --json) beyond noise. Exits with 2 if they cannot be compared.
    Compare {
        before: PathBuf,
        after: PathBuf,
        /// Exit with 1 if something is worse beyond noise and by more than this many per cent.
        #[arg(long, value_name = "PERCENT")]
        fail_above: Option<f64>,
    },
    /// Prints one plot of a report (--save, --json) as an SVG image.
    Plot {
        report: PathBuf,
        /// The plot's title, as the page of --html shows it.
        title: String,
    },
}

fn main() -> ExitCode {
    let CommandLine { command, connect } = CommandLine::parse();
    interrupt::install();
    let Some(command) = command else { return exit_code(connect::run(&connect)) };
    let outcome = match command {
        Command::Hw(arguments) => hw::run(&arguments),
        Command::Pageserver(arguments) => pageserver::run(&arguments),
        Command::Scheduler(arguments) => scheduler::run(&arguments),
        Command::Ingest(arguments) => ingest::run(&arguments),
        Command::Safekeeper(arguments) => safekeeper::run(&arguments),
        Command::Postgres(arguments) => postgres::run(&arguments),
        Command::FirstLight(arguments) => first_light::run(&arguments),
        Command::Branches(arguments) => branches::run(&arguments),
        Command::Redo(arguments) => redo::run(&arguments),
        Command::Tls(arguments) => tls::run(&arguments),
        Command::Encryption(arguments) => encryption::run(&arguments),
        Command::Proxy(arguments) => proxy::run(&arguments),
        Command::Failover(arguments) => failover::run(&arguments),
        Command::Plot { report, title } => print_plot(&report, &title),
        Command::Compare { before, after, fail_above } => {
            return match compared(&before, &after, fail_above) {
                Ok(code) => code,
                Err(error) => {
                    eprintln!("ironpage-bench: {error:#}");
                    ExitCode::from(2)
                }
            };
        }
    };
    exit_code(outcome)
}

fn exit_code(outcome: anyhow::Result<()>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("ironpage-bench: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn print_plot(report: &Path, title: &str) -> anyhow::Result<()> {
    let image = compare::read(report)?.image(title)?;
    std::io::stdout().write_all(image.as_bytes()).context("writing the image")
}

fn compared(before: &Path, after: &Path, fail_above: Option<f64>) -> anyhow::Result<ExitCode> {
    let comparison = compare::compare(&compare::read(before)?, &compare::read(after)?);
    anyhow::ensure!(!comparison.changes.is_empty(), "the two reports have no figure in common");
    print!("{}", comparison.render());
    std::io::stdout().flush().context("writing the result")?;
    let worse = fail_above.map_or(0, |percent| comparison.worse_by(percent).len());
    Ok(if worse > 0 { ExitCode::from(1) } else { ExitCode::SUCCESS })
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    #[test]
    fn the_command_line_holds_together() {
        super::CommandLine::command().debug_assert();
    }
}
