//! Changes roles and databases in a branch's read-write endpoint. Every change can be repeated. Also reads an endpoint's metrics.

use crate::app::App;
use crate::error::{Error, Result, quoted, with_causes};
use crate::store::{Link, Parameters, rows};
use crate::{definitions, fault};
use ironpage_agent_wire::{
    ADMINISTRATION_DATABASE, ADMINISTRATION_OPTIONS, ADMINISTRATOR, Agent, EndpointId, OBSERVER, OWNER_ROLE, Target,
};
use ironpage_control_api::{Code, PostgresMetrics};
use ironpage_telemetry::log::{self, Level};
use postgres_protocol::escape::{escape_identifier as name_of, escape_literal};
use serde::de::DeserializeOwned;
use std::time::Duration;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, NoTls};

const PATIENCE: Duration = Duration::from_secs(120);
const APPLICATION: &str = "ironpage-control";
/// A user's open transaction must not hold up the project's operations for long.
const SESSION: &str = "SET lock_timeout = '10s'";
/// Finds another session of the control plane. A project's steps run one at a time, so an earlier attempt or step has left it.
const EARLIER_SESSION: &str = "SELECT pid FROM pg_stat_get_activity(NULL) WHERE pid <> pg_backend_pid() \
    AND usesysid = current_user::text::regrole AND application_name = current_setting('application_name') LIMIT 1";
/// How often an attempt looks for that session before it fails, and lets the steps of other projects run.
const LOOKS_MAX: usize = 100;
const LOOK_EVERY: Duration = Duration::from_millis(20);
const METRICS_PATIENCE: Duration = Duration::from_secs(5);
/// Leaves out the administrator's sessions and database, which only the server uses.
const METRICS: &str = "SELECT (to_jsonb(sessions) || to_jsonb(sums))::text FROM ( \
        SELECT to_char(pg_postmaster_start_time() AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS\"Z\"') AS started_at, \
            count(*) AS connections, count(*) FILTER (WHERE state = 'active') AS active_connections \
        FROM pg_stat_activity WHERE backend_type = 'client backend' AND usename <> current_user) sessions, ( \
        SELECT coalesce(sum(xact_commit), 0) AS commits, coalesce(sum(xact_rollback), 0) AS rollbacks, \
            coalesce(sum(deadlocks), 0) AS deadlocks, coalesce(sum(blks_hit), 0) AS blocks_hit, \
            coalesce(sum(blks_read), 0) AS blocks_read, coalesce(sum(tup_returned), 0) AS rows_returned, \
            coalesce(sum(tup_inserted + tup_updated + tup_deleted), 0) AS rows_written, coalesce(sum(temp_bytes), 0) AS temporary_bytes \
        FROM pg_stat_database WHERE datname <> current_database()) sums";

/// Wakes the endpoint, and logs in as the administrator.
pub async fn connect(agent: &Agent, id: &EndpointId) -> Result<Link> {
    log_in(agent.connect(id, Target::Postgres).await?, ADMINISTRATION_DATABASE, APPLICATION).await
}

/// Reads from a running endpoint without keeping it awake. `None` unless it runs.
pub async fn observe<T>(app: &App, id: &EndpointId, read: impl AsyncFnOnce(&Postgres) -> Result<T>) -> Result<Option<T>> {
    // Each look takes one of the endpoint's few connections for superusers.
    let _one_at_a_time = app.metrics_locks.lock(id.as_str()).await;
    let ask = async {
        let Ok(socket) = app.agent.connect(id, Target::RunningPostgres).await else { return Ok(None) };
        read(&Postgres(log_in(socket, ADMINISTRATION_DATABASE, OBSERVER).await?)).await.map(Some)
    };
    tokio::time::timeout(METRICS_PATIENCE, ask).await.map_err(|_| Error::unavailable("the endpoint does not answer"))?
}

#[derive(Clone, Copy)]
pub struct Login<'a> {
    pub role: &'a str,
    pub password: &'a str,
    pub database: &'a str,
    pub options: &'a str,
}

impl Login<'_> {
    /// The agent's connections need no password for that role.
    pub fn administrator(database: &str) -> Login<'_> {
        Login { role: ADMINISTRATOR, password: "", database, options: ADMINISTRATION_OPTIONS }
    }
}

async fn log_in(socket: tokio::net::UnixStream, database: &str, application: &str) -> Result<Link> {
    log_in_as(socket, Login::administrator(database), application).await
}

async fn log_in_as(socket: tokio::net::UnixStream, login: Login<'_>, application: &str) -> Result<Link> {
    let mut config = Config::new();
    config.user(login.role).password(login.password).dbname(login.database).options(login.options).application_name(application);
    let (client, connection) = patiently(config.connect_raw(socket, NoTls)).await?;
    Ok(Link::new(client, connection))
}

