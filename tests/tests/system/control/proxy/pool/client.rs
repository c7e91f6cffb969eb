//! A client that sends any messages of the protocol, and shows the answers as text.

use super::super::PASSWORD;
use super::super::raw::{Raw, sized, socket_from};
use ironpage_tests::{Platform, Project};
use std::io::{Read, Write};

pub const SYNC: &[u8] = b"S\0\0\0\x04";
pub const FLUSH: &[u8] = b"H\0\0\0\x04";

pub fn message(tag: u8, parts: &[&[u8]]) -> Vec<u8> {
    [vec![tag], sized(&parts.concat())].concat()
}

pub fn query(sql: &str) -> Vec<u8> {
    message(b'Q', &[sql.as_bytes(), b"\0"])
}

/// Postgres chooses the types of the parameters.
pub fn parse(name: &str, sql: &str) -> Vec<u8> {
    message(b'P', &[name.as_bytes(), b"\0", sql.as_bytes(), b"\0\0\0"])
}

pub fn bind(portal: &str, statement: &str, values: &[&str]) -> Vec<u8> {
    let with_length = |value: &&str| [&(value.len() as u32).to_be_bytes(), value.as_bytes()].concat();
    let (count, values) = ((values.len() as u16).to_be_bytes(), values.iter().flat_map(with_length).collect::<Vec<_>>());
    message(b'B', &[portal.as_bytes(), b"\0", statement.as_bytes(), b"\0\0\0", &count, &values, b"\0\0"])
}

pub fn execute(portal: &str, rows_max: u32) -> Vec<u8> {
    message(b'E', &[portal.as_bytes(), b"\0", &rows_max.to_be_bytes()])
}

/// One of the two addresses of an endpoint.
#[derive(Clone)]
pub struct Address<'a> {
    platform: &'a Platform,
    name: String,
}

impl<'a> Address<'a> {
    /// The direct one, and the pooled one.
    pub fn both(platform: &'a Platform, project: &Project) -> [Self; 2] {
        ["", "-pooler"].map(|suffix| Address { platform, name: format!("{}{suffix}", project.endpoint) })
    }

    pub fn pooled(platform: &'a Platform, project: &Project) -> Self {
        let [_, pooled] = Address::both(platform, project);
        pooled
    }

    /// The direct address of the same endpoint.
    pub fn direct(&self) -> Self {
        Address { platform: self.platform, name: self.name.replace("-pooler", "") }
    }

    /// Logs in as `app` to its database, unless `parameters` name others. `|` stands for a zero byte in them.
    pub fn try_connect(&self, parameters: &str, options: &str) -> Result<Client<'a>, String> {
        let mut raw = Raw::connect(self.platform, 1);
        let challenge =
            raw.challenge_with(&format!("user|app|database|app|{parameters}options|endpoint={} {options}|", self.name))?;
        raw.prove(&challenge, PASSWORD);
        let mut client = Client { platform: self.platform, raw, key: Vec::new(), welcome: Vec::new() };
        loop {
            match client.raw.receive()? {
                (b'Z', _) => break,
                (b'K', key) => client.key = key,
                (b'R', _) => {}
                (tag, body) => client.welcome.push(client.show(tag, &body)),
            }
        }
        client.welcome.sort();
        Ok(client)
    }

    pub fn connect(&self) -> Client<'a> {
        self.try_connect("", "").unwrap()
    }
}

pub struct Client<'a> {
    platform: &'a Platform,
    pub raw: Raw,
    key: Vec<u8>,
    /// The parameters and notices of its login, sorted.
    pub welcome: Vec<String>,
}

