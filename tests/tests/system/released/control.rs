//! Control planes of earlier releases. `tests/released/make-control.sh` records the next one.

use super::clusters::unpack;
use super::read;
use crate::control::secrets::{on_tables, password_in, sign_on};
use ironpage_tests::people::PASSWORD;
use ironpage_tests::platform::text;
use ironpage_tests::provider::Provider;
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Platform, eventually, wait_until};
use serde_json::json;
use std::net::TcpListener;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

#[test]
fn control_planes_of_earlier_releases_keep_their_projects_and_finish_their_operations() {
    let entries = std::fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("released")).unwrap().flatten();
    let notes: Vec<_> = entries.map(|entry| entry.path()).filter(|path| path.extension().is_some_and(|it| it == "txt")).collect();
    assert!(!notes.is_empty());
    for note in notes {
        let cluster = Cluster::prepare("released-control");
        unpack(&note.with_extension("tar.zst"), &cluster.dir);
        let platform = Platform::on(cluster, &[]);
        let uri = read(&note).lines().nth(1).unwrap().replace(":26009/", &format!(":{}/", platform.proxy_port()));
        assert_eq!(platform.sql(&uri, "table t"), "dev");
        assert_eq!(platform.get("/v1/projects/shop/branches/dev/connection")["password"], password_in(&uri));
        // The first role of an existing project becomes its owner.
        platform.sql(&uri, "create role reader; grant select on t to reader; create extension pg_stat_statements");
        assert_eq!(platform.sql(&uri, "select pg_has_role('ironpage_owner', 'usage'), current_setting('is_superuser')"), "t|off");
        assert_eq!(platform.get("/v1/projects/shop/branches/dev/endpoints")["endpoints"][0]["settings"]["max_connections"], 7);
        // A project's operations run in order, so this one ends after the unfinished one.
        platform.must("POST", "/v1/projects/shop/branches", &json!({ "name": "new" }));
        let unfinished = platform.get("/v1/projects/shop/branches/unfinished/connection");
        assert_eq!(platform.sql(text(&unfinished["uri"]), "table t"), "main");
        assert_eq!(platform.get("/v1/check")["differences"], json!([]));
        assert_eq!(platform.get("/v1/projects/shop")["organisation"], "default");
        if let [_, _, key, time, seconds] = read(&note).lines().collect::<Vec<_>>()[..] {
            check_accounts_and_usage(&platform, key, time, seconds.parse().unwrap());
        }
        if note.ends_with("control-2026-12-30-roles.txt") {
            assert_eq!(platform.get("/v1/projects/shop/members")["members"][1]["role"], "admin");
            assert_eq!(platform.get("/v1/projects/shop/endpoints")["endpoints"][0]["settings"]["max_cpu"], 1.0);
        }
        if note.ends_with("control-2026-12-31-imports.txt") {
            let child = platform.must("POST", "/v1/projects/shop/branches", &json!({ "name": "child", "parent": "imported" }));
            assert_eq!(platform.sql(text(&child["connection"]["uri"]), "select current_user, * from t"), "chief|imported");
        }
        if note.ends_with("control-2027-01-04-secrets.txt") {
            // The server calls the provider only once it has decrypted the client secret.
            let provider = eventually("the provider's port is free", MINUTE, || TcpListener::bind("127.61.0.1:26020").ok());
            std::thread::spawn(move || drop(provider.accept()));
            platform.caller("").is_refused("POST", "/v1/sign-in/attempt", json!(null), (503, "provider's configuration"));
        }
        if note.ends_with("control-2027-01-04-undelete.txt") {
            platform.must("POST", "/v1/projects/shop/deleted-branches/staging/undelete", &json!({}));
            platform.must("POST", "/v1/deleted-projects/blog/undelete", &json!({}));
            for (branch, value) in [("shop/branches/staging", "dev"), ("blog/branches/main", "blog")] {
                assert_eq!(
                    platform.sql(text(&platform.get(&format!("/v1/projects/{branch}/connection"))["uri"]), "table t"),
                    value
                );
            }
        }
        if note.ends_with("control-2027-01-04-masking.txt") {
            platform.must("POST", "/v1/projects/shop/branches", &json!({ "name": "again", "parent": "dev" }));
            for branch in ["masked", "again"] {
                let uri = platform.get(&format!("/v1/projects/shop/branches/{branch}/connection"))["uri"].clone();
                assert_eq!(platform.sql(text(&uri), "table t"), "hidden");
            }
        }
        if note.ends_with("control-2027-01-04-loads.txt") {
            let masked = "/v1/projects/shop/branches/masked";
            let start = json!({ "at_lsn": platform.get(masked)["storage"]["start_lsn"] });
            platform.caller(&platform.key).is_refused("POST", &format!("{masked}/restore"), start, (422, "still being loaded"));
        }
        // This release had no meter. Its layers count from the upgrade on, and the megabytes of WAL that it wrote do not.
        if note.ends_with("control-2026-12-26.txt") {
            let usage = &platform.get("/v1/projects/shop/usage?branch=main&step=month")["usage"][0];
            assert!(usage["data_bytes"].as_u64() > Some(1 << 20) && usage["wal_bytes"].as_u64() < Some(1 << 20), "{usage}");
        }
    }
}

