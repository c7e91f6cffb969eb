//! The settings of the server that its administrators change.

use crate::MemberRole;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct ServerSettings {
    /// The address at which people reach the console. Links begin with it.
    pub url: String,
    /// Register this at the provider.
    pub redirect_uri: String,
    /// For each user with the user's keys, for each shared key, and for unauthenticated requests from each address. The administrator's key has no limit.
    pub requests_per_minute: u32,
    pub provider: Option<Provider>,
    /// The extensions that a project's owners may create although Postgres keeps them for superusers.
    #[serde(default)]
    pub allowed_extensions: Vec<String>,
    /// For how long a deleted project, or a deleted branch that has been protected, can be undeleted.
    #[serde(default)]
    pub undelete_seconds: u32,
    /// One for each secret key that stored secrets need, and that the server lacks.
    #[serde(default)]
    pub warnings: Vec<String>,
}

/// Fields that are left out keep their values.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct ServerSettingsChange {
    /// Like `https://db.example.com`. Null brings back the address that `ironpage up` prints.
    #[serde(default, deserialize_with = "crate::nullable", skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 1024)]
    pub url: Option<Option<String>>,
    /// Default: 1200.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(minimum = 10, maximum = 1000000)]
    pub requests_per_minute: Option<u32>,
    /// The server asks the provider for its configuration before it accepts this. Null removes the provider.
    #[serde(default, deserialize_with = "crate::nullable", skip_serializing_if = "Option::is_none")]
    pub provider: Option<Option<Provider>>,
    /// Replaces the whole list, for all projects. Null brings back the default.
    #[serde(default, deserialize_with = "crate::nullable", skip_serializing_if = "Option::is_none")]
    #[schema(max_items = 500)]
    pub allowed_extensions: Option<Option<Vec<String>>>,
    /// Adds these to the list. Unlike a replacement, this keeps the change of a concurrent request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 500)]
    pub allow_extensions: Vec<String>,
    /// Removes these from the list.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schema(max_items = 500)]
    pub deny_extensions: Vec<String>,
    /// Applies to later deletions. With 0, they are for good. Default: seven days.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(maximum = 315360000)]
    pub undelete_seconds: Option<u32>,
}

/// A provider of OpenID Connect.
#[derive(Clone, Default, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Provider {
    /// The console shows it on a button.
    #[schema(min_length = 1, max_length = 128, example = "Keycloak")]
    pub name: String,
    /// Its configuration is at `ISSUER/.well-known/openid-configuration`.
    #[schema(min_length = 1, max_length = 1024, example = "https://login.example.com/realms/acme")]
    pub issuer: String,
    #[schema(min_length = 1, max_length = 1024)]
    pub client_id: String,
    /// Never shown. If it is left out, the present one stays. Another issuer or client needs it again.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(max_length = 1024)]
    pub client_secret: Option<String>,
    /// The CA of its certificate in PEM format, unless the system trusts that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate_authority: Option<String>,
    /// With true, only administrators can use a password.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub required: Option<bool>,
    /// Without this, only invited people get an account.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub join: Option<Join>,
}

/// Gives people an account at their first sign-in, if the provider has verified their address.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize, ToSchema)]
pub struct Join {
    /// The address must be in one of these domains.
    #[schema(min_items = 1, max_items = 100, example = json!(["example.com"]))]
    pub domains: Vec<String>,
    /// The id or name of the organisation that they join.
    #[schema(min_length = 1, max_length = 128)]
    pub organisation: String,
    pub role: MemberRole,
}
