//! When endpoints sleep, what keeps them awake, and that they wake whatever else is down.

use super::{MINUTE, state};
use ironpage_tests::platform::text;
use ironpage_tests::{Outcome, Platform, Project, alive, is_root, signal, skip_before_postgres, skip_without_root, wait_until};
use serde_json::{Value, json};
use std::fs::DirEntry;
use std::io::Write;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

fn sleepy(platform: &Platform, name: &str) -> Project {
    platform.project_from(&json!({ "name": name, "superuser": is_root(), "endpoint_defaults": { "suspend_seconds": 2 } }))
}

pub fn wait_asleep(platform: &Platform, project: &Project) {
    wait_until("the endpoint is suspended", MINUTE, || state(platform, project) == "suspended");
}

const STARTED: &str = "select pg_postmaster_start_time()";

#[test]
fn queries_keep_an_endpoint_awake_and_idle_connections_do_not() {
    let platform = Platform::shared();
    let project = sleepy(platform, "sleepy");
    let (mut direct, mut pooled) = (platform.session(&project.uri), platform.session(&project.pooled_uri));
    let ask = |session: &mut ironpage_tests::Session, sql: &str| {
        session.send(sql);
        session.answer(MINUTE)
    };
    let started = ask(&mut direct, &format!("create table t as select 1; select pg_sleep(3.5); {STARTED}"));
    let Outcome::Success(started) = started else { panic!("a long query was cut off: {started:?}") };
    let (began, started) = (Instant::now(), Outcome::Success(started.trim().into()));
    while began.elapsed() < Duration::from_secs(4) {
        assert_eq!(ask(&mut pooled, STARTED), started, "short queries count too");
        std::thread::sleep(Duration::from_millis(300));
    }
    // The status may take longer than the endpoint would stay awake.
    direct.must("begin");
    let process = platform.cluster.process("postgres", &project.endpoint);
    direct.must("commit");
    wait_asleep(platform, &project);
    assert!(!alive(process.pid.unwrap()) && !process.data_dir.join("base").exists());
    assert!(matches!(ask(&mut direct, "select 1"), Outcome::Failed(_)));
    assert_eq!(ask(&mut pooled, "select * from t"), Outcome::Success("1".into()), "a pooled client outlives the suspension");
    assert_eq!(platform.sql(&project.uri, "select * from t"), "1");
}

#[test]
fn tables_that_are_due_are_vacuumed_before_a_suspension() {
    let platform = Platform::shared();
    let project = sleepy(platform, "vacuumed");
    let sql = |sql: &str| platform.sql(&project.uri, sql);
    sql("create table \"Dé;ad\" as select generate_series(1, 500) i; delete from \"Dé;ad\"; \
         create table filled as select generate_series(1, 2000) i; \
         create table grown as select generate_series(1, 100) i; \
         create table small as select 1 i; \
         create table exempt with (autovacuum_enabled = off) as select generate_series(1, 2000) i; \
         create table strict with (autovacuum_vacuum_threshold = 0) as select 1 i; delete from strict; \
         create function fails(int) returns int immutable language plpgsql as \
             'begin assert current_setting(''application_name'') = ''psql''; return $1; end'; \
         create table broken(i int); create index on broken (fails(i)); insert into broken select generate_series(1, 100)");
    wait_asleep(platform, &project);
    let done = "select relname, vacuum_count + autovacuum_count, analyze_count + autoanalyze_count from pg_stat_user_tables";
    let expected = "Dé;ad|1|1 broken|0|0 exempt|0|0 filled|1|1 grown|0|1 small|0|0 strict|1|0";
    assert_eq!(sql(&format!("{done} order by 1")).replace('\n', " "), expected);
    platform.suspend(&project);
}

#[test]
fn a_suspension_waits_for_running_vacuums_and_a_client_does_not() {
    if skip_without_root() {
        return;
    }
    let platform = Platform::shared();
    let project = sleepy(platform, "slow vacuum");
    let sql = |sql: &str| platform.sql(&project.uri, sql);
    // An ANALYZE evaluates the index's expression. Its first row takes six seconds in autovacuum, and an hour in the agent's session.
    sql("create function slow(int) returns int immutable language plpgsql as $$ begin \
             if $1 = 1 and current_setting('application_name') <> 'psql' then \
                 raise warning 'analyzing in [%]', current_setting('application_name'); \
                 perform pg_sleep(case current_setting('application_name') when '' then 6 else 3600 end); \
             end if; return $1; end $$; \
         create table t(i int); create index on t (slow(i)); insert into t select generate_series(1, 100)");
    let log = platform.cluster.process("postgres", &project.endpoint).log;
    let wait_analyzing = |application: &str| {
        wait_until("an ANALYZE runs", MINUTE, || {
            std::fs::read_to_string(&log).unwrap().contains(&format!("analyzing in [{application}]"))
        });
    };
    wait_analyzing("ironpage vacuum");
    sql("set lock_timeout = '30s'; alter table t add j int");

    let mut awake = platform.session(&project.uri);
    awake.send("alter system set autovacuum_naptime = 1; select pg_reload_conf(); begin; select 1");
    assert!(matches!(awake.answer(MINUTE), Outcome::Success(_)));
    wait_analyzing("");
    drop(awake);
    wait_asleep(platform, &project);
    assert_eq!(sql("select analyze_count, autoanalyze_count from pg_stat_user_tables"), "0|1");
    platform.suspend(&project);
}

