//! Headless Chromium, through its DevTools protocol: JSON messages that end with NUL, on its descriptors 3 and 4.

use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

const PATIENCE: Duration = Duration::from_secs(120);
/// The last one keeps Chromium from reaching anything but this machine.
const FLAGS: [&str; 11] = [
    "--headless",
    "--remote-debugging-pipe",
    "--ignore-certificate-errors",
    "--disable-gpu",
    "--disable-dev-shm-usage",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    // Back then loads the page again and restores its forms, as it does once a page has left that cache.
    "--disable-back-forward-cache",
    "--no-proxy-server",
    "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
];

pub struct Devtools {
    chromium: Child,
    socket: BufReader<UnixStream>,
    last_id: u64,
    /// That of the one tab.
    session: Value,
    /// What the tab has reported so far.
    pub events: Vec<Value>,
}

impl Devtools {
    pub fn start(profile: &Path) -> Devtools {
        let (ours, theirs) = UnixStream::pair().expect("a pair of sockets");
        ours.set_read_timeout(Some(PATIENCE)).expect("a time limit");
        // Chromium's sandbox refuses root, and needs user namespaces, which containers lack. It only shows our own pages.
        let chromium =
            (Command::new("sh").args(["-c", r#"exec chromium --no-sandbox "$@" 3<&0 4>&0 </dev/null"#, "sh"]).args(FLAGS))
                .arg(format!("--user-data-dir={}", profile.display()))
                .env("HOME", profile)
                .stdin(OwnedFd::from(theirs))
                .stdout(Stdio::null())
                .stderr(Stdio::null())
                .spawn()
                .expect("running sh");
        let mut devtools =
            Devtools { chromium, socket: BufReader::new(ours), last_id: 0, session: Value::Null, events: Vec::new() };
        let tab = devtools.call("Target.createTarget", json!({ "url": "about:blank" }));
        devtools.session =
            devtools.call("Target.attachToTarget", json!({ "targetId": tab["targetId"], "flatten": true }))["sessionId"].take();
        devtools
    }

    pub fn call(&mut self, method: &str, parameters: Value) -> Value {
        self.try_call(method, parameters).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    pub fn try_call(&mut self, method: &str, parameters: Value) -> Result<Value, Value> {
        self.last_id += 1;
        let mut request = json!({ "id": self.last_id, "method": method, "params": parameters, "sessionId": self.session });
        request.as_object_mut().expect("an object").retain(|_, value| !value.is_null());
        let gone = "Chromium does not answer; it must be on the PATH as `chromium`";
        self.socket.get_mut().write_all(format!("{request}\0").as_bytes()).expect(gone);
        loop {
            let mut bytes = Vec::new();
            self.socket.read_until(0, &mut bytes).expect(gone);
            let mut message: Value = serde_json::from_slice(bytes.strip_suffix(&[0]).expect(gone)).expect("JSON");
            match message.get("error") {
                _ if message["id"] != self.last_id => self.events.push(message),
                Some(error) => return Err(error.clone()),
                None => return Ok(message["result"].take()),
            }
        }
    }
}

impl Drop for Devtools {
    fn drop(&mut self) {
        // Chromium ends with all its processes when the pipe closes.
        let _ = self.socket.get_ref().shutdown(std::net::Shutdown::Both);
        let _ = self.chromium.wait();
    }
}
