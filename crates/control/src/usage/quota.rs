//! The quotas of organisations and projects. Their effects on endpoints go into the definitions, which the agent keeps.

use super::calendar::{Month, now};
use super::largest::{self, LargestSize};
use super::limit::{Facts, Limit};
use crate::app::App;
use crate::definitions;
use crate::error::{Error, Result, quoted};
use crate::store::{Session, rows};
use ironpage_agent_wire::{Access, Restriction};
use ironpage_control_api::{Code, Quota, QuotaChange, QuotaKind, QuotaState, Quotas};
use ironpage_telemetry::log::{self, Level};
use serde::Deserialize;
use serde_json::to_value;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const GRACE_SECONDS_DEFAULT: u32 = 86_400;
/// How long a review waits for the agent. Reconciliation sends what it has missed.
const AGENT_PATIENCE: Duration = Duration::from_secs(20);
const ROWS: &str = "SELECT q.*, coalesce(p.name, o.name) AS name \
    FROM quotas q JOIN organisations o ON o.id = q.organisation_id LEFT JOIN projects p ON p.id = q.project_id";

/// An organisation or a project.
#[derive(Clone, Copy)]
pub struct Owner<'a> {
    pub organisation_id: &'a str,
    pub project_id: Option<&'a str>,
}

#[derive(Clone, Default, PartialEq, Deserialize)]
struct Row {
    owner_id: String,
    project_id: Option<String>,
    name: String,
    grace_seconds: u32,
    limits: BTreeMap<QuotaKind, Limit>,
    restrictions: Vec<Restriction>,
}

/// An owner's usage at one moment.
struct Used {
    amounts: BTreeMap<QuotaKind, u64>,
    now: i64,
}

impl<'a> Owner<'a> {
    pub fn of(project: &'a rows::Project) -> Owner<'a> {
        Owner { organisation_id: &project.organisation_id, project_id: Some(&project.id) }
    }

    pub fn id(self) -> &'a str {
        self.project_id.unwrap_or(self.organisation_id)
    }
}

pub async fn shown(app: &App, owner: Owner<'_>) -> Result<Quotas> {
    // Many pages of the console ask, so they do not wait for the latest usage where nothing depends on it.
    let query = "SELECT owner_id FROM quotas WHERE owner_id = $1";
    let has_quotas = !app.db().await?.column::<String>(query, &[&owner.id()]).await?.is_empty();
    let (mut warnings, db) = (if has_quotas { app.metering.refresh().await } else { Vec::new() }, app.db().await?);
    let none = Row { grace_seconds: GRACE_SECONDS_DEFAULT, ..Row::default() };
    let row = db.first(&format!("{ROWS} WHERE owner_id = $1"), &[&owner.id()]).await?.unwrap_or(none);
    let mut quotas = row.quotas(&Used::of(&db, owner.id()).await?);
    quotas.retain(|quota| quota.kind != QuotaKind::Projects || owner.project_id.is_none());
    let above = db.first::<Row>(&format!("{ROWS} WHERE owner_id = $1"), &[&owner.organisation_id]).await?;
    if let Some(above) = above.filter(|_| owner.project_id.is_some()) {
        let all = above.quotas(&Used::of(&db, owner.organisation_id).await?).into_iter();
        warnings.extend(all.filter(|quota| quota.kind != QuotaKind::Projects).filter_map(|quota| quota.message));
    }
    let LargestSize { max_cpu, max_memory_mib } = db.organisation(owner.organisation_id).await?.largest;
    Ok(Quotas { quotas, grace_seconds: row.grace_seconds, max_cpu, max_memory_mib, warnings })
}

