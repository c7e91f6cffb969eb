//! What systemd needs: sound units, and truthful notices from the daemons. The tests stand in for systemd with their own socket.

use crate::lone_daemon::{DAEMONS, LoneDaemon};
use ironpage_tests::{Cluster, Stock};
use std::fs;
use std::net::TcpListener;
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

const MINUTE: Duration = Duration::from_secs(60);
const WATCHDOG: Duration = Duration::from_millis(400);

/// The socket in `NOTIFY_SOCKET`.
struct Manager {
    socket: UnixDatagram,
    name: String,
}

impl Manager {
    fn with_path(daemon: &LoneDaemon) -> Manager {
        let path = daemon.place.dir.join("notify");
        Manager { socket: UnixDatagram::bind(&path).unwrap(), name: path.display().to_string() }
    }

    fn with_abstract_name(daemon: &LoneDaemon) -> Manager {
        let name = format!("ironpage-tests-{}-{}", std::process::id(), daemon.place.port_base);
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name).unwrap()).unwrap();
        Manager { socket, name: format!("@{name}") }
    }

    fn start(&self, daemon: &mut LoneDaemon) {
        daemon.spawn(&[("NOTIFY_SOCKET", &self.name), ("WATCHDOG_USEC", &WATCHDOG.as_micros().to_string())]);
    }

    fn next(&self, limit: Duration) -> Option<String> {
        let mut bytes = [0; 4096];
        self.socket.set_read_timeout(Some(limit)).unwrap();
        loop {
            match self.socket.recv(&mut bytes) {
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                received => return received.ok().map(|length| String::from_utf8_lossy(&bytes[..length]).into()),
            }
        }
    }

    fn wait_for(&self, line: &str) {
        let begun = Instant::now();
        while !self.next(MINUTE).is_some_and(|notice| notice.lines().any(|it| it == line)) {
            assert!(begun.elapsed() < MINUTE, "no notice has {line}");
        }
    }

    /// All notices that have come by now.
    fn drain(&self) -> String {
        std::iter::from_fn(|| self.next(Duration::from_millis(1))).collect()
    }
}

/// One thread of a child process, which stands still until this is dropped. A signal would stop all threads.
struct StoppedThread(i32);

impl StoppedThread {
    fn of(pid: i32, name: &str) -> StoppedThread {
        let mut tasks = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
        let task = tasks.find(|task| fs::read_to_string(task.path().join("comm")).is_ok_and(|comm| comm.trim() == name));
        let id: i32 = task.unwrap_or_else(|| panic!("no thread {name}")).file_name().to_str().unwrap().parse().unwrap();
        assert_ne!(id, pid, "the first core runs on the main thread");
        for request in [libc::PTRACE_SEIZE, libc::PTRACE_INTERRUPT] {
            // SAFETY: these requests use no memory of this process.
            assert_eq!(unsafe { libc::ptrace(request, id, 0usize, 0usize) }, 0, "ptrace: {}", std::io::Error::last_os_error());
        }
        // SAFETY: waitpid accepts a null pointer for the status.
        assert_eq!(unsafe { libc::waitpid(id, std::ptr::null_mut(), libc::__WALL) }, id);
        StoppedThread(id)
    }
}

impl Drop for StoppedThread {
    fn drop(&mut self) {
        // SAFETY: this request uses no memory of this process.
        unsafe { libc::ptrace(libc::PTRACE_DETACH, self.0, 0usize, 0usize) };
    }
}

#[test]
fn a_daemon_feeds_the_watchdog_only_while_all_its_cores_work() {
    for (kind, bind) in DAEMONS.into_iter().zip([Manager::with_path, Manager::with_abstract_name]) {
        let mut daemon = LoneDaemon::prepare(kind, "watchdog");
        let manager = bind(&daemon);
        manager.start(&mut daemon);
        manager.wait_for("READY=1");
        daemon.assert_answers();
        ironpage_tests::keeps_within("the next notice", WATCHDOG, || {
            manager.drain();
            manager.wait_for("WATCHDOG=1");
            let begun = Instant::now();
            manager.wait_for("WATCHDOG=1");
            begun.elapsed()
        });

        let stopped = StoppedThread::of(daemon.pid(), "core-1");
        daemon.assert_answers();
        manager.drain();
        // The core may have answered just before it was stopped.
        let late = std::iter::from_fn(|| manager.next(WATCHDOG * 2)).take(2).collect::<Vec<_>>();
        assert!(late.len() < 2, "the {kind} claims to be well: {late:?}");
        drop(stopped);
        (0..3).for_each(|_| manager.wait_for("WATCHDOG=1"));

        daemon.signal(libc::SIGTERM);
        manager.wait_for("STOPPING=1");
        assert!(daemon.wait_ended().success());
        assert!(!manager.drain().contains("READY=1"));
    }
}

