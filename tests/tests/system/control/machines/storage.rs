//! Machines with safekeepers, pageservers and etcd.

use super::drains::under_load;
use super::servers::{Servers, daemons, init_line, join, join_line, power_off, refusal, relay, run, signal_all};
use super::{Joined, MINUTE, host, machine_of};
use crate::bucket::encryption::{MARKER, Safe, objects_with};
use crate::bucket::{assert_says, items};
use crate::control::secrets::password_in;
use crate::pageservers::{move_to, wait_for_problem, wait_healthy};
use ironpage_tests::s3::{Fault, SECRET_KEY, Server, credentials_file};
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Platform, Project, signal, wait_until};
use std::fs;
use std::process::Command;

fn tenant(project: &Project) -> &str {
    project.path.rsplit('/').next().unwrap()
}

/// As from the backup of the old host.
fn bring_secret_keys(old: &Cluster, new: &Cluster) {
    must(Command::new("cp").arg("-a").arg(old.dir.join("storage/authority/secret-keys")).arg(new.dir.join("storage/authority")));
}

fn has_text(cluster: &Cluster, text: &str) -> bool {
    Command::new("grep").args(["-rqF", "-D", "skip", text]).arg(&cluster.dir).status().unwrap().success()
}

#[test]
fn a_machine_with_all_roles_is_replaced_under_load_and_is_refused_afterwards() {
    let Servers { platform, b, c, .. } = &Servers::up("s-new");
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    assert_eq!(daemons(platform), [1, 2, 3].map(|id| format!("safekeeper-{id} pageserver-{id} etcd")));
    move_to(cluster, tenant(&project), 3);
    assert_says(&refusal(cluster, "machine remove c"), "too few safekeepers");
    assert_says(&refusal(&c.cluster, "destroy --yes"), "ironpage machine remove c");
    let ask = || {
        let (mut curl, dir) = (Command::new("curl"), c.cluster.dir.join("storage/credentials"));
        curl.args(["-sS", "--noproxy", "*", "--cacert"]).arg(dir.join("ca.crt")).arg("--cert").arg(dir.join("identity.pem"));
        must(curl.arg(format!("https://127.0.0.1:{}/v1/tenants", b.cluster.port_base + 5)))
    };
    assert_says(&ask(), tenant(&project));
    let d = Joined::beside(cluster, "d");
    let steps: [&dyn Fn(); 3] =
        [&|| drop(run(&d.cluster, &join_line(cluster, &d, "safekeeper"))), &|| drop(run(&b.cluster, "machine remove c")), &|| {}];
    under_load(platform, &[&b.through(platform, &project.pooled_uri)], &steps);
    assert_eq!(daemons(platform)[2..], ["safekeeper-4 etcd"]);
    wait_until("the daemons refuse it", MINUTE, || ask().contains("has been removed"));
    assert_says(&refusal(&c.cluster, "branch list"), "has been removed");
    run(&c.cluster, "destroy");
    assert!(c.cluster.dir.join("storage/safekeeper/3/identity").exists() && !has_text(&c.cluster, "PRIVATE KEY"));
    assert!(has_text(&b.cluster, "aws_secret") && !has_text(&d.cluster, "aws_secret") && !has_text(&d.cluster, "k4.secret"));
    let [signer, keys] = ["authority/token.key", "credentials/token-keys.pub"]
        .map(|name| fs::read_to_string(cluster.dir.join("storage").join(name)).unwrap());
    assert!(!has_text(&b.cluster, signer.trim()), "a deputy has a key of its own");
    assert_eq!(keys.lines().count(), 2, "only the host and the remaining deputy sign tokens");
    platform.project("later");
    wait_healthy(cluster);
}

