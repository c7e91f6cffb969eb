//! The commands on a machine that has joined a cluster. They concern only its own processes.

use crate::arguments::{Command, control, endpoint};
use crate::error::{Error, Result};
use crate::output::{self, Format, text};
use crate::remote::health::HttpsClient;
use ironpage_agent::machine::hosted;
use ironpage_agent::machine::member::Member;
use ironpage_cluster::control::options::ControlOptions;
use ironpage_cluster::machines::Role;
use ironpage_cluster::machines::member::{self, Status};
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::supervisor::Begin;
use std::path::Path;
use std::process::ExitCode;

/// `None` if the command is the same on every machine. A command that needs the cluster then names the pageserver host.
pub fn run(dir: &Path, command: &Command) -> Result<Option<ExitCode>> {
    let open = || Member::open(dir);
    match command {
        Command::Up { options, .. }
            if options.config.is_some() || ControlOptions::from(&options.control) != ControlOptions::default() =>
        {
            return Err(Error::Refused(
                "this machine has joined a cluster, and gets its settings from the pageserver host. To make it a host itself, run `ironpage \
                 destroy` first"
                    .into(),
            ));
        }
        Command::Up { .. } => member::up(&open()?, &HttpsClient)?,
        Command::Down => member::down(&open()?)?,
        Command::Restart => member::down(&open()?).and_then(|()| member::up(&open()?, &HttpsClient))?,
        Command::Destroy { .. } => member::destroy(&open()?)?,
        Command::Status { check, json } => {
            let status = member::status(&open()?, &HttpsClient)?;
            output::answer(Format::of(*json), &status, || in_words(&status))?;
            return Ok(Some(ExitCode::from(u8::from(*check && !status.problems.is_empty()))));
        }
        Command::Control { subcommand: control::Command::Suspend } => hosted::stop_all(&open()?.machine(), Stop::Fast)?,
        Command::Control { subcommand: control::Command::Agent { postgres_bindir } } => {
            member::run_agent(&open()?, postgres_bindir.as_deref())?
        }
        Command::Endpoint { subcommand: endpoint::Command::Supervise { name, postgres_bindir, resume, .. } } => {
            let begin = if *resume { Begin::Resume } else { Begin::Start { reset: Vec::new() } };
            member::supervise(&open()?, name, postgres_bindir.as_deref(), begin)?;
        }
        _ => return Ok(None),
    }
    Ok(Some(ExitCode::SUCCESS))
}

fn in_words(Status { machine, roles, scheduler, processes, problems }: &Status) -> String {
    let rows = processes.iter().map(|it| {
        [
            it.name.clone(),
            it.state.into(),
            it.pid.map_or("-".into(), |pid| pid.to_string()),
            it.listen.join(","),
            it.log.display().to_string(),
        ]
    });
    let mut lines = vec![format!("machine {machine} ({}) of the pageserver host {}", Role::list(roles), scheduler.ip())];
    lines.push(text::table(["NAME", "STATE", "PID", "LISTENS ON", "LOG"], rows));
    lines.extend(problems.iter().map(|it| format!("! {}: {}. {}", it.subject, it.what, it.way_out)));
    lines.join("\n")
}