pub struct Postgres(Link);

impl Postgres {
    /// Postgres goes on with a statement whose client has timed out or died. The new session waits for its end, because it
    /// would otherwise miss its effect, and take its locks for those of a user.
    pub async fn of(app: &App, branch: &rows::Branch) -> Result<Postgres> {
        let link = connect(&app.agent, &definitions::agent_id(branch.writer()?)?).await?;
        patiently(link.client.batch_execute(SESSION)).await?;
        let mut looks = 0..LOOKS_MAX;
        while let Some(earlier) = patiently(link.client.query_opt(EARLIER_SESSION, &[])).await? {
            if looks.next().is_none() {
                let pid: i32 = earlier.try_get(0).map_err(failed)?;
                return Err(Error::unavailable(format!("process {pid} of the endpoint still works on an earlier attempt")));
            }
            tokio::time::sleep(LOOK_EVERY).await;
        }
        Ok(Postgres(link))
    }

    /// A session beside the project's operations, which must change nothing.
    pub async fn observer(app: &App, branch: &rows::Branch) -> Result<Postgres> {
        let socket = app.agent.connect(&definitions::agent_id(branch.writer()?)?, Target::Postgres).await?;
        log_in(socket, ADMINISTRATION_DATABASE, OBSERVER).await.map(Postgres)
    }

    /// A further session of a step. It waits for no earlier one.
    pub async fn with(app: &App, branch: &rows::Branch, login: Login<'_>) -> Result<Postgres> {
        let socket = app.agent.connect(&definitions::agent_id(branch.writer()?)?, Target::Postgres).await?;
        log_in_as(socket, login, "ironpage-copy").await.map(Postgres)
    }

    /// For statements that may take any time.
    pub fn client(&self) -> &tokio_postgres::Client {
        &self.0.client
    }

    /// The verifier has a random salt, so a role that has it was made by an earlier attempt.
    pub async fn create_role(&self, name: &str, verifier: &str, superuser: bool, member_of: &[String]) -> Result<()> {
        let query = "SELECT oid FROM pg_authid WHERE rolname = $1::text AND rolpassword = $2";
        if self.oid(query, &[&name, &verifier]).await?.is_some() {
            return Ok(());
        }
        let rights = if superuser { "LOGIN CREATEDB SUPERUSER" } else { "LOGIN CREATEDB" };
        let create = format!("CREATE ROLE {} {rights} PASSWORD {};", name_of(name), escape_literal(verifier));
        self.change(&(create + &memberships(name, member_of, &[]))).await
    }

    pub async fn check_no_role(&self, name: &str) -> Result<()> {
        match self.role_oid(name).await? {
            Some(_) => Err(Error::new(Code::RoleExists, format!("the branch already has a role {}", quoted(name)))),
            None => Ok(()),
        }
    }

    /// An earlier step has seen that the name is free, so a role of this name was made by an earlier attempt.
    pub async fn create_role_without_login(&self, name: &str, member_of: &[String]) -> Result<()> {
        if self.role_oid(name).await?.is_some() {
            return Ok(());
        }
        self.change(&format!("CREATE ROLE {} NOLOGIN;{}", name_of(name), memberships(name, member_of, &[]))).await
    }

    /// Makes all changes or none. Refuses to revoke the role of owners if the role would stay an owner.
    pub async fn change_memberships(&self, name: &str, grant: &[String], revoke: &[String]) -> Result<()> {
        let query = "SELECT DISTINCT r.rolname::text FROM pg_auth_members JOIN pg_authid r ON r.oid = roleid \
            JOIN pg_authid m ON m.oid = member WHERE m.rolname = $1::text AND r.rolname <> ALL ($2::text[]) \
            AND $3::text = ANY ($2::text[]) AND pg_has_role(roleid, $3::text, 'MEMBER') ORDER BY 1";
        let through = self.texts(query, &[&name, &revoke, &OWNER_ROLE]).await?;
        if !through.is_empty() {
            let through = through.iter().map(|role| quoted(role)).collect::<Vec<_>>().join(", ");
            return Err(Error::conflict(format!(
                "role {} would stay an owner as a member of {through}. Revoke that first",
                quoted(name)
            )));
        }
        self.change(&memberships(name, grant, revoke)).await
    }

    pub async fn role_oid(&self, name: &str) -> Result<Option<u32>> {
        self.oid("SELECT oid FROM pg_authid WHERE rolname = $1::text", &[&name]).await
    }

