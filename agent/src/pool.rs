//! The process of an endpoint's PgBouncer. It runs as the endpoint's user, from the first pooled connection until the suspension.

use crate::{POSTGRES_PORT, pooler};
use ironpage_agent_wire::Definition;
use ironpage_host::confine::confine;
use ironpage_host::files::{self, Lasting};
use ironpage_host::paths::Paths;
use ironpage_host::process::{Process, spawn_detached};
use ironpage_host::{Error, Result, Specification};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

const KILL_PATIENCE: Duration = Duration::from_secs(10);

fn pid_file(paths: &Paths) -> PathBuf {
    paths.state.with_extension("pool")
}

fn configuration_file(paths: &Paths) -> PathBuf {
    paths.dir.join("pgbouncer.ini")
}

pub fn process(paths: &Paths) -> Option<Process> {
    Process::read(&pid_file(paths)).ok()?.filter(Process::is_alive)
}

/// Starts it as a child of this process. It may not listen yet when this returns.
pub fn spawn(specification: &Specification, definition: &Definition, socket_dir: &Path) -> Result<Process> {
    let (paths, program) = (&specification.paths, pooler::program().map_err(Error::Refused)?);
    configure(&program, paths, definition, socket_dir)?;
    let mut command = Command::new(program);
    command.arg(configuration_file(paths)).current_dir("/");
    if let Some(confinement) = &specification.confinement {
        confine(confinement.owner.run_as(&mut command), confinement)?;
    }
    let process = spawn_detached(&mut command, &paths.log)?;
    process.write(&pid_file(paths)).inspect_err(|_| _ = process.end(libc::SIGKILL, KILL_PATIENCE))?;
    Ok(process)
}

/// Gives a running PgBouncer the settings of a changed definition.
pub fn reload(paths: &Paths, definition: &Definition, socket_dir: &Path) -> Result<()> {
    let Some(process) = process(paths) else { return Ok(()) };
    configure(&pooler::program().map_err(Error::Refused)?, paths, definition, socket_dir)?;
    process.end(libc::SIGHUP, Duration::ZERO);
    Ok(())
}

/// The file has no secret.
fn configure(program: &Path, paths: &Paths, definition: &Definition, socket_dir: &Path) -> Result<()> {
    let text = pooler::configuration(program, socket_dir, POSTGRES_PORT, &definition.pool, definition.connections_max);
    files::replace(&configuration_file(paths), text.as_bytes(), 0o644, Lasting::ThisBoot)
}

/// Succeeds if it is down already. PgBouncer has nothing to save.
pub fn stop(paths: &Paths) -> Result<()> {
    process(paths).map(|process| process.end(libc::SIGKILL, KILL_PATIENCE));
    files::remove_if_there(&pid_file(paths))
}
