//! Automatic failover (docs/operations/failover.md), with the default timers.

mod deputies;
mod history;
mod rack;
mod replicas;
mod subscribers;

use super::servers::{Servers, daemons, join, power_off, refusal, run};
use super::{MINUTE, host, list, machine_of};
use crate::bucket::{assert_says, items};
use crate::pageservers::{move_to, wait_for_problem, wait_healthy};
use history::History;
use ironpage_tests::platform::text;
use ironpage_tests::stock::must;
use ironpage_tests::{Outcome, eventually, signal, skip_without_root, wait_until};
use rack::{Database, Fault, Rack, address};
use std::process::Command;
use std::time::{Duration, Instant};

fn with_table(rack: &Rack, name: &str) -> Database {
    let database = rack.database(name);
    rack.session(0, &database).must("create table t (id bigint primary key)");
    database
}

/// The victim has the endpoint and the tenant. Returns the time until clients commit again through both other proxies.
fn fail_over(
    rack: &Rack,
    history: &History,
    shop: &Database,
    (victim, fault): (usize, Fault),
    meanwhile: impl FnOnce(),
) -> Duration {
    rack.place(shop, victim, victim);
    let (began, survivors) = (Instant::now(), [(victim + 1) % 3, (victim + 2) % 3]);
    let first_commit = |proxy, since| eventually("a client commits", MINUTE, || history.first_commit(proxy, since));
    history.record(rack, shop, || {
        (0..3).for_each(|proxy| _ = first_commit(proxy, began));
        let striking_at = Instant::now();
        rack.strike(victim, fault);
        let struck_at = Instant::now();
        let outage = survivors.map(|proxy| first_commit(proxy, struck_at)).into_iter().max().unwrap() + (struck_at - striking_at);
        println!("failover: {fault:?} of machine {}: {:.1} s", victim + 1, outage.as_secs_f32());
        meanwhile();
        std::thread::sleep(Duration::from_secs(20).saturating_sub(struck_at.elapsed()));

        let healed_at = Instant::now();
        rack.heal(victim, fault);
        rack.wait_until_safe();
        (0..3).for_each(|proxy| _ = first_commit(proxy, Instant::now()));
        let failures = survivors.map(|proxy| history.failures(proxy, healed_at)).concat();
        assert!(failures.is_empty(), "the machine's return has disturbed clients: {failures:?}");
        assert_eq!(rack.json(0, "pageserver list")["pageservers"][victim]["tenants"], 0, "a tenant has moved back");
        outage
    })
}

#[test]
fn sql_and_the_api_come_back_after_the_host_loses_power() {
    if skip_without_root() {
        return;
    }
    let (rack, history) = (&Rack::up("f-host"), History::default());
    let [shop, blog] = ["shop", "blog"].map(|name| with_table(rack, name));
    rack.session(0, &blog).must("insert into t select generate_series(1, 20000); create unlogged table u as select 7");
    rack.run(0, "branch create old --project blog");
    rack.run(0, "tenant move control --to 1");
    rack.place(&blog, 2, 0);
    let [mut bystander, mut holder] = [1, 0].map(|proxy| rack.session(proxy, &blog));
    bystander.must("select");
    holder.must("begin; lock table t");
    fail_over(rack, &history, &shop, (0, Fault::PowerOff), || {
        // This needs the lock of the dead proxy's client, and a catalog that no cache has.
        let count = bystander.run("select count(*), exists (table pg_ts_config_map) from t", MINUTE / 6);
        assert_eq!(count, Outcome::Success("20000|t".into()));
        [1, 2]
            .into_iter()
            .for_each(|machine| wait_until("the API answers", MINUTE, || !rack.api(machine, "/v1/projects").is_null()));
        assert_says(&rack.api(2, "/v1/events").to_string(), "have missed its heartbeats for 3 s");
        let status = rack.run(2, "status");
        ["is dead", "is the scheduler while", "would not survive the loss"].iter().for_each(|text| assert_says(&status, text));
        for line in [
            "project create later",
            "psql --project later -- -c select",
            "branch delete old --project blog",
            "endpoint stop main --project later",
        ] {
            rack.run(2, line);
        }
    });
    history.check(rack, &shop);
    bystander.must("insert into u values (8)");
    rack.run(0, "endpoint stop main --project blog");
    assert_eq!(rack.session(0, &blog).must("table u"), "7\n8");
    rack.run(0, "psql --project later -- -c select");
    assert_eq!(rack.api(0, "/v1/check")["differences"], serde_json::json!([]));
    let kinds = rack.kinds_of_events(0).join(" ");
    ["machine_dead", "tenants_moved", "scheduler_changed", "machine_back"].iter().for_each(|kind| assert_says(&kinds, kind));
    println!("{}", rack.run(0, "events"));
}

