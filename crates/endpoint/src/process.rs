//! Processes that outlive us, and how to recognise them. A pid alone may belong to another process by now.

use crate::error::{AtPath, Error, Result};
use crate::files::{self, Lasting};
use crate::sys::{self, PidFd};
use serde::{Deserialize, Serialize};
use std::fs::{self, File};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// Has the path of a process's pid file, so that the process can be found without the file's contents.
const PID_FILE_VARIABLE: &str = "IRONPAGE_PID_FILE";
const KILL_PATIENCE: Duration = Duration::from_secs(10);

/// A process, told apart from later ones of the same pid by when it started and under which boot.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Process {
    pub pid: i32,
    /// Clock ticks from boot to its start: field 22 of /proc/PID/stat, proc(5).
    started_ticks: u64,
    boot_id: String,
}

impl Process {
    /// The process that has this pid now; `None` if there is none or it is a zombie.
    pub fn of(pid: i32) -> Option<Process> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
        let mut fields = stat.rsplit_once(") ")?.1.split(' ');
        if matches!(fields.next()?, "Z" | "X") {
            return None;
        }
        let started_ticks = fields.nth(18)?.parse().ok()?;
        Some(Process { pid, started_ticks, boot_id: boot_id()? })
    }

    /// Reads a pid file, whether its process is alive or not; `None` if there is no such file. If the file is empty or torn,
    /// looks for the process that [`spawn_with_pid_file`] has started for it.
    pub fn read(pid_file: &Path) -> Result<Option<Process>> {
        Ok(files::read_json_of_this_boot(pid_file)?.or_else(|| pid_file.exists().then(|| started_for(pid_file))?))
    }

    /// The living process of a pid file. This also finds one whose file somebody has removed.
    pub fn running(pid_file: &Path) -> Result<Option<Process>> {
        Ok(files::read_json_of_this_boot(pid_file)?.or_else(|| started_for(pid_file)).filter(Process::is_alive))
    }

    /// Whether the process of this pid file has ended without being stopped: a stop removes the file.
    pub fn has_died(pid_file: &Path) -> bool {
        let is_gone = || Process::read(pid_file).is_ok_and(|process| !process.is_some_and(|process| process.is_alive()));
        pid_file.exists() && is_gone()
    }

    pub fn write(&self, pid_file: &Path) -> Result<()> {
        files::write_json(pid_file, self, Lasting::ThisBoot)
    }

    /// Whether the process was started since the machine's last boot.
    pub fn is_of_this_boot(&self) -> bool {
        boot_id().is_some_and(|now| now == self.boot_id)
    }

    /// The time since its start. `None` if that was in another boot.
    pub fn age(&self) -> Option<Duration> {
        let uptime: f64 = fs::read_to_string("/proc/uptime").ok()?.split(' ').next()?.parse().ok()?;
        let started = self.started_ticks as f64 / rustix::param::clock_ticks_per_second() as f64;
        self.is_of_this_boot().then(|| Duration::try_from_secs_f64(uptime - started).unwrap_or_default())
    }

    pub fn is_alive(&self) -> bool {
        Process::of(self.pid).as_ref() == Some(self)
    }

    /// A hold on exactly this process; `None` if it is gone.
    pub fn hold(&self) -> Option<PidFd> {
        let held = PidFd::open(self.pid).ok()?;
        self.is_alive().then_some(held)
    }

    /// Sends `signal` and waits for the process to end. Returns whether it ended in time, or was gone already. A process that
    /// SIGSTOP has frozen is continued, because it would never see the signal.
    pub fn end(&self, signal: i32, timeout: Duration) -> bool {
        match self.hold() {
            Some(held) => {
                // It can only fail because the process ended meanwhile, which the wait sees.
                let _ = held.signal(signal).and_then(|()| held.signal(libc::SIGCONT));
                held.ended_within(timeout)
            }
            None => true,
        }
    }
}

/// A process that a signal such as SIGSTOP has stopped.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Frozen {
    pub pid: i32,
    pub parent: i32,
}

fn frozen(pid: i32) -> Option<Frozen> {
    let stat = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    // The state and the parent follow the name, proc(5).
    Some(Frozen { pid, parent: stat.rsplit_once(") ")?.1.strip_prefix("T ")?.split(' ').next()?.parse().ok()? })
}

pub fn all_frozen() -> Vec<Frozen> {
    all_pids().filter_map(frozen).collect()
}

