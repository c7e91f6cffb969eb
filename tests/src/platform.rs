//! A cluster with a control plane, as `ironpage up --control` makes it.

use crate::http::{Answer, read_answer};
use crate::remover::remove_at_exit;
use crate::{Cluster, Session, tls, wait_until};
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Value, json};
use std::io::Write;
use std::net::TcpStream;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);

pub struct Platform {
    pub cluster: Cluster,
    /// The administrator's key.
    pub key: String,
}

/// A project with its first branch, or another branch of it.
#[derive(Clone, Debug)]
pub struct Project {
    /// The project's path in the API, and the branch's.
    pub path: String,
    pub branch_path: String,
    /// The id of the branch's endpoint.
    pub endpoint: String,
    pub uri: String,
    pub pooled_uri: String,
}

impl Project {
    pub fn endpoint_path(&self) -> String {
        format!("{}/endpoints/{}", self.path, self.endpoint)
    }
}

impl Platform {
    /// A cluster of the test's own. `flags` are further ones for `up`. What a test kills stays dead until [`Platform::start`].
    pub fn up(name: &str, flags: &[&str]) -> Platform {
        Platform::on(Cluster::prepare(name), flags)
    }

    /// The one that tests share, each with its own projects. It has no domain. Its processes must not be stopped.
    pub fn shared() -> &'static Platform {
        static SHARED: LazyLock<Platform> = LazyLock::new(|| {
            let cluster = Cluster::prepare("platform");
            remove_at_exit(&cluster);
            Platform::on(cluster, &[])
        });
        &SHARED
    }

    pub fn on(cluster: Cluster, flags: &[&str]) -> Platform {
        let ports = cluster.port_base.to_string();
        let output = cluster.ironpage(&[&["up", "--detach", "--no-restart", "--control", "--port-base", &ports], flags].concat());
        let said = String::from_utf8_lossy(&output.stderr);
        let key = said.split_whitespace().find(|word| word.starts_with("ipk_")).filter(|_| output.status.success());
        Platform { key: key.unwrap_or_else(|| panic!("{said}\n{}", cluster.log_ends())).into(), cluster }
    }

    /// Starts whatever is down.
    pub fn start(&self) {
        self.cluster.start();
        self.wait_healthy();
    }

    pub fn wait_healthy(&self) {
        wait_until("the control plane is ready", PATIENCE, || self.request("GET", "/v1/health", &[], "").status == 200);
    }

    pub fn api_port(&self) -> u16 {
        self.cluster.port_base + 8
    }

    pub fn proxy_port(&self) -> u16 {
        self.cluster.port_base + 9
    }

    pub fn authority(&self) -> PathBuf {
        let of_init = self.cluster.dir.join("storage");
        if of_init.exists() { &of_init } else { &self.cluster.dir }.join("credentials").join("ca.crt")
    }

    /// Sends only these headers, so no key. The status is 0 if there is no answer.
    pub fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        let connect = || {
            let socket = TcpStream::connect(("127.0.0.1", self.api_port()))?;
            socket.set_nodelay(true)?;
            socket.set_read_timeout(Some(PATIENCE))?;
            tls::Client::new(&self.authority(), None).shake_hands(socket, "localhost")
        };
        let Ok(mut stream) = connect() else { return read_answer(&mut std::io::empty()) };
        let headers: String = headers.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect();
        let head = format!("{method} {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n{headers}");
        // The server may answer and close the connection before everything is sent.
        let _ = stream.write_all(format!("{head}Content-Length: {}\r\n\r\n{body}", body.len()).as_bytes());
        read_answer(&mut stream)
    }

    /// A request with the key and further headers. A null body is left out.
    pub fn call_with(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &Value) -> (u16, Value) {
        let (key, body) = (format!("Bearer {}", self.key), if body.is_null() { String::new() } else { body.to_string() });
        let own = [("Authorization", key.as_str()), ("Content-Type", "application/json")];
        let answer = self.request(method, path, &[&own, headers].concat(), &body);
        (answer.status, serde_json::from_str(&answer.body).unwrap_or(Value::String(answer.body)))
    }

    pub fn call(&self, method: &str, path: &str, body: &Value) -> (u16, Value) {
        self.call_with(method, path, &[], body)
    }

    /// Panics unless the request succeeds. A change is waited for.
    pub fn must(&self, method: &str, path: &str, body: &Value) -> Value {
        let wait = if method == "GET" {
            ""
        } else if path.contains('?') {
            "&wait=true"
        } else {
            "?wait=true"
        };
        let (status, answer) = self.call(method, &format!("{path}{wait}"), body);
        assert!((200..300).contains(&status), "{method} {path} {body}: {status} {answer}\n{}", self.cluster.log_ends());
        answer
    }

    pub fn get(&self, path: &str) -> Value {
        self.must("GET", path, &Value::Null)
    }

    pub fn project(&self, name: &str) -> Project {
        self.project_from(&json!({ "name": name }))
    }

    pub fn project_from(&self, request: &Value) -> Project {
        let made = self.must("POST", "/v1/projects", request);
        made_in(format!("/v1/projects/{}", text(&made["project"]["id"])), &made)
    }

    /// A new branch of the project.
    pub fn branch(&self, project: &Project, request: &Value) -> Project {
        made_in(project.path.clone(), &self.must("POST", &format!("{}/branches", project.path), request))
    }

    /// Returns when the endpoint sleeps.
    pub fn suspend(&self, project: &Project) {
        self.must("POST", &format!("{}/stop", project.endpoint_path()), &Value::Null);
    }

    /// One of Postgres's programs. It reaches the proxy whatever host name its connection string has.
    pub fn client(&self, program: &str) -> Command {
        let mut command = Command::new(crate::postgres::program(program));
        command.env("PGHOSTADDR", "127.0.0.1").env("PGCONNECT_TIMEOUT", "120");
        command
    }

    /// Returns the rows, or psql's error.
    pub fn try_sql(&self, uri: &str, sql: &str) -> Result<String, String> {
        let output =
            self.client("psql").args(["-XAtqw", "-v", "ON_ERROR_STOP=1", "-d", uri, "-c", sql]).output().expect("running psql");
        let [rows, error] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).trim_end().to_string());
        if output.status.success() { Ok(rows) } else { Err(error) }
    }

    pub fn sql(&self, uri: &str, sql: &str) -> String {
        self.try_sql(uri, sql).unwrap_or_else(|error| panic!("{sql}: {error}\n{}", self.cluster.log_ends()))
    }

    pub fn session(&self, uri: &str) -> Session {
        let mut psql = self.client("psql");
        psql.args(["-w", "-d", uri]);
        Session::start(psql)
    }
}

fn made_in(path: String, made: &Value) -> Project {
    Project {
        branch_path: format!("{path}/branches/{}", text(&made["branch"]["id"])),
        path,
        endpoint: text(&made["endpoint"]["id"]).into(),
        uri: text(&made["connection"]["uri"]).into(),
        pooled_uri: text(&made["connection"]["pooled_uri"]).into(),
    }
}

/// Panics unless the value is a string.
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is no string"))
}

/// A name as part of a URL.
pub fn escaped(name: &str) -> String {
    utf8_percent_encode(name, NON_ALPHANUMERIC).to_string()
}

/// The same connection string with another role and password.
pub fn as_role(uri: &str, role: &str, password: &str) -> String {
    let (_, rest) = uri.split_once('@').expect("a connection string has a role");
    format!("postgresql://{}:{}@{rest}", escaped(role), escaped(password))
}
