//! Deleted projects and branches: undelete, purge, and restores of the whole cluster.

use super::{MINUTE, state};
use crate::bucket::damage::refuses_work_at_once;
use crate::bucket::encryption::{Safe, id_of};
use crate::bucket::{assert_says, exits, items, restore, starting, wait_uploaded};
use ironpage_tests::platform::text;
use ironpage_tests::s3::Server;
use ironpage_tests::{Cluster, Outcome, Platform, Project, eventually, signal, wait_until};
use serde_json::{Value, json};

const NONE: Value = Value::Null;

fn id(path: &str) -> &str {
    path.rsplit('/').next().unwrap()
}

fn protect(platform: &Platform, path: &str, values: &[bool]) {
    values.iter().for_each(|value| drop(platform.must("PATCH", path, &json!({ "protected": value }))));
}

fn is_stored(platform: &Platform, project: &Project) -> bool {
    let tenants = platform.cluster.json(&["tenant", "list"]);
    items(&tenants).iter().any(|tenant| tenant["name"] == id(&project.path) && tenant["state"] != "deleting")
}

fn is_branch_stored(platform: &Platform, branch: &Project) -> bool {
    let branches = platform.cluster.json(&["--tenant", id(&branch.path), "branch", "list"]);
    items(&branches).iter().any(|stored| stored["name"] == id(&branch.branch_path) && stored["state"] != "deleting")
}

#[track_caller]
fn assert_consistent(platform: &Platform, project: &Project) {
    let check = eventually("the checker compares the project", MINUTE, || {
        Some(platform.get("/v1/check")).filter(|check| !items(&check["skipped_projects"]).contains(&json!(id(&project.path))))
    });
    assert_eq!(check["differences"], json!([]));
}

#[test]
fn a_project_refuses_everybody_while_it_is_deleted_and_comes_back_as_it_was() {
    let platform = Platform::shared();
    let organisation = platform.organisation("undelete");
    let new = json!({ "name": "shop", "organisation": "undelete", "protected": true });
    let (shop, administrator) = (platform.project_from(&new), platform.caller(&platform.key));
    let [admin, developer] =
        ["admin", "developer"].map(|role| administrator.key(&organisation, json!({ "name": role, "role": role })));
    let of_project = administrator.key(&organisation, json!({ "name": "one", "project": "shop" }));
    platform.sql(&shop.uri, "create table t as select 1; create unlogged table u as select 2");
    let past = platform.must("POST", &format!("{}/endpoints", shop.branch_path), &json!({ "kind": "read_only" }));
    let past = shop.uri.replace(&shop.endpoint, text(&past["endpoint"]["id"]));
    platform.sql(&shop.uri, "update t set \"?column?\" = 3");
    platform.must("PATCH", &shop.endpoint_path(), &json!({ "max_connections": 7 }));
    protect(platform, &shop.branch_path, &[true, false]);
    protect(platform, &shop.path, &[false]);
    let mut sessions = [&shop.uri, &shop.pooled_uri].map(|uri| platform.session(uri));
    sessions.iter_mut().for_each(|session| assert_eq!(session.must("table t"), "3"));

    let answer = admin.must("DELETE", "/v1/projects/shop?wait=true", NONE);
    let listed = developer.get("/v1/deleted-projects")["projects"].clone();
    assert_eq!((&answer["kept_ids"], &answer["purge_at"]), (&json!([listed[0]["id"]]), &listed[0]["purge_at"]));
    assert_eq!(admin.get("/v1/projects")["projects"], json!([]));
    for path in [&shop.path, &shop.branch_path, &shop.endpoint_path(), &format!("{}/connection", shop.branch_path)] {
        of_project.is_refused("GET", path, NONE, (404, "can undelete it until"));
    }
    sessions.iter_mut().for_each(|session| assert!(matches!(session.run("table t", MINUTE), Outcome::Failed(_))));
    for uri in [&shop.uri, &shop.pooled_uri, &past] {
        assert_says(&platform.try_sql(uri, "table t").unwrap_err(), "was deleted. An admin can undelete it until");
    }
    assert!(platform.cluster.status().processes.iter().all(|process| process.name != shop.endpoint || process.pid.is_none()));
    assert_consistent(platform, &shop);

    let namesake = platform.project_from(&json!({ "name": "shop", "organisation": "undelete" }));
    let undelete = "/v1/deleted-projects/shop/undelete?wait=true";
    developer.is_refused("POST", undelete, NONE, (403, "role admin"));
    admin.is_refused("POST", undelete, NONE, (409, "Give another name"));
    platform.must("DELETE", &namesake.path, &NONE);
    admin.is_refused("DELETE", "/v1/deleted-projects/shop", NONE, (409, id(&shop.path)));
    platform.must("DELETE", &format!("/v1/deleted-projects/{}", id(&namesake.path)), &NONE);
    assert!(!is_stored(platform, &namesake) && !platform.cluster.dir.join("endpoints").join(&namesake.endpoint).exists());

    assert_eq!(admin.must("POST", undelete, json!({ "name": "store" }))["project"]["protected"], true);
    assert_eq!(platform.sql(&shop.pooled_uri, "select * from t, u"), "3|2");
    assert_eq!(platform.sql(&past, "table t"), "1");
    assert_eq!(of_project.get("/v1/projects/store/branches/main")["protected"], true);
    assert_eq!(of_project.get(&shop.endpoint_path())["settings"]["max_connections"], 7);
    let log = admin.get(&format!("{organisation}/audit?action=undelete_project"))["entries"].clone();
    assert_eq!(Vec::from_iter(items(&log).iter().map(|entry| &entry["status"])), [200, 409, 403]);
    assert_eq!(log[0]["project_id"], id(&shop.path));
    assert_consistent(platform, &shop);
}

