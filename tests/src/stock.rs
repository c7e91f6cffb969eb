//! A stock Postgres beside the cluster: the source of an import, or a server on an exported directory.

use std::collections::BTreeMap;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::sync::{Mutex, PoisonError};
use std::thread::{self, ThreadId};

/// A data directory. Its server listens on a socket beside it, and is stopped when this is dropped.
pub struct Stock {
    pub dir: PathBuf,
    /// Part of the socket's name. No port is open, unless `address` is set.
    port: u16,
    address: &'static str,
}

impl Stock {
    /// Makes a data directory with initdb. It has no checksums unless `arguments` ask for them.
    pub fn init(dir: &Path, arguments: &[&str]) -> Stock {
        let stock = Stock::on(dir);
        let plain = must(tool("initdb").arg("--help")).contains("--no-data-checksums").then_some("--no-data-checksums");
        must(tool("initdb").arg("-D").arg(dir).args(plain).args(["-U", "postgres", "--no-sync", "-A", "trust"]).args(arguments));
        stock
    }

    /// A data directory that exists already.
    pub fn on(dir: &Path) -> Stock {
        Stock { dir: dir.to_path_buf(), port: 5432, address: "" }
    }

    /// A directory for tests, to which the user that Postgres runs as may write. Panics if another test has used `name`: side by
    /// side, the two would talk to each other's servers.
    pub fn scratch(name: &str) -> PathBuf {
        static USERS: Mutex<BTreeMap<String, ThreadId>> = Mutex::new(BTreeMap::new());
        let test = thread::current().id();
        let first = *USERS.lock().unwrap_or_else(PoisonError::into_inner).entry(name.to_string()).or_insert(test);
        assert_eq!(first, test, "two tests use the directory '{name}'");
        let base = std::env::var_os("IRONPAGE_TEST_DIR").map_or_else(|| PathBuf::from("/var/tmp/ironpage-tests"), PathBuf::from);
        let dir = base.join(format!("stock-{name}-{}", std::process::id()));
        let _ = std::fs::remove_dir_all(&dir);
        std::fs::create_dir_all(&dir).unwrap_or_else(|error| panic!("{}: {error}", dir.display()));
        if let Some((uid, gid)) = postgres_user() {
            std::os::unix::fs::chown(&dir, Some(uid), Some(gid)).expect("giving a directory away");
        }
        dir
    }

    fn socket_dir(&self) -> &Path {
        self.dir.parent().expect("a data directory has a parent")
    }

    /// Starts the server; panics with the end of its log if it does not come up.
    pub fn start(&self) {
        let output = self.pg_ctl(&["start", "-w", "-t", "60"]);
        assert!(output.status.success(), "{}\n{}", said(&output), std::fs::read_to_string(self.log()).unwrap_or_default());
    }

    /// Starts the server on a free port of 127.0.0.1 too, and returns that.
    pub fn start_on_loopback(&mut self) -> u16 {
        let free = std::net::TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("finding a port");
        (self.address, self.port) = ("127.0.0.1", free.port());
        self.start();
        self.port
    }

    fn log(&self) -> PathBuf {
        self.dir.with_extension("log")
    }

    fn pg_ctl(&self, arguments: &[&str]) -> Output {
        let options = format!(
            "-c listen_addresses='{}' -c unix_socket_directories={} -p {}",
            self.address,
            self.socket_dir().display(),
            self.port
        );
        let mut command = tool("pg_ctl");
        command.arg("-D").arg(&self.dir).arg("-l").arg(self.log()).args(arguments);
        if arguments.first() == Some(&"start") {
            command.arg("-o").arg(options);
        }
        run(&mut command)
    }

    /// Stops the server cleanly.
    pub fn stop(&self) {
        self.stop_in("fast");
    }

    /// Stops the server in one of pg_ctl's modes.
    pub fn stop_in(&self, mode: &str) {
        let output = self.pg_ctl(&["stop", "-m", mode, "-w"]);
        assert!(output.status.success(), "{}", said(&output));
    }

    /// A client program that connects to the server.
    pub fn client(&self, program: &str) -> Command {
        let mut command = tool(program);
        command.arg("-h").arg(self.socket_dir()).args(["-p", &self.port.to_string(), "-U", "postgres"]);
        command
    }

    /// Creates `role`, and makes the server ask it for its password.
    pub fn ask_for_password(&self, role: &str, password: &str) {
        self.sql(&format!("create role {role} superuser replication login password '{password}'"));
        let path = self.dir.join("pg_hba.conf");
        let hba = std::fs::read_to_string(&path).expect("pg_hba.conf");
        let asked = format!("local all {role} scram-sha-256\nlocal replication {role} scram-sha-256\n");
        std::fs::write(&path, asked + &hba).expect("pg_hba.conf");
        self.sql("select pg_reload_conf()");
    }