#[test]
fn each_machine_in_turn_loses_power_is_cut_off_and_freezes() {
    if skip_without_root() {
        return;
    }
    let (rack, history) = (&Rack::up("f-each"), History::default());
    let shop = with_table(rack, "shop");
    let faults =
        [Fault::PowerOff, Fault::Cut, Fault::Freeze].into_iter().flat_map(|fault| [1, 0, 2].map(|victim| (victim, fault)));
    let mut outages = Vec::from_iter(faults.map(|fault| {
        rack.run(0, &format!("tenant move control --to {}", fault.0 + 1));
        fail_over(rack, &history, &shop, fault, || {}).as_secs_f32()
    }));
    history.check(rack, &shop);
    outages.sort_by(f32::total_cmp);
    println!("failover: {:.1} s in the median, and {:.1} s at most", outages[4], outages[8]);
    println!("{}", rack.run(0, "events"));
}

#[test]
fn one_end_of_a_broken_link_goes_out_of_service() {
    if skip_without_root() {
        return;
    }
    let (rack, history) = (&Rack::up("f-link"), History::default());
    let shop = with_table(rack, "shop");
    rack.place(&shop, 2, 1);
    history.record(rack, &shop, || {
        rack.networks[2].drop_packets(&format!("ip daddr {}", address(1)));
        let broken_at = Instant::now();
        let outage = eventually("a client commits", MINUTE, || history.first_commit(1, broken_at));
        println!("failover: a broken link: {:.1} s", outage.as_secs_f32());
        assert_says(&rack.run(0, "status"), "machine c: is out of service: the link between it and machine b is broken");
        rack.networks[2].pass_packets();
        rack.wait_until_safe();
    });
    history.check(rack, &shop);
    assert!(!rack.kinds_of_events(0).contains(&"machine_dead".into()));
}

#[test]
fn five_minutes_of_saturated_cpus_cause_no_failover() {
    if skip_without_root() {
        return;
    }
    let (rack, history) = (&Rack::up("f-busy"), History::default());
    let (shop, began) = (with_table(rack, "shop"), Instant::now());
    history.record(rack, &shop, || {
        std::thread::scope(|scope| {
            for _ in 0..4 * std::thread::available_parallelism().unwrap().get() {
                scope.spawn(|| while began.elapsed() < 5 * MINUTE {});
            }
        })
    });
    history.check(rack, &shop);
    assert_eq!(
        [0, 1, 2].map(|it| [rack.kinds_of_events(it), history.failures(it, began)].concat()).concat(),
        Vec::<String>::new()
    );
}

#[test]
fn a_pause_holds_failover_back_and_a_spare_replaces_a_safekeeper_that_stays_away() {
    let Servers { platform, b, c, .. } = &Servers::up("f-spare");
    let (cluster, _d) = (&platform.cluster, join(&platform.cluster, "d", "pageserver"));
    [host(platform).as_str(), "b"].iter().for_each(|name| drop(run(cluster, &format!("machine set {name} --cpus 0"))));
    let project = platform.project("shop");
    platform.sql(&project.uri, "create table t as select 1");
    assert_says(&run(cluster, "status"), "the other machines have no room for its endpoints");
    run(cluster, "machine set b --cpus auto");
    run(cluster, "failover set --replace-after 5s");
    assert_says(&run(&b.cluster, "failover pause"), "would not survive");
    power_off(&c.cluster);
    wait_for_problem(cluster, "Nothing moves, because failover is paused");
    assert_eq!(machine_of(platform, &project), "c");
    for line in [r#"ironpage_machine_failed{machine="c"} 1"#, r#"ironpage_machine_survives_loss{machine="b"} 0"#] {
        assert_says(text(&platform.get("/metrics")), line);
    }

    run(cluster, "failover resume");
    assert_eq!([platform.sql(&project.uri, "table t"), machine_of(platform, &project)], ["1", "b"]);
    wait_until("the spare has taken its place", MINUTE, || {
        daemons(platform)[2..] == ["pageserver-3 etcd", "safekeeper-4 pageserver-4"]
    });
    let listing = cluster.json(&["pageserver", "list"]);
    let sum = |field| {
        items(&listing["pageservers"]).iter().filter(|row| row["id"] != 3).map(|row| row[field].as_u64().unwrap()).sum::<u64>()
    };
    assert_eq!(["tenants", "secondaries"].map(sum), [3, 3], "{listing}");
    wait_until("all machines have the events", MINUTE, || run(&b.cluster, "events").contains("safekeeper_replaced"));
}