    /// Takes pairs of role and verifier, and sets all or none.
    pub async fn set_passwords(&self, passwords: &[(&str, &str)]) -> Result<()> {
        let alter =
            |(role, verifier): &(&str, &str)| format!("ALTER ROLE {} PASSWORD {};", name_of(role), escape_literal(verifier));
        self.change(&passwords.iter().map(alter).collect::<String>()).await
    }

    pub async fn drop_role(&self, name: &str) -> Result<()> {
        self.change(&format!("DROP ROLE IF EXISTS {}", name_of(name))).await
    }

    pub async fn database_oid(&self, name: &str) -> Result<Option<u32>> {
        self.oid("SELECT oid FROM pg_database WHERE datname = $1::text", &[&name]).await
    }

    /// An earlier step has seen that the name is free, so a database of this name was made by an earlier attempt.
    pub async fn create_database(&self, name: &str, owner: &str) -> Result<()> {
        if self.database_oid(name).await?.is_some() {
            return Ok(());
        }
        // A client's connection to template1 would prevent its use. Nobody can connect to template0.
        match self.change(&format!("CREATE DATABASE {} OWNER {} TEMPLATE template0", name_of(name), name_of(owner))).await {
            // The statement of a killed attempt has finished meanwhile.
            Err(Error { code: Code::DatabaseExists, .. }) => Ok(()),
            result => result,
        }
    }

    /// Makes both changes or none.
    pub async fn alter_database(&self, oid: u32, name: Option<&str>, owner: Option<&str>) -> Result<()> {
        let row = patiently(self.0.client.query_opt("SELECT datname::text FROM pg_database WHERE oid = $1", &[&oid])).await?;
        let old: String = row.and_then(|row| row.try_get(0).ok()).ok_or_else(|| Error::not_found("the database was deleted"))?;
        let mut script = String::new();
        if let Some(owner) = owner {
            script += &format!("ALTER DATABASE {} OWNER TO {};", name_of(&old), name_of(owner));
        }
        if let Some(name) = name.filter(|name| *name != old) {
            if self.database_oid(name).await?.is_some_and(|other| other != oid) {
                return Err(database_exists(name));
            }
            script += &format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datid = {oid};");
            script += &format!("ALTER DATABASE {} RENAME TO {};", name_of(&old), name_of(name));
        }
        match self.change(&script).await {
            // The statement of a killed attempt has finished meanwhile.
            Err(error) if self.database_oid(&old).await? != Some(oid) => Err(Error::unavailable(error.message)),
            result => result,
        }
    }

    /// Postgres refuses to drop a template, and a database with subscriptions or prepared transactions (dropdb, dbcommands.c).
    pub async fn drop_database(&self, app: &App, branch: &rows::Branch, name: &str) -> Result<()> {
        let query = "SELECT oid FROM pg_database d WHERE datname = $1::text AND (datistemplate \
            OR EXISTS (SELECT FROM pg_subscription WHERE subdbid = d.oid) OR EXISTS (SELECT FROM pg_prepared_xact() WHERE dbid = d.oid))";
        if self.oid(query, &[&name]).await?.is_some() {
            self.change(&format!("ALTER DATABASE {} IS_TEMPLATE false ALLOW_CONNECTIONS true", name_of(name))).await?;
            let socket = app.agent.connect(&definitions::agent_id(branch.writer()?)?, Target::Postgres).await?;
            Postgres(log_in(socket, name, APPLICATION).await?).end_lasting_work().await?;
        }
        self.change(&format!("DROP DATABASE IF EXISTS {} WITH (FORCE)", name_of(name))).await
    }

    /// Rolls back the prepared transactions of the session's database, and drops its subscriptions.
    async fn end_lasting_work(&self) -> Result<()> {
        // Neither a publisher that does not answer nor a broken event trigger may hold up the operation.
        let settings = format!("{SESSION}; SET statement_timeout = '15s'; SET session_replication_role = replica");
        patiently(self.0.client.batch_execute(&settings)).await?;
        let query = "SELECT gid FROM pg_prepared_xacts WHERE database = current_database()";
        for row in patiently(self.0.client.query(query, &[])).await? {
            self.change(&format!("ROLLBACK PREPARED {}", escape_literal(row.try_get(0).map_err(failed)?))).await?;
        }
        let query = "SELECT subname::text, pg_get_userbyid(subowner)::text, subslotname::text FROM pg_subscription \
            WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())";
        for row in patiently(self.0.client.query(query, &[])).await? {
            let text = |column: usize| row.try_get::<_, Option<&str>>(column).map(Option::unwrap_or_default).map_err(failed);
            let (subscription, owner, slot) = (name_of(text(0)?), name_of(text(1)?), quoted(text(2)?));
            // A user has chosen the publisher's address, so the connection to it must not have a superuser's rights.
            self.change(&format!("SET ROLE {owner}; ALTER SUBSCRIPTION {subscription} DISABLE")).await?;
            if let Err(error) = self.change(&format!("DROP SUBSCRIPTION {subscription}")).await {
                log::write(Level::Warn, &format!("a deleted database may leave the slot {slot} at its publisher: {error}"));
                self.change(&format!("ALTER SUBSCRIPTION {subscription} SET (slot_name = NONE)")).await?;
                self.change(&format!("DROP SUBSCRIPTION {subscription}")).await?;
            }
            self.change("SET ROLE none").await?;
        }
        Ok(())
    }

