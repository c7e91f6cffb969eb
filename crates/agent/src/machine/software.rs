//! Finds this machine's versions of Postgres and its libraries, and compares them with another machine's.

use ironpage_agent_wire::failover::Baseline;
use ironpage_agent_wire::machines::{Postgres, Role, Software, Survey};
use ironpage_endpoint::installed::{self, Server};
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::sys;
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;

/// Number of missing things that a message names.
const NAMED_MAX: usize = 5;

/// Only versions with our extension count. This runs several programs.
pub fn find() -> Software {
    let servers = installed::all().unwrap_or_default().into_iter().filter(|it| Programs::with_postgres(Some(&it.bindir)).is_ok());
    Software {
        ironpage: env!("CARGO_PKG_VERSION").into(),
        architecture: std::env::consts::ARCH.into(),
        // This process may still have the library from before an upgrade.
        glibc: output(Command::new("getconf").arg("GNU_LIBC_VERSION"))
            .split_whitespace()
            .nth(1)
            .map_or_else(sys::libc_version, String::from),
        locales: output(Command::new("locale").arg("-a")).lines().map(String::from).collect(),
        postgres: servers.filter_map(|server| Some((server.major.number(), postgres(&server)?))).collect(),
    }
}

fn postgres(Server { bindir, .. }: &Server) -> Option<Postgres> {
    // The loader then lists the program's libraries instead of running it (ld.so(8)).
    let linked = output(Command::new(bindir.join("postgres")).arg("--version").env("LD_TRACE_LOADED_OBJECTS", "1"));
    let dir = installed::pg_config(bindir, "--pkglibdir").map_or_else(|| bindir.with_file_name("lib"), PathBuf::from);
    let names = std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.file_name());
    let libraries = names.filter_map(|name| Some(name.to_str()?.strip_suffix(".so")?.to_string()));
    Some(Postgres {
        version: installed::server_version(bindir).ok()?,
        icu: linked.split_whitespace().find_map(|word| word.strip_prefix("libicui18n.so.")).map(String::from),
        // Endpoints get ours from beside the program.
        libraries: libraries.filter(|name| name != "ironpage").collect(),
    })
}

fn output(command: &mut Command) -> String {
    command.output().map(|output| String::from_utf8_lossy(&output.stdout).into()).unwrap_or_default()
}

/// The host's software, as far as a machine with these roles must match it. A pageserver applies WAL, and sorts no text.
pub fn needed(host: &Software, theirs: &Software, roles: &BTreeSet<Role>) -> Software {
    let mut needed = if roles.contains(&Role::Compute) { host.clone() } else { theirs.clone() };
    if roles.contains(&Role::Pageserver) {
        needed.architecture.clone_from(&host.architecture);
        host.postgres.keys().for_each(|major| _ = needed.postgres.entry(*major).or_default());
    }
    needed
}

/// Leaves out the long lists, which [`conflict`] does not compare.
pub fn baseline(host: &Survey) -> Baseline {
    let mut software = Software { locales: BTreeSet::new(), ..host.software.clone() };
    software.postgres.values_mut().for_each(|postgres| postgres.libraries.clear());
    Baseline { software, is_isolated: host.is_isolated }
}

/// A difference with which text may sort in another order. An index would then miss rows, and take duplicates.
pub fn conflict(theirs: &Software, host: &Software) -> Option<String> {
    let icu = |postgres: &Postgres| postgres.icu.clone().unwrap_or("none".into());
    let common = host.postgres.iter().filter_map(|(major, ours)| Some(("ICU", icu(theirs.postgres.get(major)?), icu(ours))));
    let system = [
        ("the architecture", theirs.architecture.clone(), host.architecture.clone()),
        ("glibc", theirs.glibc.clone(), host.glibc.clone()),
    ];
    let (what, theirs, ours) = system.into_iter().chain(common).find(|(_, theirs, ours)| theirs != ours)?;
    Some(format!(
        "has {what} {theirs}, and the pageserver host {ours}, which could corrupt indexes. Give both the same release of the operating \
         system, and Postgres from the same source"
    ))
}

/// The host's software that the other machine lacks. A branch that uses it gets errors there.
pub fn shortfall(theirs: &Software, host: &Software) -> Option<String> {
    let mut missing = Vec::new();
    for (major, ours) in &host.postgres {
        match theirs.postgres.get(major) {
            None => missing.push(format!("PostgreSQL {major} with postgresql-{major}-ironpage")),
            Some(it) => {
                missing.extend(ours.libraries.difference(&it.libraries).map(|name| format!("{name}.so of PostgreSQL {major}")))
            }
        }
    }
    missing.extend(BTreeSet::difference(&host.locales, &theirs.locales).map(|name| format!("the locale {name}")));
    let more = if missing.len() > NAMED_MAX { format!(" and {} more", missing.len() - NAMED_MAX) } else { String::new() };
    missing.truncate(NAMED_MAX);
    (!missing.is_empty())
        .then(|| format!("lacks {}{more}, which the pageserver host has. Install that there", missing.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_collations_are_a_conflict_and_other_minor_versions_are_not() {
        let postgres = Postgres { version: 170004, icu: Some("72".into()), libraries: ["vector".into()].into() };
        let host = Software { glibc: "2.36".into(), postgres: [(17, postgres.clone())].into(), ..Software::default() };
        let with = |postgres| Software { postgres: [(17, postgres)].into(), ..host.clone() };
        let newer = with(Postgres { version: 170005, ..postgres.clone() });
        assert_eq!((conflict(&newer, &host), shortfall(&newer, &host)), (None, None));
        assert!(conflict(&Software { glibc: "2.41".into(), ..newer }, &host).unwrap().contains("glibc 2.41"));
        assert!(conflict(&with(Postgres { icu: None, ..postgres.clone() }), &host).unwrap().contains("ICU none"));
        let plain = with(Postgres { libraries: BTreeSet::new(), ..postgres });
        assert!(shortfall(&plain, &host).unwrap().contains("vector.so of PostgreSQL 17") && shortfall(&host, &plain).is_none());
    }

    #[test]
    fn finds_the_icu_and_the_libraries_of_an_installed_server() {
        let server = installed::any().unwrap();
        let (found, options) = (postgres(&server).unwrap(), installed::pg_config(&server.bindir, "--configure").unwrap());
        assert!(found.libraries.contains("plpgsql"), "{found:?}");
        assert!(found.icu.is_some() || !options.contains("--with-icu"), "{found:?}");
    }
}