    /// The server's URL for `ironpage import`.
    pub fn url(&self) -> String {
        format!("postgres:///postgres?host={}&port={}&user=postgres", self.socket_dir().display(), self.port)
    }

    pub fn sql_in(&self, database: &str, sql: &str) -> String {
        must(self.client("psql").args(["-XAtq", "-v", "ON_ERROR_STOP=1", "-d", database, "-c", sql]))
    }

    pub fn sql(&self, sql: &str) -> String {
        self.sql_in("postgres", sql)
    }

    /// Runs `pg_checksums --check`. The server must be down.
    pub fn check_checksums(&self) -> String {
        must(tool("pg_checksums").arg("--check").arg("-D").arg(&self.dir))
    }
}

impl Drop for Stock {
    fn drop(&mut self) {
        if self.dir.join("postmaster.pid").exists() {
            self.pg_ctl(&["stop", "-m", "immediate"]);
        }
    }
}

/// The output of pg_dumpall, without what differs between copies: the locations of tablespaces, and the random words that newer
/// minor releases of pg_dump protect their scripts with.
pub fn dump(mut client: Command) -> String {
    let text = must(client.args(["--no-sync", "-l", "postgres"]));
    let plain = |line: &str| match line.split_once(" LOCATION ") {
        Some((tablespace, _)) => tablespace.to_string(),
        None => line.to_string(),
    };
    let lines = text.lines().filter(|line| !line.starts_with("\\restrict") && !line.starts_with("\\unrestrict"));
    lines.map(plain).collect::<Vec<_>>().join("\n")
}

/// Builds a library that registers a WAL resource manager, 'of a test'. The library's function write_record() writes a record of
/// that kind. Its file lies beside the server's data.
pub fn resource_manager(stock: &Stock) -> PathBuf {
    const SOURCE: &str = "
        #include \"postgres.h\"
        #include \"access/xlog.h\"
        #include \"access/xlog_internal.h\"
        #include \"access/xloginsert.h\"
        #include \"fmgr.h\"
        PG_MODULE_MAGIC;
        static void redo(XLogReaderState *record) {}
        static void describe(StringInfo text, XLogReaderState *record) {}
        static const char *identify(uint8 info) { return \"nothing\"; }
        static RmgrData manager = {.rm_name = \"of a test\", .rm_redo = redo, .rm_desc = describe, .rm_identify = identify};
        PG_FUNCTION_INFO_V1(write_record);
        Datum write_record(PG_FUNCTION_ARGS)
        {
            char data = 'x';
            XLogBeginInsert();
            XLogRegisterData(&data, 1);
            XLogFlush(XLogInsert(RM_EXPERIMENTAL_ID, 0));
            PG_RETURN_VOID();
        }
        void _PG_init(void);
        void _PG_init(void) { RegisterCustomRmgr(RM_EXPERIMENTAL_ID, &manager); }
    ";
    let (source, library) = (stock.dir.with_extension("c"), stock.dir.with_extension("so"));
    std::fs::write(&source, SOURCE).expect("writing a program");
    let include = must(tool("pg_config").arg("--includedir-server"));
    must(Command::new("cc").args(["-shared", "-fPIC", "-I", &include, "-o"]).args([&library, &source]));
    library
}

/// Checks that pg_amcheck finds nothing wrong in any database.
pub fn amcheck(mut client: Command) {
    let output = run(client.args(["--all", "--heapallindexed", "--parent-check"]));
    assert!(output.status.success() && output.stdout.is_empty(), "pg_amcheck: {}", said(&output));
}

/// A command that runs one of Postgres's programs, or the program at an absolute path, as the user that Postgres needs.
pub fn tool(program: &str) -> Command {
    let mut command = Command::new(crate::postgres::program(program));
    command.current_dir("/").stdin(Stdio::null()).env("PGCONNECT_TIMEOUT", "10").env("LC_ALL", "C.UTF-8");
    if let Some((uid, gid)) = postgres_user() {
        command.uid(uid).gid(gid).env_remove("HOME");
    }
    command
}

/// The user and group that Postgres runs as, if these are not our own.
pub fn postgres_user() -> Option<(u32, u32)> {
    if !rustix::process::geteuid().is_root() {
        return None;
    }
    let passwd = std::fs::read_to_string("/etc/passwd").ok()?;
    let line = passwd.lines().find(|line| line.starts_with("postgres:"))?;
    let mut fields = line.split(':').skip(2).map(|field| field.parse().ok());
    Some((fields.next()??, fields.next()??))
}

fn run(command: &mut Command) -> Output {
    command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"))
}

/// Runs a command that must succeed, and returns its standard output.
pub fn must(command: &mut Command) -> String {
    let output = run(command);
    assert!(output.status.success(), "{command:?}: {}", said(&output));
    String::from_utf8_lossy(&output.stdout).trim_end().to_string()
}

fn said(output: &Output) -> String {
    let parts = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
    format!("{}: {}", output.status, parts.concat())
}
