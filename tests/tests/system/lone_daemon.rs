//! A daemon that a test starts by itself from a TOML file, as systemd does.

use crate::bad_input::frames::{ADMIN, HELLO_REPLY, Identity, Stranger};
use ironpage_tests::{Cluster, eventually, signal};
use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

pub const DAEMONS: [&str; 2] = ["safekeeper", "pageserver"];

/// Killed and removed when dropped.
pub struct LoneDaemon {
    /// Only gives the directory, the ports and the command line.
    pub place: Cluster,
    pub file: PathBuf,
    kind: &'static str,
    child: Option<Child>,
}

impl LoneDaemon {
    /// Writes the configuration, and starts nothing.
    pub fn prepare(kind: &'static str, name: &str) -> LoneDaemon {
        let place = Cluster::prepare(&format!("{name}-{kind}"));
        fs::create_dir(&place.dir).unwrap();
        let daemon = LoneDaemon { file: place.dir.join(format!("{kind}.toml")), place, kind, child: None };
        daemon.configure("");
        daemon
    }

    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.place.port_base)
    }

    /// Writes a file with the usual settings, and `more` behind them. A setting in `more` replaces the usual one.
    pub fn configure(&self, more: &str) {
        let port = self.place.port_base;
        let mut usual = format!("id = 1\nlisten = \"127.0.0.1:{port}\"\nhttp_listen = \"127.0.0.1:{}\"\n", port + 1);
        usual += "dir = \"data\"\ncores = 2\n";
        if self.kind == "pageserver" {
            // A pageserver without tenants needs no answer from its safekeepers.
            usual += &format!("safekeepers = [\"127.0.0.1:{}\"]\n", port + 2);
        }
        let name = |line: &str| line.split(' ').next().map(String::from);
        let kept = usual.lines().filter(|line| more.lines().all(|other| name(other) != name(line)));
        fs::write(&self.file, kept.map(|line| format!("{line}\n")).collect::<String>() + more).unwrap();
    }

    /// Starts the daemon with a new log, and does not wait for it.
    pub fn spawn(&mut self, environment: &[(&str, &str)]) {
        let mut command = Command::new(Cluster::program(self.kind));
        command.arg("--config").arg(&self.file).envs(environment.iter().copied()).current_dir("/").stdin(Stdio::null());
        self.child = Some(command.stderr(File::create(self.place.dir.join("log")).unwrap()).spawn().unwrap());
    }

    pub fn pid(&self) -> i32 {
        self.child.as_ref().expect("it was started").id() as i32
    }

    pub fn signal(&self, number: i32) {
        signal(self.pid(), number);
    }

    pub fn wait_ended(&mut self) -> ExitStatus {
        let child = self.child.as_mut().expect("it was started");
        eventually("the daemon ends", MINUTE, || child.try_wait().unwrap())
    }

    /// Fails unless the first attempt to say hello succeeds.
    pub fn assert_answers(&self) {
        let mut client = Stranger::connect(&self.address());
        client.send(&Identity { tenant: [0; 16], timeline: [0; 16], system_id: 0, postgres_version: 0 }.hello(ADMIN));
        client.expect(HELLO_REPLY, self.kind);
    }

    pub fn log(&self) -> String {
        fs::read_to_string(self.place.dir.join("log")).unwrap_or_default()
    }

    /// Waits for a line of the log that contains `part`, and returns it.
    pub fn wait_logged(&self, part: &str) -> String {
        let what = format!("the {} logs '{part}'", self.kind);
        eventually(&what, MINUTE, || self.log().lines().find(|line| line.contains(part)).map(String::from))
    }
}

impl Drop for LoneDaemon {
    fn drop(&mut self) {
        if let Some(child) = &mut self.child {
            let _ = child.kill();
            let _ = child.wait();
        }
        if std::thread::panicking() {
            eprintln!("--- {}\n{}", self.kind, self.log());
        }
        let _ = fs::remove_dir_all(&self.place.dir);
    }
}
