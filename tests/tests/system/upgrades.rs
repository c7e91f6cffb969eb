//! The package of Postgres is upgraded while endpoints run. The tests have no other minor release, so they change the release
//! that the extension says it is built for.

use ironpage_tests::postgres;
use ironpage_tests::{Cluster, wait_until};
use std::fs;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

/// The programs as they were before the upgrade, in a directory of their own.
struct Before {
    dir: PathBuf,
    version: u32,
}

/// The places in the extension that name its release, and are changed.
enum Change {
    /// All of them: the extension acts as if it were built for another release, and refuses the installed server.
    All,
    /// Only the one that the launcher reads, so that the real server can take the place of a saved one.
    Label,
}

impl Before {
    fn new(cluster: &Cluster, change: Change) -> Before {
        let dir = cluster.dir.with_extension("programs");
        fs::create_dir_all(&dir).unwrap();
        for name in ["ironpage", "safekeeper", "pageserver", &postgres::library("redo")] {
            fs::copy(Cluster::program(name), dir.join(name)).unwrap();
        }
        let version: u32 = cluster.sql("show server_version_num").parse().unwrap();
        let old = version - 1;
        let mut extension = fs::read(Cluster::program(&postgres::library("ironpage"))).unwrap();
        let mut replace = |from: &[u8], to: &[u8]| {
            let places: Vec<_> =
                (0..=extension.len() - from.len()).filter(|at| extension[*at..*at + from.len()] == *from).collect();
            assert!(!places.is_empty(), "the extension does not know the release that it is built for");
            places.iter().for_each(|at| extension[*at..*at + from.len()].copy_from_slice(to));
        };
        replace(format!("PostgreSQL {version}").as_bytes(), format!("PostgreSQL {old}").as_bytes());
        if matches!(change, Change::All) {
            replace(&version.to_le_bytes(), &old.to_le_bytes());
        }
        fs::write(dir.join(postgres::library("ironpage")), extension).unwrap();
        Before { dir, version }
    }

    /// Adds the files that `./dev build` puts there for the time after an upgrade.
    fn add_sources(&self) {
        fs::copy(Cluster::program("libironpage_compute.a"), self.dir.join("libironpage_compute.a")).unwrap();
        let copied = Command::new("cp").arg("-r").arg(Cluster::program("extension")).arg(&self.dir).status().unwrap();
        assert!(copied.success());
    }

    fn start(&self, cluster: &Cluster) -> Output {
        let mut command = Command::new(self.dir.join("ironpage"));
        command.arg("--dir").arg(&cluster.dir).args(["endpoint", "start", "main"]).output().unwrap()
    }
}

impl Drop for Before {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.dir);
    }
}

fn said(output: &Output) -> String {
    String::from_utf8_lossy(&output.stderr).into_owned()
}

/// A cluster with a table. Its endpoint main runs.
fn stopped(name: &str) -> Cluster {
    let cluster = Cluster::up(name);
    cluster.sql("create table acked as select 1 i");
    cluster
}

#[test]
fn after_an_upgrade_of_postgres_or_ironpage_the_next_start_builds_the_extension() {
    let cluster = stopped("upgrade-build");
    let before = Before::new(&cluster, Change::All);
    cluster.must(&["endpoint", "stop", "main"]);
    let refused = before.start(&cluster);
    assert!(!refused.status.success() && said(&refused).contains("install postgresql-server-dev-"), "{}", said(&refused));
    before.add_sources();
    let started = before.start(&cluster);
    assert!(started.status.success() && said(&started).contains("building the extension"), "{}", said(&started));
    assert_eq!(cluster.sql("select count(*) from acked"), "1");
    cluster.must(&["status", "--check"]);

    let builds_again = || {
        cluster.must(&["endpoint", "stop", "main"]);
        let started = before.start(&cluster);
        assert!(started.status.success(), "{}", said(&started));
        said(&started).contains("building the extension")
    };
    assert!(!builds_again(), "a current build was not kept");
    // The files of a package have the time of its build, which may be long ago.
    let extension = fs::File::options().write(true).open(before.dir.join(postgres::library("ironpage"))).unwrap();
    extension.set_modified(std::time::UNIX_EPOCH + Duration::from_secs(1 << 30)).unwrap();
    assert!(builds_again(), "the build outlived an upgrade of Ironpage");
}

#[test]
fn after_an_upgrade_without_headers_an_endpoint_runs_the_server_that_was_saved() {
    let cluster = stopped("upgrade-saved");
    let before = Before::new(&cluster, Change::Label);
    let saved = |version: u32| cluster.saved_servers().join(version.to_string());
    wait_until("the server is saved", Duration::from_secs(60), || saved(before.version).exists());
    cluster.must(&["endpoint", "stop", "main"]);
    fs::rename(saved(before.version), saved(before.version - 1)).unwrap();

    let started = before.start(&cluster);
    assert!(started.status.success() && said(&started).contains("PostgreSQL was upgraded"), "{}", said(&started));
    assert_eq!(cluster.sql("select count(*) from acked"), "1");
    let pid = cluster.process("postgres", "main").pid.unwrap();
    let program = fs::read_link(format!("/proc/{pid}/exe")).unwrap();
    assert!(program.starts_with(saved(before.version - 1)), "{}", program.display());
    // The saved server finds its own time zones and text search files.
    assert_eq!(cluster.sql("select to_tsvector('english', 'upgraded') || '' from pg_timezone_names limit 1"), "'upgrad':1");
    assert!(cluster.must_fail(1, &["status", "--check"]).is_empty());
    assert!(cluster.must(&["status"]).contains("PostgreSQL was upgraded"));
}
