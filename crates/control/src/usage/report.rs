//! Adds hours up to the periods and groups that a request asks for.

use super::calendar::{self, Month, now};
use crate::error::{Error, Result};
use crate::store::Session;
use ironpage_control_api::{Usage, UsageGroup, UsageStep};
use serde::Deserialize;
use std::collections::BTreeMap;

const PERIODS_MAX: usize = 1000;

pub struct Question<'a> {
    /// The id of an organisation or a project.
    pub owner_id: &'a str,
    /// The id or name of a branch.
    pub branch: Option<&'a str>,
    pub by: UsageGroup,
    /// The start of each period, and the end of the last.
    pub bounds: Vec<i64>,
    /// The position of the last item that the client has.
    pub after: Option<Position>,
    pub rows_max: i64,
}

/// The start of a period, and the key of a group.
pub type Position = (i64, String);

pub struct Item {
    pub position: Position,
    pub usage: Usage,
    /// Of data and of history.
    pub byte_seconds: [u128; 2],
}

#[derive(Default, Deserialize)]
struct Group {
    key: String,
    project_id: Option<String>,
    project: Option<String>,
    branch_id: Option<String>,
    branch: Option<String>,
    deleted: bool,
    /// The sizes at the start of the next period that is looked at.
    data_bytes: i64,
    history_bytes: i64,
}

/// What happened to a group in a period.
#[derive(Default, Deserialize)]
struct Sums {
    start: i64,
    key: String,
    compute_seconds: u64,
    wal_bytes: u64,
    data_change: i64,
    history_change: i64,
    /// The sum of each change times its time.
    #[serde(with = "ironpage_storage_api::text")]
    data_moment: i128,
    #[serde(with = "ironpage_storage_api::text")]
    history_moment: i128,
}

/// The periods from the one that contains `from` to the last one that begins before `to`, without future ones.
pub fn bounds(from: Option<i64>, to: Option<i64>, step: UsageStep) -> Result<Vec<i64>> {
    if from.zip(to).is_some_and(|(from, to)| from >= to) {
        return Err(Error::invalid("from must be before to"));
    }
    let last = calendar::bounded(to.map_or(now(), |to| now().min(to - 1)));
    let first = calendar::start(step, from.map_or(Month::of(last).start(), calendar::bounded));
    let next = |start: &i64| (*start <= last).then(|| calendar::end(step, *start));
    let bounds: Vec<_> = std::iter::successors(Some(first), next).take(PERIODS_MAX + 2).collect();
    if bounds.len() > PERIODS_MAX + 1 {
        return Err(Error::invalid(format!("that is more than {PERIODS_MAX} periods. Give a later from, or a longer step")));
    }
    Ok(bounds)
}