/// The children of this process, also those that have ended. Field 4 of /proc/PID/stat has the parent, proc(5).
pub fn children() -> impl Iterator<Item = i32> {
    let parent = |pid| fs::read_to_string(format!("/proc/{pid}/stat")).ok()?.rsplit_once(") ")?.1.split(' ').nth(1)?.parse().ok();
    all_pids().filter(move |pid| parent(*pid) == Some(std::process::id()))
}

fn all_pids() -> impl Iterator<Item = i32> {
    fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

fn started_for(pid_file: &Path) -> Option<Process> {
    let wanted = [PID_FILE_VARIABLE.as_bytes(), b"=", pid_file.as_os_str().as_bytes()].concat();
    let has_variable =
        |pid: &i32| fs::read(format!("/proc/{pid}/environ")).is_ok_and(|all| all.split(|byte| *byte == 0).any(|it| it == wanted));
    // Children inherit the variable, but lead no session.
    let leaders = all_pids().filter(|pid| session_of(*pid) == Some(*pid));
    leaders.filter(has_variable).filter_map(Process::of).min_by_key(|process| process.started_ticks)
}

/// Field 6 of /proc/PID/stat, proc(5).
fn session_of(pid: i32) -> Option<i32> {
    fs::read_to_string(format!("/proc/{pid}/stat")).ok()?.rsplit_once(") ")?.1.split(' ').nth(3)?.parse().ok()
}

/// Continues the process `pid` and its children, as far as SIGSTOP has frozen them. Returns their pids.
pub(crate) fn continue_frozen(pid: i32) -> Vec<i32> {
    // The second look rules out that the pid went to another process before we held it.
    let resume =
        |it: Frozen| PidFd::open(it.pid).is_ok_and(|held| frozen(it.pid) == Some(it) && held.signal(libc::SIGCONT).is_ok());
    all_frozen().into_iter().filter(|it| (it.pid == pid || it.parent == pid) && resume(*it)).map(|it| it.pid).collect()
}

fn boot_id() -> Option<String> {
    Some(fs::read_to_string("/proc/sys/kernel/random/boot_id").ok()?.trim().to_string())
}

/// Starts a program in a session of its own, its output appended to `log`.
pub fn spawn_detached(command: &mut Command, log: &Path) -> Result<Process> {
    spawn(command.env_remove(PID_FILE_VARIABLE), log)
}

/// Like [`spawn_detached`], and writes the pid file. After an error the program does not run, because no command could stop it.
pub fn spawn_with_pid_file(command: &mut Command, log: &Path, pid_file: &Path) -> Result<Process> {
    let process = spawn(command.env(PID_FILE_VARIABLE, pid_file), log)?;
    // A full disk still has room for an empty file.
    let written = process.write(pid_file).or_else(|error| File::create(pid_file).map(drop).map_err(|_| error));
    written.inspect_err(|_| _ = process.end(libc::SIGKILL, KILL_PATIENCE))?;
    Ok(process)
}

fn spawn(command: &mut Command, log: &Path) -> Result<Process> {
    let output = File::options().append(true).create(true).open(log).at("open", log)?;
    let error_output = output.try_clone().at("open", log)?;
    let program = Path::new(command.get_program()).to_path_buf();
    command.stdin(Stdio::null()).stdout(output).stderr(error_output);
    ironpage_telemetry::notice::VARIABLES.iter().for_each(|name| _ = command.env_remove(name));
    let child = sys::in_own_session(command).spawn().map_err(|source| Error::Program { program: program.clone(), source })?;
    let pid = child.id() as i32;
    // A child that has ended at once is still listed until we wait for it, but as a zombie.
    Process::of(pid).ok_or_else(|| {
        let tail = crate::error::log_tail(log);
        Error::DiedAtStart { name: program.display().to_string(), status: "at once".into(), log: log.to_path_buf(), tail }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pid_with_another_start_is_not_ours() {
        let us = Process::of(std::process::id() as i32).unwrap();
        assert!(us.is_alive());
        let earlier = Process { started_ticks: us.started_ticks - 1, ..us.clone() };
        assert!(!earlier.is_alive() && earlier.hold().is_none());
        assert!(earlier.end(libc::SIGKILL, Duration::ZERO), "another's process is left alone");
        assert!(!Process { boot_id: "another boot".into(), ..us }.is_alive());
    }

    #[test]
    fn an_ended_child_is_dead_before_anyone_waits_for_it() {
        let mut child = Command::new("sleep").arg("1000").spawn().unwrap();
        let process = Process::of(child.id() as i32).unwrap();
        assert!(process.end(libc::SIGTERM, Duration::from_secs(10)));
        assert!(!process.is_alive());
        child.wait().unwrap();
    }
}
