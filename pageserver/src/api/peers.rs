//! Sends requests to the other pageservers of the map.

use super::error::ApiError;
use crate::placement::Placements;
use ironpage_daemon::http::client::{Call, ask_daemon};
use ironpage_daemon::http::{Method, Request, Response, Token};
use ironpage_io::futures::{First, race, try_join_all};
use ironpage_io::net::Stream;
use ironpage_io::sync::Permits;
use ironpage_io::time::{Instant, now, sleep, sleep_until, timeout};
use ironpage_layout::{NodeId, TenantId};
use ironpage_storage_api::Failure;
use serde::de::DeserializeOwned;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

/// Number of requests that are on their way to one pageserver. A frozen one must not take all places of our own server.
const REQUESTS_MAX: usize = 48;
/// How long a pageserver may take for a report. The command line waits 2 s for the whole answer.
pub const REPORT_WAIT: Duration = Duration::from_millis(1200);
/// The same for an answer that is of no use without all pageservers.
pub const LIST_WAIT: Duration = Duration::from_secs(10);
/// The same for any answer of a pageserver whose machine has failed.
const FAILED_WAIT: Duration = Duration::from_millis(150);
/// A little less than our own server waits for us.
const FORWARD_WAIT: Duration = Duration::from_secs(115);
/// A slow answer and a frozen pageserver look alike. So while a forwarded request waits, probes with this pause and this limit tell
/// them apart.
const PROBE_PAUSE: Duration = Duration::from_secs(1);
const PROBE_WAIT: Duration = Duration::from_secs(7);
/// A running endpoint connects to its tenant's new owner within this time.
const RECONNECT_MAX: Duration = Duration::from_secs(5);

pub struct Peers {
    pub placements: Placements,
    links: RefCell<BTreeMap<NodeId, Rc<Link>>>,
    /// When a report last said that the tenant is awake.
    awake: RefCell<BTreeMap<TenantId, Instant>>,
}

/// The state that the requests to one pageserver share.
struct Link {
    /// Every request on its way holds a clone.
    open: Rc<()>,
    probing: Permits,
    /// When the last probe has ended, and whether it was answered.
    probed: Cell<Option<(Instant, bool)>>,
}

/// A request of this pageserver's own.
#[derive(Clone, Copy)]
pub struct Question<'a> {
    pub method: &'a Method,
    pub target: &'a str,
    pub body: &'a [u8],
    pub wait_max: Duration,
}

impl<'a> Question<'a> {
    pub fn get(target: &'a str, wait_max: Duration) -> Question<'a> {
        Question { method: &Method::GET, target, body: &[], wait_max }
    }
}

impl Peers {
    pub fn new(placements: Placements) -> Peers {
        Peers { placements, links: RefCell::default(), awake: RefCell::default() }
    }

    pub fn note_awake(&self, tenants: impl Iterator<Item = TenantId>) {
        let mut awake = self.awake.borrow_mut();
        awake.retain(|_, seen| seen.elapsed() < RECONNECT_MAX);
        awake.extend(tenants.map(|tenant| (tenant, now())));
    }

    /// Also true just after a move, before the endpoints have connected to the new owner.
    pub fn is_awake(&self, tenant: TenantId) -> bool {
        self.awake.borrow().contains_key(&tenant)
    }

    /// Passes a client's request on, with the client's rights. It waits for as long as the pageserver answers probes.
    pub async fn forward(&self, node: NodeId, request: &Request) -> Result<Response, ApiError> {
        let target = if request.query.is_empty() { request.path.clone() } else { format!("{}?{}", request.path, request.query) };
        let question = Question { method: &request.method, target: &target, body: &request.body, wait_max: FORWARD_WAIT };
        match race(self.send(node, question, &request.token), self.wait_for_silence(node)).await {
            First::Left(answer) => answer,
            First::Right(()) => {
                let risk = if request.method == Method::GET { "" } else { ", and may still make this change" };
                Err(self.silent(node, format!("it is frozen or cut off{risk}")))
            }
        }
    }

    /// Returns once a probe has had no answer. Requests that wait at the same time share their probes.
    async fn wait_for_silence(&self, node: NodeId) {
        let (link, earliest) = (self.link(node), now() + PROBE_PAUSE + PROBE_WAIT);
        loop {
            let began = now();
            sleep(PROBE_PAUSE).await;
            let _turn = link.probing.take().await;
            if link.probed.get().is_none_or(|(ended, _)| ended < began) {
                let probe = self.call(node, Question::get("/v1/status", PROBE_WAIT), &Token::default()).await;
                link.probed.set(Some((now(), probe.is_ok())));
            }
            if let Some((_, false)) = link.probed.get() {
                break;
            }
        }
        // A shared probe may have begun long before this request, which then has had no time for an answer or a takeover.
        sleep_until(earliest).await;
    }