#[test]
fn no_commit_is_lost_with_a_disk_or_with_a_whole_machine() {
    let Servers { platform, b, c, .. } = &Servers::up("s-lost");
    let cluster = &platform.cluster;
    [host(platform).as_str(), "b"].iter().for_each(|name| drop(run(cluster, &format!("machine set {name} --cpus 0"))));
    let project = platform.project("shop");
    move_to(cluster, tenant(&project), 3);
    platform.sql(&project.uri, "create table t as select 1");
    power_off(&b.cluster);
    assert_says(&refusal(cluster, "machine remove c --force"), "would then lack a majority");
    assert_says(&refusal(cluster, "safekeeper replace 2"), "is gone, run `ironpage machine remove");
    assert_says(&refusal(&c.cluster, "restart"), "could stop all commits");
    ["safekeeper", "pageserver", "etcd"]
        .iter()
        .for_each(|name| fs::remove_dir_all(b.cluster.dir.join("storage").join(name)).unwrap());
    fs::remove_file(b.cluster.dir.join("storage/safekeeper.toml")).unwrap();
    run(&b.cluster, "up");
    assert_says(&refusal(cluster, "safekeeper replace 3"), "would then lack a majority");
    for repair in ["safekeeper replace 2", "pageserver rebuild-map --new-etcd"] {
        wait_for_problem(cluster, repair);
        run(&b.cluster, repair);
    }
    wait_healthy(cluster);

    platform.sql(&project.uri, "insert into t values (2)");
    assert_eq!(machine_of(platform, &project), "c");
    run(cluster, "machine set b --cpus auto");
    power_off(&c.cluster);
    run(cluster, "machine remove c --force");
    platform.sql(&project.uri, "insert into t values (3)");
    wait_for_problem(cluster, "Let another machine join");
    assert_says(&cluster.json(&["status"]).to_string(), "safekeeper-3 is on a removed machine");
    let _d = join(cluster, "d", "all");
    assert_eq!(cluster.json(&["safekeeper", "list", "--wait"])["changing"], false);
    wait_healthy(cluster);
    assert_eq!(daemons(platform)[1..], ["safekeeper-4 pageserver-2 etcd", "safekeeper-5 pageserver-4 etcd"]);
    run(&c.cluster, "up");
    assert_eq!(platform.sql(&project.uri, "table t"), "1\n2\n3");
    wait_healthy(cluster);
}

#[test]
fn a_safekeeper_moves_to_another_machine_and_copies_stay_in_three_zones() {
    let Servers { platform, .. } = &Servers::up("s-zones");
    let cluster = &platform.cluster;
    (0..4).for_each(|number| drop(platform.project(&format!("p{number}"))));
    let d = join(cluster, "d", "pageserver");
    run(cluster, "machine set d --zone c");
    assert_says(&refusal(cluster, "safekeeper remove 3"), "3 copies need 3 safekeepers");
    run(cluster, "safekeeper replace 3 --on d");
    assert_eq!(daemons(platform)[2..], ["pageserver-3 etcd", "safekeeper-4 pageserver-4"]);
    let listing = cluster.json(&["safekeeper", "add", "--on", "c"]);
    let counts = Vec::from_iter(items(&listing["safekeepers"]).iter().map(|row| row["branches"].as_u64().unwrap()));
    assert_eq!([counts[0], counts[1], counts[2] + counts[3]], [6; 3], "{listing}");
    assert_says(&run(cluster, "status"), "zone c has so many safekeepers");
    run(cluster, "pageserver remove 4");
    wait_until("its pageserver is retired", MINUTE, || !d.cluster.dir.join("run/pageserver.pid").exists());
    wait_healthy(cluster);
}

#[test]
fn pooled_clients_only_wait_while_machines_with_storage_are_upgraded_in_turn() {
    let Servers { platform, b, c, .. } = &Servers::up("s-turns");
    let (cluster, project, front) = (&platform.cluster, platform.project("shop"), Joined::new(platform, "front", "proxy"));
    let upgrade = |name: &str, machine: &Cluster| {
        run(machine, &format!("machine drain {name}"));
        run(machine, "restart");
        run(machine, &format!("machine drain {name} --cancel"));
        wait_healthy(cluster);
    };
    let uri = front.through(platform, &project.pooled_uri);
    under_load(
        platform,
        &[&uri, &uri],
        &[&|| upgrade("c", &c.cluster), &|| upgrade("b", &b.cluster), &|| upgrade(&host(platform), cluster), &|| {}],
    );
}

