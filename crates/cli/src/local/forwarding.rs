//! Decides which commands a joined machine has the pageserver host run. Both machines ask, so no file of the host is ever an argument.

use crate::arguments::{Arguments, Command, certs, control, encryption, endpoint, machine, pageserver, safekeeper, time, tokens};
use crate::error::{Error, Result};
use crate::output;
use clap::Parser;
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::machines::session::{self, Session};
use std::process::ExitCode;

pub fn is_forwarded(command: &Command) -> bool {
    match command {
        Command::Status { .. } | Command::Branch { .. } | Command::Tenant { .. } | Command::Connstr { .. } => true,
        Command::Layers { .. }
        | Command::Scrub(_)
        | Command::Explain { .. }
        | Command::Lsn { .. }
        | Command::Timestamp { .. }
        | Command::Verify { .. } => true,
        // A new follower takes passwords, files and the meaning of localhost from its command's machine.
        Command::Follow { source, foreground, .. } => source.is_none() && !foreground,
        Command::Endpoint { subcommand: endpoint::Command::Set(set) } => set.hba.is_none() && set.tls_cert.is_none(),
        Command::Endpoint { subcommand } => !matches!(subcommand, endpoint::Command::Supervise { .. }),
        Command::Machine { subcommand: machine::Command::Invite { listen, authority, .. } } => {
            listen.is_none() && authority.is_none()
        }
        Command::Machine { .. } | Command::Failover(_) => true,
        Command::Pageserver { subcommand } => !matches!(subcommand, pageserver::Command::Add { data_dir: Some(_), .. }),
        Command::Safekeeper { subcommand } => match subcommand {
            safekeeper::Command::Add { disks, .. }
            | safekeeper::Command::Replace { disks, .. }
            | safekeeper::Command::Abandon { disks, .. } => disks.data_dir.is_empty(),
            safekeeper::Command::List { .. } | safekeeper::Command::Remove { .. } => true,
        },
        Command::Tokens { subcommand } => !matches!(subcommand, tokens::Command::Issue { out: Some(_), .. }),
        Command::Encryption { subcommand } => matches!(subcommand, encryption::Command::Status { .. }),
        Command::Certs(request) => request.authority.is_none() && matches!(request.subcommand, certs::Command::Renew { .. }),
        Command::Control { subcommand } => matches!(subcommand, control::Command::NewKey | control::Command::NewLink),
        _ => false,
    }
}

/// Sends this process's arguments, without `--dir`.
pub fn forward(session: Session) -> Result<ExitCode> {
    let (mut given, mut words) = (std::env::args_os().skip(1).map(|word| word.to_string_lossy().into_owned()), Vec::new());
    while let Some(word) = given.next() {
        match word.as_str() {
            "--dir" => drop(given.next()),
            "--" => words.extend([word].into_iter().chain(given.by_ref())),
            other if other.starts_with("--dir=") => {}
            _ => words.push(word),
        }
    }
    Ok(session
        .run((0..words.len()).map(|index| in_utc(&words, index).unwrap_or(words[index].clone())).collect(), |text| {
            output::print(text).map_err(Error::into_cluster)
        })?
        .into())
}

/// The host may be in another time zone. `None` unless this argument is a date, in a place that takes no name.
fn in_utc(words: &[String], index: usize) -> Option<String> {
    let (flag, value) = words[index].split_at(words[index].find('=').map_or(0, |at| at + 1));
    let time = time::parse_time(value).ok().filter(|_| value.trim().parse::<jiff::civil::DateTime>().is_ok())?;
    let takes = |word: &String| check(&[&words[..index], std::slice::from_ref(word), &words[index + 1..]].concat()).is_ok();
    Some(format!("{flag}{}", jiff::Timestamp::from_microsecond(time).ok()?))
        .filter(|word| takes(word) && !takes(&format!("{flag}name")))
}

pub fn serve(cluster: &Cluster, caller: u64) -> Result<()> {
    Ok(session::serve(cluster, caller, |words| check(words).map_err(Error::into_cluster))?)
}

fn check(words: &[String]) -> Result<()> {
    match Arguments::try_parse_from(["ironpage"].into_iter().chain(words.iter().map(String::as_str))) {
        Ok(arguments) if arguments.dir.is_none() && is_forwarded(&arguments.subcommand) => Ok(()),
        _ => Err(Error::Refused(
            "the pageserver host does not take this command from another machine: compare their releases".into(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_sent_in_utc_and_names_as_they_are() {
        let words = ["branch", "create", "2027-01-02", "--at=2027-01-02 14:00+01"].map(String::from);
        assert_eq!([2, 3].map(|index| in_utc(&words, index)), [None, Some("--at=2027-01-02T13:00:00Z".into())]);
        assert!(in_utc(&["lsn", "main", "2027-01-02 14:00"].map(String::from), 2).is_some_and(|word| word.ends_with('Z')));
    }

    #[test]
    fn the_host_takes_no_command_that_names_its_files_or_gives_a_shell() {
        let takes = |line: &str| check(&Vec::from_iter(line.split(' ').map(String::from))).is_ok();
        assert!(takes("branch list --json") && takes("safekeeper replace 2 --on db4"));
        for line in [
            "status --dir /x",
            "psql",
            "export main /x",
            "import /x",
            "tokens issue --admin --out /x",
            "endpoint set main --hba /x",
            "keep /x",
            "control agent /x",
            "down",
        ] {
            assert!(!takes(line), "{line}");
        }
    }
}
