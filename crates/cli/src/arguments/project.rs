//! The arguments of `ironpage project`.

use super::endpoint_settings::Settings;
use super::{tenant, time};
use clap::{ArgGroup, Subcommand};
use ironpage_control_api::MemberRole;
use ironpage_layout::Major;

#[derive(Subcommand)]
pub enum Command {
    /// Create a project, with branch main, an endpoint, a role and a database
    Create(Create),
    /// List all projects
    List {
        /// List the deleted projects that can be undeleted instead
        #[arg(long)]
        deleted: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Change a project, or the settings that its new endpoints begin with
    Set(Set),
    /// List the members' roles in a project
    Members {
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Give a member a role in a project, in place of the role in the organisation
    Grant {
        /// The member's email address
        email: String,
        /// viewer, developer or admin
        #[arg(long)]
        role: MemberRole,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a member's role in a project, so that the role in the organisation counts again
    Revoke {
        /// The member's email address
        email: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Delete a project; it can be undeleted for seven days, unless the server has another period
    Delete {
        /// Name or id of the project
        name: String,
        /// Confirm that all its branches are deleted too
        #[arg(long)]
        recursive: bool,
        /// Delete it for good, so that it cannot be undeleted
        #[arg(long)]
        purge: bool,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Bring a deleted project back, with its data, connection strings and keys
    Undelete {
        /// Name or id of the deleted project
        name: String,
        /// Name under which it comes back [default: its last one]
        #[arg(long = "as", value_name = "NAME")]
        new_name: Option<String>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Remove a deleted project for good, before its time for an undelete ends
    Purge {
        /// Name or id of the deleted project
        name: String,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
    /// Show or set for how long the server keeps deleted projects and protected branches; only for its administrators
    UndeletePeriod {
        /// The period for later deletions, like 7d or 12h; with 0, they are for good
        #[arg(value_name = "DURATION", value_parser = time::parse_duration, allow_hyphen_values = true)]
        period: Option<u32>,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}

#[derive(clap::Args, Default)]
pub struct Create {
    /// Name of the new project
    pub name: String,
    /// Its organisation [default: IRONPAGE_ORGANISATION, or that of your key]
    #[arg(long, value_name = "NAME", visible_alias = "org", alias = "organization")]
    pub organisation: Option<String>,
    /// Name of its first role [default: app]
    #[arg(long, value_name = "NAME")]
    pub role: Option<String>,
    /// Its major version of Postgres [default: that of the server's tenant main]
    #[arg(long, value_name = "VERSION")]
    pub postgres: Option<Major>,
    /// Name of its first database [default: app]
    #[arg(long, value_name = "NAME")]
    pub database: Option<String>,
    /// Make that role a superuser, which can run programs on its endpoint
    #[arg(long)]
    pub superuser: bool,
    /// Retention period: how far back its branches can be read, branched and restored, like 7d or 12h [default: 7d]
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, allow_hyphen_values = true)]
    pub history: Option<u32>,
    /// Refuse to delete it
    #[arg(long)]
    pub protect: bool,
    /// Print JSON, with the connection strings
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub settings: Settings,
}

#[derive(clap::Args, Default)]
#[command(group = ArgGroup::new("change").required(true).multiple(true)
    .args(["rename", "history", "default_branch", "protect", "unprotect"]).args(Settings::OPTIONS))]
pub struct Set {
    /// Name or id of the project [default: the linked one, or the only one]
    pub name: Option<String>,
    /// New name
    #[arg(long, value_name = "NAME")]
    pub rename: Option<String>,
    /// Retention period: how far back its branches can be read, branched and restored. A shorter one deletes older
    /// history within seconds
    #[arg(long, value_name = "DURATION", value_parser = time::parse_duration, allow_hyphen_values = true)]
    pub history: Option<u32>,
    /// Branch that commands use unless another is named or checked out
    #[arg(long, value_name = "B")]
    pub default_branch: Option<String>,
    /// Refuse to delete it
    #[arg(long)]
    pub protect: bool,
    /// Allow that again
    #[arg(long, conflicts_with = "protect")]
    pub unprotect: bool,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub settings: Settings,
}

impl From<&tenant::Command> for Command {
    fn from(subcommand: &tenant::Command) -> Command {
        match subcommand {
            tenant::Command::Create { name, postgres, json } => {
                Command::Create(Create { name: name.clone(), postgres: *postgres, json: *json, ..Create::default() })
            }
            tenant::Command::List { json } => Command::List { deleted: false, json: *json },
            tenant::Command::Set { name, history, json } => {
                Command::Set(Set { name: Some(name.clone()), history: Some(*history), json: *json, ..Set::default() })
            }
            tenant::Command::Delete { name, recursive, json } => {
                Command::Delete { name: name.clone(), recursive: *recursive, purge: false, json: *json }
            }
            tenant::Command::Recover { .. } | tenant::Command::Move { .. } => {
                unreachable!("these are never sent to a control plane")
            }
        }
    }
}
