//! Logins, where commands go, and what happens while the server is away.

use super::{Ran, User, names, url};
use crate::control::MINUTE;
use ironpage_tests::{Platform, wait_until};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::process::Stdio;
use std::sync::atomic::{AtomicUsize, Ordering};

#[test]
fn a_login_is_checked_and_stored_privately() {
    let (platform, user) = (Platform::shared(), User::new("login"));
    let (url, file) = (url(platform), user.home.path().join("config/ironpage/login.json"));
    user.is_refused(&["project", "list"], "you are not logged in");
    user.login(&url, platform, "ipk_wrong").refusal("does not accept the key");
    user.login(&url, platform, "").refusal("the key is empty");
    user.login(&url.replace("https", "http"), platform, &platform.key).refusal("must begin with https://");
    user.login(&format!("https://localhost:{}", platform.cluster.port_base + 39), platform, &platform.key).refusal("refused");
    user.login(&format!("https://localhost:{}", platform.proxy_port()), platform, &platform.key).refusal("port of the SQL proxy");
    Ran::by(user.command(&["login", &url]).env("IRONPAGE_KEY", &platform.key)).refusal("unknown CA");
    assert!(!file.exists());

    // script(1) gives the command a terminal. The key is typed when the terminal has stopped to echo.
    let typed =
        r#"(until stty -a </dev/tty | grep -qw -- -echo; do sleep 0.05; done; echo silent) & ironpage login "$URL" --ca "$CA""#;
    let mut script = user.program("script");
    script.args(["-qec", typed, "/dev/null"]).env("URL", &url).env("CA", platform.authority());
    let mut child = script.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let (mut screen, mut shown) = (BufReader::new(child.stdout.take().unwrap()), String::new());
    while !shown.contains("silent") && screen.read_line(&mut shown).unwrap() > 0 {}
    writeln!(child.stdin.as_mut().unwrap(), "{}", platform.key).unwrap();
    screen.read_to_string(&mut shown).unwrap();
    assert!(child.wait().unwrap().success() && shown.contains("Key for") && !shown.contains(&platform.key), "{shown}");
    assert_eq!(std::fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o600);
    user.must(&["project", "list"]);

    let other_name = url.replace("localhost", "127.0.0.1");
    Ran::by(user.command(&["project", "list"]).env("IRONPAGE_URL", other_name)).refusal("there is no key for");
    let dir = platform.cluster.dir.to_str().unwrap();
    assert!(user.json(&["--dir", dir, "status"])["processes"].is_array() && user.json(&["status"])["url"] == url);
    user.is_refused(&["layers"], "there is no cluster in");
    user.is_refused(&["layers", "--project", "x"], "takes no --project");
    user.is_refused(&["export", "main", "out"], "Use pg_dump");
    user.must(&["logout"]);
    assert!(!file.exists());
    user.is_refused(&["branch", "list"], "there is no cluster in");
}

