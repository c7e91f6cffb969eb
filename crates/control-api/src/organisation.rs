//! Organisations, their members, invitations and keys.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Owns projects. People and keys have a role in it, and see nothing of other organisations.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Organisation {
    #[schema(example = "or-m4t7c2z9qa")]
    pub id: String,
    #[schema(example = "acme")]
    pub name: String,
    /// Every server has one default organisation, in which the administrator's key works unless it names another.
    pub default: bool,
    /// The caller's role in it.
    pub role: MemberRole,
    #[schema(format = DateTime)]
    pub created_at: String,
}

/// Each role may do all that the ones before it may. A `viewer` reads everything except passwords and data. A `developer` also
/// creates projects, and changes and connects to branches that are not protected. An `admin` also manages projects, protected
/// branches, members and keys. An `owner` also manages owners and the organisation itself.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum MemberRole {
    Viewer,
    Developer,
    Admin,
    Owner,
}

impl MemberRole {
    pub const ALL: [MemberRole; 4] = [MemberRole::Viewer, MemberRole::Developer, MemberRole::Admin, MemberRole::Owner];

    pub fn name(self) -> &'static str {
        match self {
            MemberRole::Viewer => "viewer",
            MemberRole::Developer => "developer",
            MemberRole::Admin => "admin",
            MemberRole::Owner => "owner",
        }
    }
}

impl std::fmt::Display for MemberRole {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.name())
    }
}

impl std::str::FromStr for MemberRole {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<MemberRole, &'static str> {
        MemberRole::ALL.into_iter().find(|role| role.name() == text).ok_or("the roles are viewer, developer, admin and owner")
    }
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct OrganisationName {
    /// Printable characters, without a space at either end. No other organisation may have it.
    #[schema(min_length = 1, max_length = 128, example = "acme")]
    pub name: String,
}

/// Organisations, oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Organisations {
    pub organisations: Vec<Organisation>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// A user in an organisation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Member {
    pub user_id: String,
    pub email: String,
    pub name: String,
    pub role: MemberRole,
    #[schema(format = DateTime)]
    pub joined_at: String,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberChange {
    pub role: MemberRole,
}

/// Members, by email address.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Members {
    pub members: Vec<Member>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// A member of a project's organisation.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ProjectMember {
    pub user_id: String,
    pub email: String,
    pub name: String,
    /// The role that counts in this project.
    pub role: MemberRole,
    pub organisation_role: MemberRole,
    /// The role that was given for this project. It replaces `organisation_role`, unless that is `admin` or `owner`.
    pub project_role: Option<MemberRole>,
}

/// The members of a project's organisation, by email address.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ProjectMembers {
    pub members: Vec<ProjectMember>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// An invitation that has not been used yet.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Invitation {
    #[schema(example = "in-b5v8k1x4ts")]
    pub id: String,
    pub email: String,
    pub role: MemberRole,
    #[schema(format = DateTime)]
    pub expires_at: String,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewInvitation {
    /// An earlier invitation of this address stops working.
    #[schema(min_length = 1, max_length = 254, example = "ada@example.com")]
    pub email: String,
    /// At most the caller's own role.
    pub role: MemberRole,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct InvitationCreated {
    pub invitation: Invitation,
    /// The one-time link. The server sends no mail, and shows the link only this once.
    pub link: String,
}

/// Invitations, oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Invitations {
    pub invitations: Vec<Invitation>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// An API key, without its secret.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Key {
    #[schema(example = "ky-h2n6p9d3rw")]
    pub id: String,
    pub name: String,
    /// The first characters of the secret.
    pub prefix: String,
    pub role: MemberRole,
    /// The only project that it opens. Null if it opens the whole organisation.
    pub project_id: Option<String>,
    /// The name of that project.
    pub project: Option<String>,
    /// The email address of the member whose key it is. Null for a shared key.
    pub owner: Option<String>,
    #[schema(format = DateTime)]
    pub created_at: String,
    #[schema(format = DateTime)]
    pub expires_at: Option<String>,
    /// Exact to a minute.
    #[schema(format = DateTime)]
    pub last_used_at: Option<String>,
}

#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewKey {
    /// What it is for.
    #[schema(min_length = 1, max_length = 128, example = "deployments")]
    pub name: String,
    /// At most the caller's own role, in `project` if that is given, and never `owner`. Default: `developer`, or `viewer` for a viewer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub role: Option<MemberRole>,
    /// The id or name of the only project that it opens. Default: all projects of the organisation.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(min_length = 1, max_length = 128)]
    pub project: Option<String>,
    /// A member's key never has more rights than that member, and ends when the member leaves. A shared key belongs to the
    /// organisation, and needs an admin. Default: true for the administrator's key, otherwise false.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shared: Option<bool>,
    /// It stops working after this long. Default: never.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 1, maximum = 315360000)]
    pub ttl_seconds: Option<u32>,
}

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct KeyCreated {
    pub key: Key,
    /// Shown only this once. The server keeps its hash.
    pub secret: String,
}

/// Keys, oldest first.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Keys {
    pub keys: Vec<Key>,
    /// The `cursor` of the next page. Null on the last page.
    pub next_cursor: Option<String>,
}

/// The answer to a change that leaves nothing to show.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Done {}
