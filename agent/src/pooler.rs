//! Finds PgBouncer, and writes its configuration. Each endpoint has its own, which runs as the endpoint's user.
//!
//! PgBouncer stores no passwords. At each login it reads the role's verifier from Postgres, and it logs in there with the key that
//! it recovers from the proxy's proof (`start_auth_query` and `handle_client_startup` in its src/client.c).

use ironpage_agent_wire::{ADMINISTRATOR, Keeps, Pool, PoolMode};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;

/// Only names the socket: PgBouncer listens on no TCP port.
pub const POOL_PORT: u16 = 1;
/// The file name of PgBouncer's socket, which is beside that of Postgres.
pub const SOCKET: &str = ".s.PGSQL.1";

/// This runs as a superuser in the client's database, whose owner chooses `search_path`. So even the operator has a schema.
const AUTH_QUERY: &str =
    "SELECT rolname, rolpassword FROM pg_catalog.pg_authid WHERE rolname OPERATOR(pg_catalog.=) $1 AND rolcanlogin";
/// For [`AUTH_QUERY`]. Without a limit, a crowd of logins would open a whole pool of them.
const AUTH_CONNECTIONS: u32 = 2;
/// The first version that keeps prepared statements across transactions.
const STATEMENTS_SINCE: (u32, u32) = (1, 21);
/// The proxy enforces the limit on clients. PgBouncer also counts cancel requests, and clients that left while they waited.
const SPARE_CLIENTS: u32 = 1000;

pub fn program() -> Result<PathBuf, String> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let dirs = std::env::split_paths(&path).filter(|dir| dir.is_absolute()).chain(["/usr/sbin".into()]);
    let found = dirs.map(|dir| dir.join("pgbouncer")).find(|program| program.is_file());
    found.ok_or_else(|| "pooled addresses need PgBouncer on the server: run `apt-get install pgbouncer` there".into())
}

/// The content of pgbouncer.ini. `connections_max` bounds the pools of one database together, unless one pool is larger.
pub fn configuration(program: &Path, socket_dir: &Path, postgres_port: u16, pool: &Pool, connections_max: u32) -> String {
    let dir = socket_dir.display().to_string();
    let host = dir.replace('\'', "''");
    let mode = match pool.mode {
        PoolMode::Transaction => "transaction",
        PoolMode::Session => "session",
    };
    let (size, clients) = (pool.size.max(1), pool.clients_max.saturating_add(SPARE_CLIENTS));
    let per_database = connections_max.max(size).saturating_add(AUTH_CONNECTIONS);
    // Older versions refuse to start with a setting that they do not know.
    let statements = if keeps_statements(program) { "max_prepared_statements = 200\n" } else { "" };
    // `admin_users` and `stats_users` stay empty, and the proxy never asks PgBouncer for the database of its console.
    // Idle connections end early because they block DROP DATABASE.
    format!(
        "[databases]
* = host='{host}' port={postgres_port}

[users]
{ADMINISTRATOR} = max_user_connections={AUTH_CONNECTIONS}

[pgbouncer]
listen_port = {POOL_PORT}
unix_socket_dir = {dir}
auth_type = scram-sha-256
auth_user = {ADMINISTRATOR}
auth_query = {AUTH_QUERY}
pool_mode = {mode}
default_pool_size = {size}
max_client_conn = {clients}
max_db_connections = {per_database}
listen_backlog = 4096
ignore_startup_parameters = extra_float_digits
server_idle_timeout = 60
server_login_retry = 1
log_connections = 0
log_disconnections = 0
log_stats = 0
{statements}"
    )
}

/// The proxy gives a client that needs more a direct connection.
pub fn keeps(pool: &Pool) -> Keeps {
    match pool.mode {
        PoolMode::Session => Keeps::Session,
        PoolMode::Transaction if program().is_ok_and(|program| keeps_statements(&program)) => Keeps::Statements,
        PoolMode::Transaction => Keeps::Nothing,
    }
}

/// Each login needs the answer, so the program is asked once. An upgrade of PgBouncer counts from the agent's next start.
fn keeps_statements(program: &Path) -> bool {
    static KEEPS: OnceLock<bool> = OnceLock::new();
    *KEEPS.get_or_init(|| {
        let output = Command::new(program).arg("--version").output();
        output.ok().and_then(|output| version(&String::from_utf8_lossy(&output.stdout))).is_some_and(|it| it >= STATEMENTS_SINCE)
    })
}

/// Reads `PgBouncer 1.18.0`.
fn version(text: &str) -> Option<(u32, u32)> {
    let mut numbers = text.split_whitespace().nth(1)?.split('.').map(str::parse);
    Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_as_numbers() {
        assert!(version("PgBouncer 1.9.0\nlibevent 2.1.12-stable\n").unwrap() < STATEMENTS_SINCE);
        assert!(version("PgBouncer 1.21.0\n").unwrap() >= STATEMENTS_SINCE);
        assert_eq!(version("usage: pgbouncer"), None);
    }

    #[test]
    fn the_socket_has_the_name_that_pgbouncer_gives_it() {
        assert_eq!(SOCKET, format!(".s.PGSQL.{POOL_PORT}"));
    }
}