impl Client<'_> {
    /// The next message, beginning with its tag. If none comes, the tag is `.`.
    pub fn next(&mut self) -> String {
        let mut header = [0; 5];
        if let Err(error) = self.raw.0.read_exact(&mut header) {
            return if error.kind() == std::io::ErrorKind::WouldBlock { ". (no answer)" } else { ". (closed)" }.into();
        }
        let [tag, length @ ..] = header;
        let mut body = vec![0; u32::from_be_bytes(length) as usize - 4];
        self.raw.0.read_exact(&mut body).unwrap();
        self.show(tag, &body)
    }

    /// Leaves out what differs between any two runs: process ids, the numbers of tables and of temporary schemas.
    fn show(&self, tag: u8, body: &[u8]) -> String {
        let text =
            |bytes: &[u8]| bytes.escape_ascii().to_string().replace("\\x00", "|").replace("\\\"", "\"").replace("\\'", "'");
        let shown = match tag {
            b'A' => format!("{} {}", if body[..4] == self.key[..4] { "own" } else { "other" }, text(&body[4..])),
            b'D' => values(&body[2..]).iter().map(|value| value.map_or("NULL".into(), text)).collect::<Vec<_>>().join(","),
            b'T' => {
                let (mut rest, mut columns) = (&body[2..], String::new());
                while let Some(end) = rest.iter().position(|byte| *byte == 0) {
                    columns += &format!("{}{:?}", text(&rest[..end]), &rest[end + 5..end + 19]);
                    rest = &rest[end + 19..];
                }
                columns
            }
            // Two lines of lastval() raise the same error, and a backend that has served others takes the second.
            b'E' if body.ends_with(b"Rlastval\0\0") => text(body).split("|L").next().unwrap().into(),
            _ => text(body),
        };
        let mut pieces = shown.split("pg_temp_");
        let first = format!("{} {}", tag as char, pieces.next().unwrap());
        pieces.fold(first, |all, piece| all + "pg_temp" + piece.trim_start_matches(|letter: char| letter.is_ascii_digit()))
    }

    /// Sends the bytes, and returns the answers up to ReadyForQuery: the rows, or else the error's code and message.
    pub fn exchange(&mut self, bytes: &[u8]) -> String {
        // The server may have closed the connection, and its error is still there to read.
        let _ = self.raw.0.write_all(bytes).and_then(|()| self.raw.0.flush());
        self.answer()
    }

    pub fn answer(&mut self) -> String {
        let mut said = Vec::new();
        loop {
            let message = self.next();
            let field = |letter| message.split('|').find_map(|field| field.strip_prefix(letter)).unwrap_or_default();
            match message.as_bytes()[0] {
                b'Z' => return said.join(" "),
                b'.' => return [said, vec![message[2..].into()]].concat().join(" "),
                b'D' => said.push(message[2..].to_string()),
                b'E' => said.push(format!("{}: {}", field('C'), field('M'))),
                _ => {}
            }
        }
    }

    pub fn ask(&mut self, sql: &str) -> String {
        self.exchange(&query(sql))
    }

    /// Runs statements that must succeed, and return no row.
    #[track_caller]
    pub fn run(&mut self, sql: &str) {
        assert_eq!(self.ask(sql), "", "{sql}");
    }

    #[track_caller]
    pub fn prepare(&mut self, name: &str, sql: &str) {
        assert_eq!(self.exchange(&[&parse(name, sql), SYNC].concat()), "", "{sql}");
    }

    pub fn call(&mut self, name: &str, values: &[&str]) -> String {
        self.exchange(&[&bind("", name, values), &execute("", 0), SYNC].concat())
    }

    pub fn pid(&mut self) -> i32 {
        let answer = self.ask("select pg_backend_pid()");
        answer.parse().expect(&answer)
    }

    /// Returns when the proxy has passed the request on.
    pub fn cancel(&self) {
        let mut socket = socket_from(self.platform, 1);
        socket.write_all(&sized(&[&[4, 210, 22, 46], &self.key[..]].concat())).unwrap();
        assert_eq!(socket.read(&mut [0]).unwrap(), 0);
    }

    /// Returns when the session has ended, and holds no more locks.
    pub fn close(mut self) {
        let _ = self.raw.0.write_all(&message(b'X', &[])).and_then(|()| self.raw.0.flush());
        while !self.next().starts_with('.') {}
    }
}

fn values(mut row: &[u8]) -> Vec<Option<&[u8]>> {
    let mut values = Vec::new();
    while let Some((length, rest)) = row.split_first_chunk() {
        let length = usize::try_from(i32::from_be_bytes(*length)).ok();
        values.push(length.map(|length| &rest[..length]));
        row = &rest[length.unwrap_or(0)..];
    }
    values
}