#[test]
fn a_pause_that_reaches_no_majority_is_no_success() {
    let Servers { platform, b, c, .. } = &Servers::up("f-unheard");
    // This one has no vote.
    let _d = join(&platform.cluster, "d", "pageserver");
    [b, c].into_iter().for_each(|machine| machine.kill("relay"));
    (0..2).for_each(|_| assert_says(&refusal(&platform.cluster, "failover pause"), "do not answer (b, c)"));
}

#[test]
fn a_pause_is_named_as_the_reason_why_nobody_replaces_the_host() {
    let Servers { platform, b, .. } = &Servers::up("f-paused");
    run(&platform.cluster, "failover pause");
    power_off(&platform.cluster);
    wait_for_problem(&b.cluster, "because failover is paused");
    assert_says(&refusal(&b.cluster, "failover resume"), "because failover is paused");
}

#[test]
fn the_tenants_of_a_pageserver_that_does_not_start_move_while_its_machine_works_on() {
    let Servers { platform, c, .. } = &Servers::up("f-daemon");
    let (cluster, file) = (&platform.cluster, c.cluster.dir.join("storage/pageserver.toml"));
    let settings = std::fs::read_to_string(&file).unwrap();
    move_to(cluster, "control", 3);
    std::fs::write(&file, format!("{settings}unknown = 1\n")).unwrap();
    c.kill("pageserver");
    wait_for_problem(cluster, "the last line there has the cause");
    wait_until("its tenants move", MINUTE, || run(cluster, "events").contains("because its pageserver does not start"));
    platform.project("shop");
    std::fs::write(&file, settings).unwrap();
    wait_healthy(cluster);
    wait_until("it takes tenants again", MINUTE, || {
        cluster.ironpage(&["tenant", "move", "control", "--to", "3"]).status.success()
    });
    assert!(!run(cluster, "events").contains("machine_"));
    for id in [1, 2] {
        run(cluster, &format!("pageserver drain {id}"));
    }
    wait_until("the metrics show that without a call of status", MINUTE, || {
        text(&platform.get("/metrics")).contains(r#"ironpage_machine_survives_loss{machine="c"} 0"#)
    });
}

#[test]
fn a_proxy_without_its_agent_or_its_relay_sends_its_clients_to_the_others() {
    let Servers { platform, c, .. } = &Servers::up("f-agent");
    let project = platform.project("shop");
    for process in ["agent", "relay"] {
        let mut pooled = platform.session(&c.through(platform, &project.pooled_uri));
        pooled.must("select");
        c.kill(process);
        wait_for_problem(&platform.cluster, "machine c: is dead");
        assert!(matches!(platform.session(&c.through(platform, &project.uri)).run("select", MINUTE / 4), Outcome::Failed(_)));
        platform.suspend(&project);
        assert!(matches!(pooled.run("select", MINUTE / 4), Outcome::Failed(_)));
        run(&c.cluster, "up");
        wait_healthy(&platform.cluster);
    }
}

#[test]
fn a_proxy_on_a_host_that_hears_the_others_but_cannot_call_them_ends_its_sessions() {
    let Servers { platform, .. } = &Servers::up("f-mute");
    let cluster = &platform.cluster;
    run(cluster, &format!("machine set {} --cpus 0", host(platform)));
    let project = platform.project("shop");
    let mut pooled = platform.session(&project.pooled_uri);
    pooled.must("select");
    // An agent that starts without this key has no certificate for its calls.
    let file = cluster.dir.join("storage/authority/ca.key");
    let key = std::fs::read(&file).unwrap();
    std::fs::write(&file, "").unwrap();
    cluster.kill(&cluster.process("agent", "agent"));
    let mut up = cluster.command(&["up", "--detach", "--no-restart"]).spawn().unwrap();
    wait_for_problem(cluster, "cannot be the scheduler");
    wait_until("the session ends", MINUTE / 2, || match pooled.run("select", MINUTE / 2) {
        Outcome::Waiting => panic!("the session hangs"),
        outcome => matches!(outcome, Outcome::Failed(_)),
    });
    std::fs::write(&file, key).unwrap();
    up.wait().unwrap();
}

#[test]
fn a_proxy_that_is_cut_off_ends_the_sessions_of_its_clients() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-stranded");
    let shop = with_table(rack, "shop");
    let pooled = shop.pooled(rack);
    for (victim, endpoint) in [(2, 1), (0, 0)] {
        rack.place(&shop, endpoint, 1);
        let mut sessions = [&shop, &pooled].map(|database| rack.session(victim, database));
        sessions.iter_mut().for_each(|session| drop(session.must("select")));
        rack.strike(victim, Fault::Cut);
        sessions.iter_mut().for_each(|session| assert!(session.send("insert into t values (txid_current())")));
        for session in &mut sessions {
            assert!(matches!(session.answer(MINUTE / 3), Outcome::Failed(_)), "machine {victim}");
        }
        rack.heal(victim, Fault::Cut);
        rack.wait_until_safe();
    }
}

