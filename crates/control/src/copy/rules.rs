//! The masking rules of a branch. They are in its row, so a restore does not take them back, and no SQL can change them.

use super::tables::misfit;
use crate::error::{Error, Result, quoted};
use crate::store::{Session, rows};
use ironpage_control_api::{Mask, MaskTarget, MaskingChange, MaskingRule};
use std::collections::BTreeMap;

const RULES_MAX: usize = 5000;
const SCHEMA_DEFAULT: &str = "public";

/// A backup has the rows of its branch, so the rules of that count for it, unless it has its own.
pub async fn in_effect(db: &Session, branch_id: &str) -> Result<Vec<MaskingRule>> {
    let query = "WITH RECURSIVE origins AS (SELECT id, backup_of, masking_rules FROM branches WHERE id = $1 UNION \
        SELECT b.id, b.backup_of, b.masking_rules FROM branches b JOIN origins o ON b.id = o.backup_of AND o.masking_rules = '[]') \
        SELECT masking_rules FROM origins WHERE masking_rules <> '[]'";
    Ok(db.column(query, &[&branch_id]).await?.pop().unwrap_or_default())
}

/// `db` has locked the project. Returns the new rules.
pub async fn change(db: &Session, branch: &rows::Branch, change: MaskingChange) -> Result<Vec<MaskingRule>> {
    let complete = |target: MaskTarget| MaskTarget {
        database: target.database.or(Some(branch.first_database.clone())),
        schema: target.schema.or(Some(SCHEMA_DEFAULT.into())),
        ..target
    };
    let mut rules = BTreeMap::from_iter(in_effect(db, &branch.id).await?.into_iter().map(|rule| (rule.target.clone(), rule)));
    for target in change.remove.into_iter().map(complete) {
        let missing = || Error::not_found(format!("there is no masking rule for {}", quoted(&target.to_string())));
        rules.remove(&target).ok_or_else(missing)?;
    }
    for rule in change.set {
        let rule = MaskingRule { target: complete(rule.target), ..rule };
        let why = match &rule {
            _ if rule.target.column.is_none() != (rule.mask == Mask::NoRows) => {
                "no_rows is for a table, and all other masks are for a column"
            }
            _ if rule.value.is_some() != (rule.mask == Mask::Value) => {
                "the mask value needs a value, and no other mask takes one"
            }
            _ => {
                rules.insert(rule.target.clone(), rule);
                continue;
            }
        };
        return Err(Error::invalid(format!("the rule for {} cannot be used: {why}", quoted(&rule.target.to_string()))));
    }
    if rules.len() > RULES_MAX {
        return Err(Error::invalid(format!("a branch has at most {RULES_MAX} masking rules")));
    }
    let rules = Vec::from_iter(rules.into_values());
    db.change("UPDATE branches SET masking_rules = $2 WHERE id = $1", &[&branch.id, &serde_json::to_value(&rules)?]).await?;
    Ok(rules)
}

pub fn check_databases(rules: &[MaskingRule], databases: &[String]) -> Result<()> {
    let lost = rules.iter().find(|rule| !rule.target.database.as_ref().is_some_and(|name| databases.contains(name)));
    lost.map_or(Ok(()), |rule| Err(misfit(rule, "there is no such database")))
}
