//! Commands and API requests on joined machines.

use super::servers::{join, refusal, run};
use super::{Joined, MINUTE, host, machine, machine_of};
use crate::bucket::assert_says;
use ironpage_tests::stock::must;
use ironpage_tests::{Platform, wait_until};
use std::process::Command;

#[test]
fn a_machine_without_storage_serves_the_api_and_takes_commands_with_a_token_until_it_is_removed() {
    let platform = Platform::up("m-commands", &[]);
    let (cluster, a) = (&platform.cluster, join(&platform.cluster, "a", "compute,api"));
    machine(&platform, &format!("set {} --cpus 0", host(&platform)));
    let [admin, metrics] = ["--admin", "--metrics"].map(|kind| cluster.must(&["tokens", "issue", kind]));
    let with = |token: &str, line: &str| {
        let output = a.cluster.command(&Vec::from_iter(line.split(' '))).env("IRONPAGE_TOKEN", token).output().unwrap();
        (
            output.status.code().unwrap(),
            String::from_utf8_lossy(if output.status.success() { &output.stdout } else { &output.stderr }).into_owned(),
        )
    };
    assert_says(&refusal(&a.cluster, "branch list"), "IRONPAGE_TOKEN");
    assert_says(&with(&metrics, "branch list").1, "does not allow administration");
    let out = a.cluster.dir.join("run/out").display().to_string();
    for (line, code, text) in [
        ("branch create dev --json", 0, "\"dev\""),
        ("branch diff main nowhere", 2, "nowhere"),
        ("status", 0, "safekeeper-1"),
        ("psql -- -Atc select(6*7)", 0, "42"),
        ("psql nowhere", 2, "nowhere"),
        (&format!("export main {out}"), 0, &out),
        ("project create shop", 0, "made project shop"),
        ("psql --project shop -- -Atc select(6*7)", 0, "42"),
        ("endpoint set main --hba /etc/hostname", 1, "run it there"),
    ] {
        let (found, said) = with(&admin, line);
        assert!(found == code && said.contains(text), "{line}: {found}: {said}");
    }

    let curl = |port: u16, token: &str, path: &str, more: &[&str]| {
        let mut curl = Command::new("curl");
        curl.args(["-sSi", "--noproxy", "*", "--interface", "127.0.0.77", "--cacert"]).arg(platform.authority()).args(more);
        must(curl.args(["-H", &format!("Authorization: Bearer {}", token.trim()), &format!("https://127.0.0.1:{port}{path}")]))
    };
    let api = |path, more: &[&str]| curl(a.cluster.port_base + 8, &platform.key, path, more);
    assert_says(&api("/v1/projects?wait=true", &["--json", r#"{"name":"second"}"#]), "\"second\"");
    assert_says(&run(cluster, "audit --json"), "127.0.0.77");
    cluster.kill(&cluster.process("control", "control"));
    assert_says(&api("/v1/health", &[]), "503 Service");
    platform.start();
    wait_until("the API server answers", MINUTE, || api("/v1/health", &[]).contains("200 OK"));

    let project = platform.project("third");
    platform.sql(&project.uri, "select");
    assert_eq!(machine_of(&platform, &project), "a");
    let token = std::fs::read_to_string(a.cluster.dir.join("access").join(&project.endpoint).join("token")).unwrap();
    let is_refused = || curl(cluster.port_base + 5, &token, "/v1/tenants", &[]).contains("has been removed");
    assert!(!is_refused());
    machine(&platform, &format!("set {} --cpus auto", host(&platform)));
    machine(&platform, "remove a --force");
    wait_until("the pageserver refuses its tokens", MINUTE, is_refused);
    assert_says(&api("/v1/health", &[]), "has been removed");
    assert_eq!(platform.sql(&project.uri, "create table t as select 1; table t"), "1");

    let b = Joined::prepare(&platform, "b");
    let refused = b.try_join(&platform, &run(cluster, "machine invite --roles proxy"), "compute");
    assert_says(&String::from_utf8_lossy(&refused.stderr), "does not allow the role compute");
}