#[test]
fn login_triggers_and_transaction_timeouts_do_not_reach_the_control_planes_sessions() {
    if skip_without_root() || skip_before_postgres(17) {
        return;
    }
    let platform = Platform::shared();
    let project = sleepy(platform, "triggered");
    platform.sql(
        &project.uri,
        "create table logins(who name); \
         create function note() returns event_trigger language plpgsql as 'begin insert into logins values (session_user); end'; \
         create event trigger noted on login execute function note(); \
         alter role postgres set transaction_timeout = '1ms'",
    );
    wait_asleep(platform, &project);
    // The agent logs in as the administrator to look up the second login's password.
    platform.sql(&project.pooled_uri, "select");
    let logins = "select count(*) filter (where who = 'postgres'), count(*) > 0 from logins";
    assert_eq!(platform.sql(&project.pooled_uri, logins), "0|t");
}

#[test]
fn subscriptions_slots_and_transactions_keep_an_endpoint_awake_with_a_warning() {
    if skip_without_root() {
        return;
    }
    let platform = Platform::shared();
    let project = sleepy(platform, "held awake");
    let sql = |sql: &str| platform.sql(&project.uri, sql);
    let mut open = platform.session(&project.uri);
    open.send("begin; select 1");
    assert_eq!(open.answer(MINUTE), Outcome::Success("1".into()));
    // Nothing listens in that directory.
    sql("create subscription s connection 'host=/nonexistent' publication p with (connect = false); alter subscription s enable");
    sql("select pg_create_physical_replication_slot('mine')");
    sql("begin; create table t(); prepare transaction 'p'");
    let started = sql(STARTED);
    let warnings = || platform.get(&project.endpoint_path())["warnings"].to_string();
    let holds = ["1 enabled subscription", "1 physical replication slot", "1 prepared transaction", "1 open transaction"];
    wait_until("all four are named", MINUTE, || holds.iter().all(|hold| warnings().contains(hold)));
    assert!(platform.cluster.must(&["status"]).contains(&format!("endpoint {}: it is not suspended", project.endpoint)));
    std::thread::sleep(Duration::from_millis(3500));
    assert_eq!(sql(STARTED), started);

    drop(open);
    ["alter subscription s disable", "select pg_drop_replication_slot('mine')", "commit prepared 'p'"]
        .iter()
        .for_each(|it| _ = sql(it));
    wait_asleep(platform, &project);
    assert_eq!(warnings(), "[]");
}

pub fn agent_socket(platform: &Platform) -> PathBuf {
    platform.cluster.process("control", "control").data_dir.join("agent.sock")
}

/// Returns the connection on which the answer comes.
pub fn ask_agent(socket: &Path, request: &str, endpoint: &str) -> UnixStream {
    let mut agent = UnixStream::connect(socket).unwrap();
    writeln!(agent, "{}", json!({ request: { "id": endpoint } })).unwrap();
    agent
}

#[test]
fn a_suspension_in_the_middle_of_a_wake_up_leaves_no_process() {
    let platform = Platform::shared();
    let project = platform.project("restless");
    // The control plane takes one operation after the other, so this asks the agent as the services do.
    let socket = agent_socket(platform);
    let ask = |request: &str| {
        let agent = ask_agent(&socket, request, &project.endpoint);
        move || std::io::read_to_string(agent).unwrap()
    };
    let agent = platform.cluster.process("agent", "agent").pid.unwrap();
    let supervisors = || {
        let read = |process: &DirEntry, name| std::fs::read_to_string(process.path().join(name)).unwrap_or_default();
        // A supervisor's children have its command line until they run their own program.
        let is_one = |process: &DirEntry| {
            read(process, "cmdline").contains(&format!("supervise\0{}", project.endpoint))
                && read(process, "status").contains(&format!("PPid:\t{agent}\n"))
        };
        std::fs::read_dir("/proc").unwrap().flatten().filter(is_one).count()
    };
    for pause_ms in [1, 3, 10, 30] {
        assert_eq!((ask("suspend")(), supervisors()), ("\"done\"\n".into(), 0));
        let woken = ask("wake");
        std::thread::sleep(Duration::from_millis(pause_ms));
        assert_eq!([ask("suspend")(), woken()], ["\"done\"\n"; 2], "the client that waits is served by a second start");
        assert!(supervisors() <= 1);
    }
    assert_eq!(platform.sql(&project.uri, "select 1"), "1");
    let postgres = platform.cluster.process("postgres", &project.endpoint).pid.unwrap();
    let groups = std::fs::read_to_string(format!("/proc/{postgres}/cgroup")).unwrap();
    assert_eq!(groups.contains(&project.endpoint), is_root(), "{groups}");
    platform.suspend(&project);
}