#[test]
fn a_proxy_that_reaches_a_majority_but_not_the_scheduler_ends_its_sessions() {
    if skip_without_root() {
        return;
    }
    let rack = &Rack::up("f-deaf");
    let shop = with_table(rack, "shop");
    rack.place(&shop, 0, 0);
    let mut session = rack.session(2, &shop.pooled(rack));
    session.must("select");
    rack.networks[2].drop_packets(&format!("ip daddr {}", address(0)));
    assert!(matches!(session.run("select", MINUTE / 4), Outcome::Failed(_)));
    rack.networks[2].pass_packets();
    rack.wait_until_safe();
    rack.session(2, &shop).must("select");
}

#[test]
fn an_always_on_endpoint_starts_elsewhere_soon_after_its_machine_stops() {
    let Servers { platform, c, .. } = &Servers::up("f-down");
    let cluster = &platform.cluster;
    [host(platform).as_str(), "b"].iter().for_each(|name| drop(run(cluster, &format!("machine set {name} --cpus 0"))));
    let project = platform.project("shop");
    run(cluster, "endpoint set main --project shop --suspend-after never");
    platform.sql(&project.uri, "create unlogged table u as select 1");
    run(cluster, "machine set b --cpus auto");
    std::thread::scope(|scope| {
        scope.spawn(|| run(&c.cluster, "down"));
        wait_until("it starts without a client", Duration::from_secs(25), || {
            run(cluster, "machine list").contains("awake on b: ep-")
        });
    });
    assert_eq!(platform.sql(&project.uri, "table u"), "1");
}

#[test]
fn a_failover_does_not_wait_for_the_files_of_a_stop_that_a_later_start_has_used() {
    let Servers { platform, c, .. } = &Servers::up("f-kept");
    let cluster = &platform.cluster;
    [host(platform).as_str(), "b"].iter().for_each(|name| drop(run(cluster, &format!("machine set {name} --cpus 0"))));
    let project = platform.project("shop");
    platform.sql(&project.uri, "create unlogged table u as select 1; create table t as select 2");
    move_to(cluster, project.path.rsplit('/').next().unwrap(), 1);
    run(cluster, "failover pause");
    cluster.kill(&cluster.nth("pageserver", 0));
    run(&c.cluster, "down");
    let log = std::fs::read_to_string(c.cluster.dir.join(format!("logs/postgres-{}.log", project.endpoint))).unwrap();
    assert_says(&log, "stay on this machine");
    run(&c.cluster, "up");
    platform.start();
    assert_eq!(platform.sql(&project.uri, "table u"), "1");
    run(cluster, "machine set b --cpus auto");
    run(cluster, "failover resume");
    wait_healthy(cluster);
    power_off(&c.cluster);
    let began = Instant::now();
    wait_until("it runs elsewhere", MINUTE * 2, || run(cluster, "machine list").contains("awake on b: ep-"));
    assert_eq!(platform.sql(&project.uri, "table t"), "2");
    assert!(began.elapsed() < MINUTE * 3 / 4, "the wait for such files takes a minute");
}

