//! A request that has passed the gate, and the steps that all changes and all lists share.

use super::access::Scope;
use super::audit::Remarks;
use super::{document, validation};
use crate::accounts::{Caller, Credential, secrets};
use crate::app::App;
use crate::client::Deadline;
use crate::error::{Error, Result, quoted};
use crate::operation::{self, Idempotency, Plan};
use crate::store::{Session, rows};
use crate::{definitions, settings, storage};
use axum::body::HttpBody;
use axum::extract::{FromRequestParts, Path, Query};
use axum::http::StatusCode;
use axum::http::request::Parts;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ironpage_control_api::{
    Code, EndpointSettings, OperationKind, OperationState, PREFER_REASONS, Paging, ProjectState, SettingsChange, Waiting,
};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::{Instant, timeout};

const BODY_BYTES_MAX: usize = 64 << 10;
const BODY_TIME: Duration = Duration::from_secs(10);
const WAIT_MAX: Duration = Duration::from_secs(60);
/// With [`PREFER_REASONS`], a wait ends after this if the operation has an error.
const QUIET_TIME: Duration = Duration::from_secs(3);
/// How long a request waits for the agent to hold the clients of its endpoints.
const DEFINITION_TIME: Duration = Duration::from_secs(10);
pub const KEY_BYTES_MAX: usize = 255;
const PAGE_DEFAULT: u32 = 100;

#[derive(Clone)]
pub struct Call {
    pub app: Arc<App>,
    pub caller: Caller,
    pub address: IpAddr,
    pub input: Arc<Input>,
    pub scope: Arc<Scope>,
    remarks: Arc<Mutex<Remarks>>,
}

impl<S: Sync> FromRequestParts<S> for Call {
    type Rejection = Error;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Call> {
        parts.extensions.remove().ok_or_else(|| Error::internal("http/access.rs does not say who may call this route"))
    }
}

/// What the client has sent. It follows the OpenAPI document.
pub struct Input {
    pub path: BTreeMap<String, String>,
    pub query: Value,
    pub body: Value,
    idempotency: Option<Idempotency>,
    wants_reasons: bool,
    deadline: Option<Deadline>,
}

impl Input {
    pub async fn read(route: &str, caller: &Caller, parts: &mut Parts, body: axum::body::Body) -> Result<Input> {
        let described = document::route(route, &parts.method);
        let path = Path::<BTreeMap<String, String>>::from_request_parts(parts, &()).await.ok().map(|Path(path)| path);
        let path = path.filter(|path| !path.values().any(|name| name.contains('\0')));
        let path = path.ok_or_else(|| Error::not_found("no object has such a name: names are UTF-8 without NUL"))?;
        let pairs = Query::try_from_uri(&parts.uri).map_err(|error| Error::bad_request(error.body_text()))?;
        let query = validation::query(described, pairs.0)?;
        let body = validation::body(described, &read_body(body).await?)?;
        let idempotency =
            parts.headers.get("idempotency-key").filter(|_| document::has_operation(route, parts.method.as_str())).map(|key| {
                let key = key.to_str().ok().filter(|key| (1..=KEY_BYTES_MAX).contains(&key.len()) && !key.contains([' ', '\t']));
                let key =
                    key.ok_or_else(|| Error::bad_request("an Idempotency-Key has 1 to 255 ASCII characters, and no spaces"))?;
                // A client may repeat its request with or without waiting.
                let options: BTreeMap<_, _> =
                    query.as_object().into_iter().flatten().filter(|(name, _)| *name != "wait").collect();
                // The hash is stored, and would be a quick way to test guesses of a password.
                let mut body = json!(body);
                body.get_mut("password").into_iter().for_each(|password| *password = true.into());
                let request = json!([key, parts.method.as_str(), route, path, options, body]);
                // Earlier releases knew only the administrator, and stored its keys as they are.
                let key = if caller.credential == Credential::Cluster { key.into() } else { format!("{} {key}", caller.id) };
                Ok::<_, Error>(Idempotency { key, request_hash: secrets::sha256(request.to_string()) })
            });
        let idempotency = idempotency.transpose()?;
        let preferences = parts.headers.get_all("prefer").into_iter().flat_map(|value| value.to_str());
        let wants_reasons = preferences.flat_map(|list| list.split(',')).any(|it| it.trim() == PREFER_REASONS);
        Ok(Input { path, query, body, idempotency, wants_reasons, deadline: parts.extensions.get().copied().flatten() })
    }

    /// The operation of the request that this one repeats.
    pub async fn earlier(&self, db: &Session) -> Result<Option<operation::Row>> {
        let Some(Idempotency { key, request_hash }) = &self.idempotency else { return Ok(None) };
        match db.first::<operation::Row>("SELECT * FROM operations WHERE idempotency_key = $1", &[key]).await? {
            Some(earlier) if earlier.request_hash.as_ref() != Some(request_hash) => {
                let key = quoted(key.rsplit(' ').next().unwrap_or_default());
                Err(Error::new(
                    Code::IdempotencyKeyReused,
                    format!("Idempotency-Key {} was used for another request. Choose a new key", key),
                ))
            }
            earlier => Ok(earlier),
        }
    }
}