#[test]
fn a_setting_that_needs_too_much_shared_memory_locks_nobody_out() {
    if skip_without_root() {
        return;
    }
    let platform = Platform::shared();
    let size = json!({ "min_memory_mib": 256, "max_memory_mib": 256 });
    let project = platform.project_from(&json!({ "name": "shared memory", "superuser": true, "endpoint_defaults": size }));
    platform.sql(&project.uri, "alter system set max_pred_locks_per_transaction = 65");
    // The kernel refuses the first at once. For the second, it kills Postgres at the cgroup's limit.
    for (name, value) in [("max_locks_per_transaction", 2_000_000_000), ("max_prepared_transactions", 100_000)] {
        platform.sql(&project.uri, &format!("alter system set {name} = {value}"));
        platform.suspend(&project);
        wait_until("the endpoint starts", 2 * MINUTE, || platform.try_sql(&project.uri, "select").is_ok());
        assert_eq!(platform.sql(&project.uri, "show max_pred_locks_per_transaction"), "65");
        let warnings = || platform.get(&project.endpoint_path())["warnings"].to_string();
        wait_until("the endpoint says so", MINUTE, || warnings().contains(&format!("{name} was removed")));
    }
    platform.suspend(&project);
}

#[test]
fn a_setting_that_keeps_postgres_from_starting_locks_nobody_out() {
    if skip_without_root() {
        return;
    }
    let platform = Platform::shared();
    let project = platform.project_from(&json!({ "name": "typo", "superuser": true }));
    platform.sql(&project.uri, "alter system set shared_preload_libraries = 'pg_stat_statement'");
    platform.sql(&project.uri, "create table t as select 1");
    platform.suspend(&project);
    assert_eq!(platform.sql(&project.uri, "table t"), "1");
    let warnings = || platform.get(&project.endpoint_path())["warnings"].to_string();
    wait_until("the endpoint says so", MINUTE, || warnings().contains("shared_preload_libraries was removed"));
    let early = json!({ "at_time": "2020-01-01T00:00:00Z" });
    let (status, answer) = platform.call("POST", &format!("{}/restore", project.branch_path), &early);
    assert!(status == 422 && answer.to_string().contains("the project was created at"), "{answer}");
    platform.suspend(&project);
}

#[test]
fn a_read_only_endpoint_keeps_its_moment_while_it_sleeps() {
    let platform = Platform::shared();
    let project = platform.project("moment");
    platform.sql(&project.uri, "create table t as select 1");
    let made = platform.must("POST", &format!("{}/endpoints", project.branch_path), &json!({ "kind": "read_only" }));
    let reader = Project { endpoint: text(&made["endpoint"]["id"]).into(), ..project.clone() };
    let tenant = project.path.rsplit('/').next().unwrap();
    let snapshots = || {
        let branches = platform.cluster.json(&["--tenant", tenant, "branch", "list"]);
        let snapshots = branches.as_array().unwrap().iter().filter(|branch| branch["kind"] == "snapshot");
        snapshots.map(|snapshot| snapshot["expires_at_us"].clone()).collect::<Vec<_>>()
    };
    assert_eq!(snapshots(), [Value::Null]);
    platform.sql(&project.uri, "drop table t");
    assert_eq!(platform.sql(text(&made["connection"]["uri"]), "table t"), "1");
    platform.suspend(&reader);
    assert_eq!(snapshots(), [Value::Null], "a snapshot without an expiry holds the moment, whatever the window");
    platform.must("PATCH", &project.path, &json!({ "history_seconds": 0 }));
    let moment = format!("{}/moment?lsn={}", project.branch_path, text(&made["endpoint"]["at_lsn"]));
    wait_until("the moment has left the history", MINUTE, || {
        platform.sql(&project.uri, "create table u as select generate_series(1, 20000); drop table u");
        platform.call("GET", &moment, &Value::Null).0 == 422
    });
    let connection = platform.get(&format!("{}/connection?endpoint={}", project.branch_path, reader.endpoint));
    assert_eq!(platform.sql(text(&connection["uri"]), "table t"), "1");
    platform.must("DELETE", &reader.endpoint_path(), &Value::Null);
    assert!(snapshots().is_empty());
    platform.suspend(&project);
}

