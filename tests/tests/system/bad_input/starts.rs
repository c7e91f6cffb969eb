//! Starts that cannot work: with another Postgres, with files in place of directories, without permission.

use super::{assert_no_panic, up_says};
use ironpage_tests::postgres;
use ironpage_tests::{Cluster, forced_cores, is_root};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};

/// A new directory that everybody may enter, removed when dropped.
struct Scratch(PathBuf);

impl Scratch {
    fn new(name: &str) -> Scratch {
        let dir = Cluster::prepare(name).dir.with_extension("scratch");
        let _ = fs::remove_dir_all(&dir);
        fs::create_dir_all(&dir).unwrap();
        fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).unwrap();
        Scratch(dir)
    }

    fn join(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }

    /// Copies one of Ironpage's programs, which then finds only what lies beside the copy.
    fn program(&self, name: &str) -> PathBuf {
        let path = self.join(name);
        fs::copy(Cluster::program(name), &path).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }

    fn script(&self, name: &str, text: &str) -> PathBuf {
        let path = self.join(name);
        fs::write(&path, format!("#!/bin/sh\n{text}\n")).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).unwrap();
        path
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn run(command: &mut Command) -> Output {
    command.stdin(Stdio::null()).output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Checks that a program ended with 1, with an error that contains all of these parts, and without a panic.
fn assert_refused(output: &Output, parts: &[&str]) {
    let said = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{said}");
    assert!(parts.iter().all(|part| said.contains(part)) && !said.contains("panicked"), "{parts:?} in {said}");
}

fn safekeeper(program: &Path, dir: &Path) -> Command {
    let mut command = Command::new(program);
    command.args(["--id", "1", "--listen", "127.0.0.1:0", "--dir"]).arg(dir);
    command.args(["--cores", forced_cores().as_deref().unwrap_or("1")]);
    command
}

fn pageserver(program: &Path, dir: &Path, bindir: &Path, library: &Path) -> Command {
    let mut command = safekeeper(program, dir);
    command.args(["--safekeepers", "127.0.0.1:9", "--postgres-bindir"]).arg(bindir).arg("--redo-library").arg(library);
    command.args(forced_cores().map(|_| "--mib-per-core=0"));
    command
}

#[test]
fn too_many_cores_for_the_limit_on_open_files_are_named_as_the_cause() {
    let scratch = Scratch::new("bad-cores");
    let library = Cluster::program(&postgres::library("redo"));
    let for_pageserver = [
        "--safekeepers",
        "127.0.0.1:9",
        "--postgres-bindir",
        postgres::bindir().to_str().unwrap(),
        "--redo-library",
        library.to_str().unwrap(),
    ];
    // The rings of 124 cores would fit, but little else. Those of 100 do not fit beside the files that the daemon inherits.
    for (cores, inherited) in [(256, 0), (124, 0), (100, 80)] {
        for (daemon, options) in [("safekeeper", &[][..]), ("pageserver", &for_pageserver)] {
            let script =
                format!("ulimit -n 256; for ((i = 0; i < {inherited}; i++)); do exec {{fd}}</dev/null; done; exec \"$@\"");
            let mut command = Command::new("bash");
            command.args(["-c", &script, "bash"]).arg(Cluster::program(daemon)).args(options);
            command
                .args(["--id", "1", "--listen", "127.0.0.1:0", "--cores", &cores.to_string(), "--dir"])
                .arg(scratch.join(daemon));
            let cause = format!("the limit of 256 open files is too low for {cores} cores");
            assert_refused(&run(&mut command), &[&cause, "fewer --cores", "ulimit -n"]);
        }
    }
}

#[test]
fn the_pageserver_refuses_what_is_no_supported_postgres() {
    let scratch = Scratch::new("bad-postgres");
    let (program, library) = (Cluster::program("pageserver"), Cluster::program(&postgres::library("redo")));
    let start = |bindir: &Path, library: &Path| run(&mut pageserver(&program, &scratch.join("data"), bindir, library));
    let bindir = scratch.join("bin");
    assert_refused(&start(&bindir, &library), &["bin/postgres", "--postgres-bindir"]);
    fs::create_dir(&bindir).unwrap();
    scratch.script("bin/postgres", "echo 'postgres (PostgreSQL) 14.4 (Debian 14.4-1)'");
    assert_refused(&start(&bindir, &library), &["bin/postgres"]);
    // First a program that is not Postgres, then a Postgres of another release.
    fs::copy("/bin/sh", bindir.join("postgres")).unwrap();
    assert_refused(&start(&bindir, &library), &["PostgreSQL", "15", "--postgres-bindir"]);
    let mut postgres = fs::read(postgres::bindir().join("postgres")).unwrap();
    let name = format!("(PostgreSQL) {}.", postgres::major());
    let at = postgres.windows(name.len()).position(|bytes| bytes == name.as_bytes()).expect("it says what it is");
    postgres[at + name.len() - 2] = b'4';
    fs::write(bindir.join("postgres"), postgres).unwrap();
    assert_refused(&start(&bindir, &library), &["PostgreSQL 14.", "--postgres-bindir"]);
    let missing = scratch.join("redo.so");
    assert_refused(&start(postgres::bindir(), &missing), &[missing.to_str().unwrap(), "--redo-library"]);
    fs::write(&missing, "no library").unwrap();
    assert_refused(&start(postgres::bindir(), &missing), &[missing.to_str().unwrap(), "--redo-library"]);
}

#[test]
fn the_command_line_refuses_what_is_no_postgres_15() {
    let scratch = Scratch::new("bad-pg-config");
    fs::create_dir(scratch.join("bin")).unwrap();
    let bindir = scratch.join("bin");
    let pg_config = scratch.script("pg_config", &format!("echo {}", bindir.display()));
    let up = || {
        let dir = scratch.join("cluster");
        let mut command = Command::new(Cluster::program("ironpage"));
        run(command.arg("--dir").arg(dir).args(["up", "--detach"]).env("PG_CONFIG", &pg_config))
    };
    assert_refused(&up(), &["PG_CONFIG", "15, 16, 17 and 18"]);
    for program in ["postgres", "initdb", "psql"] {
        scratch.script(&format!("bin/{program}"), "echo 'postgres (PostgreSQL) 14.4 (Debian 14.4-1)'");
    }
    assert_refused(&up(), &["Postgres 14 is not supported"]);
    assert!(!scratch.join("cluster/cluster.json").exists(), "a cluster was made nevertheless");
}

#[test]
fn directories_that_are_none_are_named() {
    let scratch = Scratch::new("bad-directories");
    let file = scratch.join("a-file");
    fs::write(&file, "not a directory").unwrap();
    let below = file.join("below");
    let (bindir, library) = (postgres::bindir(), Cluster::program(&postgres::library("redo")));
    for dir in [&file, &below] {
        assert_refused(&run(&mut safekeeper(&Cluster::program("safekeeper"), dir)), &[file.to_str().unwrap()]);
        assert_refused(&run(&mut pageserver(&Cluster::program("pageserver"), dir, bindir, &library)), &[file.to_str().unwrap()]);
        let mut up = Command::new(Cluster::program("ironpage"));
        assert_refused(&run(up.arg("--dir").arg(dir).args(["up", "--detach"])), &[file.to_str().unwrap()]);
    }
    // A cluster in which a file takes the place of a directory.
    let cluster = Cluster::up("bad-directory");
    cluster.sql("create table acked(i bigint primary key)");
    cluster.sql("insert into acked values (1)");
    cluster.must(&["down"]);
    let aside = cluster.dir.join("aside");
    for what in ["safekeeper-2", "pageserver-1", "endpoints"] {
        let path = cluster.dir.join(what);
        let named = path.to_str().unwrap();
        fs::rename(&path, &aside).unwrap();
        fs::write(&path, "not a directory").unwrap();
        if what == "endpoints" {
            assert!(up_says(&cluster, named), "{named} was not named");
        } else if what == "safekeeper-2" {
            // The other two are a quorum.
            let output = cluster.ironpage(&["up", "--detach"]);
            let said = String::from_utf8_lossy(&output.stderr);
            assert!(output.status.success() && said.contains(named) && said.contains("safekeeper replace 2"), "{said}");
        } else {
            assert_refused(&cluster.ironpage(&["up", "--detach"]), &[named]);
        }
        cluster.must(&["down"]);
        fs::remove_file(&path).unwrap();
        fs::rename(&aside, &path).unwrap();
    }
    cluster.start();
    assert_eq!(cluster.sql("select count(*) from acked"), "1");
    assert_no_panic(&cluster);
}

#[test]
fn a_missing_permission_is_named() {
    let scratch = Scratch::new("bad-permission");
    let closed = scratch.join("closed");
    fs::create_dir(&closed).unwrap();
    // Root may do everything. So if we are root, the daemons run as user nobody, in a directory of root's.
    let unprivileged = |mut command: Command| {
        if is_root() {
            command.uid(65_534).gid(65_534);
        }
        run(command.current_dir("/"))
    };
    let (safekeeper_program, pageserver_program) = (scratch.program("safekeeper"), scratch.program("pageserver"));
    let library = scratch.program(&postgres::library("redo"));
    for (mode, dir) in [(0o000, closed.clone()), (0o500, closed.clone()), (0o500, closed.join("below"))] {
        fs::set_permissions(&closed, fs::Permissions::from_mode(mode)).unwrap();
        let named = [closed.to_str().unwrap(), "ermission denied"];
        assert_refused(&unprivileged(safekeeper(&safekeeper_program, &dir)), &named);
        assert_refused(&unprivileged(pageserver(&pageserver_program, &dir, postgres::bindir(), &library)), &named);
        let mut up = Command::new(scratch_ironpage(&scratch));
        up.arg("--dir").arg(&dir).args(["up", "--detach"]);
        assert_refused(&unprivileged(up), &named);
    }
    fs::set_permissions(&closed, fs::Permissions::from_mode(0o700)).unwrap();
}

/// The command line, with the library that it needs beside it, in a place where user nobody can run it.
fn scratch_ironpage(scratch: &Scratch) -> PathBuf {
    let path = scratch.join("ironpage");
    if !path.exists() {
        scratch.program("ironpage");
        scratch.program(&postgres::library("ironpage"));
    }
    path
}