#[test]
fn a_daemon_that_cannot_start_never_says_that_it_is_ready() {
    for (kind, bind) in DAEMONS.into_iter().zip([Manager::with_abstract_name, Manager::with_path]) {
        let mut daemon = LoneDaemon::prepare(kind, "unready");
        let (manager, taken) = (bind(&daemon), TcpListener::bind("127.0.0.1:0").unwrap());
        let address = taken.local_addr().unwrap();
        for (mistake, why) in [
            ("lisen = 1".to_string(), "did you mean 'listen'".to_string()),
            (format!("listen = \"{address}\""), address.to_string()),
            (format!("http_listen = \"{address}\""), address.to_string()),
        ] {
            daemon.configure(&mistake);
            manager.start(&mut daemon);
            assert_eq!(daemon.wait_ended().code(), Some(1));
            let notices = manager.drain();
            assert!(
                !notices.contains("READY=1") && notices.contains("STATUS=") && notices.contains(&why),
                "{mistake}: {notices}"
            );
        }
        daemon.configure("");
        manager.start(&mut daemon);
        manager.wait_for("READY=1");
        daemon.assert_answers();
    }
}

/// A root directory with the units, and with the programs where the packages put them. Returns it and the names of the units.
fn installed_units() -> (PathBuf, Vec<String>) {
    let (root, mut names) = (Stock::scratch("units"), Vec::new());
    let units = root.join("etc/systemd/system");
    fs::create_dir_all(&units).unwrap();
    for entry in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../systemd")).unwrap().flatten() {
        let name = entry.file_name().into_string().unwrap();
        if name.ends_with(".service") || name.ends_with(".slice") {
            fs::copy(entry.path(), units.join(&name)).unwrap();
            names.push(name.replace("@.", "@main."));
        }
    }
    // Every service depends on this one.
    fs::write(units.join("sysinit.target"), "[Unit]\n").unwrap();
    let ours = ["ironpage", "safekeeper", "pageserver", "ironpage-proxy", "ironpage-control"];
    let ours = ours.into_iter().filter(|name| Cluster::program(name).exists());
    for program in
        ours.map(|name| root.join("usr/lib/ironpage").join(name)).chain(["bin/sh", "usr/bin/etcd"].map(|path| root.join(path)))
    {
        fs::create_dir_all(program.parent().unwrap()).unwrap();
        fs::write(&program, "").unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    }
    names.sort();
    (root, names)
}

/// Returns the standard output. Fails on any warning.
fn analyze(root: &Path, arguments: &[&str]) -> String {
    let output = Command::new("systemd-analyze").arg("--root").arg(root).args(arguments).output();
    let output = output.expect("systemd-analyze is installed: `./dev test` does that");
    assert!(output.status.success() && output.stderr.is_empty(), "{arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into()
}

#[test]
fn the_units_are_valid_and_confine_whatever_listens() {
    let (root, units) = installed_units();
    let names: Vec<_> = units.iter().map(String::as_str).collect();
    assert_eq!(analyze(&root, &[&["verify", "--man=no"], &names[..]].concat()), "");
    let mut confined = 0;
    for name in names.iter().filter(|name| name.ends_with(".service")) {
        let report = analyze(&root, &["security", "--offline=true", name]);
        let score = report.rsplit_once(&format!("{name}: ")).and_then(|(_, rest)| rest.split(' ').next()?.parse::<f64>().ok());
        let score = score.unwrap_or_else(|| panic!("no score in {report}"));
        println!("{name}: exposure {score}");
        // These two run as root, and listen on no port.
        if !["ironpage-keeper.service", "ironpage-agent.service"].contains(name) {
            assert!(score <= 2.0, "{report}");
            confined += 1;
        }
    }
    assert_eq!(confined, 7, "{names:?}");
    fs::remove_dir_all(root).unwrap();
}

/// The packages do not depend on procps, which has /bin/kill. Only a machine that has etcd enables the unit for that.
#[test]
fn units_run_only_our_programs_etcd_and_the_shell() {
    let mut commands = 0;
    for entry in std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../systemd")).unwrap() {
        let text = std::fs::read_to_string(entry.unwrap().path()).unwrap_or_default();
        for (_, command) in text.lines().filter(|line| line.starts_with("Exec")).filter_map(|line| line.split_once('=')) {
            assert!(
                command.starts_with("/usr/lib/ironpage/") || command.starts_with("/bin/sh -c ") || command == "etcd",
                "{command}"
            );
            commands += 1;
        }
    }
    assert!(commands > 10, "{commands}");
}