#[test]
fn a_joined_machine_becomes_the_host_from_an_old_backup_and_the_old_host_disturbs_nothing() {
    let Servers { platform, b, c, .. } = &Servers::up("s-host");
    let (old, new, project) = (&platform.cluster, &b.cluster, platform.project("shop"));
    move_to(old, tenant(&project), 3);
    run(old, &format!("machine set {} --cpus 0", host(platform)));
    run(old, "endpoint stop main --project shop");
    platform.sql(&project.uri, "create table t as select 1");
    must(Command::new("cp").arg("-a").arg(old.dir.join("storage/authority")).arg(new.dir.join("storage")));
    // The backup is older than the secret key, which the machine has as a deputy.
    fs::remove_dir_all(new.dir.join("storage/authority/secret-keys")).unwrap();
    run(old, "safekeeper replace 2");
    assert_says(&refusal(new, "init"), "host answers at");
    let authority = new.dir.join("control/credentials/ca.crt");
    assert_says(&run(new, "connstr --project shop"), authority.to_str().unwrap());
    power_off(old);
    run(new, "init");
    run(new, "up");
    assert_eq!(fs::read(authority).unwrap(), fs::read(new.dir.join("storage/credentials/ca.crt")).unwrap());
    assert_says(&run(new, "connstr --project shop"), password_in(&project.uri));
    let mut session = platform.session(&c.through(platform, &project.uri));
    session.must("insert into t values (2)");
    let refused = refusal(old, "up");
    ["has been removed", "Empty a machine"].iter().for_each(|text| assert_says(&refused, text));
    wait_for_problem(old, "is no longer the pageserver host");
    assert_says(&refusal(old, "init"), "has taken this one's place");
    let _d = join(new, "d", "safekeeper");
    wait_healthy(new);
    let stopped = old.ironpage(&["down"]);
    assert!(stopped.status.success() && !String::from_utf8_lossy(&stopped.stderr).contains("may still run"), "{stopped:?}");
    assert_eq!(session.must("table t"), "1\n2");
}

#[test]
fn a_host_that_was_only_cut_off_takes_no_branch_back() {
    let Servers { platform, b, c, .. } = &Servers::up("s-deposed");
    let (old, new, project) = (&platform.cluster, &b.cluster, platform.project("shop"));
    let (token, uri) = (fs::read_to_string(old.dir.join("access/main/token")).unwrap(), c.through(platform, &project.uri));
    must(Command::new("cp").arg("-a").arg(old.dir.join("storage/authority")).arg(new.dir.join("storage")));
    let relay = old.process("relay", "relay");
    signal_all(old, libc::SIGSTOP);
    old.kill(&relay);
    run(new, "init");
    assert!(new.dir.join("logs/safekeeper.log").exists());
    wait_until("logins hear why", MINUTE, || platform.try_sql(&uri, "select").unwrap_err().contains("needs `ironpage up`"));
    run(new, "up");
    signal_all(old, libc::SIGCONT);
    let mut curl = Command::new("curl");
    curl.args(["-sS", "--noproxy", "*", "--oauth2-bearer", token.trim(), "--cacert"]).arg(platform.authority());
    assert_says(&must(curl.arg(format!("https://127.0.0.1:{}/v1/tenants", c.cluster.port_base + 5))), "has been removed");
    wait_for_problem(old, "is no longer the pageserver host");
    ["up", "machine invite"].iter().for_each(|line| assert_says(&refusal(old, line), "Empty a machine"));
    wait_until("its proxy refuses", MINUTE, || platform.try_sql(&project.uri, "select").is_err_and(|it| it.contains("removed")));
    new.must(&["psql", "--", "-c", "create table t ()"]);
    assert_eq!(platform.sql(&uri, "select 1"), "1");
    power_off(old);
}