#[test]
fn branches_work_and_wake_while_the_control_plane_and_its_database_are_down() {
    let platform = Platform::up("outage", &[]);
    let (cluster, running) = (&platform.cluster, platform.project("running"));
    platform.sql(&running.uri, "create table t as select 1 as i");
    let (sleeping, doomed) =
        (platform.branch(&running, &json!({ "name": "a" })), platform.branch(&running, &json!({ "name": "b" })));
    platform.suspend(&sleeping);
    let mut session = platform.session(&running.pooled_uri);
    let mut insert = || {
        session.send("insert into t values (1)");
        assert_eq!(session.answer(MINUTE), Outcome::Success(String::new()));
    };
    insert();

    cluster.kill(&cluster.process("control", "control"));
    let database = cluster.process("postgres", "control").pid.unwrap();
    signal(super::parent_of(database), libc::SIGQUIT);
    wait_until("the database is down", MINUTE, || !alive(database));
    insert();
    assert_eq!(platform.sql(&running.uri, "select count(*) from t"), "3");
    assert_eq!(platform.sql(&sleeping.pooled_uri, "select count(*) from t"), "1");
    let status = cluster.must(&["status"]);
    assert!(status.contains("! control: is down") && !status.contains("postgres    control"), "{status}");

    // A new agent adopts what runs. Connections that come meanwhile wait for it.
    let postgres = cluster.process("postgres", &running.endpoint).pid;
    cluster.kill(&cluster.process("agent", "agent"));
    insert();
    signal(super::parent_of(cluster.process("postgres", &doomed.endpoint).pid.unwrap()), libc::SIGKILL);
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| platform.sql(&running.uri, "select count(*) from t"));
        platform.start();
        assert_eq!(waiting.join().unwrap(), "4");
    });
    assert_eq!(cluster.process("postgres", &running.endpoint).pid, postgres);
    assert_eq!(platform.sql(&doomed.uri, "select count(*) from t"), "1");
    signal(super::parent_of(postgres.unwrap()), libc::SIGKILL);
    wait_until("Postgres ends with its supervisor", MINUTE, || !alive(postgres.unwrap()));
    assert_eq!(platform.sql(&running.uri, "select count(*) from t"), "4");

    // Only an endpoint with work of its own comes back by itself.
    platform.sql(&sleeping.uri, "begin; insert into t values (2); prepare transaction 'p'");
    wait_until("the agent has seen it", MINUTE, || {
        platform.get(&sleeping.endpoint_path())["warnings"].to_string().contains("prepared")
    });
    let pids: Vec<_> = cluster.status().processes.iter().filter_map(|process| process.pid).collect();
    cluster.must(&["down"]);
    assert!(!pids.into_iter().any(alive));
    platform.start();
    wait_until("it runs again", MINUTE, || state(&platform, &sleeping) == "running");
    assert_eq!(state(&platform, &running), "suspended");
    cluster.must(&["restart"]);
    assert_eq!(platform.sql(&running.uri, "select count(*) from t"), "4");
    cluster.must(&["status", "--check"]);

    let tenant = running.path.rsplit('/').next().unwrap();
    let (delete, shorten) = (["tenant", "delete", tenant, "--recursive"], ["tenant", "set", tenant, "--history", "0"]);
    for change in [&["--tenant", tenant, "endpoint", "start", "x"][..], &delete, &shorten] {
        assert!(cluster.must_fail(1, change).contains("belongs to the control plane"));
    }
    let key = cluster.must(&["control", "new-key"]);
    let status = |key: &str| platform.request("GET", "/v1/projects", &[("Authorization", &format!("Bearer {key}"))], "").status;
    platform.wait_healthy();
    assert_eq!([status(&platform.key), status(key.trim())], [401, 200]);
}

#[test]
fn a_new_branch_is_suspended_early_unless_a_client_has_connected() {
    let platform = Platform::shared();
    let project = platform.project("unvisited");
    let visited = platform.branch(&project, &json!({ "name": "visited" }));
    let started = platform.sql(&visited.uri, STARTED);
    wait_asleep(platform, &platform.branch(&project, &json!({ "name": "unvisited" })));
    assert_eq!(platform.sql(&visited.uri, STARTED), started);
}

#[test]
fn an_endpoint_whose_state_and_lock_were_removed_takes_clients_again() {
    let platform = Platform::shared();
    let project = platform.project("no-state");
    let started = platform.sql(&project.uri, STARTED);
    let files = ["lock", "json"].map(|end| platform.cluster.dir.join(format!("run/endpoint-{}.{end}", project.endpoint)));
    files.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    wait_until("its supervisor writes them again", MINUTE, || files.iter().all(|file| file.exists()));
    assert_eq!(platform.sql(&project.uri, STARTED), started);
}
