//! The secrets in the control plane's tables, and the keys that encrypt them.

use super::MINUTE;
use crate::bucket::{assert_says, restore, wait_uploaded};
use ironpage_tests::platform::text;
use ironpage_tests::provider::Provider;
use ironpage_tests::{Cluster, Platform, wait_until};
use serde_json::{Value, json};
use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Runs one of Postgres's programs on the control plane's database.
pub fn on_tables(platform: &Platform, program: &str, arguments: &[&str]) -> String {
    let socket = platform.cluster.process("postgres", "control").data_dir.with_file_name("socket");
    let mut client = platform.client(program);
    client.env_remove("PGHOSTADDR").args(["-U", "postgres", "-p", "5432", "-h"]).arg(socket);
    let output = client.args(arguments).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap().trim().into()
}

pub fn password_in(uri: &str) -> &str {
    uri.split_once('@').unwrap().0.rsplit_once(':').unwrap().1
}

/// Goes through a single sign-on, in which the provider checks the client secret.
pub fn sign_on(platform: &Platform, provider: &Provider) {
    let stranger = platform.caller("");
    let attempt = stranger.must("POST", "/v1/sign-in/attempt", Value::Null);
    provider.next_is(json!({ "sub": "1", "email": "ada@acme.test", "email_verified": true }));
    let (code, state) = provider.visit(text(&attempt["url"]));
    let result = json!({ "attempt": attempt["attempt"], "code": code, "state": state });
    stranger.is_refused("POST", "/v1/sign-in/attempt/result", result, (403, "Ask for an invitation"));
}

fn is_below(dir: &Path, wanted: &str) -> bool {
    let code = Command::new("grep").args(["-rqaF", "-D", "skip", "-e", wanted]).arg(dir).status().unwrap().code();
    assert!(matches!(code, Some(0 | 1)), "grep cannot read {}", dir.display());
    code == Some(0)
}

fn keys_of(cluster: &Cluster) -> Vec<PathBuf> {
    fs::read_dir(cluster.dir.join("authority/secret-keys")).unwrap().map(|entry| entry.unwrap().path()).collect()
}

