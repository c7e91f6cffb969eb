//! The command line against a control plane (docs/guides/remote-cli.md).

mod checkout;
mod deleted;
mod protected;
mod recipe;
mod settings;
mod targets;
mod verbs;

use ironpage_tests::{Cluster, Platform};
use serde_json::Value;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

/// Somebody with a home and a working directory of their own, and none of Ironpage's variables. Both go away when this is dropped.
struct User {
    home: TempDir,
    cwd: PathBuf,
}

/// What a command did.
struct Ran {
    code: Option<i32>,
    out: String,
    err: String,
}

impl User {
    fn new(name: &str) -> User {
        // Paths in connection strings must survive the space and the quote.
        let home = TempDir::with_prefix(format!("ironpage-{name}'s home-")).unwrap();
        std::fs::create_dir_all(home.path().join("app")).unwrap();
        User { cwd: home.path().join("app"), home }
    }

    fn logged_in(name: &str, platform: &Platform) -> User {
        let user = User::new(name);
        let ran = user.login(&url(platform), platform, &platform.key);
        assert_eq!(ran.code, Some(0), "{}", ran.err);
        user
    }

    fn login(&self, url: &str, platform: &Platform, key: &str) -> Ran {
        let mut login = self.command(&["login", url, "--ca", platform.authority().to_str().unwrap()]);
        let mut child = login.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();
        // A bad URL is refused before the key is read.
        let _ = writeln!(child.stdin.take().unwrap(), "{key}");
        Ran::of(child.wait_with_output().unwrap())
    }

    /// Any program, with `ironpage` and Postgres's clients in its PATH.
    fn program(&self, program: &str) -> Command {
        let own = Cluster::program("ironpage");
        let path = format!("{}:{}:/usr/bin:/bin", own.parent().unwrap().display(), ironpage_tests::postgres::bindir().display());
        let mut command = Command::new(program);
        command
            .env_clear()
            .env("PATH", path)
            .env("HOME", self.home.path())
            .env("XDG_CONFIG_HOME", self.home.path().join("config"));
        command.current_dir(&self.cwd).stdin(Stdio::null());
        command
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.program("ironpage");
        command.args(arguments);
        command
    }

    fn run(&self, arguments: &[&str]) -> Ran {
        Ran::by(&mut self.command(arguments))
    }

    #[track_caller]
    fn must(&self, arguments: &[&str]) -> String {
        self.run(arguments).success()
    }

    #[track_caller]
    fn json(&self, arguments: &[&str]) -> Value {
        serde_json::from_str(&self.must(&[arguments, &["--json"]].concat())).unwrap()
    }

    #[track_caller]
    fn is_refused(&self, arguments: &[&str], why: &str) {
        self.run(arguments).refusal(why);
    }

    /// `ironpage psql` with these arguments.
    #[track_caller]
    fn sql(&self, arguments: &[&str], sql: &str) -> String {
        self.must(&[&["psql"], arguments, &["--", "-XAtqw", "-v", "ON_ERROR_STOP=1", "-c", sql]].concat())
    }

    fn shell(&self, script: &str) -> Ran {
        Ran::by(self.program("sh").args(["-ec", script]))
    }
}

impl Ran {
    fn by(command: &mut Command) -> Ran {
        Ran::of(command.output().unwrap())
    }

    fn of(output: std::process::Output) -> Ran {
        let [out, err] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).trim_end().to_string());
        Ran { code: output.status.code(), out, err }
    }

    #[track_caller]
    fn success(self) -> String {
        assert_eq!(self.code, Some(0), "{}\n{}", self.out, self.err);
        self.out
    }

    #[track_caller]
    fn refusal(self, why: &str) {
        assert!(self.code == Some(1) && self.err.contains(why), "no {why:?}: {:?}\n{}\n{}", self.code, self.out, self.err);
    }
}

fn url(platform: &Platform) -> String {
    format!("https://localhost:{}", platform.api_port())
}

fn names(list: &Value) -> Vec<&str> {
    list.as_array().unwrap().iter().map(|item| item["name"].as_str().unwrap()).collect()
}
