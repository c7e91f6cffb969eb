//! Real drivers and migration tools, through the direct and the pooled address. The first run installs them into target/clients.

use super::proxy::{both, branch, in_database, new_role, run};
use ironpage_tests::Platform;
use serde_json::json;
use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

static SOURCES: LazyLock<PathBuf> = LazyLock::new(|| Path::new(env!("CARGO_MANIFEST_DIR")).join("clients"));
pub static INSTALLED: LazyLock<PathBuf> = LazyLock::new(|| {
    let dir = Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/clients");
    run(Command::new(SOURCES.join("install.sh")).arg(&dir));
    dir
});

/// Calls `check` with each address of a new branch. Each has an empty database, whose owner is no superuser, and is asleep.
fn on_both(name: &str, check: impl Fn(&Platform, &str)) {
    let (platform, project) = branch(name, json!({ "pool_size": 2 }));
    let project = new_role(platform, &project, "developer");
    for (uri, database) in both(&project).into_iter().zip(["direct", "pooled"]) {
        platform.sql(&project.uri, &format!("create database {database}"));
        platform.suspend(&project);
        check(platform, &in_database(uri, database));
    }
}

/// The time limit ends a client that waits forever, for example for a lock that the pool has left with another client.
fn client(program: impl AsRef<OsStr>, uri: &str) -> Command {
    LazyLock::force(&INSTALLED);
    let mut client = Command::new("timeout");
    client.args(["--verbose", "180"]).arg(program).env("DATABASE_URL", uri);
    client
}

fn python(script: &str, uri: &str) {
    run(client(INSTALLED.join("venv/bin/python"), uri).arg("-B").arg(SOURCES.join(script)));
}