#[test]
fn a_lost_cluster_is_restored_on_new_machines() {
    let Servers { platform, b, c, store } = &Servers::up("s-old");
    platform.project("shop");
    let sql = |cluster: &Cluster, sql| cluster.must(&["psql", "--project", "shop", "--", "-Atc", sql]);
    sql(&b.cluster, "create table t as select 7");
    ["b", "c"].iter().for_each(|name| drop(run(&platform.cluster, &format!("machine drain {name}"))));
    [&platform.cluster, &b.cluster, &c.cluster].iter().for_each(|cluster| drop(run(cluster, "down")));
    let new = Cluster::prepare("s-restored");
    assert_says(&refusal(&new, &init_line(&new, store)), "--for-restore");
    run(&new, &(init_line(&new, store) + " --for-restore"));
    let (others, file) = (["b", "c"].map(|name| join(&new, name, "all")), new.dir.join("storage/pageserver.toml"));
    assert_says(&refusal(&new, "up"), "prepared for a restore");
    run(&new, &format!("restore --config {} --take-over", file.display()));
    bring_secret_keys(&platform.cluster, &new);
    run(&new, &format!("init --listen {}", relay(&new)));
    run(&new, "restart");
    wait_healthy(&new);
    assert_eq!(sql(&others[0].cluster, "table t").trim(), "7");
    assert_eq!(daemons(&Platform { cluster: new, key: String::new() })[2], "safekeeper-3 pageserver-3 etcd");
}

#[test]
fn every_pageserver_follows_the_hosts_key_file_and_new_machines_restore_with_its_copy() {
    let host = Cluster::prepare("s-encrypted");
    let safe = Safe::with_key(&host);
    let Servers { platform, b, c, store } = &Servers::up_with(host, &format!(" --encryption-key {}", safe.file("key")));
    let (host, project) = (&platform.cluster, platform.project("shop"));
    let sql = |cluster: &Cluster, sql: &str| cluster.must(&["psql", "--project", "shop", "--", "-Atc", sql]);
    move_to(host, tenant(&project), 2);
    sql(&b.cluster, &format!("create table t as select '{MARKER}'"));
    run(host, &format!("encryption rotate --save-to {}", safe.file("saved-2")));
    move_to(host, tenant(&project), 3);
    wait_until("the new key wraps all keyrings", MINUTE, || {
        let status = b.cluster.json(&["encryption", "status"]);
        items(&status["tenants"]).iter().all(|it| it["encryption"]["wrapping_key"] == status["wrapping_key"])
    });
    assert_says(&refusal(host, "encryption retire"), "grace period");
    assert!(run(&c.cluster, "doctor").lines().any(|line| line.contains(" encryption ")));
    ["b", "c"].iter().for_each(|name| drop(run(host, &format!("machine drain {name}"))));
    [host, &b.cluster, &c.cluster].iter().for_each(|cluster| drop(run(cluster, "down")));
    assert_eq!(objects_with(store, MARKER), [""; 0]);
    let is_identity = |file: &std::path::PathBuf| file.ends_with("identity");
    let identity = crate::collection::files_in(&c.cluster.dir).into_iter().find(is_identity).unwrap();
    std::fs::remove_file(identity).unwrap();
    assert_says(&String::from_utf8_lossy(&c.cluster.ironpage(&["doctor"]).stdout), "the safekeeper cannot use its data");

    let new = Cluster::prepare("s-decrypted");
    run(&new, &format!("{} --for-restore --encryption-key {}", init_line(&new, store), safe.file("saved-2")));
    let (others, file) = (["b", "c"].map(|name| join(&new, name, "all")), new.dir.join("storage/pageserver.toml"));
    run(&new, &format!("restore --config {} --take-over", file.display()));
    bring_secret_keys(&platform.cluster, &new);
    run(&new, &format!("init --listen {}", relay(&new)));
    run(&new, "restart");
    wait_healthy(&new);
    assert_eq!(sql(&others[0].cluster, "table t").trim(), MARKER);
}