pub async fn answer(db: &Session, mut question: Question<'_>) -> Result<Vec<Item>> {
    question.bounds.retain(|bound| question.after.as_ref().is_none_or(|(start, _)| bound >= start));
    let [first, .., last] = question.bounds[..] else { return Ok(Vec::new()) };
    let (key, names) = match question.by {
        UsageGroup::Branch => (
            "project_id || '/' || id",
            "min(project_id) AS project_id, min(project) AS project, min(id) AS branch_id, min(name) AS branch, \
            NOT bool_or(EXISTS (SELECT FROM branch_states b WHERE b.id = scope.id)) AS deleted",
        ),
        UsageGroup::Project => (
            "project_id",
            "min(project_id) AS project_id, min(project) AS project, \
            NOT bool_or(EXISTS (SELECT FROM project_states p WHERE p.id = scope.project_id)) AS deleted",
        ),
        UsageGroup::Total => ("''::text COLLATE \"C\"", "false AS deleted"),
    };
    let scope = format!(
        "WITH scope AS (SELECT *, {key} AS key FROM usage_branches \
            WHERE (organisation_id = $1 OR project_id = $1) AND ($2::text IS NULL OR $2 IN (id, name)))"
    );
    // A size at the first period is the present one without all changes since.
    let query = format!(
        "{scope} SELECT key, {names}, sum(data) AS data_bytes, sum(history) AS history_bytes FROM scope, LATERAL ( \
            SELECT sum(data) AS data, sum(history) AS history FROM ( \
                SELECT data_bytes, history_bytes FROM usage_timelines WHERE branch_id = scope.id AND data_bytes + history_bytes > 0 \
                UNION ALL SELECT -data_change, -history_change FROM usage_hours WHERE branch_id = scope.id AND hour >= $3 \
            ) parts (data, history) HAVING count(*) > 0) sizes GROUP BY key"
    );
    let groups: Vec<Group> = db.all(&query, &[&question.owner_id, &question.branch, &first]).await?;
    // Each row becomes an item, except those of the first period that the client has already.
    let rows_max = question.rows_max.saturating_add(groups.len() as i64);
    let query = format!(
        "{scope} SELECT ($3::bigint[])[width_bucket(hour, $3::bigint[])] AS start, key, \
            sum(compute_seconds) AS compute_seconds, sum(wal_bytes) AS wal_bytes, \
            sum(data_change) AS data_change, sum(data_change::numeric * hour + data_delay)::text AS data_moment, \
            sum(history_change) AS history_change, sum(history_change::numeric * hour + history_delay)::text AS history_moment \
        FROM scope JOIN usage_hours ON branch_id = id WHERE hour >= $4 AND hour < $5 GROUP BY 1, 2 ORDER BY 1, 2 LIMIT $6"
    );
    let sums = db.all(&query, &[&question.owner_id, &question.branch, &question.bounds, &first, &last, &rows_max]).await?;
    // No change that the queries have seen is later than this.
    Ok(items(&question, groups, sums, now()))
}

fn items(question: &Question<'_>, mut groups: Vec<Group>, sums: Vec<Sums>, now: i64) -> Vec<Item> {
    let is_total = question.by == UsageGroup::Total;
    groups.extend((is_total && groups.is_empty()).then(Group::default));
    groups.sort_by(|one, other| one.key.cmp(&other.key));
    let mut sums: BTreeMap<Position, Sums> = sums.into_iter().map(|sums| ((sums.start, sums.key.clone()), sums)).collect();
    let mut items = Vec::new();
    for &[start, end] in question.bounds.array_windows() {
        for group in &mut groups {
            let position = (start, group.key.clone());
            let found = sums.remove(&position);
            if found.is_none() && (group.data_bytes, group.history_bytes) == (0, 0) && !is_total {
                continue;
            }
            let item = group.pass(position, now.clamp(start, end), &found.unwrap_or_default());
            items.extend(Some(item).filter(|item| Some(&item.position) > question.after.as_ref()));
            if items.len() as i64 >= question.rows_max {
                return items;
            }
        }
    }
    items
}

impl Group {
    /// Moves the sizes to the end of a period, and returns its usage.
    fn pass(&mut self, position: Position, end: i64, sums: &Sums) -> Item {
        let start = position.0;
        let pass = |bytes: &mut i64, change: i64, moment: i128| {
            let area = i128::from(*bytes) * i128::from(end - start) + i128::from(change) * i128::from(end) - moment;
            *bytes += change;
            u128::try_from(area).unwrap_or(0)
        };
        let data = pass(&mut self.data_bytes, sums.data_change, sums.data_moment);
        let history = pass(&mut self.history_bytes, sums.history_change, sums.history_moment);
        let usage = Usage {
            from: calendar::in_words(start),
            to: calendar::in_words(end),
            project_id: self.project_id.clone(),
            project: self.project.clone(),
            branch_id: self.branch_id.clone(),
            branch: self.branch.clone(),
            deleted: self.deleted,
            compute_seconds: sums.compute_seconds,
            wal_bytes: sums.wal_bytes,
            data_bytes: self.data_bytes.try_into().unwrap_or(0),
            history_bytes: self.history_bytes.try_into().unwrap_or(0),
            data_byte_seconds: data.to_string(),
            history_byte_seconds: history.to_string(),
        };
        Item { position, usage, byte_seconds: [data, history] }
    }
}