#[test]
fn the_name_of_a_running_deletion_purges_no_earlier_namesake() {
    let platform = Platform::up("undelete-namesake", &[]);
    let (admin, main) = (platform.caller(&platform.key), platform.project("main"));
    let project = || platform.project("shop");
    let branch = || {
        let branch = platform.branch(&main, &json!({ "name": "staging" }));
        protect(&platform, &branch.branch_path, &[true, false]);
        branch
    };
    let (old_project, old_branch) = (project().path, branch().branch_path);
    [&old_project, &old_branch].into_iter().for_each(|path| drop(platform.must("DELETE", path, &NONE)));
    let (project, branch) = (project(), branch());
    let cases = [
        (&project, &project.path, "/v1/deleted-projects/shop".to_string(), &old_project),
        (&branch, &branch.branch_path, format!("{}/deleted-branches/staging", main.path), &old_branch),
    ];
    for (new, path, by_name, old) in cases {
        // A deletion waits for the stop of the endpoint.
        platform.sql(&new.uri, "select 1");
        let postmaster = platform.cluster.process("postgres", &new.endpoint).pid.unwrap();
        signal(postmaster, libc::SIGSTOP);
        assert_eq!(platform.call("DELETE", path, &NONE).0, 202);
        let running = format!("{} (its deletion has not ended yet), {} (deleted at", id(path), id(old));
        admin.is_refused("DELETE", &by_name, NONE, (409, &running));
        admin.is_refused("POST", &format!("{by_name}/undelete"), json!({ "name": "other" }), (409, &running));
        signal(postmaster, libc::SIGCONT);
    }
    platform.must("POST", &format!("/v1/deleted-projects/{}/undelete", id(&old_project)), &json!({ "name": "old" }));
}

#[test]
fn the_backup_of_a_deleted_branch_is_only_for_admins() {
    let platform = Platform::shared();
    let organisation = platform.organisation("deleted-backup");
    let main = platform.project_from(&json!({ "name": "shop", "organisation": "deleted-backup" }));
    let developer = platform.caller(&platform.key).key(&organisation, json!({ "name": "developer" }));
    let staging = platform.branch(&main, &json!({ "name": "staging" }));
    let start = platform.get(&staging.branch_path)["storage"]["start_lsn"].clone();
    platform.must("POST", &format!("{}/restore", staging.branch_path), &json!({ "at_lsn": start, "backup_name": "backup" }));
    protect(platform, &staging.branch_path, &[true, false]);
    platform.must("DELETE", &format!("{}?keep_children=true", staging.branch_path), &NONE);
    developer.is_refused("POST", &format!("{}/branches/backup/endpoints", main.path), NONE, (403, "its backups"));
}

