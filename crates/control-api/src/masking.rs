//! Branches without their parent's rows, and the rules that mask them.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The rows that a new branch gets. With `all` it shares its parent's pages. With `none` and `masked` it is loaded into empty
/// storage, so it has no parent afterwards, and neither its pages nor its history have the original rows.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Data {
    #[default]
    All,
    None,
    Masked,
}

/// A column, or without `column` a whole table. It includes the table's partitions and the tables that inherit from it.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MaskTarget {
    /// Default: the project's first database.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub database: Option<String>,
    /// Default: `public`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub schema: Option<String>,
    #[schema(min_length = 1, max_length = 63, example = "customers")]
    pub table: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63, example = "email")]
    pub column: Option<String>,
}

/// `null` and `value` fit every type. `hash` fits text, uuid and bytea, and `email` and `scramble` fit text. With these three,
/// equal values stay equal within one branch. NULL always stays NULL. `no_rows` leaves a table empty.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum Mask {
    Null,
    Value,
    Hash,
    Email,
    Scramble,
    NoRows,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MaskingRule {
    pub target: MaskTarget,
    pub mask: Mask,
    /// The replacement for the mask `value`, as Postgres writes it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 1024)]
    pub value: Option<String>,
}

/// Sorted by their targets, which always name the database and the schema.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct MaskingRules {
    pub rules: Vec<MaskingRule>,
}

/// Other rules stay. If one change fails, none is made.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MaskingChange {
    /// Each replaces the rule with the same target.
    #[serde(default)]
    pub set: Vec<MaskingRule>,
    #[serde(default)]
    pub remove: Vec<MaskTarget>,
}

impl Mask {
    pub const ALL: [Mask; 6] = [Mask::Null, Mask::Value, Mask::Hash, Mask::Email, Mask::Scramble, Mask::NoRows];

    pub fn name(self) -> &'static str {
        match self {
            Mask::Null => "null",
            Mask::Value => "value",
            Mask::Hash => "hash",
            Mask::Email => "email",
            Mask::Scramble => "scramble",
            Mask::NoRows => "no_rows",
        }
    }
}

impl std::fmt::Display for MaskTarget {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let parts = [self.database.as_ref(), self.schema.as_ref(), Some(&self.table), self.column.as_ref()];
        f.pad(&Vec::from_iter(parts.into_iter().flatten().map(String::as_str)).join("."))
    }
}