#[test]
fn compute_time_counts_once_while_an_old_primary_is_cut_off_or_frozen() {
    if skip_without_root() {
        return;
    }
    let (rack, history) = (&Rack::up("f-usage"), History::default());
    let (began, shop) = (Instant::now(), with_table(rack, "shop"));
    let counted = || {
        let report = rack.api(0, "/v1/organisations/default/usage?step=month&from=2020-01-01T00:00:00Z");
        items(&report["usage"]).iter().map(|it| it["compute_seconds"].as_u64().unwrap()).sum::<u64>()
    };
    for fault in [(1, Fault::Cut), (2, Fault::Freeze)] {
        fail_over(rack, &history, &shop, fault, || std::thread::sleep(MINUTE / 2));
        let (counted, passed) = (counted(), began.elapsed().as_secs());
        assert!((passed / 2..=passed + 3).contains(&counted), "{counted} s are counted in {passed} s");
    }
}

#[test]
fn status_does_not_count_on_a_machine_with_a_full_disk() {
    if skip_without_root() {
        return;
    }
    let Servers { platform, c, .. } = &Servers::up("f-full");
    let survives = || Vec::from_iter(list(platform).iter().map(|it| it["failover"]["survives_loss"] == true));
    wait_until("any loss would be survived", MINUTE, || survives() == [true; 3]);
    let dir = c.cluster.dir.join("storage/safekeeper/3");
    must(Command::new("mount").args(["-t", "tmpfs", "-o", "size=64k", "full"]).arg(&dir));
    // With this file, the directory does not count as lost.
    std::fs::write(dir.join("identity"), "").unwrap();
    let seen = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        wait_until("status says so", MINUTE, || survives()[..2] == [false; 2])
    }));
    must(Command::new("umount").arg("-l").arg(&dir));
    seen.unwrap();
}

#[test]
fn status_does_not_count_on_a_daemon_that_hangs() {
    let Servers { platform, c, .. } = &Servers::up("f-hang");
    let outlooks = || Vec::from_iter(list(platform).iter().map(|it| it["failover"].clone()));
    move_to(&platform.cluster, platform.project("shop").path.rsplit('/').next().unwrap(), 1);
    move_to(&platform.cluster, "control", 3);
    let cases = [
        ("pageserver", "another pageserver does not answer"),
        ("safekeeper", "too few safekeepers"),
        ("etcd", "etcd would lack"),
    ];
    for (daemon, obstacle) in cases {
        wait_until("any loss would be survived", MINUTE, || outlooks().iter().all(|it| it["survives_loss"] == true));
        let pid = c.pid(daemon).unwrap();
        signal(pid, libc::SIGSTOP);
        wait_until(&format!("the outlook knows of the {daemon}"), MINUTE, || {
            outlooks().first().is_some_and(|it| it["survives_loss"] == false && it["obstacles"].to_string().contains(obstacle))
        });
        signal(pid, libc::SIGCONT);
    }
}

#[test]
fn status_does_not_count_on_a_damaged_copy_of_a_branch() {
    spoil_copies("f-damaged", r#"shred -x "$0""#);
}

#[test]
fn status_does_not_count_on_a_lost_copy_of_a_branch() {
    spoil_copies("f-lost", r#"rm -r "${0%/control}""#);
}

/// `script` gets the control file of each branch on one safekeeper.
fn spoil_copies(name: &str, script: &str) {
    let Servers { platform, b, c, .. } = &Servers::up(name);
    let survives = || Vec::from_iter(list(platform).iter().map(|it| it["failover"]["survives_loss"] == true));
    wait_until("any loss would be survived", MINUTE, || survives() == [true; 3]);
    let (safekeeper, dir) = (c.pid("safekeeper").unwrap(), c.cluster.dir.join("storage/safekeeper/3"));
    signal(safekeeper, libc::SIGSTOP);
    let found = Command::new("find").arg(dir).args(["-name", "control"]).output().unwrap();
    for file in String::from_utf8(found.stdout).unwrap().lines() {
        must(Command::new("sh").args(["-c", script, file]));
    }
    signal(safekeeper, libc::SIGKILL);
    wait_for_problem(&platform.cluster, "another safekeeper takes no WAL of some branch");
    assert_eq!(survives()[..2], [false; 2]);
    [&platform.cluster, &b.cluster].iter().for_each(|it| assert_says(&refusal(it, "restart"), "safekeeper-3 takes no WAL"));
    power_off(&platform.cluster);
    wait_for_problem(&b.cluster, "whose commits may have stopped");
}