/// The next review passes the effects on.
pub async fn change(db: Session, owner: Owner<'_>, change: &QuotaChange) -> Result<()> {
    if owner.project_id.is_some() && change.projects.is_some() {
        return Err(Error::invalid("only an organisation has a quota of projects"));
    }
    if owner.project_id.is_some() && largest::is_changed(change) {
        return Err(Error::invalid(
            "only an organisation has a largest size of endpoints. Name the organisation, and no project",
        ));
    }
    let db = db.begin().await?;
    largest::change(&db, owner.organisation_id, change).await?;
    let statement = "INSERT INTO quotas (organisation_id, project_id, grace_seconds) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
    db.change(statement, &[&owner.organisation_id, &owner.project_id, &(GRACE_SECONDS_DEFAULT as i32)]).await?;
    let mut row = lock(&db, &[owner.id()]).await?.pop().ok_or_else(|| Error::not_found("the quota's owner was deleted"))?;
    row.grace_seconds = change.grace_seconds.unwrap_or(row.grace_seconds);
    let used = Used::of(&db, owner.id()).await?;
    let amounts = [
        (QuotaKind::ComputeSeconds, change.compute_seconds),
        (QuotaKind::WalBytes, change.wal_bytes),
        (QuotaKind::StoredBytes, change.stored_bytes),
        (QuotaKind::Projects, change.projects),
        (QuotaKind::Branches, change.branches),
    ];
    for (kind, amount) in amounts.into_iter().filter_map(|(kind, amount)| Some((kind, amount?))) {
        let (old, facts) = (row.limits.remove(&kind), row.facts(kind, &used));
        row.limits.extend(amount.map(|amount| (kind, Limit::set(old, amount, facts))));
    }
    row.save(&db).await?;
    db.commit().await
}

/// Refuses a new project, or a new branch of the owner's project. Call this in the transaction that creates it, before it does.
pub async fn check_creation(db: &Session, owner: Owner<'_>) -> Result<()> {
    for row in lock(db, &[owner.organisation_id, owner.id()]).await? {
        let forbids = |quota: &Quota| match quota.kind {
            QuotaKind::Projects => owner.project_id.is_none(),
            kind => matches!(kind, QuotaKind::Branches | QuotaKind::StoredBytes),
        };
        let quotas = row.quotas(&Used::of(db, &row.owner_id).await?);
        if let Some(quota) = quotas.into_iter().find(|quota| quota.state == QuotaState::Enforced && forbids(quota)) {
            return Err(Error::new(Code::OverQuota, quota.message.unwrap_or_default()));
        }
    }
    Ok(())
}

/// Refuses to undelete a project, or a branch of the owner's project. Call this in the transaction, after the change.
pub async fn check_undeletion(db: &Session, owner: Owner<'_>) -> Result<()> {
    for row in lock(db, &[owner.organisation_id, owner.id()]).await? {
        let counts = |quota: &Quota| match quota.kind {
            QuotaKind::Projects => owner.project_id.is_none(),
            kind => matches!(kind, QuotaKind::Branches | QuotaKind::StoredBytes),
        };
        for Quota { kind, limit, used, .. } in row.quotas(&Used::of(db, &row.owner_id).await?).into_iter().filter(counts) {
            if let Some(limit) = limit.filter(|limit| used > *limit) {
                let (owner, unit) = (row.owner(), to_value(kind)?.as_str().unwrap_or_default().replace('_', " "));
                let help = "Delete something else, or ask an administrator to raise the quota";
                let message = format!("{owner} would then have {used} {unit}, and its quota is {limit}. {help}");
                return Err(Error::new(Code::OverQuota, message));
            }
        }
    }
    Ok(())
}

/// Refuses to start an endpoint that would accept no client.
pub fn check_start(endpoint: &rows::Endpoint) -> Result<()> {
    let closing = endpoint.restrictions.iter().find(|restriction| restriction.access == Access::Closed);
    closing.map_or(Ok(()), |restriction| Err(Error::new(Code::OverQuota, &restriction.message)))
}

/// Compares all limits with the present usage, and tells the agent and the log what has changed. Returns the states.
pub async fn review_all(app: &Arc<App>) -> Result<Vec<QuotaState>> {
    let rows: Vec<Row> = app.db().await?.all(&format!("{ROWS} WHERE limits <> '{{}}' OR restrictions <> '[]'"), &[]).await?;
    let (mut states, mut has_news) = (Vec::new(), false);
    for row in rows {
        let db = app.db().await?;
        let used = Used::of(&db, &row.owner_id).await?;
        states.extend(row.quotas(&used).iter().map(|quota| quota.state));
        // Even a lock would be a write, so it is only taken for a change.
        if row.reviewed(&used) == row {
            continue;
        }
        let db = db.begin().await?;
        let Some(old) = lock(&db, &[&row.owner_id]).await?.pop() else { continue };
        let new = old.reviewed(&Used::of(&db, &row.owner_id).await?);
        new.save(&db).await?;
        db.commit().await?;
        for restriction in new.restrictions.iter().filter(|restriction| !old.restrictions.contains(restriction)) {
            log::write(Level::Warn, &restriction.message);
        }
        has_news |= new.restrictions != old.restrictions;
    }
    if has_news {
        tell_agent(app).await?;
    }
    Ok(states)
}