#[test]
fn a_branch_that_has_been_protected_comes_back_protected_and_with_its_children() {
    let platform = Platform::shared();
    let organisation = platform.organisation("undelete-branch");
    let main = platform.project_from(&json!({ "name": "shop", "organisation": "undelete-branch" }));
    let administrator = platform.caller(&platform.key);
    let developer = administrator.key(&organisation, json!({ "name": "developer" }));
    let branch = |name: &str, parent: &str| platform.branch(&main, &json!({ "name": name, "parent": parent }));
    let [top, staging, child] = [branch("top", "main"), branch("staging", "top"), branch("child", "staging")];
    let (deleted, post) = (format!("{}/deleted-branches", main.path), |path: &str| platform.must("POST", path, &NONE));
    let undelete = format!("{deleted}/staging/undelete");
    platform.sql(&staging.uri, "create table t as select 1");
    protect(platform, &staging.branch_path, &[true, false]);

    developer.is_refused("DELETE", &format!("{}?recursive=true&purge=true", top.branch_path), NONE, (403, "purge a branch"));
    developer.must("DELETE", &format!("{}?keep_children=true&wait=true", staging.branch_path), NONE);
    assert_says(&platform.try_sql(&staging.uri, "table t").unwrap_err(), "was deleted");
    developer.is_refused("GET", &staging.endpoint_path(), NONE, (404, "no endpoint"));
    assert_eq!(items(&platform.get(&format!("{}/endpoints", main.path))["endpoints"]).len(), 3);
    assert_eq!(platform.get(&child.branch_path)["parent_id"], NONE);
    developer.is_refused("POST", &format!("{}/reset", child.branch_path), NONE, (409, "no parent"));
    let reset = format!("{}/reset?wait=true", top.branch_path);
    developer.is_refused("POST", &reset, json!({ "recursive": true }), (409, "the deleted branch 'staging'"));
    assert_consistent(platform, &main);

    assert_eq!(post(&undelete)["branch"]["protected"], true);
    post(&format!("{}/reset", child.branch_path));
    assert_eq!([&staging, &child].map(|it| platform.sql(&it.uri, "table t")), ["1"; 2]);

    // It outlives the branches above and below it.
    protect(platform, &staging.branch_path, &[false]);
    let answer = platform.must("DELETE", &format!("{}?recursive=true", top.branch_path), &NONE);
    assert_eq!(answer["kept_ids"], json!([id(&staging.branch_path)]));
    assert_eq!([&top, &staging, &child].map(|it| is_branch_stored(platform, it)), [false, true, false]);
    assert_eq!(post(&undelete)["branch"]["parent_id"], NONE);
    assert_eq!(platform.sql(&staging.uri, "table t"), "1");

    // An expiry is no way around it, and neither is the deletion of the project.
    platform.must("PATCH", &staging.branch_path, &json!({ "protected": false, "ttl_seconds": 1 }));
    wait_until("it is deleted", MINUTE, || platform.get(&deleted)["branches"][0]["name"] == "staging");
    platform.must("DELETE", &main.path, &NONE);
    post(&format!("/v1/deleted-projects/{}/undelete", id(&main.path)));
    assert!(platform.try_sql(&staging.uri, "table t").is_err());
    assert_eq!(post(&undelete)["branch"]["expires_at"], NONE);

    protect(platform, &staging.branch_path, &[false]);
    assert_eq!(platform.must("DELETE", &format!("{}?purge=true", staging.branch_path), &NONE)["purge_at"], NONE);
    assert!(!is_branch_stored(platform, &staging));
    assert_consistent(platform, &main);

    platform.must("DELETE", &main.path, &NONE);
    administrator.must("DELETE", &organisation, NONE);
    assert!(!is_stored(platform, &main));
}

