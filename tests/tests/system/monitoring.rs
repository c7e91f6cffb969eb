//! Metrics, views, wait events, JSON logs and traces, and the files in packaging/monitoring/.

use ironpage_tests::http::{RequestHead, read_answer};
use ironpage_tests::stock::must;
use ironpage_tests::{Cluster, Outcome, Session, eventually, postgres, signal, wait_until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::Value;
use std::collections::BTreeSet;
use std::fs;
use std::io::{BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(30);

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

fn source(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

fn promtool(arguments: &[&str], input: &str) {
    let mut command = Command::new(root().join("tests/promtool.sh"));
    command.args(arguments).current_dir(root().join("packaging/monitoring"));
    let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    // If promtool ends early, its output says why.
    let _ = child.stdin.take().unwrap().write_all(input.as_bytes());
    let output = child.wait_with_output().unwrap();
    let said = [output.stdout, output.stderr].concat();
    assert!(output.status.success(), "promtool {arguments:?}: {}", String::from_utf8_lossy(&said));
}

/// The queries of all panels.
fn queries(dashboard: &Value) -> Vec<String> {
    let targets = dashboard["panels"].as_array().unwrap().iter().filter_map(|panel| panel["targets"].as_array()).flatten();
    targets.map(|target| target["expr"].as_str().unwrap().into()).collect()
}

#[test]
fn promtool_accepts_the_dashboard_and_runs_a_test_of_every_alert() {
    promtool(&["check", "rules", "alerts.yml"], "");
    promtool(&["test", "rules", "alerts.test.yml"], "");
    let (rules, tests) = (source("packaging/monitoring/alerts.yml"), source("packaging/monitoring/alerts.test.yml"));
    for rule in rules.split("- alert: ").skip(1) {
        let name = rule.lines().next().unwrap();
        assert!(rule.contains("action:") && tests.contains(&format!("alertname=\"{name}\"")), "{name} lacks an action or a test");
    }

    let queries = queries(&serde_json::from_str(&source("packaging/monitoring/dashboard.json")).unwrap());
    assert!(queries.len() > 20);
    let as_rule = |query: &String| serde_json::json!({ "record": "panel", "expr": query.replace("$__rate_interval", "1m") });
    let group =
        serde_json::json!({ "groups": [{ "name": "dashboard", "rules": queries.iter().map(as_rule).collect::<Vec<_>>() }] });
    promtool(&["check", "rules", "--lint=none", "/dev/stdin"], &group.to_string());
}

/// The kind of each process that has metrics, and their URL.
fn targets(cluster: &Cluster) -> Vec<(String, String)> {
    let status = cluster.json(&["status"]);
    let processes = status["processes"].as_array().unwrap().iter();
    processes.filter_map(|it| Some((it["kind"].as_str()?.into(), it["metrics"].as_str()?.into()))).collect()
}

fn endpoint_url(cluster: &Cluster) -> String {
    targets(cluster).into_iter().find(|(kind, _)| kind == "postgres").unwrap().1
}

fn address_of(url: &str) -> &str {
    url.split('/').nth(2).unwrap()
}

/// The sum of all series that begin with `ironpage_endpoint_NAME`, where `name` may end with the beginning of their labels.
fn value(page: &str, name: &str) -> Option<f64> {
    let start = format!("ironpage_endpoint_{name}{}", if name.contains('{') { "" } else { "{" });
    let values = page.lines().filter(|line| line.starts_with(&start));
    values.map(|line| line.rsplit_once(' ').unwrap().1.parse::<f64>().unwrap()).reduce(|sum, more| sum + more)
}

/// The status and the body of an answer over TLS.
fn curl(cluster: &Cluster, url: &str, token: &str) -> (u16, String) {
    let mut curl = Command::new("curl");
    curl.args([
        "-sS",
        "--noproxy",
        "*",
        "--max-time",
        "30",
        "-w",
        "%{http_code}",
        "-H",
        &format!("Authorization: Bearer {token}"),
    ]);
    let output = curl.arg("--cacert").arg(cluster.dir.join("credentials/ca.crt")).arg(url).output().expect("running curl");
    assert!(output.status.success(), "{url}: {}", String::from_utf8_lossy(&output.stderr));
    let mut body = String::from_utf8(output.stdout).unwrap();
    (body.split_off(body.len() - 3).parse().unwrap(), body)
}

fn exchange(url: &str, request: &[u8]) -> ironpage_tests::http::Answer {
    let mut stream = TcpStream::connect(address_of(url)).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    // The server may close the connection before everything is sent.
    let _ = stream.write_all(request);
    read_answer(&mut stream)
}

const SCRAPE: &[u8] = b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n";

#[test]
fn with_tls_all_metrics_are_served_but_only_with_a_token() {
    let cluster = Cluster::prepare("monitor-tls");
    cluster.must(&["up", "--detach", "--no-restart", "--tls", "--port-base", &cluster.port_base.to_string()]);
    let issue = |purpose: &[&str]| cluster.must(&[&["tokens", "issue"], purpose].concat()).trim().to_string();
    let (token, url) = (issue(&["--metrics"]), endpoint_url(&cluster));
    let scrape = |url: &str| {
        let (status, page) = curl(&cluster, url, &token);
        assert_eq!(status, 200, "{url}: {page}");
        page
    };

    // After the restart, all pages come through TLS, most of them read ahead.
    let session = || {
        let mut psql = Command::new(ironpage_tests::postgres::program("psql"));
        psql.arg(cluster.must(&["connstr", "main"]).trim());
        Session::start(psql)
    };
    session().must("create table t as select generate_series(1, 200000) i");
    session().must("alter system set ironpage.prewarm_size = 0");
    cluster.must(&["endpoint", "stop", "main"]);
    // A port that is taken only delays the metrics.
    let squatter = TcpListener::bind(address_of(&url)).unwrap();
    cluster.must(&["endpoint", "start", "main"]);
    let log = cluster.process("postgres", "main").log;
    let logs = |text: &str| wait_until(text, PATIENCE, || fs::read_to_string(&log).unwrap().contains(text));
    logs("serves no metrics");
    drop(squatter);

    // A read that the pageserver refuses waits for a good token.
    let token_file = Path::new(&session().must("show ironpage.credentials")).join("token");
    let own_token = fs::read(&token_file).unwrap();
    fs::write(&token_file, "damaged").unwrap();
    let mut reader = session();
    reader.send("select sum(i) from t");
    logs("the token is damaged");
    fs::write(&token_file, own_token).unwrap();
    assert_eq!(reader.answer(PATIENCE), Outcome::Success("20000100000".into()));
    wait_until("the supervisor listens", PATIENCE, || TcpStream::connect(address_of(&url)).is_ok());
    wait_until("the endpoint reports its reads and lags", PATIENCE, || {
        let page = scrape(&url);
        value(&page, "fetched_pages_total") > Some(800.0) && value(&page, "safekeeper_connected") == Some(3.0)
    });

    crate::replicas::start(&cluster);
    let pages: Vec<String> = targets(&cluster).iter().map(|(_, url)| scrape(url)).collect();
    assert_eq!((pages.len(), pages.iter().filter_map(|page| value(page, "replica_lag_bytes")).count()), (6, 1));
    // promtool wants all times in seconds. This one forecast is in days on purpose.
    let linted = |page: &String| page.replace("ironpage_disk_full_in_days", "ironpage_disk_full_in_seconds");
    pages.iter().for_each(|page| promtool(&["check", "metrics"], &linted(page)));
    assert!(pages.iter().all(|page| !page.contains("v4.public")));
    check_names(&pages);

    let plain = exchange(&url, format!("GET /metrics HTTP/1.1\r\nAuthorization: Bearer {token}\r\n\r\n").as_bytes());
    assert_eq!((plain.status, plain.code().as_str()), (401, "denied"));
    assert_eq!(exchange(&url, &[0; 64]).status, 400);
    assert_eq!(exchange(&url, &[b'G'; 100_000]).status, 0);
    for (shown, wanted) in [("", 401), (&token[..token.len() - 2], 401), (&issue(&["--branch", "main"]), 403)] {
        let (status, body) = curl(&cluster, &url, shown);
        assert!(status == wanted && body.contains("\"denied\"") && !body.contains("ironpage_"), "{status}: {body}");
    }

    let postmaster = fs::read_to_string(format!("/proc/{}/status", cluster.process("postgres", "main").pid.unwrap())).unwrap();
    let supervisor = field(&postmaster, "PPid:");
    let cost = || {
        let status = fs::read_to_string(format!("/proc/{supervisor}/status")).unwrap();
        [field(&status, "Threads:"), fs::read_dir(format!("/proc/{supervisor}/fd")).unwrap().count(), field(&status, "RssAnon:")]
    };
    let before = cost();
    let idle = half_open(address_of(&url), 2000);
    assert_eq!(value(&scrape(&url), "up"), Some(1.0));
    let after = cost();
    assert!(after[0] <= before[0] && after[1] <= before[1] + 70 && after[2] <= before[2] + 8192, "{before:?}, then {after:?}");
    drop(idle);
}

fn field(status: &str, name: &str) -> usize {
    status.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok()).unwrap()
}

/// Connections that have sent nothing, the beginning of a handshake, or the beginning of a request.
fn half_open(address: &str, count: usize) -> Vec<TcpStream> {
    let limit = getrlimit(Resource::Nofile);
    let wanted = limit.maximum.unwrap_or(u64::MAX).min(8192);
    let _ = setrlimit(Resource::Nofile, Rlimit { current: limit.current.map(|current| current.max(wanted)), ..limit });
    let beginnings: [&[u8]; 3] = [b"", &[22, 3, 1, 2, 0, 1], b"GET /met"];
    let open = |beginning| {
        let mut stream = TcpStream::connect(address).unwrap();
        let _ = stream.write_all(beginning);
        stream
    };
    beginnings.into_iter().cycle().take(count).map(open).collect()
}

/// Checks that the dashboard, the rules and the manual only name what the pages have.
fn check_names(pages: &[String]) {
    let names = |text: &str| -> BTreeSet<String> {
        let words = text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_');
        words.filter(|word| word.starts_with("ironpage_") && !word.ends_with('_')).map(String::from).collect()
    };
    let mut known = names(&pages.concat());
    known.extend(["ironpage_stats", "ironpage_request_id"].map(String::from));
    for file in ["packaging/monitoring/dashboard.json", "packaging/monitoring/alerts.yml", "docs/operations/monitoring.md"] {
        let used = names(&source(file));
        let unknown: Vec<_> = used.difference(&known).collect();
        assert!(used.len() > 15 && unknown.is_empty(), "{file} names {unknown:?}, which no process exports");
    }
}

/// Runs a collector of traces. Returns its URL, and the spans that it has got.
fn collector() -> (String, Arc<Mutex<Vec<Value>>>) {
    let (listener, spans) = (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Mutex::new(Vec::new())));
    let (url, collected) = (format!("http://{}", listener.local_addr().unwrap()), spans.clone());
    let take = move |stream: TcpStream| {
        let mut reader = BufReader::new(&stream);
        let length = RequestHead::read(&mut reader)?.content_length()?;
        let body: Value = serde_json::from_reader(reader.take(length)).ok()?;
        collected.lock().unwrap().extend(body["resourceSpans"][0]["scopeSpans"][0]["spans"].as_array()?.clone());
        (&stream).write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n").ok()
    };
    std::thread::spawn(move || listener.incoming().flatten().for_each(|stream| _ = take(stream)));
    (url, spans)
}

/// The events of a JSON log. Every complete line must be one.
fn events(log: &Path) -> Vec<Value> {
    let text = fs::read_to_string(log).unwrap();
    let lines = text.split_inclusive('\n').filter(|line| line.ends_with('\n'));
    lines.map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"))).collect()
}

/// Creates the extension as release 0.1 did, and updates it. Postgres 18, and Debian's builds of older versions, can
/// find its files outside their own directories. Other builds are the tests' own, so the files go into them.
fn create_extension(cluster: &Cluster) {
    let place = cluster.dir.join("share");
    let (setting, dir) = if postgres::major() >= 18 {
        ("extension_control_path", place.join("extension"))
    } else {
        let shared = must(Command::new(postgres::program("pg_config")).arg("--sharedir"));
        match cluster.sql("select count(*) from pg_settings where name = 'extension_destdir'").as_str() {
            "0" => ("tests.unused", Path::new(&shared).join("extension")),
            _ => ("extension_destdir", place.join(shared.trim_start_matches('/')).join("extension")),
        }
    };
    fs::create_dir_all(&dir).unwrap();
    let is_script = |path: &PathBuf| path.extension().is_some_and(|end| end == "sql" || end == "control");
    for path in fs::read_dir(root().join("compute-ext")).unwrap().map(|entry| entry.unwrap().path()).filter(is_script) {
        fs::copy(&path, dir.join(path.file_name().unwrap())).unwrap();
    }
    let mut session = cluster.session();
    session.must(&format!("set {setting} = '{}'", place.display()));
    session.must("create extension ironpage version '0.1'");
    assert_eq!(session.must("select value from ironpage_stats() where name = 'term'"), "1");
    session.must("alter extension ironpage update");
}

#[test]
fn an_operator_can_follow_a_statement_and_see_what_it_waits_for() {
    let (cluster, (collector, spans)) = (Cluster::prepare("monitor"), collector());
    let mut up = cluster.command(&["up", "--detach", "--no-restart", "--log-format", "json", "--otlp-endpoint", &collector]);
    let up =
        up.args(["--port-base", &cluster.port_base.to_string()]).env("IRONPAGE_PAGESERVER_SLOW_READ_MS", "0").output().unwrap();
    assert!(up.status.success(), "{}", String::from_utf8_lossy(&up.stderr));
    create_extension(&cluster);
    cluster.sql("create table t as select generate_series(1, 10000) i; create table u as select 1 i; create role reader");
    let url = endpoint_url(&cluster);
    let page_with = |what: &str, holds: &dyn Fn(&str) -> bool| {
        eventually(what, PATIENCE, || Some(exchange(&url, SCRAPE).body).filter(|page| holds(page)))
    };

    // A crash empties the cache. The supervisor answers meanwhile, and cannot finish the start without the pageserver.
    let pageserver = cluster.nth("pageserver", 0);
    let postmaster = cluster.process("postgres", "main").pid.unwrap();
    signal(pageserver.pid.unwrap(), libc::SIGSTOP);
    signal(postmaster, libc::SIGQUIT);
    let down = page_with("the endpoint is down", &|page| value(page, "up") == Some(0.0));
    signal(pageserver.pid.unwrap(), libc::SIGCONT);
    assert_eq!((value(&down, "restarts_total"), value(&down, "cache_bytes")), (Some(0.0), None));
    let before = page_with("the endpoint is up again", &|page| value(page, "cache_bytes").is_some());
    assert_eq!((value(&before, "up"), value(&before, "restarts_total")), (Some(1.0), Some(1.0)));

    follow_statements(&cluster, &spans);

    // A read waits for a pageserver that stands still.
    let (mut session, mut observer) = (cluster.session(), cluster.session());
    let waits = format!("select wait_event from pg_stat_activity where pid = {}", session.must("select pg_backend_pid()"));
    assert_eq!(observer.must(&waits), "ClientRead");
    signal(pageserver.pid.unwrap(), libc::SIGSTOP);
    session.send("select i from u");
    wait_until("the read shows its wait", PATIENCE, || observer.must(&waits) == "IronpagePageRead");
    signal(pageserver.pid.unwrap(), libc::SIGCONT);
    assert_eq!(session.answer(PATIENCE), Outcome::Success("1".into()));

    // Commits go on without one safekeeper, which falls behind.
    let lost = cluster.nth("safekeeper", 2);
    cluster.kill(&lost);
    (0..20).for_each(|_| _ = session.must("insert into u values (2)"));
    let of_lost = format!("{{endpoint=\"main\",safekeeper=\"{}\"", lost.listen[0]);
    let grown = |page: &str, name: &str| value(page, name).unwrap() - value(&before, name).unwrap();
    let after = page_with("the commits are counted, and the safekeeper lags", &|page| {
        // Commits are counted at once, but lags are sampled, so they may lack the last commits.
        let lag = |unit| value(page, &format!("safekeeper_lag_{unit}{of_lost}"));
        grown(page, "commits_total") >= 20.0 && lag("seconds") > Some(0.2) && lag("bytes") > Some(2000.0)
    });
    assert_eq!(value(&after, "safekeeper_connected"), Some(2.0));
    for (name, at_least) in [
        ("commit_seconds_count", 20.0),
        ("commit_seconds_sum", 20e-6),
        ("read_seconds_count", 2.0),
        ("fetched_pages_total", 45.0),
        ("wal_bytes_total", 2000.0),
        ("reconnects_total", 1.0),
    ] {
        assert!(grown(&after, name) >= at_least, "{name}:\n{before}\n{after}");
    }

    observer.must("set role reader");
    let behind = "select address from pg_stat_ironpage_safekeepers where not connected and lag_bytes > 2000 and lag > '0.2 s'";
    assert_eq!(observer.must(behind), lost.listen[0]);
    let settled = "select reads > 0 and pages_read >= 45 and read_time > 0 and commits >= 20 and term = 2 and write_limit is null \
                   and start_lsn < commit_lsn and ingested_lsn = flush_lsn and quorum_lag = '0' and ingest_lag_bytes = 0 \
                   and (select count(*) from pg_stat_ironpage_safekeepers s where s.flush_lsn = e.flush_lsn and lag = '0') = 2 \
                   from pg_stat_ironpage e";
    wait_until("the views show that all others have caught up", PATIENCE, || observer.must(settled) == "t");
}

fn follow_statements(cluster: &Cluster, spans: &Mutex<Vec<Value>>) {
    let (log, pageserver_log) = (cluster.process("postgres", "main").log, cluster.nth("pageserver", 0).log);
    let mut session = cluster.session();
    session.must("set ironpage.trace_sample_rate = 0");
    let unsampled = session.must("select ironpage_request_id()");
    let parallel = if postgres::major() >= 16 { "debug_parallel_query" } else { "force_parallel_mode" };
    session.must(&format!("set ironpage.trace_sample_rate = 1; set log_min_duration_statement = 0; set {parallel} = on"));
    // A parallel worker computes the id and reads the table. The leader logs the statement.
    let id = session.must("select ironpage_request_id() from t where i = 10000 and 'secret' <> ''");
    assert!(id.len() == 12 && id != unsampled, "{id}");
    let of_statement = |log: &Path, text: &str| {
        let is_it = |event: &Value| event["request_id"] == id.as_str() && event["message"].as_str().unwrap().contains(text);
        eventually(&format!("{} has '{text}' for {id}", log.display()), PATIENCE, || events(log).into_iter().find(is_it))
    };
    let line = of_statement(&log, "duration");
    assert_eq!([&line["level"], &line["user"], &line["database"]], ["info", "postgres", "postgres"]);
    let table = session.must("select pg_relation_filenode('t')");
    of_statement(&pageserver_log, &format!("/{table} from block 0"));

    let find = |what: &str, is_it: &dyn Fn(&Value) -> bool| {
        eventually(what, PATIENCE, || spans.lock().unwrap().iter().find(|span| is_it(span)).cloned())
    };
    let is_in = |span: &Value, id: &str| span["traceId"].as_str().unwrap().ends_with(id);
    let root = find("the statement's span", &|span| is_in(span, &id) && span["name"] == "statement");
    let read = find("a read's span", &|span| is_in(span, &id) && span.to_string().contains(&format!("/{table}\"")));
    assert_eq!((&read["traceId"], &read["parentSpanId"]), (&root["traceId"], &root["spanId"]));
    let times =
        [(&root, "start"), (&read, "end"), (&root, "end")].map(|(span, end)| span[format!("{end}TimeUnixNano")].to_string());
    assert!(times.is_sorted(), "{times:?}");
    assert!(spans.lock().unwrap().iter().all(|span| !is_in(span, &unsampled) && !span.to_string().contains("secret")));

    // Quotes, control characters, and text that is not UTF-8 leave the log valid.
    cluster.sql("create database latin template template0 encoding 'LATIN1' locale 'C'");
    let failing = "do $$ begin raise exception '%', 'a\"\\' || chr(10) || chr(1) || chr(233) using errcode = '22012'; end $$";
    cluster.try_sql_in("latin", failing).unwrap_err();
    let error = events(&log).into_iter().find(|event| event["sqlstate"] == "22012").unwrap();
    assert_eq!([&error["level"], &error["message"], &error["statement"]], ["error", "a\"\\\n\u{1}\u{fffd}", failing]);
    assert!(matches!(session.run("select 1 / 0", PATIENCE), Outcome::Failed(_)));
    find("the span of a failed statement", &|span| span["status"]["message"] == "SQLSTATE 22012");
}

/// Background work slows down for half a second after each page read. So the polls of the safekeeper list and of the bucket must not
/// count as page reads.
#[test]
fn a_pageserver_without_endpoints_counts_no_page_reads() {
    let cluster = Cluster::up("no-page-reads");
    cluster.must(&["endpoint", "stop", "main"]);
    let url = targets(&cluster).into_iter().find(|(kind, _)| kind == "pageserver").unwrap().1;
    let operations = |class: &str| {
        let page = must(Command::new("curl").args(["-fsS", "--noproxy", "*", &url]));
        let start = format!("ironpage_io_device_seconds_count{{class=\"{class}\"}} ");
        page.lines().find_map(|line| line.strip_prefix(&start)).map_or(0, |count| count.parse::<u64>().unwrap())
    };
    wait_until("polls and a heartbeat go by without a page read", PATIENCE, || {
        let before = [operations("page_read"), operations("wal")];
        std::thread::sleep(Duration::from_secs(4));
        operations("page_read") == before[0] && operations("wal") > before[1]
    });
}
