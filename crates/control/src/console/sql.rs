//! Runs a page's own SQL through the API, so with the rights of the project's role, and under its allow list.

use crate::client::Api;
use crate::error::{Error, Result};
use axum::http::Method;
use ironpage_control_api::{Script, ScriptResult, StatementResult};
use serde::de::DeserializeOwned;

/// With other settings, the text of a float or a time can stand for another value, and so a key for another row.
const EXACT_OUTPUT: &str = "SET LOCAL extra_float_digits = 3; SET LOCAL DateStyle = ISO";
/// With these, unsorted rows would come in another order for each page.
const STABLE_ORDER: &str = "SET LOCAL synchronize_seqscans = off; SET LOCAL max_parallel_workers_per_gather = 0";

pub struct Database<'a> {
    pub api: &'a Api,
    pub branch_path: &'a str,
    /// The role, its password and the database. The statements are left out.
    pub login: Script,
}

impl Database<'_> {
    pub async fn run(&self, sql: String) -> Result<ScriptResult> {
        let script = serde_json::to_value(Script { sql, ..self.login.clone() })?;
        self.api.send(Method::POST, &format!("{}/sql", self.branch_path), script).await
    }

    /// Returns the result of the last statement.
    pub async fn change(&self, sql: String) -> Result<StatementResult> {
        match self.run(sql).await? {
            ScriptResult { error: Some(error), .. } => {
                let detail = error.detail.map(|detail| format!(". {detail}")).unwrap_or_default();
                Err(Error::conflict(format!("Postgres says: {}{detail}", error.message)))
            }
            ScriptResult { mut results, .. } => results.pop().ok_or_else(|| Error::internal("the statement has no result")),
        }
    }

    /// The query's one column is JSON. It cannot write, because a link from any site can make a browser ask for a page.
    pub async fn read<T: DeserializeOwned>(&self, query: &str) -> Result<Vec<T>> {
        let result = self.change(format!("SET TRANSACTION READ ONLY; {EXACT_OUTPUT}; {STABLE_ORDER}; {query}")).await?;
        if (result.rows.len() as u64) < result.row_count {
            return Err(Error::conflict("the rows are too large for a page. Use the SQL editor"));
        }
        result.rows.iter().flatten().flatten().map(|json| Ok(serde_json::from_str(json)?)).collect()
    }
}
