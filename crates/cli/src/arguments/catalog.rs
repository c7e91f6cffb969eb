//! The arguments of `ironpage role` and `ironpage database`.

use clap::Subcommand;

#[derive(clap::Args)]
pub struct Request<V: Subcommand> {
    /// Branch to work on [default: the checked-out one, or else the project's default]
    #[arg(long, global = true, value_name = "B")]
    pub branch: Option<String>,
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    #[command(subcommand)]
    pub subcommand: V,
}

#[derive(Subcommand)]
pub enum RoleCommand {
    /// Create a role that can log in and create databases, and print its random password
    Create {
        /// Name of the new role
        name: String,
        /// Make it a superuser, which can run programs on its endpoint
        #[arg(long)]
        superuser: bool,
        /// Make a role without login and password, which owns objects or passes privileges on to its members
        #[arg(long, conflicts_with = "superuser")]
        no_login: bool,
        /// Give it the privileges of these roles; ironpage_owner makes it an owner
        #[arg(long, value_name = "ROLE")]
        member_of: Vec<String>,
    },
    /// Make a role a member of another, whose privileges it then has
    Grant {
        /// Role with the privileges; ironpage_owner makes the member an owner
        role: String,
        /// Name of the new member
        #[arg(long, value_name = "MEMBER")]
        to: String,
    },
    /// End a role's membership in another
    Revoke {
        /// Role with the privileges
        role: String,
        /// Name of the member
        #[arg(long, value_name = "MEMBER")]
        from: String,
    },
    /// List the roles of a branch
    List,
    /// Give a role a new random password, and print it; open connections stay
    ResetPassword {
        /// Name of the role
        name: String,
    },
    /// Delete a role that owns nothing
    Delete {
        /// Name of the role
        name: String,
    },
}

#[derive(Subcommand)]
pub enum DatabaseCommand {
    /// Create an empty database
    Create {
        /// Name of the new database
        name: String,
        /// Role that owns it [default: the project's first]
        #[arg(long, value_name = "ROLE")]
        owner: Option<String>,
    },
    /// List the databases of a branch
    List,
    /// Delete a database with all its data
    Delete {
        /// Name of the database
        name: String,
    },
}