/// node-postgres checks the certificate even with `sslmode=require`.
fn node(platform: &Platform, uri: &str) -> Command {
    let mut node = client("node", uri);
    node.env("NODE_PATH", INSTALLED.join("node_modules")).env("NODE_EXTRA_CA_CERTS", platform.authority());
    node
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn psycopg_prepares_pipelines_copies_and_cancels() {
    on_both("psycopg", |_, uri| python("with_psycopg.py", uri));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn alembic_migrates_and_sqlalchemy_keeps_its_settings_and_locks() {
    on_both("sqlalchemy", |_, uri| python("with_sqlalchemy.py", uri));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn django_migrates_iterates_and_runs_its_tests() {
    on_both("django", |_, uri| python("with_django.py", uri));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn asyncpg_prepares_times_out_and_listens() {
    on_both("asyncpg", |_, uri| python("with_asyncpg.py", uri));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn node_postgres_keeps_its_named_statements_settings_and_locks() {
    on_both("node-postgres", |platform, uri| drop(run(node(platform, uri).arg(SOURCES.join("with_pg.js")))));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn postgres_js_pipelines_and_reserves_connections() {
    on_both("postgres-js", |platform, uri| drop(run(node(platform, uri).arg(SOURCES.join("with_postgres_js.js")))));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn jdbc_prepares_batches_and_fetches_in_parts() {
    let classes = format!("{}:/usr/share/java/postgresql.jar", INSTALLED.join("classes").display());
    on_both("jdbc", |_, uri| drop(run(client("java", uri).args(["-cp", &classes, "WithJdbc"]))));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn active_record_migrates_under_its_lock_and_reads_intervals() {
    // Another Ruby in the PATH would not find Debian's gems.
    on_both("active-record", |_, uri| drop(run(client("/usr/bin/ruby", uri).arg(SOURCES.join("with_active_record.rb")))));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn lib_pq_executes_its_own_unnamed_statements() {
    on_both("lib-pq", |_, uri| drop(run(&mut client(INSTALLED.join("with_pq"), uri))));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn neons_serverless_driver_works() {
    let check = |platform: &Platform, uri: &str| drop(run(node(platform, uri).arg(SOURCES.join("with_neon.js"))));
    on_both("neon", |platform, uri| {
        check(platform, uri);
        // The example of docs/guides/sql-over-http.md. curl also offers HTTP/2.
        let mut curl = Command::new("curl");
        curl.args(["-sS", "--noproxy", "*", "--cacert"]).arg(platform.authority());
        curl.arg(format!("https://127.0.0.1:{}/sql", platform.proxy_port()))
            .args(["-H", &format!("Neon-Connection-String: {uri}")]);
        let answer = run(curl.args(["-d", r#"{"query": "select $1::int + 1 as n", "params": [41]}"#]));
        assert!(answer.ends_with(r#""rows":[{"n":42}],"command":"SELECT","rowCount":1,"rowAsArray":false}"#), "{answer}");
    });
    let platform = &Platform::up("neon-domain", &["--domain", "db.test"]);
    both(&platform.project("shop")).into_iter().for_each(|uri| check(platform, uri));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn the_programs_that_the_console_shows_connect() {
    let platform = Platform::shared();
    let project = platform.project_from(&json!({ "name": "snippets", "role": "o'\"$\\ :r", "database": "d'\"$\\ ?b" }));
    let (cookie, dir) = (super::console::session_cookie(&platform.key), platform.cluster.dir.join("snippets"));
    let get = |path: &str| platform.request("GET", path, &[("Cookie", &cookie)], "").body;
    let page = get(project.branch_path.trim_start_matches("/v1"));
    std::fs::create_dir(&dir).unwrap();
    std::fs::write(dir.join("ca.crt"), get("/ca.crt")).unwrap();
    let python = INSTALLED.join("venv/bin/python");
    for (id, file, command) in [
        ("psql", "main.sh", &["sh"][..]),
        ("python", "main.py", &[python.to_str().unwrap()]),
        ("node", "main.js", &["node"]),
        ("java", "Main.java", &["java", "-cp", "/usr/share/java/postgresql.jar"]),
        ("go", "main.go", &["/usr/bin/go", "run"]),
    ] {
        let html = page.split_once(&format!("id=\"snippet-{id}\">")).unwrap().1.split_once("</pre>").unwrap().0;
        let program =
            "\"'<>&".chars().fold(html.to_string(), |text, it| text.replace(&format!("&#{};", it as u8), &it.to_string()));
        std::fs::write(dir.join(file), program).unwrap();
        let mut client = client(command[0], "");
        client.env("NODE_PATH", INSTALLED.join("node_modules")).env("GOCACHE", INSTALLED.join("go-cache"));
        client.envs([("GO111MODULE", "off"), ("GOPATH", "/usr/share/gocode")]).current_dir(&dir);
        assert!(run(client.args(&command[1..]).arg(file)).contains("PostgreSQL 1"), "{id}");
    }
}

/// Runs a script with the key of a new organisation.
fn with_neons_api(platform: &Platform, script: &str, name: &str) {
    let (mut node, organisation) = (node(platform, ""), platform.organisation(name));
    let key = platform.caller(&platform.key).key(&organisation, json!({ "name": "ci", "role": "admin" }));
    node.env("NEON_API_HOST", format!("https://127.0.0.1:{}/api/v2", platform.api_port())).env("NEON_API_KEY", &key.token);
    // neonctl would send its requests to a proxy that the environment names.
    node.env("NO_PROXY", "*").env("no_proxy", "*");
    run(node.env("PSQL", ironpage_tests::postgres::program("psql")).env("PGHOSTADDR", "127.0.0.1").arg(SOURCES.join(script)));
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn neonctl_works_without_a_domain() {
    with_neons_api(Platform::shared(), "with_neonctl.js", "neonctl");
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn neonctl_works_with_a_domain() {
    with_neons_api(&Platform::up("neonctl", &["--domain", "db.test"]), "with_neonctl.js", "neonctl");
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn neons_api_client_gets_the_answers_of_its_specification() {
    with_neons_api(Platform::shared(), "with_neon_api.js", "neon-api");
}

#[test]
#[ignore = "installs clients from PyPI, npm and Debian"]
fn prisma_migrates_queries_and_leaves_no_lock_behind() {
    on_both("prisma", |platform, uri| {
        let dir = INSTALLED.join("prisma-project");
        let _ = std::fs::remove_dir_all(&dir);
        run(Command::new("cp").arg("-r").arg(SOURCES.join("prisma")).arg(&dir));
        let prisma = |arguments: &str| {
            let mut node = node(platform, uri);
            node.env("DO_NOT_TRACK", "1").env("NO_UPDATE_NOTIFIER", "1").env("HOME", &dir).current_dir(&dir);
            // In CI, Prisma would not remember from which state it plans the next migration.
            node.env("CI", "false").arg(INSTALLED.join("node_modules/prisma/dist/prisma.js"));
            run(node.args(arguments.split(' ')))
        };
        let migrate = |name: &str| {
            prisma("contract emit");
            prisma(&format!("migration plan --name {name}"));
            assert!(prisma("db migrate").contains(name));
        };
        migrate("items");
        let contract = std::fs::read_to_string(dir.join("contract.prisma")).unwrap();
        std::fs::write(dir.join("contract.prisma"), contract.replace("// The second migration adds this: ", "")).unwrap();
        migrate("prices");
        assert!(!prisma("db migrate").contains("prices"));
        prisma("db verify");
        run(node(platform, uri).arg(dir.join("queries.js")));
        assert_eq!(platform.sql(uri, "insert into \"Item\" (name) values ('pen') returning price"), "0");
        assert_eq!(platform.sql(uri, "select count(*) from pg_locks where locktype = 'advisory'"), "0");
    });
}
