//! `ironpage control` for a cluster on this machine.

use crate::arguments::control::Command;
use crate::error::{Error, Result};
use crate::output;
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::{failover, hosted, scheduler, service_files};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::control::agent;
use ironpage_endpoint::commands::Stop;
use std::path::Path;

pub fn run(dir: &Path, subcommand: &Command) -> Result<()> {
    let open = || -> Result<Cluster> {
        let is_service = matches!(subcommand, Command::Agent { .. } | Command::Suspend);
        let cluster = if is_service { Cluster::open_or_spare(dir)? } else { Cluster::open(dir)? };
        cluster.machine().control()?;
        Ok(cluster)
    };
    match subcommand {
        Command::NewKey => output::line(&service_files::new_key(&open()?.machine())?),
        Command::NewLink => output::line(&service_files::new_link(&open()?.machine())?),
        Command::Suspend => {
            let machine = open()?.machine();
            // At a shutdown the agent has ended, and a deputy is taking over the endpoints of the other machines.
            let has_deputy = failover::of(&machine).is_some_and(|it| it.group.candidates.len() > 1 && !it.group.is_paused);
            let is_taken_over = has_deputy && Service::Agent.process(&machine)?.is_none();
            Ok(hosted::stop_all(&machine, Stop::Fast).and(if is_taken_over { Ok(()) } else { scheduler::stop_all(&machine) })?)
        }
        Command::Agent { postgres_bindir } => Ok(agent::run_agent(&open()?, postgres_bindir.as_deref())?),
        Command::Serve { machine } => super::forwarding::serve(&open()?, *machine),
        Command::Relay => ironpage_relay::run(dir).map_err(|error| Error::Refused(error.to_string())),
    }
}
