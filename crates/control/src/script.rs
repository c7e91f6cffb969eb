//! Runs a user's SQL in an endpoint, as one of its roles and under the rules for the proxy's clients.

use crate::app::App;
use crate::error::{Error, Result, with_causes};
use futures_util::StreamExt;
use ironpage_agent_wire::{self as wire, Agent, EndpointId, Target};
use ironpage_control_api::{Code, ScriptResult, SqlError, StatementResult};
use std::net::IpAddr;
use std::pin::pin;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;
use tokio::io::AsyncReadExt;
use tokio::time::{Instant, sleep, timeout};
use tokio_postgres::error::{DbError, ErrorPosition};
use tokio_postgres::{AsyncMessage, CancelToken, Client, Config, NoTls, SimpleQueryMessage};

const SCRIPT_TIME: Duration = Duration::from_secs(60);
/// For a wake-up, or for an operation that holds the endpoint.
const WAKE_TIME: Duration = Duration::from_secs(45);
const ROWS_MAX: usize = 1000;
const RESULTS_MAX: usize = 100;
const NOTICES_MAX: usize = 100;
const KEPT_BYTES_MAX: usize = 4 << 20;
/// The client library holds a whole row in memory, however large it is. So the connection ends after this much.
const READ_BYTES_MAX: u64 = 32 << 20;
const SCRIPTS_MAX: usize = 32;
const SCRIPTS_OF_ORGANISATION_MAX: usize = 12;

/// The organisation of each running script.
static RUNNING: Mutex<Vec<String>> = Mutex::new(Vec::new());

pub struct Login {
    pub endpoint: EndpointId,
    pub role: String,
    pub database: String,
    pub password: String,
    pub client: IpAddr,
}

pub async fn run(app: &App, organisation_id: &str, login: Login, sql: &str) -> Result<ScriptResult> {
    let _place = Place::take(organisation_id)?;
    let agent = app.agent.as_proxy();
    let (warnings, socket) = connect(&agent, &login).await?;
    let (from, to) = socket.into_split();
    let mut config = Config::new();
    config.user(&login.role).password(&login.password).dbname(&login.database).application_name("ironpage-console");
    // If this process is killed, nobody cancels the statement. With this, Postgres notices and rolls it back.
    config.options("-c client_connection_check_interval=500");
    let logged_in = timeout(WAKE_TIME, config.connect_raw(tokio::io::join(from.take(READ_BYTES_MAX), to), NoTls)).await;
    let (client, mut connection) = logged_in.map_err(|_| Error::unavailable("the endpoint does not answer"))?.map_err(refused)?;

    let mut running = Running(Some((agent.clone(), login.endpoint.clone(), client.cancel_token())));
    let mut notices: Vec<_> = warnings.iter().map(|warning| format!("WARNING: {warning}")).collect();
    let (mut collected, began) = (Collected::default(), Instant::now());
    let listen = async {
        while let Some(Ok(message)) = std::future::poll_fn(|context| connection.poll_message(context)).await {
            if let AsyncMessage::Notice(notice) = message {
                let text: String = notice.message().chars().take(2000).collect();
                notices.extend((notices.len() < NOTICES_MAX).then(|| format!("{}: {text}", notice.severity())));
            }
        }
        // The statements learn of the end only when the connection is gone.
        drop(connection);
        std::future::pending().await
    };
    let outcome = tokio::select! {
        outcome = timeout(SCRIPT_TIME, collected.read(&client, sql)) => outcome,
        never = listen => never,
    };
    let milliseconds = began.elapsed().as_millis() as u64;
    if outcome.as_ref().is_ok_and(|read| read.as_ref().err().is_none_or(|error| error.as_db_error().is_some())) {
        running.0 = None;
    }
    let error = match outcome {
        Ok(Ok(is_in_transaction)) => {
            notices.extend(
                is_in_transaction.then(|| "WARNING: the script has no COMMIT, so its transaction was rolled back".into()),
            );
            None
        }
        Ok(Err(error)) => Some(error.as_db_error().map_or_else(|| broken(&error), of_postgres)),
        Err(_) => Some(own_error(
            "57014",
            "the script was cancelled after 60 seconds. A commit that had begun may still succeed, so check before you run it again",
            "Use psql for longer work.",
        )),
    };
    let _ = agent.used(&login.endpoint, Duration::ZERO).await;
    Ok(ScriptResult { results: collected.finish(&mut notices), error, notices, milliseconds })
}

/// Also returns the warnings of quotas.
async fn connect(agent: &Agent, login: &Login) -> Result<(Vec<String>, tokio::net::UnixStream)> {
    let deadline = Instant::now() + WAKE_TIME;
    loop {
        let connected = async {
            let warnings = agent.admit(&login.endpoint, &login.role, login.client).await?.warnings;
            Ok::<_, wire::Error>((warnings, agent.connect(&login.endpoint, Target::Postgres).await?))
        };
        match connected.await {
            Err(error) if error.code() == wire::Code::Unavailable && Instant::now() < deadline => {
                sleep(Duration::from_millis(50)).await
            }
            Err(error) if error.code() == wire::Code::Denied => return Err(Error::new(Code::Forbidden, error.to_string())),
            Err(error) if error.code() == wire::Code::Failed => return Err(Error::conflict(error.to_string())),
            Err(error) if error.code() == wire::Code::OverQuota => return Err(Error::new(Code::OverQuota, error.to_string())),
            connected => return Ok(connected?),
        }
    }
}