pub async fn read_body(body: axum::body::Body) -> Result<axum::body::Bytes> {
    let too_large = || Error::new(Code::TooLarge, format!("the body is cut off, or has more than {BODY_BYTES_MAX} bytes"));
    if body.size_hint().lower() > BODY_BYTES_MAX as u64 {
        return Err(too_large());
    }
    let bytes = timeout(BODY_TIME, axum::body::to_bytes(body, BODY_BYTES_MAX)).await;
    bytes.map_err(|_| Error::new(Code::Timeout, "the body did not arrive within 10 seconds"))?.map_err(|_| too_large())
}

impl Call {
    pub fn new(app: Arc<App>, caller: Caller, address: IpAddr, input: Input, scope: Scope) -> Call {
        Call { app, caller, address, input: input.into(), scope: scope.into(), remarks: Arc::default() }
    }

    /// A parameter of the route. For `project`, `branch` and `organisation` it is the id of the object that the gate has checked.
    pub fn named(&self, parameter: &str) -> &str {
        let checked = match parameter {
            "organisation" => self.scope.organisation.as_ref().map(|organisation| &organisation.id),
            "project" => self.scope.project.as_ref().map(|(id, _)| id),
            "branch" => self.scope.branch.as_ref().map(|branch| &branch.id),
            _ => self.input.path.get(parameter),
        };
        checked.map_or("", String::as_str)
    }

    /// The organisation that the request is about.
    pub fn organisation(&self) -> Result<&rows::Organisation> {
        self.scope.organisation.as_ref().ok_or_else(|| Error::not_found("the organisation does not exist any more"))
    }

    /// The settings of an endpoint after a change, which must fit the organisation's largest size.
    pub fn changed_settings(&self, old: &EndpointSettings, change: Option<&SettingsChange>) -> Result<EndpointSettings> {
        self.organisation()?.largest.check(change)?;
        settings::changed(old, change)
    }

    /// For the request's entry in the audit log.
    pub fn remarks(&self) -> MutexGuard<'_, Remarks> {
        self.remarks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn query<T: DeserializeOwned>(&self) -> Result<T> {
        T::deserialize(&self.input.query).map_err(|error| Error::bad_request(error.to_string()))
    }

    pub fn body<T: DeserializeOwned>(&self) -> Result<T> {
        T::deserialize(&self.input.body).map_err(|error| Error::bad_request(error.to_string()))
    }

    /// The project and the branch that the path names.
    pub async fn branch(&self) -> Result<(rows::Project, rows::Branch)> {
        let db = self.app.db().await?;
        let project = db.project(self.named("project")).await?;
        let branch = db.branch(&project, self.named("branch")).await?;
        Ok((project, branch))
    }

    /// Begins the transaction of a change of accounts. A caller who has just lost a role must not use it to get it back.
    pub async fn lock_accounts(&self) -> Result<Session> {
        let db = self.app.db().await?.begin().await?;
        db.lock_accounts().await?;
        let now = self.caller.refreshed(&db).await?;
        let role = |organisation: &rows::Organisation| match &self.scope.project {
            Some((project_id, _)) => now.role_at(&organisation.id, project_id),
            None => now.role_in(&organisation.id),
        };
        let has_lost = self.caller.is_administrator && !now.is_administrator
            || self.scope.organisation.as_ref().is_some_and(|organisation| role(organisation) < self.scope.role);
        if has_lost { Err(Error::new(Code::Forbidden, "your role has just changed")) } else { Ok(db) }
    }

    /// Begins the transaction of a change in the project that the path names.
    pub async fn lock_project(&self) -> Result<(Session, rows::Project)> {
        let db = self.app.db().await?.begin().await?;
        let project = db.lock_project(self.named("project")).await?;
        project.check_stays()?;
        Ok((db, project))
    }

    /// The same for a change of a branch. It may have been protected since the gate looked.
    pub async fn lock_branch(&self) -> Result<(Session, rows::Project, rows::Branch)> {
        let (db, project, branch) = self.lock_branch_to_delete().await?;
        branch.check_loaded()?;
        Ok((db, project, branch))
    }

    /// A deletion also ends the load of a branch.
    pub async fn lock_branch_to_delete(&self) -> Result<(Session, rows::Project, rows::Branch)> {
        let (db, project) = self.lock_project().await?;
        let branch = db.branch(&project, self.named("branch")).await?;
        branch.check_stays()?;
        self.scope.check_protection(&db, &branch).await?;
        Ok((db, project, branch))
    }