    fn link(&self, node: NodeId) -> Rc<Link> {
        let new = || Rc::new(Link { open: Rc::default(), probing: Permits::new(1), probed: Cell::new(None) });
        self.links.borrow_mut().entry(node).or_insert_with(new).clone()
    }

    /// Returns the body of a success.
    pub async fn ask_bytes(&self, node: NodeId, question: Question<'_>) -> Result<Vec<u8>, ApiError> {
        let has_failed = self.placements.map().pageserver(node).is_some_and(|row| row.has_failed);
        let question = Question { wait_max: if has_failed { FAILED_WAIT } else { question.wait_max }, ..question };
        let Response { status, body, .. } = self.send(node, question, &Token::default()).await?;
        if (200..300).contains(&status) {
            return Ok(body);
        }
        let Failure { error } = serde_json::from_slice(&body).map_err(|_| self.silent(node, format!("status {status}")))?;
        Err(ApiError::Peer { peer: self.placements.in_words(node), status, code: error.code, message: error.message })
    }

    pub async fn ask<T: DeserializeOwned>(&self, node: NodeId, question: Question<'_>) -> Result<T, ApiError> {
        serde_json::from_slice(&self.ask_bytes(node, question).await?).map_err(|error| self.silent(node, error))
    }

    /// Why endpoints on this machine could not read from a pageserver.
    pub async fn page_port_problem(&self, node: NodeId) -> Option<String> {
        let address = self.placements.map().pageserver(node).filter(|row| !row.has_failed)?.address;
        let (error, own) = (Stream::connect_tcp(address, REPORT_WAIT).await.err()?, self.placements.node());
        Some(format!(
            "pageserver {own} cannot connect to its port for pages ({error}). Check the firewall, and its setting `listen`"
        ))
    }

    /// Runs `ask` for all other pageservers at once.
    pub async fn each<T>(&self, ask: impl AsyncFn(NodeId) -> T) -> Vec<(NodeId, T)> {
        let map = self.placements.map();
        let others = map.pageservers().map(|it| it.id).filter(|id| *id != self.placements.node());
        let Ok(answers) = try_join_all(others.map(async |node| Ok::<_, Infallible>((node, ask(node).await)))).await;
        answers
    }

    /// The answers of all other pageservers. One that is silent only matters if it may hold or claim a tenant.
    pub async fn all<T: DeserializeOwned>(&self, target: &str) -> Result<Vec<T>, ApiError> {
        let map = self.placements.map();
        let matters = |node| map.tenants().any(|it| it.placement().owner == node);
        let ask = async |node| self.ask(node, Question::get(target, if matters(node) { LIST_WAIT } else { REPORT_WAIT })).await;
        self.each(ask)
            .await
            .into_iter()
            .filter(|(node, answer)| answer.is_ok() || matters(*node))
            .map(|(_, answer)| answer)
            .collect()
    }

    pub fn silent(&self, node: NodeId, why: impl ToString) -> ApiError {
        ApiError::Silent { peer: self.placements.in_words(node), why: why.to_string() }
    }

    async fn send(&self, node: NodeId, question: Question<'_>, token: &Token) -> Result<Response, ApiError> {
        let open = self.link(node).open.clone();
        if Rc::strong_count(&open) > REQUESTS_MAX {
            return Err(self.silent(node, format!("{REQUESTS_MAX} requests are waiting for it already; try again")));
        }
        self.call(node, question, token).await
    }

    /// The note has the version of our map, so the other pageserver can catch up first.
    async fn call(&self, node: NodeId, question: Question<'_>, token: &Token) -> Result<Response, ApiError> {
        let map = self.placements.map();
        let address = map.pageserver(node).ok_or_else(|| ApiError::NoPageserver(node.to_string()))?.http;
        let Question { method, target, body, wait_max } = question;
        let call = Call { method: method.clone(), target, body, forwarded: Some((&map.version.to_string(), token)) };
        match timeout(wait_max, Box::pin(ask_daemon(address, &call))).await {
            Ok(answer) => answer.map_err(|error| self.silent(node, error)),
            Err(_) => Err(self.silent(node, format!("it took more than {} s", wait_max.as_secs_f32()))),
        }
    }
}
