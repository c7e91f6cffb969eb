//! Runs pg_dump on an endpoint. Only the agent can open a connection, so pg_dump reaches that through a private socket.

use crate::app::App;
use crate::error::{Error, Result};
use ironpage_agent_wire::{ADMINISTRATION_OPTIONS, ADMINISTRATOR, EndpointId, Target};
use ironpage_control_api::Code;
use ironpage_endpoint::dump::{TIME_ZONE, comparable};
use ironpage_endpoint::installed::Server;
use ironpage_layout::Major;
use std::fs::{File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use tokio::net::UnixListener;
use tokio::sync::Semaphore;
use tokio::time::timeout;

const DUMP_TIME: Duration = Duration::from_secs(60);
const DUMP_BYTES_MAX: u64 = 32 << 20;
const COMPLAINT_CHARACTERS_MAX: usize = 2000;
const PORT: &str = "1";
/// That role can lock every table. Unlike a superuser, it sees no passwords in subscriptions and user mappings.
const ARGUMENTS: [&str; 7] = [
    "--schema-only",
    "--role=pg_read_all_data",
    "--no-subscriptions",
    "--no-tablespaces",
    "--encoding=UTF8",
    "--lock-wait-timeout=10s",
    "--no-password",
];

static PLACES: Semaphore = Semaphore::const_new(4);

/// Wakes the endpoint, and returns the schema of a database.
pub async fn schema(app: &App, endpoint: &EndpointId, major: Major, database: String) -> Result<String> {
    let busy = || Error::new(Code::Busy, "too many schemas are being read. Try again");
    let _place = timeout(DUMP_TIME / 4, PLACES.acquire()).await.map_err(|_| busy())?.map_err(|_| busy())?;
    let mut postgres = app.agent.connect(endpoint, Target::Postgres).await?;
    let scratch = tempfile::Builder::new().prefix("ironpage-dump-").permissions(Permissions::from_mode(0o700)).tempdir();
    let scratch = scratch.map_err(failed)?;
    let listener = UnixListener::bind(scratch.path().join(format!(".s.PGSQL.{PORT}"))).map_err(failed)?;
    // When this is dropped, pg_dump loses its connection, and ends.
    let forward = async move {
        let _ = async { tokio::io::copy_bidirectional(&mut listener.accept().await?.0, &mut postgres).await }.await;
        drop(listener);
        std::future::pending().await
    };
    let dump = tokio::task::spawn_blocking(move || run(scratch.path(), major, &database));
    tokio::select! {
        dump = timeout(DUMP_TIME, dump) => dump.map_err(|_| Error::conflict("pg_dump takes over a minute. Run it yourself"))??,
        never = forward => never,
    }
}

fn run(scratch: &Path, major: Major, database: &str) -> Result<String> {
    let server = Server::of(major).map_err(|error| Error::internal(error.to_string()))?;
    let (mut command, complaints) = (Command::new(server.bindir.join("pg_dump")), scratch.join("stderr"));
    command.env_clear().envs(std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"PG")));
    // As an argument, a database's name could be a connection string.
    command.env("PGHOST", scratch).envs([("PGPORT", PORT), ("PGUSER", ADMINISTRATOR), ("PGDATABASE", database), TIME_ZONE]);
    command.envs([("PGOPTIONS", ADMINISTRATION_OPTIONS), ("PGAPPNAME", "ironpage-schema")]).args(ARGUMENTS);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(File::create(&complaints).map_err(failed)?);
    let (mut child, mut dump) = (command.spawn().map_err(failed)?, Vec::new());
    // If there is more, pg_dump ends on the closed pipe.
    let read = child.stdout.take().map(|output| output.take(DUMP_BYTES_MAX + 1).read_to_end(&mut dump)).transpose();
    let status = child.wait().map_err(failed)?;
    if read.map_err(failed)? > Some(DUMP_BYTES_MAX as usize) {
        return Err(Error::conflict(format!("the schema has more than {} MiB. Run pg_dump yourself", DUMP_BYTES_MAX >> 20)));
    }
    if !status.success() {
        let said = std::fs::read(&complaints).map_err(failed)?;
        let said: String = String::from_utf8_lossy(&said).trim_end().chars().take(COMPLAINT_CHARACTERS_MAX).collect();
        return Err(Error::conflict(format!("pg_dump has failed, perhaps because another session locks a table: {said}")));
    }
    Ok(comparable(&String::from_utf8_lossy(&dump)))
}

fn failed(error: io::Error) -> Error {
    Error::internal(format!("cannot run pg_dump: {error}"))
}