#[test]
fn the_owner_of_a_cluster_needs_no_login_and_commands_outlast_a_restart() {
    let (platform, user) = (Platform::up("cli-local", &[]), User::new("owner"));
    symlink(&platform.cluster.dir, user.cwd.join(".ironpage")).unwrap();
    user.is_refused(&["link"], "no project yet");
    user.must(&["project", "create", "shop"]);
    assert!(user.must(&["psql", "--project", "shop", "--", "-c", "select 1"]).contains("(1 row)"));

    // Without --project, a link or a login, the commands of earlier releases still mean the tenants.
    assert_eq!(user.sql(&[], "select current_user"), "postgres");
    user.is_refused(&["connstr", "--pooled"], "add `--project PROJECT`");
    user.is_refused(&["endpoint", "set", "main", "--max-cpu", "1"], "add `--project PROJECT`");
    let made = [0, 1].map(|_| user.json(&["branch", "create", "twice", "--if-not-exists"])["branch"]["id"].clone());
    assert!(made[0].is_string() && made[0] == made[1]);
    let deleted = [0, 1].map(|_| user.json(&["branch", "delete", "twice", "--if-exists"])["deleted"].to_string());
    assert_eq!(deleted, [r#"["twice"]"#, "[]"]);
    user.is_refused(&["branch", "delete", "twice", "--if-exists", "--tenant", "none"], "no tenant");

    user.must(&["link"]);
    let linked = user.run(&["branch", "delete", "twice", "--if-exists", "--tenant", "main"]);
    assert!(linked.code == Some(0) && linked.err.starts_with("acting on the local cluster in /"), "{}", linked.err);
    let mut below = User::new("below");
    below.cwd = user.cwd.join("src");
    std::fs::create_dir(&below.cwd).unwrap();
    assert_eq!(below.sql(&[], "select current_user"), "app");
    assert_eq!(user.sql(&["--dir", ".ironpage"], "select current_user"), "postgres");
    assert_eq!(user.sql(&["--tenant", "main"], "select current_user"), "postgres");
    assert!(!user.home.path().join("config").exists() && !below.home.path().join("config").exists());

    platform.cluster.kill(&platform.cluster.nth("control", 0));
    user.is_refused(&["status"], "is not available");
    let mut create = user.command(&["branch", "create", "patient"]).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    let mut said = BufReader::new(create.stderr.take().unwrap()).lines();
    assert!(said.next().unwrap().unwrap().starts_with("acting on the control plane at https://"));
    assert!(said.next().unwrap().unwrap().contains("Trying again"));
    platform.start();
    assert!(create.wait().unwrap().success(), "{:?}", said.collect::<Vec<_>>());
    assert_eq!(names(&user.json(&["branch", "list"])), ["main", "patient"]);

    below.login(&url(&platform), &platform, &platform.key).success();
    below.is_refused(&["branch", "list"], "but this command goes to https://localhost");
    below.must(&["link", "shop"]);
    below.must(&["logout"]);
    below.is_refused(&["branch", "list"], "but you are not logged in");
}

#[test]
fn a_changing_command_says_which_server_it_acts_on() {
    let platform = Platform::shared();
    let user = User::logged_in("target", platform);
    let targets = |ran: &Ran| ran.err.lines().filter_map(|line| line.strip_prefix("acting on ")).collect::<Vec<_>>().join("; ");
    let server = format!("the control plane at {}", url(platform));
    for (command, target) in [
        ("project create cli-target --json", server.as_str()),
        ("branch create dev --project cli-target --json", &server),
        ("branch list --project cli-target --json", ""),
        ("tenant delete cli-target --recursive --json", &server),
    ] {
        let ran = user.run(&command.split(' ').collect::<Vec<_>>());
        assert_eq!(targets(&ran), target, "{command}");
        serde_json::from_str::<serde_json::Value>(&ran.success()).expect("stdout has only the answer");
    }

    // With this empty directory, `down` cannot fall back to an installed cluster of the machine.
    let dir = user.cwd.canonicalize().unwrap().join(".ironpage");
    std::fs::create_dir(&dir).unwrap();
    assert_eq!(targets(&user.run(&["down"])), format!("the local cluster in {}", dir.display()));
    assert_eq!(targets(&user.run(&["down", "--dir", ".ironpage"])), "");
    assert_eq!(targets(&user.run(&["layers"])), "");
    assert_eq!(targets(&user.run(&["psql", "--project", "cli-target"])), server);
    user.must(&["logout"]);
    assert_eq!(targets(&user.run(&["down"])), "");
}

#[test]
fn a_change_whose_answer_is_lost_happens_once() {
    let (platform, user) = (Platform::shared(), User::new("lost"));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let mut create = user.command(&["project", "create", "cli-lost"]);
    create.env("IRONPAGE_URL", format!("localhost:{}", listener.local_addr().unwrap().port()));
    create.env("IRONPAGE_KEY", &platform.key).env("IRONPAGE_CA", platform.authority());
    let child = create.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
    let count = || names(&platform.get("/v1/projects?limit=1000")["projects"]).iter().filter(|name| **name == "cli-lost").count();
    for is_first in [true, false] {
        let (client, server) = (listener.accept().unwrap().0, TcpStream::connect(("127.0.0.1", platform.api_port())).unwrap());
        // In TLS 1.3, the client needs nothing from the server after its second flight, except the answer.
        let flights = AtomicUsize::new(0);
        std::thread::scope(|scope| {
            scope.spawn(|| forward(&client, &server, || flights.fetch_add(1, Ordering::SeqCst) < usize::MAX));
            scope.spawn(|| forward(&server, &client, || !is_first || flights.load(Ordering::SeqCst) < 2));
            if is_first {
                wait_until("the server has taken the request", MINUTE, || count() == 1);
                [&client, &server].into_iter().for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
            }
        });
    }
    let ran = Ran::of(child.wait_with_output().unwrap());
    assert!(ran.success().contains("made project cli-lost") && count() == 1);
}

/// Copies each chunk for which `passes` returns true.
fn forward(mut from: &TcpStream, mut to: &TcpStream, passes: impl Fn() -> bool) {
    let mut chunk = [0; 16384];
    while let Ok(length @ 1..) = from.read(&mut chunk) {
        if passes() && to.write_all(&chunk[..length]).is_err() {
            break;
        }
    }
    let _ = to.shutdown(Shutdown::Write);
}