#[test]
fn quotas_count_a_deleted_project_again_only_at_its_undelete_but_its_storage_is_billed() {
    let platform = Platform::shared();
    let (organisation, administrator) = (platform.organisation("undelete-quota"), platform.caller(&platform.key));
    let project = |name: &str| platform.project_from(&json!({ "name": name, "organisation": "undelete-quota" }));
    let quotas = format!("{organisation}/quotas");
    let usage = || items(&platform.get(&format!("{organisation}/usage?step=month"))["usage"]).last().cloned().unwrap_or_default();
    administrator.must("PATCH", &quotas, json!({ "projects": 1 }));
    let first = project("first");
    wait_until("it is billed", MINUTE, || usage()["data_bytes"].as_u64() > Some(0));
    platform.must("DELETE", &first.path, &NONE);
    assert!(usage()["data_bytes"].as_u64() > Some(0) && usage()["deleted"] == true, "{}", usage());
    let now = platform.get(&quotas);
    let mut counts =
        items(&now["quotas"]).iter().filter(|it| ["projects", "branches", "stored_bytes"].contains(&text(&it["kind"])));
    assert!(counts.all(|quota| quota["used"] == 0), "{now}");

    let second = project("second");
    let undelete = format!("/v1/deleted-projects/{}/undelete?wait=true", id(&first.path));
    administrator.is_refused("POST", &undelete, NONE, (409, "would then have 2 projects, and its quota is 1"));
    platform.must("DELETE", &second.path, &NONE);
    administrator.must("PATCH", &quotas, json!({ "stored_bytes": 1 }));
    administrator.is_refused("POST", &undelete, NONE, (409, "stored bytes"));
    administrator.must("PATCH", &quotas, json!({ "stored_bytes": null }));
    administrator.must("POST", &undelete, NONE);
    assert_eq!(state(platform, &first), "suspended");
}

#[test]
fn the_period_is_a_setting_and_its_end_purges_even_after_a_crash() {
    let platform = Platform::up("undelete-period", &[]);
    let (cluster, period) = (&platform.cluster, |period: &str| platform.cluster.must(&["project", "undelete-period", period]));
    assert_eq!(cluster.json(&["project", "undelete-period"])["undelete_seconds"], 7 * 86_400);
    let [long, short, none] = ["long", "short", "none"].map(|name| platform.project(name));
    let branch = platform.branch(&long, &json!({ "name": "staging", "protected": true }));
    protect(&platform, &branch.branch_path, &[false]);
    period("0");
    assert_eq!(platform.must("DELETE", &none.path, &NONE)["purge_at"], NONE);
    assert!(!is_stored(&platform, &none));

    period("10s");
    [&branch.branch_path, &short.path].into_iter().for_each(|path| drop(platform.must("DELETE", path, &NONE)));
    period("1d");
    platform.must("DELETE", &long.path, &NONE);
    cluster.kill(&cluster.process("control", "control"));
    platform.start();
    wait_until("both are purged", MINUTE, || !is_stored(&platform, &short) && !is_branch_stored(&platform, &branch));
    assert_says(&cluster.must_fail(1, &["project", "undelete", "short"]), "it was purged");
    wait_until("the cluster is healthy", MINUTE, || cluster.ironpage(&["status", "--check"]).status.success());
    cluster.must(&["project", "undelete", "long"]);
    assert_eq!(platform.sql(&long.uri, "select 1"), "1");
    assert_consistent(&platform, &short);
}

#[test]
fn a_restore_keeps_what_is_deleted_and_a_restore_to_an_earlier_time_undoes_the_deletion() {
    let first = Platform::up("undelete-original", &[]);
    let [shop, blog] = ["shop", "blog"].map(|name| first.project(name));
    let staging = first.branch(&blog, &json!({ "name": "staging", "protected": true }));
    [&shop, &staging].into_iter().for_each(|it| drop(first.sql(&it.uri, "create table t as select 'early' as v")));
    let time = first.sql(&shop.uri, "select to_json(clock_timestamp()) #>> '{}'");
    [&shop, &staging].into_iter().for_each(|it| drop(first.sql(&it.uri, "update t set v = 'late'")));
    protect(&first, &staging.branch_path, &[false]);
    [&shop.path, &staging.branch_path].into_iter().for_each(|path| drop(first.must("DELETE", path, &NONE)));
    wait_uploaded(&first.cluster);
    first.cluster.must(&["down"]);

    let restored = |name: &str, options: &[&str]| {
        let cluster = Cluster::prepare(name);
        let [from, to] = [&first.cluster, &cluster].map(|it| it.dir.join("bucket").display().to_string());
        restore(&cluster, &["--bucket", &from, "--to", &to, "--tls"], options);
        Platform::on(cluster, &[])
    };
    let values = |platform: &Platform| {
        let [old, new] = [&first, platform].map(|it| format!(":{}/", it.proxy_port()));
        [&shop, &staging].map(|it| platform.try_sql(&it.uri.replace(&old, &new), "update t set v = v returning v").ok())
    };
    let latest = restored("undelete-latest", &[]);
    assert_eq!(values(&latest), [None, None]);
    latest.cluster.must(&["project", "undelete", "shop"]);
    latest.cluster.must(&["--project", "blog", "branch", "undelete", "staging"]);
    assert_eq!(values(&latest).map(Option::unwrap), ["late"; 2]);
    assert_consistent(&latest, &shop);
    drop(latest);

    let earlier = restored("undelete-earlier", &["--at", &time]);
    assert_eq!(values(&earlier).map(Option::unwrap), ["early"; 2]);
    assert_eq!(earlier.get(&staging.branch_path)["protected"], true);
    assert_eq!(earlier.get("/v1/deleted-projects")["projects"], json!([]));
    let branches = format!("{}/branches", shop.path);
    let backup = eventually("the backup is listed", MINUTE, || items(&earlier.get(&branches)["branches"]).get(1).cloned());
    let made = earlier.must("POST", &format!("{branches}/{}/endpoints", text(&backup["id"])), &NONE);
    let old_password = shop.uri.replace(&format!(":{}/", first.proxy_port()), &format!(":{}/", earlier.proxy_port()));
    assert_eq!(earlier.sql(&old_password.replace(&shop.endpoint, text(&made["endpoint"]["id"])), "table t"), "late");
    assert!(text(&backup["name"]).starts_with("main-before-") && backup["backup_of"] == id(&shop.branch_path), "{backup}");
    let child = earlier.branch(&blog, &json!({ "name": "child", "parent": "staging" }));
    assert_eq!(earlier.sql(&child.uri, "table t"), "early");
    assert_consistent(&earlier, &shop);
}

