//! `ironpage up --control`: its flags, and clusters that are restored, copied, or run without root.

use super::MINUTE;
use crate::bucket::{restore, wait_uploaded};
use ironpage_tests::platform::text;
use ironpage_tests::stock::{must, postgres_user};
use ironpage_tests::{Cluster, Platform, signal, skip, wait_until};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::process::CommandExt;
use std::process::Command;

#[test]
fn up_refuses_flags_that_cannot_work_before_it_makes_anything() {
    let cluster = Cluster::prepare("control-flags");
    let ports = cluster.port_base.to_string();
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    for (flags, why) in [
        (&["--domain", "db.test"][..], "add --control"),
        (&["--control", "--domain", "10.0.0.1"], "needs no --domain"),
        (&["--control", "--domain", "db.test:5432"], "without a port"),
        (&["--control", "--proxy-listen", &format!("127.0.0.1:{ports}")], "belongs to another process"),
        (&["--control", "--proxy-listen", "127.0.0.1:4000", "--control-listen", "127.0.0.1:4000"], "belongs to another process"),
        (&["--control", "--proxy-listen", &taken.local_addr().unwrap().to_string()], "in use"),
        (&["--control", "--control-listen", "192.0.2.1"], "cannot listen at 192.0.2.1"),
        (&["--control", "--control-database", "postgresql://u:secret@h/d"], "takes a file"),
        (&["--control", "--control-database", "/etc/hostname"], "must have one line"),
        (&["--control", "--tls-cert", "/etc/hostname", "--tls-key", "/etc/hostname"], "no certificate"),
    ] {
        let output = cluster.ironpage(&[&["up", "--detach", "--port-base", &ports], flags].concat());
        let said = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && said.contains(why) && !said.contains("secret"), "{flags:?}: {said}");
        assert!(!cluster.dir.exists(), "{flags:?}");
    }
}

/// Looks at the default bucket, because a restore leaves layers there until they are read.
fn billed_bytes_are_those_of_the_files(platform: &Platform, project: &str) {
    let entries = |dir: std::path::PathBuf| fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
    let branch =
        platform.cluster.status().branches.into_iter().find(|branch| branch.tenant == project.rsplit('/').next().unwrap());
    let (id, tenants) = (branch.unwrap().id, platform.cluster.dir.join("bucket/tenants"));
    let tenant = ironpage_tests::eventually("the branch is uploaded", super::MINUTE, || {
        entries(tenants.clone()).find(|tenant| tenant.join(&id).exists())
    });
    ironpage_tests::wait_until("the billed bytes are those of the files", super::MINUTE, || {
        let files = entries(tenant.clone()).flat_map(|timeline| entries(timeline.join("layers")));
        let on_disk: u64 = files.map(|file| file.metadata().map_or(0, |it| it.len())).sum();
        let usage = super::usage::usage(platform, project, "step=month&from=2020-01-01T00:00:00Z");
        let stored = |month: &serde_json::Value| month["data_bytes"].as_u64().unwrap() + month["history_bytes"].as_u64().unwrap();
        let last_months: std::collections::BTreeMap<_, _> =
            usage.iter().map(|month| (month["branch"].as_str(), stored(month))).collect();
        let billed: u64 = last_months.values().sum();
        eprintln!("{billed} bytes are billed, and the files have {on_disk}");
        billed > 0 && billed == on_disk
    });
}

