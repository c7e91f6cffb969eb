//! Three machines and their switch, each a network namespace without a name. Nothing in them reaches a real network.

use crate::{command, interrupt};
use anyhow::{Context, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::Read;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

pub const MACHINES: usize = 3;
/// The clients and the store run here.
pub const SWITCH: usize = MACHINES;
const PATIENCE: Duration = Duration::from_secs(120);

pub struct Rack {
    pub dir: PathBuf,
    /// Each keeps one namespace alive.
    holders: Vec<Child>,
    servers: Vec<Child>,
}

pub fn address(place: usize) -> String {
    format!("192.0.2.{}", place + 1)
}

/// Repeats `attempt` until it succeeds.
pub fn eventually<T>(what: &str, mut attempt: impl FnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
    let began = Instant::now();
    loop {
        interrupt::check()?;
        match attempt() {
            Ok(done) => return Ok(done),
            Err(error) if began.elapsed() > PATIENCE => bail!("waited {} s for {what}: {error:#}", PATIENCE.as_secs()),
            Err(_) => std::thread::sleep(Duration::from_millis(100)),
        }
    }
}

impl Rack {
    /// Makes `dir`, and removes it in the end.
    pub fn new(dir: &Path) -> anyhow::Result<Rack> {
        fs::create_dir(dir).with_context(|| format!("creating {}", dir.display()))?;
        let mut rack = Rack { dir: dir.into(), holders: Vec::new(), servers: Vec::new() };
        for place in 0..=SWITCH {
            let mut unshare = Command::new("unshare");
            unshare.args(["--net", "--uts", "sh", "-c", &format!("hostname db{} && echo && exec cat", place + 1)]);
            let mut holder =
                unshare.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0).spawn().context("running unshare")?;
            // Until it has written its line, it may still be in our own namespace.
            let has_entered = holder.stdout.as_mut().is_some_and(|output| output.read_exact(&mut [0]).is_ok());
            ensure!(has_entered, "cannot create a network namespace: {}", holder.wait()?);
            rack.holders.push(holder);
            rack.ip(place, "link set lo up")?;
        }
        rack.ip(SWITCH, "link add wire address 02:00:00:00:00:01 type bridge")?;
        for machine in 0..MACHINES {
            rack.ip(
                SWITCH,
                &format!("link add port{machine} up master wire type veth peer name wire netns {}", rack.holders[machine].id()),
            )?;
        }
        for place in 0..=SWITCH {
            rack.ip(place, &format!("address add {}/24 dev wire", address(place)))?;
            rack.ip(place, "link set wire up")?;
        }
        Ok(rack)
    }

    pub fn command(&self, place: usize, program: impl AsRef<OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.args(["--net", "--uts", "--target", &self.holders[place].id().to_string()]).arg(program).current_dir(&self.dir);
        command
            .env_clear()
            .envs(std::env::vars_os().filter(|(name, _)| name == "PATH" || name == "PG_CONFIG"))
            .env("HOME", &self.dir);
        command
    }

    fn ip(&self, place: usize, words: &str) -> anyhow::Result<()> {
        command::run(self.command(place, "ip").args(words.split(' '))).map(drop)
    }

    /// Starts a server that runs until its machine is powered off.
    pub fn serve(&mut self, command: &mut Command) -> anyhow::Result<()> {
        let log = File::create(self.dir.join(format!("server-{}.log", self.servers.len())))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).process_group(0);
        self.servers.push(command.spawn().with_context(|| format!("running {command:?}"))?);
        Ok(())
    }

    /// The end of the last server's log.
    pub fn log_end(&self) -> String {
        let log =
            fs::read_to_string(self.dir.join(format!("server-{}.log", self.servers.len().saturating_sub(1)))).unwrap_or_default();
        Vec::from_iter(log.lines().skip(log.lines().count().saturating_sub(20))).join("\n")
    }

    /// The cable goes first, so that the machine closes no connection.
    pub fn power_off(&self, machine: usize) -> anyhow::Result<()> {
        self.ip(SWITCH, &format!("link set port{machine} nomaster")).map(|()| self.kill_all(machine))
    }

    pub fn kill_all(&self, place: usize) {
        let (holder, namespace) = (self.holders[place].id() as i32, |pid: i32| fs::read_link(format!("/proc/{pid}/ns/net")).ok());
        let Some(own) = namespace(holder) else { return };
        loop {
            let pids =
                fs::read_dir("/proc").into_iter().flatten().flatten().filter_map(|it| it.file_name().to_str()?.parse().ok());
            let inside = pids.filter(|pid| *pid != holder && namespace(*pid).as_ref() == Some(&own)).filter_map(Pid::from_raw);
            if inside.filter(|pid| kill_process(*pid, Signal::KILL).is_ok()).count() == 0 {
                return;
            }
        }
    }
}

impl Drop for Rack {
    fn drop(&mut self) {
        (0..self.holders.len()).for_each(|place| self.kill_all(place));
        // A holder ends when the wait closes its input. The scratch directory reports what cannot be removed.
        self.servers.iter_mut().chain(&mut self.holders).for_each(|child| _ = child.wait());
        let _ = fs::remove_dir_all(&self.dir);
    }
}
