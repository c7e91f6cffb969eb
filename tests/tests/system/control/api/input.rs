//! Keys, malformed requests, and the OpenAPI document.

use super::*;
use std::io::Write;
use std::path::Path;

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

#[test]
fn every_route_of_the_checked_in_document_needs_the_key() {
    let platform = Platform::shared();
    let document: Value = serde_json::from_str(&platform.request("GET", "/v1/openapi.json", &[], "").body).unwrap();
    let checked_in: Value = serde_json::from_slice(&std::fs::read(root().join("docs/control-openapi.json")).unwrap()).unwrap();
    assert!(document == checked_in, "run `ironpage-control --openapi > docs/control-openapi.json`");
    let wrong = format!("Bearer {}x", platform.key);
    // These take a password or a link instead.
    for (path, methods) in document["paths"].as_object().unwrap().iter().filter(|(path, _)| !path.starts_with("/v1/sign-")) {
        for method in methods.as_object().unwrap().keys() {
            let wanted = if ["/v1/health", "/v1/openapi.json"].contains(&path.as_str()) { 200 } else { 401 };
            for headers in [&[][..], &[("Authorization", wrong.as_str())]] {
                let answer = platform.request(&method.to_uppercase(), &path.replace(['{', '}'], ""), headers, "");
                assert_eq!(answer.status, wanted, "{method} {path}: {answer:?}");
            }
        }
    }

    let status_with =
        |token: &str, path| platform.request("GET", path, &[("Authorization", &format!("Bearer {}", token.trim()))], "").status;
    let token = |file: &str| std::fs::read_to_string(platform.cluster.dir.join(file)).unwrap();
    let [admin, metrics] = ["--admin", "--metrics"].map(|kind| platform.cluster.must(&["tokens", "issue", kind]));
    assert_eq!(status_with(&admin, "/v1/projects"), 200);
    assert_eq!([status_with(&metrics, "/metrics"), status_with(&metrics, "/v1/projects")], [200, 403]);
    assert_eq!(status_with(&token("access/main/token"), "/v1/projects"), 403);
    assert_eq!(status_with(&token("services/control/key.sha256"), "/v1/projects"), 401);
    assert!(text(&platform.get("/metrics")).contains("\nironpage_control_ready 1\n"));
    let server = platform.get("/v1/server");
    assert_eq!(server["proxy_port"], platform.proxy_port());
    assert!(text(&server["certificate_authority"]).starts_with("-----BEGIN CERTIFICATE"));
}

#[test]
fn a_malformed_request_gets_an_error_that_names_the_mistake() {
    let platform = Platform::shared();
    let (key, large) = (format!("Bearer {}", platform.key), " ".repeat(70_000));
    platform.project("malformed");
    let cases = [
        ("GET", "/v1/nothing", "", "not_found", "/v1/openapi.json"),
        ("PUT", "/v1/projects", "", "method_not_allowed", "PUT"),
        ("POST", "/v1/projects", "", "bad_request", "needs a JSON object"),
        ("POST", "/v1/projects", "{", "bad_request", "not JSON"),
        ("POST", "/v1/projects", r#"["x"]"#, "bad_request", "must be an object"),
        ("POST", "/v1/projects", "{}", "bad_request", "needs the field name"),
        ("POST", "/v1/projects", r#"{"name":"x","protect":true}"#, "bad_request", "protected"),
        (
            "POST",
            "/v1/projects",
            r#"{"name":"x","endpoint_defaults":{"max_cpu":0}}"#,
            "bad_request",
            "endpoint_defaults.max_cpu must be at least 0.1",
        ),
        ("POST", "/v1/projects", r#"{"name":"x","endpoint_defaults":{"pool_mode":"y"}}"#, "bad_request", "session"),
        ("POST", "/v1/projects", r#"{"name":"x","endpoint_defaults":{"allowed_ips":["y"]}}"#, "invalid", "10.0.0.0/8"),
        ("POST", "/v1/projects", &large, "too_large", "65536"),
        ("POST", "/v1/projects?wait=yes", r#"{"name":"x"}"#, "bad_request", "true or false"),
        ("POST", "/v1/projects/malformed/branches", r#"{"name":"x","at_time":"yesterday"}"#, "bad_request", "RFC 3339"),
        ("POST", "/v1/projects/malformed/branches", r#"{"name":"x","at_lsn":"12"}"#, "bad_request", "0/1500028"),
        ("DELETE", "/v1/projects/x", r#"{"force":true}"#, "bad_request", "no body"),
        ("GET", "/v1/projects?limit=0", "", "bad_request", "at least 1"),
        ("GET", "/v1/projects?page=2", "", "bad_request", "limit, cursor"),
        ("GET", "/v1/projects?cursor=!", "", "invalid", "next_cursor"),
    ];
    for (method, path, body, code, part) in cases {
        let answer = platform.request(method, path, &[("Authorization", &key)], body);
        assert!(answer.code() == code && answer.body.contains(part), "{method} {path}: {answer:?}");
    }
    assert!(platform.request("PUT", "/v1/projects", &[], "").head.contains("allow: get,head,post"));
    let mut plain = std::net::TcpStream::connect(("127.0.0.1", platform.api_port())).unwrap();
    plain.write_all(b"GET /v1/health HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    assert!(ironpage_tests::http::read_answer(&mut plain).body.contains("https://"));
}

#[test]
fn a_refusal_reaches_a_client_that_is_still_sending() {
    let platform = Platform::shared();
    let large = " ".repeat(1 << 20);
    for (key, status) in [(platform.key.as_str(), 413), ("wrong", 401)].repeat(2) {
        let answer = platform.request("POST", "/v1/projects", &[("Authorization", &format!("Bearer {key}"))], &large);
        assert_eq!(answer.status, status, "{answer:?}");
    }
}

#[test]
#[ignore = "tests/schemathesis.sh installs schemathesis and runs this"]
fn schemathesis_finds_no_problem() {
    let program = std::env::var_os("IRONPAGE_SCHEMATHESIS").expect("IRONPAGE_SCHEMATHESIS names the program");
    let platform = Platform::up("schemathesis", &[]);
    // The document's examples name these, so that requests get past "not found". Protection keeps them.
    let shop = platform.project_from(&json!({ "name": "shop", "protected": true }));
    platform.branch(&shop, &json!({ "name": "dev", "keep_passwords": true }));
    let url = format!("https://127.0.0.1:{}", platform.api_port());
    let mut command = std::process::Command::new(program);
    command.current_dir(&platform.cluster.dir).env("IRONPAGE_KEY", &platform.key).env("NO_PROXY", "127.0.0.1");
    command.arg("--config-file").arg(root().join("tests/schemathesis.toml"));
    command
        .arg("run")
        .arg(root().join("docs/control-openapi.json"))
        .args(["--url", &url, "--tls-verify"])
        .arg(platform.authority());
    command.args(["--checks", "all", "--max-examples", crate::amount("10", "100")]);
    let status = command.status().expect("running schemathesis");
    assert!(status.success(), "{}", platform.cluster.log_ends());
    let check = eventually("all operations end", 10 * MINUTE, || {
        Some(platform.get("/v1/check")).filter(|check| check["skipped_projects"] == json!([]))
    });
    assert_eq!(check["differences"], json!([]));
    println!("{}", text(&platform.get("/metrics")).lines().filter(|line| !line.starts_with('#')).collect::<Vec<_>>().join("\n"));
}
