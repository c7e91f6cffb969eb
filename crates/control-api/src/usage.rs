//! Usage, quotas, prices and statements. docs/guides/usage.md defines the figures. All hours, days and months are those of UTC.

use crate::nullable;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct UsageChoice {
    /// The first period is the one that contains this time. Default: the start of the month of `to`.
    #[param(format = DateTime)]
    pub from: Option<String>,
    /// The last period is the one that begins before this time. Default: now. At most 1,000 periods may lie between the two.
    #[param(format = DateTime)]
    pub to: Option<String>,
    /// The length of a period. Default: `day`.
    #[param(inline)]
    pub step: Option<UsageStep>,
    /// What one item adds up. Default: `branch`.
    #[param(inline)]
    pub by: Option<UsageGroup>,
    /// Counts only the branches with this id or name, including deleted ones.
    pub branch: Option<String>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UsageStep {
    Hour,
    #[default]
    Day,
    Month,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum UsageGroup {
    #[default]
    Branch,
    Project,
    Total,
}

/// A page of usage, oldest period first. Branches and projects have no item for a period in which they used nothing.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct UsagePage {
    pub usage: Vec<Usage>,
    /// Why the latest usage may be missing. It is added later.
    pub warnings: Vec<String>,
    pub next_cursor: Option<String>,
}

/// The usage in one period. Projects and branches have their last names.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Usage {
    #[schema(format = DateTime)]
    pub from: String,
    /// The end of the period, or now.
    #[schema(format = DateTime)]
    pub to: String,
    pub project_id: Option<String>,
    pub project: Option<String>,
    pub branch_id: Option<String>,
    pub branch: Option<String>,
    /// Whether the branch or project no longer exists.
    pub deleted: bool,
    /// For how long endpoints ran, added up over all of them.
    pub compute_seconds: u64,
    pub wal_bytes: u64,
    /// The branch's own layers without history, at `to`.
    pub data_bytes: u64,
    /// Its own history layers at `to`.
    pub history_bytes: u64,
    /// `data_bytes`, added up over each second of the period. This is a string, because a double could not hold all digits.
    #[schema(example = "86400000000")]
    pub data_byte_seconds: String,
    #[schema(example = "0")]
    pub history_byte_seconds: String,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Quotas {
    /// One for each kind, with or without a limit.
    pub quotas: Vec<Quota>,
    /// For how long a quota that is used up only warns.
    pub grace_seconds: u32,
    /// No endpoint of the organisation gets more CPUs. Null means no limit.
    #[serde(default)]
    pub max_cpu: Option<f64>,
    /// The same for memory.
    #[serde(default)]
    pub max_memory_mib: Option<u32>,
    /// Why the latest usage may be missing. For a project, also the messages of its organisation's quotas.
    pub warnings: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Quota {
    pub kind: QuotaKind,
    pub limit: Option<u64>,
    pub used: u64,
    pub state: QuotaState,
    /// When it takes or took effect, if it is used up.
    #[schema(format = DateTime)]
    pub effective_at: Option<String>,
    /// What happens and what to do, unless the state is `ok`.
    pub message: Option<String>,
}

/// Compute seconds and WAL count per month. Stored bytes are data and history together.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QuotaKind {
    ComputeSeconds,
    WalBytes,
    StoredBytes,
    Projects,
    Branches,
}

/// `warning`: 80 % are used. `exceeded`: all is used, and the grace period runs. `enforced`: the quota is in effect.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum QuotaState {
    Ok,
    Warning,
    Exceeded,
    Enforced,
}

/// A limit that is left out stays as it is, and null removes it.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaChange {
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 9_000_000_000_000_000_u64)]
    pub compute_seconds: Option<Option<u64>>,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 9_000_000_000_000_000_u64)]
    pub wal_bytes: Option<Option<u64>>,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 9_000_000_000_000_000_u64)]
    pub stored_bytes: Option<Option<u64>>,
    /// Only for an organisation.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 1_000_000_000)]
    pub projects: Option<Option<u64>>,
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 1_000_000_000)]
    pub branches: Option<Option<u64>>,
    /// The largest size of an endpoint, only for an organisation. Larger endpoints shrink without a grace period, and get their own
    /// size back when the limit rises.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 0.1, maximum = 1024)]
    pub max_cpu: Option<Option<f64>>,
    /// The same for memory. A running endpoint keeps its memory until its next start.
    #[serde(default, deserialize_with = "nullable", skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 256, maximum = 4194304)]
    pub max_memory_mib: Option<Option<u32>>,
    /// For how long a quota that is used up only warns. At first it is a day.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 2_678_400)]
    pub grace_seconds: Option<u32>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PriceLists {
    /// Oldest first. Each holds until the next one begins.
    pub price_lists: Vec<PriceList>,
}

/// Prices are decimal numbers in strings.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct PriceList {
    /// Its first month.
    #[schema(example = "2027-01")]
    pub from: String,
    #[schema(example = "EUR")]
    pub currency: String,
    /// A statement's total is rounded to so many decimal places.
    pub decimals: u32,
    #[schema(example = "0.16")]
    pub compute_hour: String,
    pub data_gib_month: String,
    pub history_gib_month: String,
    pub wal_gib: String,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewPriceList {
    /// The text of a price list. It replaces a list with the same first month.
    #[schema(
        max_length = 4096,
        example = "currency = 'EUR'\ncompute_hour = 0.16\ndata_gib_month = 0.35\nhistory_gib_month = 0.2\nwal_gib = 0"
    )]
    pub toml: String,
    /// Allows a list that begins in a past month, and so changes the statements of past months.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backdate: Option<bool>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
pub struct StatementChoice {
    /// Default: `json`.
    #[param(inline)]
    pub format: Option<StatementFormat>,
}

#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum StatementFormat {
    #[default]
    Json,
    Csv,
}

/// What an organisation's usage in one month costs. Amounts are decimal numbers in strings.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Statement {
    pub organisation_id: String,
    pub organisation: String,
    #[schema(example = "2027-01")]
    pub month: String,
    /// Whether the month is over, and all its usage is counted.
    pub is_final: bool,
    pub prices: PriceList,
    pub lines: Vec<StatementLine>,
    /// The sum of the lines, rounded as the price list says.
    #[schema(example = "12.34")]
    pub total: String,
    /// Why the latest usage may be missing.
    pub warnings: Vec<String>,
}

/// One kind of usage of one branch.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct StatementLine {
    pub project_id: String,
    pub project: String,
    pub branch_id: String,
    pub branch: String,
    /// The name of the price: `compute_hour`, `data_gib_month`, `history_gib_month` or `wal_gib`.
    pub item: String,
    /// The exact usage, in seconds, byte-seconds or bytes.
    pub used: String,
    /// The same in the unit of the price, rounded to six places.
    pub quantity: String,
    pub price: String,
    /// The price of the exact usage, rounded to six places.
    pub amount: String,
}
