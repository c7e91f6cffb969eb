//! The commands on a machine that has joined a cluster. Some concern its own processes, and the pageserver host runs most others.

use super::forwarding;
use crate::arguments::{Arguments, Command, control, endpoint, machine};
use crate::error::{Error, Result};
use crate::output::{self, Format, text};
use crate::postgres_client;
use crate::remote::health::HttpsClient;
use ironpage_agent::machine::hosted;
use ironpage_agent::machine::member::Member;
use ironpage_cluster::control::options::ControlOptions;
use ironpage_cluster::machines::Role;
use ironpage_cluster::machines::member::{self, Status};
use ironpage_cluster::machines::session::{self, Session};
use ironpage_cluster::status::{Problem, outlook};
use ironpage_endpoint::commands::Stop;
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::supervisor::Begin;
use std::process::ExitCode;

/// `None` if the command is the same on every machine.
pub fn run(arguments: &Arguments) -> Result<Option<ExitCode>> {
    let open = || Member::open(arguments.dir());
    match &arguments.subcommand {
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
        Command::Restart => member::restart(&open()?, &HttpsClient)?,
        Command::Destroy { yes } => member::destroy(&open()?, *yes)?,
        Command::Status { check, local, json } => {
            let member = open()?;
            let is_whole = !local && session::may_administer(&member);
            let machines = is_whole.then(|| session::machines_of_deputy(&member).ok()?).flatten();
            let failure = match (is_whole && machines.is_none()).then(|| Session::open(&member)) {
                Some(Ok(session)) => return forwarding::forward(session).map(Some),
                other => other.and_then(|opened| opened.err()),
            };
            let mut status = Status { machines: machines.unwrap_or_default(), ..member::status(&member, &HttpsClient)? };
            status.problems.extend(status.machines.iter().filter(|it| it.name != member.own.name).flat_map(outlook::problems));
            status
                .problems
                .extend(failure.map(|error| Problem::new("the cluster", error.to_string(), "Only this machine is shown")));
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
        Command::Psql { branch, arguments: words, choice } if *choice == Default::default() => {
            let [tenant, branch] = [&arguments.tenant, branch].map(|name| name.as_deref().unwrap_or(MAIN));
            let status = session::run_client(
                &open()?,
                tenant,
                branch,
                std::process::Command::new(postgres_client::find("psql")).args(words),
            )?;
            return Ok(Some(ExitCode::from(status.code().and_then(|code| u8::try_from(code).ok()).unwrap_or(1))));
        }
        Command::Connstr { remote: false, .. } => {
            return Err(Error::Refused(
                "only the pageserver host can use that connection string: add --project NAME or --remote, or run `ironpage psql`"
                    .into(),
            ));
        }
        Command::Machine { subcommand: machine::Command::List { json } }
            if let Some(all) = session::machines_of_deputy(&open()?)? =>
        {
            output::answer(Format::of(*json), &all, || super::machine::in_words(&all))?
        }
        command if forwarding::is_forwarded(command) => return forwarding::forward(Session::open(&open()?)?).map(Some),
        Command::Tokens { .. } => return Err(ironpage_cluster::error::Error::Joined.into()),
        _ => return Ok(None),
    }
    Ok(Some(ExitCode::SUCCESS))
}

fn in_words(Status { machine, roles, scheduler, processes, problems, machines }: &Status) -> String {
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
    lines.extend(outlook::notes(machines).iter().map(|note| format!("note: {note}")));
    lines.extend(problems.iter().map(|it| format!("! {}: {}. {}", it.subject, it.what, it.way_out)));
    lines.join("\n")
}