/// Returns what `up` says.
fn up(platform: &Platform) -> String {
    let output = platform.cluster.ironpage(&["up", "--detach", "--no-restart"]);
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn no_secret_is_in_the_tables_or_the_bucket_and_a_restore_needs_the_key_only_to_reveal_them() {
    let (first, provider) = (Platform::up("secrets-lost", &[]), Provider::start());
    let shop = first.project("shop");
    let dev = first.branch(&shop, &json!({ "name": "dev" }));
    first.caller(&first.key).must("PATCH", "/v1/settings", json!({ "provider": provider.settings() }));
    let (roles, chosen) =
        (format!("{}/roles?wait=true", shop.branch_path), json!({ "name": "web", "password": "chosen-by-ada" }));
    assert_eq!(first.call_with("POST", &roles, &[("Idempotency-Key", "once")], &chosen).0, 201);
    sign_on(&first, &provider);
    on_tables(&first, "psql", &["-c", "analyze"]);
    let dump = on_tables(&first, "pg_dump", &[]);
    wait_uploaded(&first.cluster);
    first.cluster.must(&["down"]);

    let [saved] = &keys_of(&first.cluster)[..] else { panic!("there is not one key") };
    assert_eq!(fs::metadata(saved).unwrap().permissions().mode() & 0o777, 0o600);
    let (key, settings, bucket) = (fs::read_to_string(saved).unwrap(), provider.settings(), first.cluster.dir.join("bucket"));
    let [client_secret, key] = [text(&settings["client_secret"]), key.split_whitespace().last().unwrap()];
    for secret in [password_in(&shop.uri), password_in(&dev.uri), "chosen-by-ada", client_secret, key] {
        let places = [dump.contains(secret), is_below(&bucket, secret), is_below(&first.cluster.dir.join("logs"), secret)];
        assert_eq!(places, [false; 3], "{secret}");
    }
    // The search finds the other values of the same rows.
    assert!(["sealed-1:", "Acme Login"].iter().all(|value| dump.contains(value) && is_below(&bucket, value)));

    let cluster = Cluster::prepare("secrets-restored");
    fs::create_dir(&cluster.dir).unwrap();
    fs::rename(bucket, cluster.dir.join("bucket")).unwrap();
    restore(&cluster, &["--bucket", cluster.dir.join("bucket").to_str().unwrap()], &["--tls"]);
    let second = Platform::on(cluster, &[]);
    let moved = |uri: &str| uri.replace(&format!(":{}/", first.proxy_port()), &format!(":{}/", second.proxy_port()));
    let connection = |branch: &str| second.get(&format!("{}/branches/{branch}/connection", shop.path));
    let (name, dir) = (saved.file_name().unwrap().to_str().unwrap(), second.cluster.dir.join("authority/secret-keys"));
    let advice = format!("Put the file '{name}' from a backup into {}", dir.display());
    assert_eq!(second.sql(&moved(&shop.uri), "select 1"), "1");
    assert!(connection("main")["password"].is_null());
    let said = String::from_utf8(second.cluster.ironpage(&["connstr", "--project", "shop"]).stderr).unwrap();
    [&advice, "role reset-password"].iter().for_each(|words| assert_says(&said, words));
    [&advice, "back that up too"].iter().for_each(|words| assert_says(&second.cluster.must(&["status"]), words));
    let administrator = second.caller(&second.key);
    administrator.is_refused("POST", &format!("{}/sql", shop.branch_path), json!({ "sql": "select" }), (422, &advice));
    second.caller("").is_refused("POST", "/v1/sign-in/attempt", Value::Null, (409, &advice));

    // Work goes on under a new key, and keeps the secrets that it cannot read.
    administrator.must("PATCH", "/v1/settings", json!({ "requests_per_minute": 5000 }));
    second.branch(&shop, &json!({ "name": "same", "keep_passwords": true }));
    let reset = second.must("PATCH", &format!("{}/roles/app", dev.branch_path), &json!({ "reset_password": true }));
    assert_eq!(second.sql(text(&connection("dev")["uri"]), "select 2"), "2");

    fs::copy(saved, dir.join(name)).unwrap();
    wait_until("the old key is in use", MINUTE, || connection("main")["password"] == password_in(&shop.uri));
    assert_eq!(connection("same")["password"], password_in(&shop.uri));
    assert_eq!(connection("dev")["password"], reset["password"]);
    assert!(!second.cluster.must(&["status"]).contains(&advice));
    sign_on(&second, &provider);
}

#[test]
fn a_damaged_secret_key_is_reported_and_never_replaced() {
    let platform = Platform::up("secrets-damaged", &[]);
    let (cluster, shop) = (&platform.cluster, platform.project("shop"));
    let (file, copy) = (keys_of(cluster).remove(0), cluster.dir.join("services/control/secrets.key"));
    let (good, connection) = (fs::read(&file).unwrap(), || platform.get(&format!("{}/connection", shop.branch_path)));
    let (cut, complaint) = (&good[..good.len() - 9], format!("{} is damaged", file.display()));

    // The file and the copy each stand in for the other.
    fs::remove_file(&file).unwrap();
    up(&platform);
    assert_eq!(fs::read(&file).unwrap(), good);
    fs::write(&copy, "rubbish").unwrap();
    up(&platform);
    fs::write(&file, cut).unwrap();
    up(&platform);
    assert_eq!(connection()["uri"], shop.uri);
    assert_says(&cluster.must(&["status"]), &complaint);

    cluster.must(&["down"]);
    fs::remove_file(&copy).unwrap();
    let said = up(&platform);
    [&complaint, "Back it up"].iter().for_each(|words| assert_says(&said, words));
    assert_eq!((fs::read(&file).unwrap(), keys_of(cluster).len()), (cut.to_vec(), 2));
    assert_eq!(platform.sql(&shop.uri, "select 1"), "1");
    assert_says(text(&connection()["note"]), file.file_name().unwrap().to_str().unwrap());
    assert!(!cluster.ironpage(&["status", "--check"]).status.success());

    fs::write(&file, &good).unwrap();
    up(&platform);
    assert_eq!(connection()["uri"], shop.uri);
    assert!(!cluster.must(&["status"]).contains("secret key"));
}