#[test]
fn a_restore_to_before_a_purge_says_that_the_project_has_no_data() {
    let first = Platform::up("purged-original", &[]);
    let time = first.sql(&first.project("gone").uri, "select to_json(clock_timestamp()) #>> '{}'");
    first.cluster.must(&["project", "delete", "gone", "--recursive", "--purge"]);
    wait_uploaded(&first.cluster);
    first.cluster.must(&["down"]);
    let cluster = Cluster::prepare("purged-earlier");
    let [from, to] = [&first.cluster, &cluster].map(|it| it.dir.join("bucket").display().to_string());
    restore(&cluster, &["--bucket", &from, "--to", &to, "--tls"], &["--at", &time]);
    let earlier = Platform::on(cluster, &[]);
    let said = earlier.cluster.must_fail(1, &["--project", "gone", "connstr"]);
    assert!(said.contains("the storage has no data of project 'gone'"), "{said}");
    earlier.cluster.must(&["project", "delete", "gone", "--recursive", "--purge"]);
}

#[test]
fn a_restore_to_before_an_undelete_does_not_purge_what_is_in_use() {
    let first = Platform::up("undelete-called-off", &[]);
    let [shop, blog] = ["shop", "blog"].map(|name| first.project(name));
    let preview = first.branch(&blog, &json!({ "name": "preview" }));
    [&shop, &preview].into_iter().for_each(|it| drop(first.sql(&it.uri, "create table t as select 'kept'")));
    let clock = || first.sql(&blog.uri, "select to_json(clock_timestamp()) #>> '{}'");
    clock();
    first.cluster.must(&["project", "undelete-period", "15s"]);
    first.must("DELETE", &shop.path, &NONE);
    let expiry = first.must("PATCH", &preview.branch_path, &json!({ "ttl_seconds": 16 }));
    let time = clock();
    first.cluster.must(&["project", "undelete", "shop"]);
    first.must("PATCH", &preview.branch_path, &json!({ "expires_at": null }));
    let has_passed = format!("select now() > '{}'", text(&expiry["branch"]["expires_at"]));
    wait_until("both deadlines have passed", MINUTE, || first.sql(&blog.uri, &has_passed) == "t");
    wait_uploaded(&first.cluster);
    first.cluster.must(&["down"]);

    let cluster = Cluster::prepare("undelete-back");
    let [from, to] = [&first.cluster, &cluster].map(|it| it.dir.join("bucket").display().to_string());
    restore(&cluster, &["--bucket", &from, "--to", &to, "--tls"], &["--at", &time]);
    let earlier = Platform::on(cluster, &[]);
    wait_until("the project is listed", MINUTE, || !items(&earlier.get("/v1/deleted-projects")["projects"]).is_empty());
    earlier.cluster.must(&["project", "undelete", "shop"]);
    let [old, new] = [&first, &earlier].map(|it| format!(":{}/", it.proxy_port()));
    assert_eq!([&shop, &preview].map(|it| earlier.sql(&it.uri.replace(&old, &new), "table t")), ["kept"; 2]);

    // Only the first start after the restore postpones anything.
    let soon = earlier.must("PATCH", &preview.branch_path, &json!({ "ttl_seconds": 10 }));
    earlier.cluster.kill(&earlier.cluster.process("control", "control"));
    earlier.start();
    wait_until(&format!("it expires: {soon}"), MINUTE, || !is_branch_stored(&earlier, &preview));
}