struct Place<'a>(&'a str);

impl Place<'_> {
    fn take(organisation_id: &str) -> Result<Place<'_>> {
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        if running.len() >= SCRIPTS_MAX
            || running.iter().filter(|id| *id == organisation_id).count() >= SCRIPTS_OF_ORGANISATION_MAX
        {
            return Err(Error::new(Code::Busy, "too many scripts are running. Try again"));
        }
        running.push(organisation_id.into());
        Ok(Place(organisation_id))
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let mut running = RUNNING.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(index) = running.iter().position(|id| id == self.0) {
            running.swap_remove(index);
        }
    }
}

/// Cancels the statement when it is dropped, as after a timeout or when the client hangs up. Postgres would not notice otherwise.
struct Running(Option<(Agent, EndpointId, CancelToken)>);

impl Drop for Running {
    fn drop(&mut self) {
        let Some(((agent, id, token), runtime)) = self.0.take().zip(tokio::runtime::Handle::try_current().ok()) else { return };
        runtime.spawn(timeout(WAKE_TIME, async move {
            token.cancel_query_raw(agent.connect(&id, Target::RunningPostgres).await.ok()?, NoTls).await.ok()
        }));
    }
}

#[derive(Default)]
struct Collected {
    results: Vec<StatementResult>,
    /// The statement whose rows are arriving.
    present: Option<StatementResult>,
    statements: usize,
    bytes: usize,
}

impl Collected {
    /// Returns whether the script has left a transaction open.
    async fn read(&mut self, client: &Client, sql: &str) -> std::result::Result<bool, tokio_postgres::Error> {
        let mut messages = pin!(client.simple_query_raw(sql).await?);
        while let Some(message) = messages.next().await {
            // Rows before an error of Postgres belong to a statement that has failed.
            self.present.take_if(|_| message.as_ref().is_err_and(|error| error.as_db_error().is_some()));
            self.take(message?);
        }
        // The two times are equal only in a transaction's first statement.
        let open =
            client.simple_query("SELECT WHERE pg_catalog.now() OPERATOR(pg_catalog.<>) pg_catalog.statement_timestamp()").await;
        Ok(open.is_ok_and(|messages| messages.iter().any(|message| matches!(message, SimpleQueryMessage::Row(_)))))
    }

    fn take(&mut self, message: SimpleQueryMessage) {
        let empty = || StatementResult { columns: Vec::new(), rows: Vec::new(), row_count: 0 };
        match message {
            SimpleQueryMessage::RowDescription(columns) => {
                self.present = Some(StatementResult { columns: columns.iter().map(|it| it.name().into()).collect(), ..empty() });
            }
            SimpleQueryMessage::Row(row) => {
                let result = self.present.get_or_insert_with(empty);
                result.row_count += 1;
                if result.rows.len() < ROWS_MAX && self.bytes <= KEPT_BYTES_MAX {
                    let values = || (0..row.len()).map(|index| row.try_get(index).unwrap_or(Some("(not UTF-8)")));
                    self.bytes += values().map(|value| size_of::<String>() + value.map_or(0, str::len)).sum::<usize>();
                    result.rows.extend((self.bytes <= KEPT_BYTES_MAX).then(|| values().map(|it| it.map(String::from)).collect()));
                }
            }
            SimpleQueryMessage::CommandComplete(count) => {
                let result = self.present.take().unwrap_or_else(empty);
                self.statements += 1;
                let row_count = result.row_count.max(count);
                self.results.extend((self.statements <= RESULTS_MAX).then_some(StatementResult { row_count, ..result }));
            }
            _ => {}
        }
    }

    fn finish(mut self, notices: &mut Vec<String>) -> Vec<StatementResult> {
        if self.statements > RESULTS_MAX {
            notices.push(format!("NOTICE: {} statements have run, and only the first {RESULTS_MAX} are shown", self.statements));
        }
        self.results.extend(self.present);
        self.results
    }
}

fn of_postgres(error: &DbError) -> SqlError {
    let position =
        error.position().and_then(|position| if let ErrorPosition::Original(at) = position { Some(*at) } else { None });
    let (detail, hint) = (error.detail().map(String::from), error.hint().map(String::from));
    SqlError { code: error.code().code().into(), message: error.message().into(), detail, hint, position }
}

fn broken(error: &tokio_postgres::Error) -> SqlError {
    let message = format!("the script was cut off ({}), and may or may not have committed", with_causes(error));
    own_error(
        "08006",
        &message,
        "The endpoint may have stopped. This also happens after 32 MiB of results, and with COPY from STDIN or to STDOUT: add a LIMIT, \
         or use psql.",
    )
}

fn own_error(code: &str, message: &str, hint: &str) -> SqlError {
    SqlError { code: code.into(), message: message.into(), detail: None, hint: Some(hint.into()), position: None }
}

fn refused(error: tokio_postgres::Error) -> Error {
    match error.as_db_error() {
        Some(refusal) => Error::conflict(format!("Postgres refuses the login: {}", refusal.message())),
        None => Error::unavailable(format!("the connection to the endpoint failed: {}", with_causes(&error))),
    }
}
