//! The arguments of the commands for organisations, members, keys, users and the audit log.

use super::time;
use clap::{Args, Subcommand};
use ironpage_control_api::MemberRole;

#[derive(clap::Args)]
#[group(skip)]
pub struct AuditRequest {
    /// Name or id of the organisation [default: IRONPAGE_ORGANISATION, or that of your key]
    #[arg(long, value_name = "NAME", visible_alias = "org", alias = "organization")]
    pub organisation: Option<String>,
    /// Show all organisations, and sign-ins; for administrators
    #[arg(long, conflicts_with = "organisation")]
    pub all: bool,
    /// Show only what this user or key did
    #[arg(long, value_name = "EMAIL|ID")]
    pub actor: Option<String>,
    /// Show only this action, like delete_branch
    #[arg(long)]
    pub action: Option<String>,
    /// Show so many entries at most
    #[arg(long, value_name = "N", default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..))]
    pub limit: u32,
    /// Print JSON, with the details of each request
    #[arg(long)]
    pub json: bool,
}

#[derive(clap::Subcommand)]
pub enum KeyCommand {
    /// Print a new key, only this once; with --project, it opens only that project
    Create {
        /// Name of the new key, such as its purpose
        name: String,
        /// viewer, developer or admin
        #[arg(long, default_value = "developer")]
        role: MemberRole,
        /// Let it stop working after this long, like 90d [default: never]
        #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, allow_hyphen_values = true)]
        ttl: Option<u32>,
    },
    /// List keys, without their secrets
    List,
    /// Delete a key; it stops working at once
    Delete {
        /// Its name or id, or the key itself
        name: String,
    },
}

#[derive(clap::Subcommand)]
pub enum MemberCommand {
    /// Print a one-time link with which a person joins
    Invite {
        /// The person's email address; the server sends no mail
        email: String,
        /// viewer, developer, admin or owner
        #[arg(long, default_value = "developer")]
        role: MemberRole,
    },
    /// List the members, and for an admin also the open invitations
    List,
    /// Change a member's role
    Set {
        /// The member's email address
        email: String,
        /// viewer, developer, admin or owner
        #[arg(long)]
        role: MemberRole,
    },
    /// Remove a member with the member's keys, or withdraw an invitation
    Remove {
        /// The email address of the member or the invitation
        email: String,
    },
}

#[derive(Subcommand)]
pub enum Command {
    /// Create, list, rename and delete the organisations of a control plane
    #[command(visible_alias = "org", alias = "organization")]
    Organisation(Request<OrganisationCommand>),
    /// Invite, list and remove the members of an organisation, and set their roles
    Member(InOrganisation<MemberCommand>),
    /// Create, list and delete API keys
    Key(InOrganisation<KeyCommand>),
    /// List and delete the users of a control plane, and reset their passwords
    User(Request<UserCommand>),
    /// Show who changed what, newest first
    Audit(AuditRequest),
}

#[derive(Args)]
pub struct Request<V: Subcommand> {
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    #[command(subcommand)]
    pub subcommand: V,
}

#[derive(Args)]
pub struct InOrganisation<V: Subcommand> {
    /// Name or id of the organisation [default: IRONPAGE_ORGANISATION, or that of your key]
    #[arg(long, global = true, value_name = "NAME", visible_alias = "org", alias = "organization")]
    pub organisation: Option<String>,
    #[command(flatten)]
    pub request: Request<V>,
}

#[derive(clap::Subcommand)]
pub enum OrganisationCommand {
    /// Create an organisation, without members
    Create {
        /// Name of the new organisation
        name: String,
    },
    /// List the organisations that you can see
    List,
    /// Rename an organisation
    Rename {
        /// Its name or id
        name: String,
        /// Its new name
        new_name: String,
    },
    /// Delete an organisation that has no projects
    Delete {
        /// Its name or id
        name: String,
    },
}

#[derive(clap::Subcommand)]
pub enum UserCommand {
    /// List all users
    List,
    /// Make a user an administrator of the server, or take that back
    Set {
        /// The user's email address
        email: String,
        /// Whether the user manages the whole server
        #[arg(long, value_name = "yes|no", hide_possible_values = true, required = true, action = clap::ArgAction::Set, value_parser = clap::builder::BoolishValueParser::new())]
        administrator: bool,
    },
    /// Print a one-time link at which a user chooses a new password
    ResetPassword {
        /// The user's email address
        email: String,
    },
    /// Delete a user, with the user's sessions and keys
    Delete {
        /// The user's email address
        email: String,
    },
}