#[test]
fn damaged_lists_on_the_host_stop_no_daemon_and_init_gets_them_back() {
    let Servers { platform, b, .. } = &Servers::up("s-lists");
    let (cluster, dir) = (&platform.cluster, platform.cluster.dir.join("storage"));
    let [old, old_roster] = ["authority/machines.json", "roster"].map(|name| fs::read(dir.join(name)).unwrap());
    run(cluster, "safekeeper replace 3");
    let roster = fs::read(dir.join("roster")).unwrap();
    wait_healthy(cluster);
    fs::write(dir.join("roster"), old_roster).unwrap();
    assert_eq!(items(&cluster.json(&["status"])["problems"]).len(), 1);
    for change in ["abandon 4 --yes", "remove 4", "replace 3"] {
        assert_says(&refusal(cluster, &format!("safekeeper {change}")), "is an old copy");
    }
    fs::write(dir.join("roster"), "serial").unwrap();
    wait_for_problem(cluster, "`ironpage init` gets the list back");
    run(&b.cluster, "restart");
    assert!(b.pid("safekeeper").is_some());
    fs::write(dir.join("authority/machines.json"), old).unwrap();
    wait_for_problem(cluster, "has an old list of machines");
    assert_eq!(daemons(platform)[2], "safekeeper-4 pageserver-3 etcd");
    fs::remove_file(dir.join("authority/machines.json")).unwrap();
    ["machine invite", "up"].iter().for_each(|line| assert_says(&refusal(cluster, line), "`ironpage init` gets the present one"));
    run(cluster, "init");
    wait_healthy(cluster);
    assert_eq!((fs::read(dir.join("roster")).unwrap(), &*daemons(platform)[2]), (roster, "safekeeper-4 pageserver-3 etcd"));
}

#[test]
fn two_lost_disks_are_abandoned_with_all_commits_of_the_survivor() {
    let Servers { platform, b, c, .. } = &Servers::up("s-abandon");
    let (cluster, project) = (&platform.cluster, platform.project("shop"));
    platform.sql(&project.uri, "create table t as select 1");
    platform.suspend(&project);
    b.cluster.must(&["psql", "--", "-c", "create table t as select 2"]);
    assert_says(&refusal(cluster, "safekeeper abandon 2 3 --yes"), "still runs");
    for (machine, id) in [(b, 2), (c, 3)] {
        fs::rename(machine.cluster.dir.join("storage/safekeeper"), machine.cluster.dir.join("storage/gone")).unwrap();
        wait_for_problem(cluster, &format!("safekeeper/{id} is missing"));
    }
    run(&b.cluster, "safekeeper abandon 2 3 --yes");
    run(cluster, "endpoint start main");
    wait_healthy(cluster);
    assert_eq!(platform.sql(&project.uri, "insert into t values (3); table t"), "1\n3");
    assert_eq!(cluster.must(&["psql", "--", "-Atc", "table t"]).trim(), "2");
}

#[test]
fn the_api_needs_no_tenant_but_its_own_and_an_empty_host_takes_none_at_a_rebuild() {
    let Servers { platform, b, c, .. } = &Servers::up("s-others");
    let cluster = &platform.cluster;
    run(cluster, "failover pause");
    [("main", 3), ("control", 2)].into_iter().for_each(|(tenant, to)| move_to(cluster, tenant, to));
    let pageserver = c.pid("pageserver").unwrap();
    signal(pageserver, libc::SIGSTOP);
    assert_eq!(platform.request("GET", "/v1/health", &[], "").status, 200);
    signal(pageserver, libc::SIGCONT);

    for machine in [cluster, &b.cluster, &c.cluster] {
        run(machine, "down");
        fs::remove_dir_all(machine.dir.join("storage/etcd")).unwrap();
    }
    fs::remove_dir_all(cluster.dir.join("storage/pageserver")).unwrap();
    [b, c].iter().for_each(|machine| drop(machine.cluster.ironpage(&["up"])));
    cluster.ironpage(&["up"]);
    let rebuilt = cluster.json(&["pageserver", "rebuild-map"]);
    assert_eq!(rebuilt["pageservers"], 3, "{rebuilt}");
    platform.start();
    let listing = cluster.json(&["pageserver", "list"]);
    assert_eq!(Vec::from_iter(items(&listing["pageservers"]).iter().map(|row| &row["tenants"])), [0, 1, 1], "{listing}");
}

