//! Decides which sessions of the pooled address need a connection of their own.
//!
//! In transaction mode, PgBouncer lends a connection for one transaction. State that a session leaves there is lost to it, and
//! harms the next borrower. So the proxy sends known cases straight to Postgres: at the login, or between two transactions.

use crate::frames::Frames;
use crate::message;
use crate::startup::Startup;
use ironpage_agent_wire::Keeps;
use std::collections::BTreeMap;

/// PgBouncer restores these settings for each transaction (its src/varcache.c).
const TRACKED: [&str; 5] = ["client_encoding", "DateStyle", "TimeZone", "standard_conforming_strings", "application_name"];

/// Why this session cannot begin in the pool.
pub fn obstacle_at_login(startup: &Startup) -> Option<String> {
    if let Some(program @ (b"pg_dump" | b"pg_dumpall" | b"pg_restore")) = startup.get("application_name") {
        return Some(format!("{} changes settings of its session", program.escape_ascii()));
    }
    // The first is PgBouncer's console. Prisma drops the second right after its use, which pooled connections would block.
    if startup.database() == b"pgbouncer" || startup.database().starts_with(b"prisma_migrate_shadow_db_") {
        return Some("of its database's name".into());
    }
    startup.parameters.iter().find_map(|(name, value)| match &name[..] {
        "database" | "extra_float_digits" => None,
        // PgBouncer quotes these values byte by byte, also for the superuser's connection that reads verifiers. In an encoding like
        // SJIS, a byte above 127 could swallow a backslash of that quoting.
        _ if TRACKED.iter().any(|tracked| tracked.eq_ignore_ascii_case(name)) && value.is_ascii() => None,
        _ => Some(format!("PgBouncer cannot keep its parameter {name:?}")),
    })
}

/// Follows a pooled session, to know when it holds no connection of the pool.
#[derive(Default)]
pub struct Watch {
    pool_keeps_statements: bool,
    answers: Frames,
    /// How many ReadyForQuery are still to come.
    awaited: u64,
    /// Whether the client has begun a request that no Sync has ended yet.
    in_request: bool,
    has_just_synced: bool,
    in_transaction: bool,
    /// The tracked settings that the session has changed.
    pub settings: BTreeMap<&'static str, Vec<u8>>,
}

impl Watch {
    /// `None` if the pool keeps everything.
    pub fn new(pool_keeps: Keeps) -> Option<Watch> {
        (pool_keeps != Keeps::Session)
            .then(|| Watch { pool_keeps_statements: pool_keeps == Keeps::Statements, ..Watch::default() })
    }

    pub fn sent(&mut self, tag: u8) {
        self.has_just_synced = tag == b'S';
        match tag {
            b'Q' | b'S' | b'F' => (self.awaited, self.in_request) = (self.awaited + 1, false),
            // The data of COPY belongs to the request before it.
            b'd' | b'c' | b'f' => {}
            _ => self.in_request = true,
        }
    }

    pub fn received(&mut self, bytes: &[u8]) {
        self.answers.feed(bytes, |tag, body| match tag {
            b'Z' => (self.awaited, self.in_transaction) = (self.awaited.saturating_sub(1), body != b"I"),
            // COPY ignores the Sync that came with its request, and the client sends another (CopyGetData, copyfromparse.c).
            b'G' if self.has_just_synced && self.awaited == 1 => (self.awaited, self.in_request) = (0, true),
            b'S' => {
                let setting = message::string(body).and_then(|(name, rest)| {
                    Some((*TRACKED.iter().find(|tracked| tracked.as_bytes() == name)?, message::string(rest)?.0.to_vec()))
                });
                self.settings.extend(setting);
            }
            _ => {}
        });
    }

    /// Why the session must leave the pool before `bytes`, which begin with a message. `None` also if it cannot leave now.
    pub fn obstacle(&self, bytes: &[u8]) -> Option<&'static str> {
        if self.awaited > 0 || self.in_request || self.in_transaction || !self.answers.is_between_messages() {
            return None;
        }
        let text = match (bytes.first()?, bytes.get(5..)?) {
            (b'Q', text) => text,
            (b'P', [1..=u8::MAX, ..]) if !self.pool_keeps_statements => return Some("it prepares a named statement"),
            (b'P', body) => message::string(body)?.1,
            _ => return None,
        };
        obstacle_in_sql(text.split(|byte| *byte == 0).next()?)
    }
}