pub async fn tell_agent(app: &Arc<App>) -> Result<()> {
    let silent = |_| Error::unavailable("the agent does not answer");
    tokio::time::timeout(AGENT_PATIENCE, definitions::reconcile(app)).await.map_err(silent)?.map(drop)
}

async fn lock(db: &Session, owner_ids: &[&str]) -> Result<Vec<Row>> {
    db.all(&format!("{ROWS} WHERE owner_id = ANY ($1) ORDER BY owner_id FOR UPDATE OF q"), &[&owner_ids]).await
}

impl Row {
    fn facts(&self, kind: QuotaKind, used: &Used) -> Facts {
        Facts { kind, used: used.amounts.get(&kind).copied().unwrap_or(0), grace_seconds: self.grace_seconds, now: used.now }
    }

    fn owner(&self) -> String {
        format!("{} {}", if self.project_id.is_some() { "project" } else { "organisation" }, quoted(&self.name))
    }

    fn reviewed(&self, used: &Used) -> Row {
        let limits: BTreeMap<_, _> = self.limits.iter().map(|(kind, it)| (*kind, it.reviewed(self.facts(*kind, used)))).collect();
        let restrictions = limits.iter().filter_map(|(kind, limit)| limit.restriction(self.facts(*kind, used), &self.owner()));
        Row { restrictions: restrictions.collect(), limits, ..self.clone() }
    }

    fn quotas(&self, used: &Used) -> Vec<Quota> {
        let quota = |facts: Facts| match self.limits.get(&facts.kind) {
            Some(limit) => limit.reviewed(facts).shown(facts, &self.owner()),
            None => Quota {
                kind: facts.kind,
                limit: None,
                used: facts.used,
                state: QuotaState::Ok,
                effective_at: None,
                message: None,
            },
        };
        used.amounts.keys().map(|kind| quota(self.facts(*kind, used))).collect()
    }

    async fn save(&self, db: &Session) -> Result<()> {
        let statement = "UPDATE quotas SET grace_seconds = $2, limits = $3, restrictions = $4 WHERE owner_id = $1";
        let (limits, restrictions) = (to_value(&self.limits)?, to_value(&self.restrictions)?);
        db.change(statement, &[&self.owner_id, &(self.grace_seconds as i32), &limits, &restrictions]).await.map(drop)
    }
}

impl Used {
    /// Deleted projects and branches count for no quota, although they are stored until their purge.
    async fn of(db: &Session, owner_id: &str) -> Result<Used> {
        let query = "WITH scope AS (SELECT id FROM usage_branches WHERE organisation_id = $1 OR project_id = $1), \
                owned AS (SELECT id FROM projects WHERE (organisation_id = $1 AND deleted_at IS NULL) OR id = $1), \
                live AS (SELECT id FROM branches WHERE project_id IN (TABLE owned) AND deleted_at IS NULL), \
                kept AS (SELECT b.id FROM branches b JOIN projects p ON p.id = b.project_id WHERE p.organisation_id = $1 OR p.id = $1 \
                    EXCEPT TABLE live) \
            SELECT coalesce(sum(compute_seconds), 0) AS compute_seconds, coalesce(sum(wal_bytes), 0) AS wal_bytes, \
                (SELECT coalesce(sum(data_bytes + history_bytes), 0) FROM usage_timelines \
                    WHERE branch_id IN (TABLE scope) AND branch_id NOT IN (TABLE kept)) AS stored_bytes, \
                (SELECT count(*) FROM owned) AS projects, \
                (SELECT count(*) FROM live) AS branches \
            FROM usage_hours WHERE branch_id IN (TABLE scope) AND hour >= $2";
        let now = now();
        Ok(Used { amounts: db.first(query, &[&owner_id, &Month::of(now).start()]).await?.unwrap_or_default(), now })
    }
}