#[test]
fn a_repeated_join_succeeds_unless_it_names_another_zone() {
    let Servers { platform, .. } = &Servers::up("s-again");
    let d = join(&platform.cluster, "d", "pageserver");
    wait_healthy(&platform.cluster);
    run(&platform.cluster, "machine remove d");
    run(&d.cluster, "destroy --yes");
    let line = join_line(&platform.cluster, &d, "compute");
    (0..2).for_each(|_| drop(run(&d.cluster, &line)));
    assert_says(&refusal(&d.cluster, &line.replace("--zone d", "--zone e")), "machine set d --zone e");
}

#[test]
fn destroy_deletes_the_key_that_a_refused_join_has_left() {
    let Servers { platform, .. } = &Servers::up("s-key-left");
    let d = Joined::beside(&platform.cluster, "d");
    let key = d.cluster.dir.join("storage/credentials/daemons.key");
    refusal(&d.cluster, &join_line(&platform.cluster, &d, "all").replace("--name d", "--name b"));
    run(&d.cluster, &join_line(&platform.cluster, &d, "compute"));
    assert!(key.exists());
    run(&platform.cluster, "machine remove d");
    run(&d.cluster, "destroy --yes");
    assert!(!key.exists());
}

#[test]
fn status_names_a_damaged_or_missing_key_of_the_ca() {
    let Servers { platform, .. } = &Servers::up("s-ca-key");
    let file = platform.cluster.dir.join("storage/authority/ca.key");
    let key = fs::read(&file).unwrap();
    fs::write(&file, "").unwrap();
    wait_for_problem(&platform.cluster, "ca.key has no key");
    fs::remove_file(&file).unwrap();
    wait_for_problem(&platform.cluster, "ca.key is missing: put it back");
    assert_says(&refusal(&platform.cluster, "certs init"), "ca.key is missing: put it back");
    assert_says(&refusal(&platform.cluster, "restart"), "nothing was restarted");
    platform.cluster.kill(&platform.cluster.process("agent", "agent"));
    let mut up = platform.cluster.command(&["up", "--detach", "--no-restart"]).spawn().unwrap();
    wait_for_problem(&platform.cluster, &format!("cannot be the scheduler. {} is missing", file.display()));
    fs::write(&file, key).unwrap();
    up.wait().unwrap();
    platform.start();
    wait_healthy(&platform.cluster);
}

#[test]
fn a_machine_with_a_damaged_key_names_it_and_refuses_to_restart() {
    let Servers { platform, b, .. } = &Servers::up("s-own-key");
    let file = b.cluster.dir.join("control/machine.key");
    let key = fs::read(&file).unwrap();
    fs::write(&file, "").unwrap();
    let status = run(&b.cluster, "status --local");
    ["machine.key: there is no key", "empties the unlogged tables"].iter().for_each(|text| assert_says(&status, text));
    assert_says(&refusal(&b.cluster, "restart"), "nothing was restarted");
    fs::write(&file, key).unwrap();
    wait_healthy(&platform.cluster);
}

#[test]
fn damaged_keys_for_the_store_are_named_and_reach_no_other_machine() {
    let Servers { platform, b, .. } = &Servers::up("s-store-key");
    let [file, copy] = [&platform.cluster, &b.cluster].map(|it| it.dir.join("storage/credentials/s3"));
    let keys = fs::read(&file).unwrap();
    fs::write(&file, "garbage{").unwrap();
    wait_for_problem(&platform.cluster, &format!("{} is damaged", file.display()));
    assert_says(&refusal(&platform.cluster, "restart"), "AWS_ACCESS_KEY_ID is missing");
    run(&b.cluster, "restart");
    assert_eq!(fs::read(&copy).unwrap(), keys);
    let edited = [&keys[..], b"# edited\n"].concat();
    fs::write(&file, &edited).unwrap();
    wait_until("a good file is copied", MINUTE, || fs::read(&copy).unwrap() == edited);
    wait_healthy(&platform.cluster);
}

