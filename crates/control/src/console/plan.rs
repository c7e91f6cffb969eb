//! Asks Postgres for a statement's plan, and turns it into the rows of a table.

use super::text;
use postgres_protocol::escape::escape_literal;
use serde_json::Value;

/// The fields of a node that are shown below its name.
const DETAILS: [&str; 14] = [
    "Index Cond",
    "Recheck Cond",
    "Hash Cond",
    "Merge Cond",
    "Join Filter",
    "Filter",
    "Rows Removed by Filter",
    "Rows Removed by Join Filter",
    "Sort Key",
    "Sort Method",
    "Group Key",
    "Workers Planned",
    "Shared Hit Blocks",
    "Shared Read Blocks",
];

pub struct Plan {
    /// Each step comes before those that feed it.
    pub steps: Vec<Step>,
    /// `None` unless the statement has run.
    pub milliseconds: Option<f64>,
    /// The largest `weight`.
    pub heaviest: f64,
}

pub struct Step {
    pub depth: usize,
    pub name: String,
    pub details: Vec<String>,
    /// Both count one loop.
    pub expected_rows: String,
    pub rows: String,
    pub loops: String,
    /// The milliseconds of all loops, or else the cost. Both include the steps below.
    pub weight: f64,
}

/// A cursor takes only one statement, so no further one in `sql` can run, or commit.
pub fn script(sql: &str, runs_it: bool) -> String {
    let explain = escape_literal(&format!("EXPLAIN (FORMAT JSON, ANALYZE {runs_it}, BUFFERS {runs_it}) {sql}"));
    let block = format!("DECLARE plan refcursor = 'plan'; BEGIN OPEN plan FOR EXECUTE {explain}; END");
    format!("BEGIN; DO {}; FETCH ALL FROM plan; ROLLBACK", escape_literal(&block))
}

impl Plan {
    pub fn read(json: &str) -> Option<Plan> {
        let (all, mut steps): (Value, _) = (serde_json::from_str(json).ok()?, Vec::new());
        // Rules can turn one statement into several.
        all.as_array()?.iter().filter_map(|part| part.get("Plan")).for_each(|node| add(node, 0, &mut steps));
        let heaviest = steps.iter().map(|step| step.weight).reduce(f64::max)?;
        Some(Plan { steps, milliseconds: all[0]["Execution Time"].as_f64(), heaviest })
    }
}

fn add(node: &Value, depth: usize, steps: &mut Vec<Step>) {
    let parts = [("", "Operation"), ("", "Join Type"), ("using ", "Index Name"), ("on ", "Relation Name"), ("on ", "CTE Name")];
    let parts = parts.iter().filter_map(|(before, field)| Some(format!(" {before}{}", node[field].as_str()?)));
    let detail = |field: &&str| match &node[field] {
        Value::Null => None,
        value if *value == 0 => None,
        Value::Array(items) => Some(format!("{field}: {}", Vec::from_iter(items.iter().filter_map(Value::as_str)).join(", "))),
        value => Some(format!("{field}: {}", value.as_str().map_or(value.to_string(), String::from))),
    };
    let number = |field: &str| node[field].as_f64();
    let count = |field| number(field).map(|count| text::count(count.round() as u64)).unwrap_or_default();
    let time = number("Actual Total Time").zip(number("Actual Loops")).map(|(time, loops)| time * loops);
    steps.push(Step {
        depth,
        name: node["Node Type"].as_str().unwrap_or_default().to_string() + &parts.collect::<String>(),
        details: DETAILS.iter().filter_map(detail).collect(),
        expected_rows: count("Plan Rows"),
        rows: count("Actual Rows"),
        loops: count("Actual Loops"),
        weight: time.or(number("Total Cost")).unwrap_or_default(),
    });
    node["Plans"].as_array().into_iter().flatten().for_each(|below| add(below, depth + 1, steps));
}