    /// Accepts a change, and waits for it if the client wants that. `prepare` checks the request and writes its objects in a
    /// transaction. It does not run if the request repeats an earlier one.
    pub async fn change(&self, prepare: impl Future<Output = Result<(Session, Plan)>>) -> Result<(StatusCode, operation::Row)> {
        let mut operation = self.accept(prepare).await?;
        self.app.has_work.notify_one();
        self.remarks().operation_id = Some(operation.id.clone());
        if self.query::<Waiting>()?.wait == Some(true) {
            operation = self.wait_for(&operation.id).await?;
        } else if !operation.state.has_ended() && !operation.holds.is_empty() {
            // The client may use its connection string at once, so the proxy must know by then that the client has to wait.
            // The operation is accepted either way, and shows the error if the agent is down.
            let _ = timeout(DEFINITION_TIME, definitions::send_below(&self.app, &operation.project_id, &operation.holds)).await;
            operation = self.app.db().await?.operation(&operation.id).await?;
        }
        use OperationKind::*;
        let is_creation = matches!(operation.kind, CreateProject | CreateBranch | CreateEndpoint | CreateRole | CreateDatabase);
        let status = match (operation.state, &operation.error) {
            (OperationState::Failed | OperationState::Undoing, Some(problem)) => return Err(problem.clone().into()),
            (OperationState::Succeeded, _) if is_creation => StatusCode::CREATED,
            (OperationState::Succeeded, _) => StatusCode::OK,
            _ => StatusCode::ACCEPTED,
        };
        Ok((status, operation))
    }

    async fn accept(&self, prepare: impl Future<Output = Result<(Session, Plan)>>) -> Result<operation::Row> {
        let mut _lock = None;
        if let Some(Idempotency { key, .. }) = &self.input.idempotency {
            _lock = Some(self.app.idempotency_locks.lock(key).await);
            if let Some(earlier) = self.input.earlier(&self.app.db().await?).await? {
                return Ok(earlier);
            }
        }
        let (db, plan) = prepare.await?;
        // The operation would fail, and could not be undone until the recovery. It would hold up all later ones meanwhile.
        if plan.needs_data() && db.project(&plan.project_id).await?.state == ProjectState::Ready {
            storage::refuse_if_unrecovered(&self.app, &plan.project_id).await?;
        }
        plan.submit(db, self.input.idempotency.as_ref()).await
    }

    /// Returns the operation when it has ended, or after [`WAIT_MAX`] or the deadline. A client that asks for it also hears of retries.
    pub async fn wait_for(&self, id: &str) -> Result<operation::Row> {
        let (mut ended, began) = (self.app.ended.subscribe(), Instant::now());
        loop {
            let operation = self.app.db().await?.operation(id).await?;
            let has_reason = self.input.wants_reasons && operation.state == OperationState::Running && operation.error.is_some();
            let is_late = self.input.deadline.is_some_and(|Deadline(deadline)| Instant::now() >= deadline);
            if operation.state.has_ended() || is_late || began.elapsed() >= if has_reason { QUIET_TIME } else { WAIT_MAX } {
                return Ok(operation);
            }
            let _ = timeout(Duration::from_secs(1), async { while ended.recv().await.is_ok_and(|other| other != id) {} }).await;
        }
    }

    pub fn page(&self) -> Result<Page> {
        let Paging { limit, cursor } = self.query()?;
        let decode =
            |cursor: String| String::from_utf8(URL_SAFE_NO_PAD.decode(cursor).ok()?).ok().filter(|key| !key.contains('\0'));
        let after = cursor.filter(|cursor| !cursor.is_empty()).map(|cursor| decode(cursor).ok_or_else(strange_cursor));
        Ok(Page { limit: limit.unwrap_or(PAGE_DEFAULT) as usize, after: after.transpose()? })
    }
}

/// The part of a list that a client asks for. A cursor has the key of the last item, so deletions do not shift the pages.
pub struct Page {
    limit: usize,
    pub after: Option<String>,
}

impl Page {
    /// The key, in a list that is ordered by a sequence number.
    pub fn after_number(&self) -> Result<Option<i64>> {
        self.after.as_ref().map(|key| key.parse().map_err(|_| strange_cursor())).transpose()
    }

    /// One row more than the page shows tells whether there is another page.
    pub fn rows(&self) -> i64 {
        self.limit as i64 + 1
    }

    /// Shortens the items to the page, and returns the next cursor.
    pub fn cut<T, K: ToString>(&self, items: &mut Vec<T>, key: impl Fn(&T) -> K) -> Option<String> {
        let has_more = items.len() > self.limit;
        items.truncate(self.limit);
        items.last().filter(|_| has_more).map(|last| URL_SAFE_NO_PAD.encode(key(last).to_string()))
    }
}

pub fn strange_cursor() -> Error {
    Error::invalid("the cursor is not the next_cursor of a page of this list")
}