#[test]
fn a_restore_from_the_bucket_brings_back_projects_endpoints_and_passwords() {
    let first = Platform::up("control-lost", &[]);
    let project = first.project("shop");
    let branch = first.branch(&project, &json!({ "name": "dev", "endpoint": { "max_connections": 7 } }));
    first.sql(&branch.uri, "create table t as select 5");
    // The WAL of dev in all months, and the data that main has.
    let used = |platform| {
        let of = |name: &str| {
            super::usage::usage(platform, &project.path, &format!("branch={name}&step=month&from=2020-01-01T00:00:00Z"))
        };
        let wal: u64 = of("dev").iter().map(|month| month["wal_bytes"].as_u64().unwrap()).sum();
        (wal, of("main").last().unwrap()["data_bytes"].as_u64().unwrap())
    };
    first.suspend(&branch);
    let (wal, data) = used(&first);
    wait_uploaded(&first.cluster);
    first.cluster.must(&["down"]);

    let cluster = Cluster::prepare("control-restored");
    let bucket = cluster.dir.join("bucket");
    fs::create_dir(&cluster.dir).unwrap();
    fs::rename(first.cluster.dir.join("bucket"), &bucket).unwrap();
    restore(&cluster, &["--bucket", bucket.to_str().unwrap()], &["--tls"]);
    let second = Platform::on(cluster, &[]);
    // The archives of the old timelines count once. The data cannot stay the same, because only layer files are billed, and the
    // restore has written some for the WAL that was only in memory. So the bill is also compared with the files, to the byte.
    let (wal_now, data_now) = used(&second);
    assert!(
        wal > 0 && wal_now == wal && (data..2 * data).contains(&data_now),
        "{wal} and {data} became {wal_now} and {data_now}"
    );
    billed_bytes_are_those_of_the_files(&second, &project.path);
    let uri = branch.uri.replace(&format!(":{}/", first.proxy_port()), &format!(":{}/", second.proxy_port()));
    assert_eq!(second.sql(&uri, "table t"), "5");
    assert_eq!(second.get(&branch.endpoint_path())["settings"]["max_connections"], 7);
    assert_eq!(second.get("/v1/check")["differences"], json!([]));

    // From here on a keeper runs. The services also take another certificate, whose authority they do not know.
    let (cluster, other) = (&second.cluster, second.cluster.dir.join("other").display().to_string());
    cluster.must(&["certs", "init", "--authority", &other]);
    let issued = cluster.must(&["certs", "issue", "localhost", "--signer", "--authority", &other]);
    let pem = format!("{}/postgres.pem", issued.trim());
    let proxy = cluster.process("proxy", "proxy").pid;
    let output = cluster.ironpage(&["up", "--detach", "--tls-cert", &pem, "--tls-key", &pem]);
    assert!(output.status.success() && !String::from_utf8_lossy(&output.stderr).contains("ipk_"), "{output:?}");
    let verified = format!("{}&sslmode=verify-full&sslrootcert={other}/ca.crt", uri.replace("127.0.0.1", "localhost"));
    assert_eq!((second.sql(&verified, "table t"), cluster.process("proxy", "proxy").pid), ("5".into(), proxy));
    ["agent", "proxy", "control"].iter().for_each(|name| signal(cluster.process(name, name).pid.unwrap(), libc::SIGKILL));
    wait_until("the keeper has restarted all three", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    assert!(cluster.must(&["project", "list"]).contains("shop"));
    assert_eq!(second.sql(&verified, "table t"), "5");
    cluster.must(&["up", "--detach", "--tls-cert", "none", "--domain", "none"]);
    assert_eq!(second.get("/v1/server")["has_domain"], false);
    fs::remove_dir_all(other).unwrap();
}

#[test]
fn a_copy_of_a_stopped_cluster_keeps_its_keys_projects_and_unlogged_tables() {
    let original = Platform::up("control-original", &[]);
    let project = original.project("shop");
    original.sql(&project.uri, "create table t as select 5 i; create unlogged table u as table t");
    original.sql(&project.uri, "vacuum t");
    original.cluster.must(&["down"]);

    let copy = Platform { cluster: Cluster::prepare("control-copy"), key: original.key.clone() };
    must(Command::new("cp").arg("-a").args([&original.cluster.dir, &copy.cluster.dir]));
    copy.start();
    assert_eq!(text(&copy.get(&project.path)["name"]), "shop");
    let uri = project.uri.replace(&format!(":{}/", original.proxy_port()), &format!(":{}/", copy.proxy_port()));
    copy.sql(&uri, "insert into t values (6); insert into u values (6)");
    let sums = "select sum(i) from t union all select sum(i) from u";
    assert_eq!(copy.sql(&uri, sums), "11\n11");
    copy.project("another");
    copy.cluster.must(&["status", "--check"]);

    original.start();
    assert_eq!(original.sql(&project.uri, sums), "5\n5");
}

#[test]
fn the_tables_can_be_in_another_database() {
    let outside = Cluster::up("control-outside");
    let (cluster, file) = (Cluster::prepare("control-inside"), outside.dir.join("url"));
    fs::write(&file, format!("\u{feff}{}\r\n", outside.must(&["connstr"]).trim())).unwrap();
    let platform = Platform::on(cluster, &["--control-database", file.to_str().unwrap()]);
    fs::remove_file(file).unwrap();
    let project = platform.project("shop");
    assert_eq!(outside.sql("select name from ironpage_control.projects"), "shop");
    assert!(platform.cluster.status().branches.iter().all(|branch| branch.tenant != "control"));

    outside.must(&["down"]);
    assert_eq!(platform.call("GET", "/v1/projects", &Value::Null).0, 503);
    assert_eq!(platform.sql(&project.uri, "select 1"), "1");
    wait_until("status says why", MINUTE, || platform.cluster.must(&["status"]).contains("! control: is not ready"));
    outside.start();
    platform.wait_healthy();
    assert_eq!(text(&platform.get(&project.path)["name"]), "shop");
}

#[test]
fn without_root_there_are_no_superusers_and_everything_else_works() {
    let Some((user, group)) = postgres_user() else { return skip("needs root") };
    let cluster = Cluster::prepare("control-unprivileged");
    // The build may be in a directory that this user cannot enter.
    let home = Cluster::prepare("control-home").dir.clone();
    fs::create_dir(&home).unwrap();
    let [extension, redo] = ["ironpage", "redo"].map(ironpage_tests::postgres::library);
    let names = ["ironpage", "ironpage-control", "ironpage-proxy", "safekeeper", "pageserver", &extension, &redo];
    must(Command::new("cp").args(names.map(Cluster::program)).arg(&home));
    fs::create_dir(&cluster.dir).unwrap();
    [&home, &cluster.dir].iter().for_each(|dir| std::os::unix::fs::chown(dir, Some(user), Some(group)).unwrap());
    let ironpage = |arguments: &[&str]| {
        let mut command = Command::new(home.join("ironpage"));
        command.arg("--dir").arg(&cluster.dir).args(arguments).env("HOME", &home).env_remove("XDG_CACHE_HOME");
        let output = command.current_dir("/").uid(user).gid(group).output().unwrap();
        (output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned())
    };
    let outcomes = [
        (ironpage(&["up", "--detach", "--control", "--port-base", &cluster.port_base.to_string()]), true, "without root"),
        (ironpage(&["project", "create", "a", "--superuser"]), false, "superuser"),
        (ironpage(&["project", "create", "b"]), true, "b"),
        (ironpage(&["control", "suspend"]), true, "stopped"),
        (ironpage(&["psql", "--project", "b", "--pooled", "--", "-Atc", "show shared_buffers"]), true, "128MB"),
        (ironpage(&["destroy"]), true, "is gone"),
    ];
    fs::remove_dir_all(home).unwrap();
    for ((has_succeeded, said), succeeds, says) in outcomes {
        assert!(has_succeeded == succeeds && said.contains(says), "{said}");
    }
}
