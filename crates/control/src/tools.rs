//! Runs pg_dump and pg_restore on an endpoint. Only the agent can open a connection, so they reach that through a private socket.

use crate::app::App;
use crate::error::{Error, Result};
use crate::sql::Login;
use crate::store::rows;
use crate::{definitions, storage};
use ironpage_agent_wire::Target;
use ironpage_endpoint::dump::TIME_ZONE;
use ironpage_endpoint::installed::Server;
use ironpage_layout::Major;
use std::fs::{self, File, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use tokio::net::UnixListener;

const OUTPUT_BYTES_MAX: u64 = 32 << 20;
const COMPLAINT_CHARACTERS_MAX: usize = 500;
const PORT: &str = "1";
/// That role can lock every table. Unlike a superuser, it sees no passwords in subscriptions and user mappings.
const OF_SCHEMA: [&str; 7] = [
    "--schema-only",
    "--role=pg_read_all_data",
    "--no-subscriptions",
    "--no-blobs",
    "--no-tablespaces",
    "--encoding=UTF8",
    "--lock-wait-timeout=10s",
];
/// libpq's and Postgres's words for a connection that has ended.
const LOST_CONNECTION: [&str; 4] =
    ["server closed the connection", "no connection to the server", "terminating connection", "the database system is"];

/// A database of a branch's read-write endpoint, which wakes for each program. Dropping a future ends its program.
pub struct Tools<'a> {
    pub app: &'a App,
    pub branch: &'a rows::Branch,
    pub login: Login<'a>,
}

impl Tools<'_> {
    /// `format` is `plain` or `custom`.
    pub async fn dump_schema(&self, format: &str) -> Result<Vec<u8>> {
        self.run("pg_dump", &[&OF_SCHEMA[..], &["--format", format]].concat(), &[]).await
    }

    /// Loads a section of a dump in the custom format. psql would also run the commands with a backslash in a plain one.
    pub async fn restore(&self, dump: &[u8], section: &str) -> Result<()> {
        self.run("pg_restore", &["--dbname=", "--exit-on-error", "--no-tablespaces", "--section", section], dump).await.map(drop)
    }

    async fn run(&self, program: &'static str, arguments: &[&str], input: &[u8]) -> Result<Vec<u8>> {
        let Tools { app, branch, login: Login { role, password, database, options } } = *self;
        let version = storage::branch(app, branch).await?.postgres_version;
        let mut postgres = app.agent.connect(&definitions::agent_id(branch.writer()?)?, Target::Postgres).await?;
        let failed = move |error: io::Error| Error::internal(format!("cannot run {program}: {error}"));
        let scratch = tempfile::Builder::new().prefix("ironpage-tool-").permissions(Permissions::from_mode(0o700)).tempdir();
        let scratch = scratch.map_err(failed)?;
        let listener = UnixListener::bind(scratch.path().join(format!(".s.PGSQL.{PORT}"))).map_err(failed)?;
        let forward = async move {
            let _ = async { tokio::io::copy_bidirectional(&mut listener.accept().await?.0, &mut postgres).await }.await;
            drop((listener, postgres));
            std::future::pending().await
        };

        let (arguments, input) = (Vec::from_iter(arguments.iter().map(ToString::to_string)), input.to_vec());
        // As an argument, a database's name could be a connection string.
        let login = [("PGUSER", role), ("PGPASSWORD", password), ("PGDATABASE", database), ("PGOPTIONS", options)];
        let login = login.map(|(name, value)| (name, value.to_string()));
        let work = tokio::task::spawn_blocking(move || {
            let server = Major::supporting(version).map_err(Into::into).and_then(Server::of);
            let mut command = Command::new(server.map_err(|error| Error::internal(error.to_string()))?.bindir.join(program));
            command.env_clear().envs(std::env::vars_os().filter(|(name, _)| !name.as_encoded_bytes().starts_with(b"PG")));
            command.envs([("PGPORT", PORT), ("PGAPPNAME", "ironpage-dump"), ("LC_ALL", "C"), TIME_ZONE]).envs(login);
            command.env("PGHOST", scratch.path()).arg("--no-password").args(arguments);
            output(command, scratch.path(), &input).map_err(failed)?
        });
        tokio::select! {
            output = work => output?,
            never = forward => never,
        }
    }
}

/// The inner error is the program's own.
fn output(mut command: Command, scratch: &Path, input: &[u8]) -> io::Result<Result<Vec<u8>>> {
    let [input_file, complaints] = ["stdin", "stderr"].map(|name| scratch.join(name));
    fs::write(&input_file, input)?;
    command.stdin(File::open(input_file)?).stdout(Stdio::piped()).stderr(File::create(&complaints)?);
    let (mut child, mut output) = (command.spawn()?, Vec::new());
    // If there is more, the program ends on the closed pipe.
    let read = child.stdout.take().map(|pipe| pipe.take(OUTPUT_BYTES_MAX + 1).read_to_end(&mut output)).transpose();
    let status = child.wait()?;
    Ok(match read? {
        length if length > Some(OUTPUT_BYTES_MAX as usize) => {
            Err(Error::conflict(format!("the schema's dump has more than {} MiB. Run pg_dump yourself", OUTPUT_BYTES_MAX >> 20)))
        }
        _ if status.success() => Ok(output),
        _ => Err(complaint(&String::from_utf8_lossy(&fs::read(complaints)?))),
    })
}

/// Keeps the error and its statement. Postgres's details may have values of rows, and viewers can read an operation's error.
fn complaint(said: &str) -> Error {
    let first = said.lines().find(|line| line.contains(": error: ")).unwrap_or("the program was killed");
    let statement = ["Command was: ", "Query was: "].iter().find_map(|label| said.rsplit_once(label));
    let statement = statement.map(|(_, statement)| format!(", in: {}", Vec::from_iter(statement.split_whitespace()).join(" ")));
    let message = format!("{first}{}", statement.unwrap_or_default()).chars().take(COMPLAINT_CHARACTERS_MAX).collect::<String>();
    if LOST_CONNECTION.iter().any(|words| first.contains(words)) { Error::unavailable(message) } else { Error::conflict(message) }
}