#[test]
fn keys_reach_other_machines_only_once_the_store_has_accepted_them() {
    let Servers { platform, b, store, .. } = &Servers::up("s-store-test");
    let [file, copy] = [&platform.cluster, &b.cluster].map(|it| it.dir.join("storage/credentials/s3"));
    let keys = fs::read(&copy).unwrap();
    let is_held_back = |words: &str| {
        wait_for_problem(&platform.cluster, &format!("the keys in {} {words}", file.display()));
        // This sends all machines their settings.
        run(&platform.cluster, "machine list");
        assert_eq!(fs::read(&copy).unwrap(), keys);
    };
    fs::write(&file, credentials_file(&SECRET_KEY[..20])).unwrap();
    is_held_back("do not work");

    store.inject(Fault::Down);
    store.change_secret("rotated");
    fs::write(&file, credentials_file("rotated")).unwrap();
    is_held_back("cannot be tested");
    store.heal();
    wait_until("the new keys are copied", MINUTE, || fs::read(&copy).unwrap() == fs::read(&file).unwrap());
    wait_healthy(&platform.cluster);
}

#[test]
fn a_damaged_key_of_the_daemons_is_named_and_keeps_its_machine_from_restarting() {
    let Servers { platform, b, .. } = &Servers::up("s-daemons-key");
    for (cluster, status) in [(&platform.cluster, "status"), (&b.cluster, "status --local")] {
        let [file, identity] = ["daemons.key", "identity.pem"].map(|name| cluster.dir.join("storage/credentials").join(name));
        let [key, in_use] = [&file, &identity].map(|path| fs::read(path).unwrap());
        // This character is in the secret part, so the text still looks like a key.
        let mut flipped = key.clone();
        flipped[85] = if key[85] == b'A' { b'B' } else { b'A' };
        for damaged in [Vec::new(), flipped] {
            fs::write(&file, damaged).unwrap();
            assert_says(&run(cluster, status), &format!("{} is damaged", file.display()));
        }
        let refused = refusal(cluster, "restart");
        assert_says(&refused, "nothing was restarted");
        cluster.ironpage(&["up", "--detach", "--no-restart"]);
        assert_eq!(fs::read(&identity).unwrap(), in_use);
        must(Command::new("sh").args(["-c", refused.split('`').nth(1).unwrap()]));
        assert_eq!(fs::read(&file).unwrap(), key);
    }
    wait_healthy(&platform.cluster);
}

#[test]
fn mistakes_during_an_installation_get_short_answers_and_leave_no_keys() {
    let (host, store) = (Cluster::prepare("s-mistakes"), Server::start());
    assert_says(&refusal(&host, "machine invite"), "run `ironpage init` first");
    store.change_secret("other");
    fs::write(store.credentials(), credentials_file(SECRET_KEY)).unwrap();
    assert_says(&refusal(&host, &init_line(&host, &store)), "403");
    assert!(!host.dir.exists());

    store.change_secret(SECRET_KEY);
    run(&host, &init_line(&host, &store));
    let said = |line: &[&str]| String::from_utf8(host.ironpage(line).stderr).unwrap();
    assert_says(&said(&["certs", "renew"]), "renews the certificates");
    assert_says(&said(&["certs", "renew", "--new-signing-key"]), "`ironpage tokens renew`");

    let (b, c) = (join(&host, "b", "proxy"), Joined::beside(&host, "c"));
    let refused = refusal(&c.cluster, &join_line(&host, &c, "proxy").replacen(&relay(&host), &relay(&b.cluster), 1));
    assert_says(&refused, "is another machine of the cluster");
    assert!(!refused.contains("DnsName"), "{refused}");
}

#[test]
fn a_removal_changes_nothing_while_another_safekeeper_is_away() {
    let Servers { platform, c, .. } = &Servers::up("s-early");
    let _d = join(&platform.cluster, "d", "all");
    wait_healthy(&platform.cluster);
    let before = daemons(platform);
    power_off(&c.cluster);
    assert_says(&refusal(&platform.cluster, "machine remove d"), "safekeeper-3 would stay, but does not answer");
    assert_eq!((daemons(platform), super::list(platform)[3]["is_draining"].as_bool()), (before, Some(false)));
}
