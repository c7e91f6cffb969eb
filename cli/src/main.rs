//! `ironpage`, the command line: manages clusters on this machine, and the endpoints, branches and tenants in them.
// The command line is no daemon: it may block, and the simulator never runs it.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]
// `println!` and `eprintln!` panic if nobody reads the output any more. Use `output` and `progress` instead.
#![warn(clippy::print_stdout, clippy::print_stderr)]

mod branch;
mod bucket;
mod catalogue;
mod certs;
mod cluster;
mod config;
mod confirm;
mod conninfo;
mod connstr;
mod control;
mod cores;
mod daemons;
mod destroy;
mod doctor;
mod down;
mod endpoint;
mod error;
mod explain;
mod export;
mod follow;
mod history;
mod import;
mod keeper;
mod layers;
mod moment;
mod output;
mod place;
mod psql;
mod restart;
mod restore;
mod s3;
mod safekeeper;
mod source;
mod status;
mod system_catalog;
mod template;
mod tenant;
mod tokens;
mod units;
mod up;
mod verify;

use clap::{CommandFactory, Parser, Subcommand};
use cluster::{Cluster, INSTALLED_DIR, MAIN, branch_in_words};
use endpoint::{Begin, Claimed, Stop, Takeover};
use error::Error;
use ironpage_host::lease;
use ironpage_host::{api, files, log, port, process, programs, progress, sys, user};
use ironpage_layout::{Lsn, TenantId};
use output::Format;
use status::Health;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Disaggregated storage for a stock PostgreSQL 15
#[derive(Parser)]
#[command(name = "ironpage", version)]
struct Arguments {
    /// Directory of the cluster [default: ./.ironpage, or if that does not exist, the installed cluster of this machine]
    #[arg(long, global = true, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Tenant to work on [default: main; for follow: one named after the source's host]
    #[arg(long, global = true, value_name = "NAME")]
    tenant: Option<String>,
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
enum Verb {
    /// Create the cluster if there is none, and start whatever is down: daemons, followers and endpoint main
    Up {
        /// Return when everything is ready, instead of staying until Ctrl-C
        #[arg(long)]
        detach: bool,
        /// Do not restart processes that die, for example because another program does
        #[arg(long)]
        no_restart: bool,
        #[command(flatten)]
        wishes: up::Wishes,
    },
    /// Restart the processes of a running cluster one after the other, for example after an upgrade
    Restart,
    /// Rebuild a whole cluster from its bucket in an empty directory, and start it
    Restore {
        #[command(flatten)]
        request: restore::Request,
    },
    /// Stop everything and keep the data
    Down,
    /// Stop everything and delete all data, except a bucket outside the cluster's directory
    Destroy {
        /// Do not ask for confirmation if the cluster is running
        #[arg(long)]
        yes: bool,
    },
    /// Show what runs, what is wrong, and the position of each branch
    Status {
        /// Exit with 1 if anything is wrong
        #[arg(long)]
        check: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Check whether this machine can run a cluster, and say how to fix what is missing
    Doctor,
    /// Check and show the configuration files of daemons
    Config {
        #[command(subcommand)]
        verb: config::Verb,
    },
    /// Look after the control plane on this machine
    Control {
        #[command(subcommand)]
        verb: control::Verb,
    },
    /// Run the private certificate authority
    Certs(certs::Request),
    /// Issue and renew tokens
    Tokens {
        #[command(subcommand)]
        verb: tokens::Verb,
    },
    /// Print the completions for a shell
    Completions { shell: clap_complete::Shell },
    /// Test an S3-compatible store
    S3 {
        #[command(subcommand)]
        verb: s3::Verb,
    },
    /// List, add, remove and replace safekeepers, while the cluster runs
    Safekeeper {
        #[command(subcommand)]
        verb: safekeeper::Verb,
    },
    /// Start, stop, delete and list endpoints: Postgres servers that run on a branch
    Endpoint {
        #[command(subcommand)]
        verb: EndpointVerb,
    },
    /// Import a stock Postgres 15 into a tenant
    Import {
        /// Data directory of a server that was shut down, base backup (directory or tar), or postgres://USER@HOST
        #[arg(value_name = "DIR|TAR|postgres://...")]
        source: String,
        /// Tenant to import into; created if there is none of that name [default: one named after the source]
        #[arg(long, value_name = "NAME")]
        tenant: Option<String>,
        /// Branch to create
        #[arg(long, value_name = "NAME", default_value = MAIN)]
        branch: String,
        /// Directory for the temporary copy of a backup or a running server [default: beside the endpoints' data directories]
        #[arg(long, value_name = "DIR")]
        scratch: Option<PathBuf>,
        /// The source's postgresql.conf, if it is outside the data directory, like /etc/postgresql/15/main/postgresql.conf
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Write a branch as a data directory that stock Postgres 15 starts with
    Export {
        /// Branch to export
        branch: String,
        /// Directory to write, new or empty; tablespaces go to OUT_tablespaces
        out: PathBuf,
        /// Moment of the branch to export: an LSN, a time, or '5 minutes ago' [default: now]
        #[arg(long, value_name = "LSN|TIMESTAMP", value_parser = moment::parse_at, allow_hyphen_values = true)]
        at: Option<api::At>,
    },
    /// Create, list, rename, reset, restore, compare and delete branches
    Branch {
        #[command(subcommand)]
        verb: branch::Verb,
    },
    /// Create, list and delete tenants, and set how much history they keep
    Tenant {
        #[command(subcommand)]
        verb: tenant::Verb,
    },
    /// Show what the pageserver stores for a branch: files, live data, history and pending compaction
    Layers {
        /// Name or id of the branch
        #[arg(default_value = MAIN)]
        branch: String,
        /// List all files instead of the largest
        #[arg(long)]
        all: bool,
        /// Verify every checksum in the files that the branch reads, also while the cluster is stopped
        #[arg(long, conflicts_with = "all")]
        check: bool,
        /// Print JSON, with all files
        #[arg(long)]
        json: bool,
    },
    /// Show how the pageserver answers a read
    Explain {
        #[command(subcommand)]
        verb: explain::Verb,
    },
    /// Print the LSN of a branch just before the first commit after a time
    Lsn {
        /// Name or id of the branch
        branch: String,
        /// Time, like 2026-11-22T14:00:00Z or '5 minutes ago'
        #[arg(value_parser = moment::parse_time, allow_hyphen_values = true)]
        timestamp: i64,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Print the time of a branch's last commit at or before an LSN
    Timestamp {
        /// Name or id of the branch
        branch: String,
        /// LSN, like 0/1500028
        lsn: Lsn,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Copy a running Postgres 15 into a tenant and follow its WAL, so that you can branch it
    Follow {
        /// Connection string of the server, as libpq takes it; leave it out to go on with what --tenant followed before
        #[arg(value_name = "CONNINFO", conflicts_with = "stop")]
        source: Option<String>,
        /// Name for the physical replication slot at the server [default: ironpage_TENANT_NUMBER]
        #[arg(long, value_name = "NAME", conflicts_with = "stop")]
        slot: Option<String>,
        /// Stay in the foreground, and log to standard error
        #[arg(long, conflicts_with = "stop")]
        foreground: bool,
        /// Stop following into this tenant, and keep the received data
        #[arg(long, value_name = "TENANT")]
        stop: Option<String>,
        /// Also drop the replication slot; following cannot go on after that
        #[arg(long, requires = "stop")]
        drop_slot: bool,
    },
    /// Compare the pages on a followed server's disk with the same pages redone from its WAL
    Verify {
        #[command(flatten)]
        request: verify::Request,
    },
    /// Restart processes that die, until `ironpage down`
    #[command(hide = true)]
    Keep { postgres_bindir: PathBuf },
    /// Run psql on a branch
    Psql {
        /// Branch to connect to
        #[arg(default_value = MAIN)]
        branch: String,
        /// Arguments for psql
        #[arg(last = true, value_name = "PSQL ARGUMENTS")]
        arguments: Vec<OsString>,
    },
    /// Print the connection string of a branch
    Connstr {
        /// Branch to connect to
        #[arg(default_value = MAIN)]
        branch: String,
        /// Print the one for other machines, after `endpoint set --listen`
        #[arg(long)]
        remote: bool,
    },
}

#[derive(Subcommand)]
enum EndpointVerb {
    /// Start an endpoint; it fences the one that writes to the branch now, unless --at makes it read-only
    Start {
        /// Name of the endpoint, which is created if it is new
        name: String,
        /// Branch for a new endpoint [default: the branch called NAME if there is one, or else main]
        #[arg(long, value_name = "B")]
        branch: Option<String>,
        /// Fence the endpoint that writes to the branch now, even if --branch is not given
        #[arg(long)]
        take_over: bool,
        /// Show the branch read-only, as it was at an LSN, a time, or '5 minutes ago'; remembered for later starts
        #[arg(long, value_name = "LSN|TIMESTAMP", value_parser = moment::parse_at, allow_hyphen_values = true)]
        at: Option<api::At>,
        /// Start without this setting of the branch's configuration, if it keeps Postgres from starting; can be repeated
        #[arg(long, value_name = "SETTING")]
        reset_setting: Vec<String>,
    },
    /// Let clients on other machines connect to an endpoint, with TLS and passwords
    Set(endpoint::remote::Request),
    /// Stop an endpoint
    Stop {
        /// Name of the endpoint
        name: String,
        /// Stop at once, and give up WAL that no quorum of safekeepers has acknowledged
        #[arg(long)]
        immediate: bool,
    },
    /// Delete a stopped endpoint and its files; the branch stays
    Delete { name: String },
    /// List all endpoints of the cluster
    List,
    /// Run an endpoint until it is stopped
    #[command(hide = true)]
    Supervise {
        name: String,
        postgres_bindir: PathBuf,
        /// Continue for a supervisor that was killed, unless another endpoint has taken over the branch
        #[arg(long)]
        resume: bool,
        /// Run in a unit of systemd
        #[arg(long)]
        unit: bool,
        #[arg(long)]
        reset_setting: Vec<String>,
    },
}

/// How long `endpoint stop` waits.
const STOP_PATIENCE: Duration = Duration::from_secs(300);

fn main() -> ExitCode {
    if let [_, flag, dir] = &std::env::args_os().collect::<Vec<_>>()[..]
        && flag == "--write-man-pages"
    {
        let written = clap_mangen::generate_to(Arguments::command(), dir);
        return ExitCode::from(u8::from(written.inspect_err(|error| progress::line(&format!("ironpage: {error}"))).is_err()));
    }
    let arguments = Arguments::parse();
    // Overwrite passwords before anything else starts: no other thread may read the arguments meanwhile.
    if let Verb::Import { source, .. } | Verb::Follow { source: Some(source), .. } = &arguments.verb {
        conninfo::hide_in_arguments(source);
    }
    // The files that psql writes are the user's own, so psql keeps the user's umask.
    if !matches!(arguments.verb, Verb::Psql { .. }) {
        sys::open_to_postgres();
    }
    run(&arguments).unwrap_or_else(|error| {
        progress::line(&format!("ironpage: {error:#}"));
        match arguments.verb {
            Verb::Branch { verb: branch::Verb::Diff { .. } } => ExitCode::from(branch::DIFF_FAILED),
            Verb::Verify { .. } => ExitCode::from(verify::FAILED),
            _ => ExitCode::from(1),
        }
    })
}

impl Arguments {
    fn dir(&self) -> &Path {
        let (here, installed) = (Path::new("./.ironpage"), Path::new(INSTALLED_DIR));
        let is_installed = match &self.verb {
            Verb::Up { wishes, .. } if wishes.config.is_some() => true,
            Verb::Restore { request } => request.config.is_some(),
            _ => !here.exists() && Cluster::is_installed_in(installed),
        };
        self.dir.as_deref().unwrap_or(if is_installed { installed } else { here })
    }
}

impl Verb {
    /// Whether the command needs the credentials of an existing cluster. `up` finds them itself, and a supervisor has its own.
    fn logs_in(&self) -> bool {
        let is_supervisor = matches!(self, Verb::Endpoint { verb: EndpointVerb::Supervise { .. } });
        let is_apart = matches!(self, Verb::Config { .. } | Verb::Certs(_) | Verb::Completions { .. } | Verb::S3 { .. });
        !is_supervisor && !is_apart && !matches!(self, Verb::Up { .. } | Verb::Down | Verb::Destroy { .. })
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<ExitCode> {
    let dir = arguments.dir();
    if let Some(cluster) = Cluster::open(dir).ok().filter(|_| arguments.verb.logs_in()) {
        cluster.log_in()?;
    }
    let named = arguments.tenant.as_deref().unwrap_or(MAIN);
    let tenant: &str = match named.parse::<TenantId>() {
        Ok(_) => &place::tenant_name(&Cluster::open(dir)?, named)?,
        Err(_) => named,
    };
    match &arguments.verb {
        Verb::Up { detach, no_restart, wishes } => {
            let mode = if *detach { up::Mode::Detach } else { up::Mode::Foreground };
            up::up(dir, wishes, mode, if *no_restart { up::Deaths::Report } else { up::Deaths::Restart })?;
        }
        Verb::Restore { request } => restore::restore(dir, request)?,
        Verb::Restart => restart::restart(dir)?,
        Verb::Config { verb } => config::run(verb)?,
        Verb::Control { verb } => control::run(dir, verb)?,
        Verb::Certs(request) => certs::run(dir, request)?,
        Verb::Tokens { verb } => tokens::run(dir, tenant, verb)?,
        Verb::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(*shell, &mut Arguments::command(), "ironpage", &mut script);
            output::print(&String::from_utf8_lossy(&script))?;
        }
        Verb::Keep { postgres_bindir } => keeper::keep(dir, postgres_bindir)?,
        Verb::Down => {
            let (cluster, _lock) = Cluster::locked(dir)?;
            down::down(&cluster)?;
        }
        Verb::Destroy { yes } => {
            Cluster::settle(dir)?;
            if !yes {
                destroy::confirm(&Cluster::open(dir)?)?;
            }
            let (cluster, _lock) = Cluster::locked(dir)?;
            destroy::destroy(&cluster)?;
        }
        Verb::Status { check, json } => {
            let health = status::status(&Cluster::open(dir)?, Format::of(*json))?;
            if *check && health == Health::Bad {
                return Ok(ExitCode::from(1));
            }
        }
        Verb::Doctor => return Ok(doctor::doctor(dir)?),
        Verb::S3 { verb } => s3::run(verb)?,
        Verb::Safekeeper { verb } => safekeeper::run(dir, verb)?,
        Verb::Import { source, tenant, branch, scratch, config } => {
            let cluster = Cluster::open(dir)?;
            let tenant = &tenant.clone().map_or_else(|| import::tenant_for(&cluster, source), Ok)?;
            import::import(
                &cluster,
                import::Request { source, tenant, branch, scratch: scratch.as_deref(), config: config.as_deref() },
            )?;
        }
        Verb::Export { branch, out, at } => {
            export::export(&Cluster::open(dir)?, export::Request { tenant, branch, at: *at, out })?;
        }
        Verb::Endpoint { verb } => endpoint(dir, tenant, verb)?,
        Verb::Branch { verb } => return Ok(branch::run(dir, tenant, verb)?),
        Verb::Tenant { verb } => tenant::run(dir, verb)?,
        Verb::Layers { branch, check: true, json, .. } => layers::check(&Cluster::open(dir)?, tenant, branch, Format::of(*json))?,
        Verb::Layers { branch, all, json, .. } => {
            let largest = (!all && !json).then_some(layers::LISTED_BY_DEFAULT);
            layers::layers(&Cluster::open(dir)?, tenant, branch, largest, Format::of(*json))?;
        }
        Verb::Explain { verb: explain::Verb::Page(request) } => explain::page(&Cluster::open(dir)?, tenant, request)?,
        Verb::Lsn { branch, timestamp, json } => {
            history::lsn(&Cluster::open(dir)?, tenant, branch, *timestamp, Format::of(*json))?;
        }
        Verb::Timestamp { branch, lsn, json } => {
            history::timestamp(&Cluster::open(dir)?, tenant, branch, *lsn, Format::of(*json))?;
        }
        Verb::Follow { stop: Some(stopped), drop_slot, .. } => {
            follow::stop(dir, stopped, if *drop_slot { follow::Slot::Drop } else { follow::Slot::Keep })?;
        }
        Verb::Follow { source, slot, foreground, .. } => {
            let (source, slot) = (source.as_deref(), slot.as_deref());
            let tenant: &str = match arguments.tenant {
                Some(_) => tenant,
                None => &follow::tenant_for(&Cluster::open(dir)?, source)?,
            };
            follow::follow(dir, follow::Request { source, tenant, slot, foreground: *foreground })?;
        }
        Verb::Verify { request } => verify::verify(&Cluster::open(dir)?, tenant, request)?,
        Verb::Psql { branch, arguments } => psql::psql(&Cluster::open(dir)?, tenant, branch, arguments)?,
        Verb::Connstr { branch, remote } => {
            let cluster = Cluster::open(dir)?;
            let endpoint = connstr::endpoint_of(&cluster, tenant, branch)?;
            output::line(&if *remote { connstr::remote(&cluster, endpoint)? } else { connstr::of(&cluster, endpoint) })?;
        }
    }
    Ok(ExitCode::SUCCESS)
}

fn endpoint(dir: &Path, tenant: &str, verb: &EndpointVerb) -> error::Result<()> {
    let catch = || {
        sys::Signals::catch(&[libc::SIGINT, libc::SIGTERM, libc::SIGHUP])
            .map_err(|error| Error::Refused(format!("cannot catch signals: {error}")))
    };
    match verb {
        EndpointVerb::Set(request) => endpoint::remote::set(dir, request, &catch()?),
        EndpointVerb::Start { name, branch, take_over, at, reset_setting } => {
            let signals = catch()?;
            let programs = programs::Programs::find()?;
            let (cluster, Claimed { endpoint, displaced }) = {
                let (mut cluster, _lock) = Cluster::locked(dir)?;
                if daemons::are_stopped(&cluster) {
                    return Err(Error::Refused("the cluster is stopped: run `ironpage up` first".into()));
                }
                let takeover = if *take_over { Takeover::Allowed } else { Takeover::IfMeant };
                let wanted = endpoint::Wanted { name, tenant, branch: branch.as_deref(), at: *at, takeover };
                let claimed = endpoint::claim(&mut cluster, &wanted)?;
                (cluster, claimed)
            };
            endpoint::start_without(&cluster, &endpoint, &programs, reset_setting, &signals)?;
            for other in displaced {
                let on = branch_in_words(&endpoint.tenant, &endpoint.branch);
                progress::line(&format!("endpoint {name} took over {on} from endpoint {other}, which is fenced and ends"));
            }
            if branch.is_none() && endpoint.branch != *name && endpoint.branch != MAIN {
                progress::line(&format!("endpoint {name} serves {}", branch_in_words(&endpoint.tenant, &endpoint.branch)));
            }
            output::line(&connstr::of(&cluster, &endpoint))
        }
        EndpointVerb::Stop { name, immediate } => {
            let cluster = Cluster::open(dir)?;
            let how = if *immediate { Stop::Immediate } else { Stop::Fast };
            let endpoint = cluster.endpoint(name)?;
            endpoint::launch::disable(&cluster, endpoint)?;
            endpoint::stop(&cluster, endpoint, how, STOP_PATIENCE)?;
            lease::release_of_stopped(&cluster.specification(endpoint));
            Ok(())
        }
        EndpointVerb::Delete { name } => {
            let (mut cluster, _lock) = Cluster::locked(dir)?;
            endpoint::delete(&mut cluster, name)
        }
        EndpointVerb::List => endpoint::list(&Cluster::open(dir)?),
        EndpointVerb::Supervise { name, postgres_bindir, unit: true, .. } => {
            ironpage_telemetry::notice::begin();
            let cluster = Cluster::open(dir)?;
            endpoint::supervise(dir, name, postgres_bindir, endpoint::launch::begin_in_unit(&cluster, cluster.endpoint(name)?)?)
        }
        EndpointVerb::Supervise { name, postgres_bindir, resume, reset_setting, .. } => {
            let start = || Begin::Start { reset: reset_setting.clone() };
            endpoint::supervise(dir, name, postgres_bindir, if *resume { Begin::Resume } else { start() })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_holds_together() {
        Arguments::command().debug_assert();
        let arguments = Arguments::try_parse_from(["ironpage", "--tenant", "a", "branch", "list", "--json"]).unwrap();
        assert_eq!(arguments.tenant.as_deref(), Some("a"));
        let arguments =
            Arguments::try_parse_from(["ironpage", "branch", "create", "b", "--at", "0/15", "--tenant", "a"]).unwrap();
        assert_eq!(arguments.tenant.as_deref(), Some("a"));
        let Verb::Import { tenant, .. } = Arguments::try_parse_from(["ironpage", "import", "d", "--tenant", "a"]).unwrap().verb
        else {
            panic!("no import")
        };
        assert_eq!(tenant.as_deref(), Some("a"));
    }
}
