//! The agent's process: opens its sockets, and keeps the credentials of the proxy and the control plane fresh.

use crate::machine::service::Service;
use crate::machine::settings::Machine;
use crate::machine::{hosted, service_files};
use crate::provisioner::{Followers, Provisioner, Source};
use crate::server::{self, Role};
use crate::watch::{TICK, Watch};
use ironpage_agent_wire::service::{self, SOCKET};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::{Error, Result, files, log};
use ironpage_telemetry::notice::{self, Notice};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixListener;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

/// How often the token and the certificate of the services are checked.
const REFRESH_EVERY: Duration = Duration::from_secs(20);
const LOCK_ATTEMPTS: usize = 20;

/// Ends only by a signal, or when the cluster is gone. Calls `make_directories` once it is the only agent.
pub fn run(
    source: Source,
    followers: Followers,
    postgres_bindir: Option<&Path>,
    make_directories: impl FnOnce() -> Result<()>,
) -> Result<()> {
    let machine = source()?;
    notice::begin();
    ironpage_telemetry::log::set_format(machine.log_format);
    let records = machine.records();
    let lock = File::open(&records.0).at("open", &records.0)?;
    // After a restart in place, a child between its fork and its exec may still have the lock.
    if !(0..LOCK_ATTEMPTS).any(|_| lock.try_lock().inspect_err(|_| std::thread::sleep(TICK)).is_ok()) {
        return Err(Error::Refused("this cluster has an agent already".into()));
    }
    service::allow_all_files().map_err(|error| Error::Refused(format!("cannot raise the limit of open files: {error}")))?;
    make_directories()?;
    // The token may have expired while the machine was off.
    service_files::refresh(&machine)?;
    let services = [(Role::Proxy, Service::Proxy), (Role::Relay, Service::Relay)]
        .into_iter()
        .filter(|(_, it)| it.listen(&machine).is_some())
        .chain(machine.member.iter().filter(|member| member.has_roles_of_deputy()).map(|_| (Role::Deputy, Service::Control)));
    let dirs = services.map(|(role, service)| (role, service.dir(&machine))).chain([(Role::Control, dir_for_commands(&machine))]);
    let listeners = dirs.map(|(role, dir)| Ok((role, listen(&dir)?))).collect::<Result<Vec<_>>>()?;
    let provisioner = Provisioner { source: source.clone(), followers, programs: Programs::with_postgres(postgres_bindir)? };
    let (watch, program) = (Watch::new(&machine), provisioner.programs.ironpage.clone());
    let server = server::begin(provisioner, &machine, hosted::choose_cgroups(&machine)?, watch.clone())?;
    if machine.member.is_some() || machine.manages_storage() {
        std::thread::spawn(move || restart_after_tenure(&watch, &program));
    }
    listeners.into_iter().for_each(|(role, listener)| server::serve(&server, role, listener));
    notice::send(Notice::Ready, "serves");
    let mut complaint = None;
    loop {
        std::thread::sleep(REFRESH_EVERY);
        let machine = source()?;
        let failure = service_files::refresh(&machine).err().map(|error| error.to_string());
        if let Some(failure) = failure.as_ref().filter(|_| failure != complaint) {
            log::write(log::Level::Error, &format!("the credentials of the control plane are not renewed: {failure}"));
        }
        complaint = failure;
        // On a full disk, a log stays as it is.
        Service::all(&machine).into_iter().for_each(|service| _ = log::keep_short(&service.log(&machine)));
    }
}

/// A restart is the one way in which an agent forgets what it knew as the scheduler. It keeps its pid, and its endpoints run on.
fn restart_after_tenure(watch: &Arc<Watch>, program: &Path) {
    watch.run();
    log::write(log::Level::Info, "this machine is no longer the scheduler, so its agent restarts");
    watch.events.save();
    let error = Command::new(program).args(std::env::args_os().skip(1)).exec();
    log::write(log::Level::Error, &format!("cannot run {}: {error}", program.display()));
    std::process::exit(1);
}

/// The directory of the socket at which commands ask the agent.
pub fn dir_for_commands(machine: &Machine) -> PathBuf {
    if machine.member.is_some() { service_files::private(machine, "") } else { Service::Control.dir(machine) }
}

/// The directory keeps all others out.
fn listen(dir: &Path) -> Result<UnixListener> {
    let path = dir.join(SOCKET);
    files::remove_if_there(&path)?;
    let listener = UnixListener::bind(&path).at("listen at", &path)?;
    fs::set_permissions(&path, Permissions::from_mode(0o660)).at("change the mode of", &path)?;
    Ok(listener)
}