#[test]
fn a_restore_without_a_keyring_does_not_let_a_purge_leave_data_behind() {
    let (store, cluster) = (Server::start(), Cluster::prepare("purge-keyless"));
    let safe = Safe::with_key(&cluster);
    let options = safe.options(&store, "key");
    let first = Platform::on(cluster, &Vec::from_iter(options.iter().map(String::as_str)));
    let shop = first.project("shop");
    let tenant = id_of(&first.cluster, id(&shop.path));
    wait_uploaded(&first.cluster);
    first.cluster.must(&["down"]);
    let keys = store.objects().into_keys().filter(|key| key.starts_with(&format!("tenants/{tenant}/keys/")));
    let keyrings = Vec::from_iter(keys.map(|key| (store.get(&key).unwrap(), key)));
    keyrings.iter().for_each(|(_, key)| store.delete(key));

    let cluster = Cluster::prepare("purge-keyless-new");
    exits(1, starting(&cluster, &["restore", "--tls"], &options));
    let said = exits(1, starting(&cluster, &["up", "--detach"], &["--control"])).concat();
    let second = Platform { key: said.split_whitespace().find(|word| word.starts_with("ipk_")).unwrap().into(), cluster };
    refuses_work_at_once(&second.cluster, &format!("tenant {tenant} is not recovered, because its encryption key is missing"));
    let (_, begun) = second.call("DELETE", &format!("{}?purge=true", shop.path), &NONE);
    let operation = || second.get(&format!("/v1/operations/{}", text(&begun["operation"]["id"])));
    wait_until("the purge says why it waits", MINUTE, || operation()["error"].to_string().contains("is not recovered"));
    keyrings.into_iter().for_each(|(bytes, key)| store.put(&key, bytes));
    second.cluster.must(&["tenant", "recover", &tenant]);
    wait_until("the purge ends", 2 * MINUTE, || operation()["state"] == "succeeded");
    assert!(!is_stored(&second, &shop));
}

#[test]
fn a_restore_to_a_time_gives_a_project_that_is_recovered_later_commands_that_work() {
    let (store, cluster) = (Server::start(), Cluster::prepare("project-at-later"));
    let safe = Safe::with_key(&cluster);
    let options = safe.options(&store, "key");
    let first = Platform::on(cluster, &Vec::from_iter(options.iter().map(String::as_str)));
    let shop = first.project("shop");
    first.sql(&shop.uri, "create table t as select 1");
    let past = first.sql(&shop.uri, "select now()");
    first.sql(&shop.uri, "insert into t values (2)");
    let tenant = id_of(&first.cluster, id(&shop.path));
    wait_uploaded(&first.cluster);
    first.cluster.must(&["down"]);
    let keys = store.objects().into_keys().filter(|key| key.starts_with(&format!("tenants/{tenant}/keys/")));
    let keyrings = Vec::from_iter(keys.map(|key| (store.get(&key).unwrap(), key)));
    keyrings.iter().for_each(|(_, key)| store.delete(key));

    let cluster = Cluster::prepare("project-at-later-new");
    exits(1, starting(&cluster, &["restore", "--tls", "--at", &past], &options));
    exits(1, starting(&cluster, &["up", "--detach"], &["--control"]));
    keyrings.into_iter().for_each(|(bytes, key)| store.put(&key, bytes));
    let recovered = cluster.json(&["tenant", "recover", &tenant]);
    let [command] = items(&recovered["rewind_commands"]) else { panic!("{recovered}") };
    cluster.must(&Vec::from_iter(text(command).split(' ').skip(3)));
    // The new cluster lacks the secret key of the stored password.
    cluster.must(&["role", "reset-password", "app", "--project", "shop"]);
    assert_eq!(cluster.must(&["psql", "--project", "shop", "--", "-Atc", "table t"]).trim(), "1");
}