#[test]
fn the_secrets_of_an_earlier_release_are_sealed_and_leave_no_trace_in_any_page_despite_crashes() {
    let note = Path::new(env!("CARGO_MANIFEST_DIR")).join("released/control-2026-12-31-imports.txt");
    let (cluster, provider, lines) = (Cluster::prepare("released-secrets"), Provider::start(), read(&note));
    unpack(&note.with_extension("tar.zst"), &cluster.dir);
    let (platform, password, settings) =
        (Platform::on(cluster, &[]), password_in(lines.lines().nth(1).unwrap()), provider.settings());
    let sql = |statement: &str| {
        on_tables(&platform, "psql", &["-XAtq", "-c", "set search_path = ironpage_control, public", "-c", statement])
    };
    // The tables whose pages have the text, also in dead rows.
    let holders = |wanted: &str| {
        sql(&format!(
            "select relname from pg_class c, generate_series(0, pg_relation_size(c.oid) / 8192 - 1) page where relkind in ('r', 't') \
            and position('{wanted}'::bytea in get_raw_page(c.oid::regclass::text, page::int)) > 0 group by 1 order by 1"
        ))
    };
    let revealed = || platform.get("/v1/projects/shop/branches/dev/connection")["password"].clone();
    sql("create extension pageinspect schema public");
    assert_eq!((holders(password), revealed()), (String::new(), json!(password)));

    // The fixture has no provider and no statistics, so the tables go back to the state just after the schema's migration.
    let control = platform.cluster.process("control", "control");
    let mut command = platform.cluster.command_of(&control);
    platform.cluster.kill(&control);
    sql(&format!(
        "update passwords set password = '{password}', sealed_password = null \
            where branch_id = (select id from branches where name = 'dev') and sealed_password is not null; \
        insert into passwords select branch_id, 'other', verifier, true, password from passwords where password is not null; \
        update preferences set value = '{}'; update about set has_plain_text = true; analyze passwords",
        json!({ "provider": settings })
    ));
    assert_eq!([holders(password), holders(text(&settings["client_secret"]))], ["passwords\npg_statistic", "preferences"]);

    // A deputy whose host has an earlier release has no key.
    let keyless = control.data_dir.with_file_name("keyless");
    must(Command::new("cp").arg("-al").args([&control.data_dir, &keyless]));
    std::fs::remove_file(keyless.join("secrets.key")).unwrap();
    let mut child = Command::new(command.get_program()).arg("--dir").arg(keyless).spawn().unwrap();
    platform.wait_healthy();
    assert_eq!(revealed(), password);
    sign_on(&platform, &provider);
    child.kill().unwrap();
    child.wait().unwrap();

    for point in 1..=3 {
        let mut child = command.env("IRONPAGE_FAULT", point.to_string()).spawn().unwrap();
        wait_until("it has crashed", MINUTE, || child.try_wait().unwrap().is_some());
        let plain = sql(
            "select bool_or(password is not null), (select value -> 'provider' ? 'client_secret' from preferences) from passwords",
        );
        assert_eq!(plain, if point == 1 { "t|t" } else { "f|f" });
    }
    platform.start();
    assert_eq!(
        [holders(password), holders(text(&settings["client_secret"])), sql("select has_plain_text from about")],
        ["", "", "f"]
    );
    assert_eq!(revealed(), password);
    sign_on(&platform, &provider);
}

fn check_accounts_and_usage(platform: &Platform, key: &str, time: &str, collected_seconds: u64) {
    let session = platform.caller("").must("POST", "/v1/sign-in", json!({ "email": "ada@example.com", "password": PASSWORD }));
    let (owner, key) = (platform.caller(text(&session["token"])), platform.caller(key));
    assert!(owner.get("/v1/organisations/default/audit?action=create_key")["entries"][0]["status"] == 201);
    assert!(key.get("/v1/projects/shop/quotas")["quotas"].as_array().unwrap().iter().any(|quota| quota["limit"] == 50));
    let hour =
        &key.get(&format!("/v1/projects/shop/usage?branch=dev&step=hour&from={time}&to={}:59:59Z", &time[..13]))["usage"][0];
    assert!(hour["compute_seconds"].as_u64() >= Some(collected_seconds + 3) && hour["wal_bytes"].as_u64() > Some(0), "{hour}");
    assert_eq!(owner.get(&format!("/v1/organisations/default/statements/{}", &time[..7]))["prices"]["compute_hour"], "3600");
}
