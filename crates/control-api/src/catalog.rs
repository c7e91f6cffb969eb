//! Roles and databases. They live in the branch, so these objects also show what SQL has changed.

use crate::Operation;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A Postgres role of a branch.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Role {
    #[schema(example = "app")]
    pub name: String,
    pub superuser: bool,
    pub can_login: bool,
    pub can_create_databases: bool,
    pub has_password: bool,
}

/// A new role can log in and create databases, unless `can_login` is false.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewRole {
    /// At most 63 bytes. `postgres`, `public`, `none`, `ironpage_owner` and names that begin with `pg_` are reserved.
    #[schema(min_length = 1, max_length = 63, example = "reports")]
    pub name: String,
    /// The server keeps only a hash of it. Default: a random password, which the server keeps for connection strings.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 8, max_length = 256, format = Password)]
    pub password: Option<String>,
    /// Only an administrator of a server that isolates its endpoints may give true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superuser: Option<bool>,
    /// False makes a role without a password, which only owns objects and passes privileges on to its members. Default: true.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub can_login: Option<bool>,
    /// Roles whose privileges it gets. `ironpage_owner` makes it an owner.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 100)]
    pub member_of: Vec<String>,
}

/// Changes a role's password, with `password` or `reset_password`, or else its memberships. Open connections stay.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct RoleChange {
    /// The server keeps only a hash of it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 8, max_length = 256, format = Password)]
    pub password: Option<String>,
    /// Sets a random password, which the server keeps for connection strings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reset_password: Option<bool>,
    /// Roles of which it becomes a member.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 100)]
    pub grant: Vec<String>,
    /// Roles of which it is no member any more.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 100)]
    pub revoke: Vec<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct RoleChanged {
    /// The role as it is when the operation has succeeded.
    pub role: Role,
    /// The new password, if the server has generated it.
    pub password: Option<String>,
    pub operation: Operation,
}

/// Roles by name, without Postgres's and Ironpage's own.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Roles {
    pub roles: Vec<Role>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// A Postgres database of a branch.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Database {
    #[schema(example = "app")]
    pub name: String,
    /// The name of a role.
    #[schema(example = "app")]
    pub owner: String,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewDatabase {
    /// At most 63 bytes. `postgres`, `template0` and `template1` are reserved. Names with `=` or a URI's prefix
    /// are refused, because Postgres's tools take them for connection strings.
    #[schema(min_length = 1, max_length = 63, example = "analytics")]
    pub name: String,
    /// The name of a role. Default: the project's first role.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub owner: Option<String>,
}

/// Fields that are left out keep their values.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct DatabaseChange {
    /// A rename ends all connections to the database.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub name: Option<String>,
    /// The name of a role. Objects in the database keep their owners.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 63)]
    pub owner: Option<String>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct DatabaseChanged {
    /// The database as it is when the operation has succeeded.
    pub database: Database,
    pub operation: Operation,
}

/// Databases by name, without Postgres's and Ironpage's own.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Databases {
    pub databases: Vec<Database>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}