/// Looks only at the beginning of a statement. A false alarm costs a direct connection, and changes no result.
fn obstacle_in_sql(sql: &[u8]) -> Option<&'static str> {
    let is_gap = |byte: &u8| !byte.is_ascii_alphanumeric() && *byte != b'_';
    let mut words = sql.split(is_gap).filter(|word| !word.is_empty() && !word.eq_ignore_ascii_case(b"session"));
    let head: [&[u8]; 5] = std::array::from_fn(|_| words.next().unwrap_or_default());
    let is = |index: usize, word: &str| head[index].eq_ignore_ascii_case(word.as_bytes());
    let locks = ["pg_advisory_lock", "pg_advisory_lock_shared", "pg_try_advisory_lock", "pg_try_advisory_lock_shared"];
    if is(0, "select") && (1..head.len()).any(|index| locks.iter().any(|lock| is(index, lock))) {
        return Some("it takes an advisory lock for the session");
    }
    if is(0, "listen") {
        return Some("it listens for notifications");
    }
    // Prisma's client sets the path to `public` on each connection. That harms nobody, and such applications need the pool.
    let value = if is(2, "to") { 3 } else { 2 };
    let is_public = is(value, "public") && (is(value + 1, "") || is(value + 1, "set"));
    (is(0, "set") && (is(1, "search_path") || is(1, "schema")) && !is_public).then_some("it sets search_path")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::tagged;
    use crate::startup::tests::startup;

    fn query(sql: &str) -> Vec<u8> {
        tagged(b'Q', &[sql.as_bytes(), b"\0"])
    }

    #[test]
    fn only_logins_that_pgbouncer_can_serve_are_pooled() {
        for pooled in ["", "database|shop|application_name|psql|", "extra_float_digits|3|timezone|UTC|client_encoding|'utf-8'|"] {
            assert_eq!(obstacle_at_login(&startup(pooled)), None, "{pooled}");
        }
        let direct =
            ["application_name|pg_dump|", "database|pgbouncer|", "options|-c a=b|", "replication|database|", "TimeZone|é|"];
        for parameters in direct {
            assert!(obstacle_at_login(&startup(parameters)).is_some(), "{parameters}");
        }
        assert!(obstacle_at_login(&Startup { role: "pgbouncer".into(), ..startup("") }).is_some());
    }

    #[test]
    fn statements_that_need_a_session_are_recognised() {
        let watch = Watch::default();
        let locks = ["SELECT pg_advisory_lock(72707369)", " select pg_catalog.pg_try_advisory_lock ($1)"];
        for sql in locks.into_iter().chain([
            "LISTEN a",
            "SET SESSION search_path TO a",
            "SET SCHEMA 'a'",
            "SET search_path = \"a\"",
            "set search_path to public, a",
        ]) {
            assert!(watch.obstacle(&query(sql)).is_some(), "{sql}");
            assert!(watch.obstacle(&tagged(b'P', &[b"\0", sql.as_bytes(), b"\0\0\0"])).is_some(), "{sql}");
        }
        let harmless =
            ["", "select pg_advisory_xact_lock(1)", "insert into t values ('pg_advisory_lock')", "SET LOCAL search_path = a"];
        for sql in harmless.into_iter().chain(["SET search_path = \"public\";\nSET NAMES 'UTF8';"]) {
            assert_eq!(watch.obstacle(&query(sql)), None, "{sql}");
        }
        let named = tagged(b'P', &[b"s0\0select 1\0\0\0"]);
        assert!((0..=named.len()).all(|end| watch.obstacle(&named[..end]).is_some() == (end > 5)));
        let newer = Watch::new(Keeps::Statements).unwrap();
        assert_eq!(newer.obstacle(&named), None);
        assert!(newer.obstacle(&tagged(b'P', &[b"s0\0listen a\0\0\0"])).is_some());
    }

    #[test]
    fn a_session_can_leave_after_a_copy_in_either_protocol() {
        for (request, rest) in [(&b"Q"[..], &b"dc"[..]), (b"PBES", b"dcS")] {
            let mut watch = Watch::default();
            request.iter().for_each(|tag| watch.sent(*tag));
            watch.received(&tagged(b'G', &[b"\0\0\0"]));
            assert_eq!(watch.obstacle(&query("listen a")), None);
            rest.iter().for_each(|tag| watch.sent(*tag));
            assert_eq!(watch.obstacle(&query("listen a")), None);
            watch.received(&tagged(b'Z', &[b"I"]));
            assert!(watch.obstacle(&query("listen a")).is_some());
        }
    }

    #[test]
    fn a_session_leaves_only_between_transactions() {
        let mut watch = Watch::default();
        let can_leave = |watch: &Watch| watch.obstacle(&query("listen a")).is_some();
        watch.sent(b'P');
        assert!(!can_leave(&watch));
        watch.sent(b'S');
        watch.sent(b'Q');
        watch.received(&tagged(b'Z', &[b"I"]));
        assert!(!can_leave(&watch));
        watch.received(&tagged(b'Z', &[b"T"]));
        assert!(!can_leave(&watch));
        watch.sent(b'Q');
        watch.received(
            &[tagged(b'S', &[b"TimeZone\0Asia/Tokyo\0"]), tagged(b'S', &[b"is_superuser\0on\0"]), tagged(b'Z', &[b"I"])].concat(),
        );
        assert!(can_leave(&watch));
        assert_eq!(watch.settings, [("TimeZone", b"Asia/Tokyo".to_vec())].into());
        watch.received(b"N\0");
        assert!(!can_leave(&watch));
    }
}