    async fn oid(&self, query: &str, parameters: Parameters<'_>) -> Result<Option<u32>> {
        patiently(self.0.client.query_opt(query, parameters)).await?.map(|row| row.try_get(0).map_err(failed)).transpose()
    }

    pub async fn metrics(&self) -> Result<PostgresMetrics> {
        self.json(METRICS).await
    }

    /// The query's one value is JSON as text.
    pub async fn json<T: serde::de::DeserializeOwned>(&self, query: &str) -> Result<T> {
        Ok(serde_json::from_str(&self.texts(query, &[]).await?.concat())?)
    }

    /// The first column of each row.
    pub async fn texts(&self, query: &str, parameters: Parameters<'_>) -> Result<Vec<String>> {
        patiently(self.0.client.query(query, parameters)).await?.iter().map(|row| row.try_get(0).map_err(failed)).collect()
    }

    /// The query's one column is JSON, as text.
    pub async fn objects<T: DeserializeOwned>(&self, query: &str) -> Result<Vec<T>> {
        self.texts(query, &[]).await?.iter().map(|row| Ok(serde_json::from_str(row)?)).collect()
    }

    pub async fn change(&self, script: &str) -> Result<()> {
        fault::around("a statement in an endpoint", patiently(self.0.client.batch_execute(script))).await
    }
}

/// The statements run with an owner's rights, so the extension refuses every role that leads to a superuser, a file or a program.
fn memberships(name: &str, grant: &[String], revoke: &[String]) -> String {
    let member = name_of(name);
    let revokes = revoke.iter().map(|role| format!("REVOKE {} FROM {member};", name_of(role)));
    let statements: String = revokes.chain(grant.iter().map(|role| format!("GRANT {} TO {member};", name_of(role)))).collect();
    if statements.is_empty() { statements } else { format!("SET LOCAL ROLE {OWNER_ROLE};{statements}") }
}

pub fn database_exists(name: &str) -> Error {
    Error::new(Code::DatabaseExists, format!("the branch already has a database {}", quoted(name)))
}

async fn patiently<T>(work: impl Future<Output = std::result::Result<T, tokio_postgres::Error>>) -> Result<T> {
    tokio::time::timeout(PATIENCE, work).await.map_err(|_| Error::unavailable("the endpoint does not answer"))?.map_err(failed)
}

pub fn failed(error: tokio_postgres::Error) -> Error {
    let Some(refusal) = error.as_db_error() else {
        return Error::unavailable(format!("the connection to the endpoint failed: {}", with_causes(&error)));
    };
    let (code, help) = match refusal.code() {
        &SqlState::DUPLICATE_OBJECT => (Code::RoleExists, ""),
        &SqlState::DUPLICATE_DATABASE => (Code::DatabaseExists, ""),
        &SqlState::UNDEFINED_OBJECT => (Code::NotFound, ""),
        &SqlState::DEPENDENT_OBJECTS_STILL_EXIST => {
            (Code::Conflict, ". Give them another owner, or delete them. Privileges count too: `DROP OWNED` revokes those")
        }
        &SqlState::LOCK_NOT_AVAILABLE => (Code::Conflict, ". End the transaction that has the lock, and try again"),
        // These come from a concurrent change of the same row, perhaps by a killed attempt. XX000 is "tuple concurrently updated".
        &SqlState::UNIQUE_VIOLATION | &SqlState::INTERNAL_ERROR => (Code::Internal, ""),
        // Connection, deadlock, too many connections, shutdown.
        state if matches!(state.code().get(..2), Some("08" | "40" | "57")) || *state == SqlState::TOO_MANY_CONNECTIONS => {
            (Code::Unavailable, "")
        }
        _ => (Code::Conflict, ""),
    };
    // The hint of a bad value lists the valid ones. Other hints are about SQL, which the caller has not written.
    let hint = refusal.hint().filter(|_| *refusal.code() == SqlState::INVALID_PARAMETER_VALUE);
    let detail = refusal.detail().or(hint).map(|detail| format!(" ({})", detail.replace('\n', "; "))).unwrap_or_default();
    Error::new(code, format!("Postgres says: {}{detail}{help}", refusal.message()))
}
