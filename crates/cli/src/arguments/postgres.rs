//! The arguments of `ironpage setting` and `ironpage extension`.

use clap::Subcommand;
use ironpage_control_api::PostgresSetting;

#[derive(Subcommand)]
pub enum SettingCommand {
    /// Change settings: all of them, or none if one is refused
    Set {
        /// Like work_mem=64MB or shared_preload_libraries=pg_cron,auto_explain
        #[arg(value_name = "NAME=VALUE", required = true, value_parser = parse_setting)]
        settings: Vec<PostgresSetting>,
        /// Restart the endpoint if a setting needs that; its connections end
        #[arg(long)]
        restart: bool,
    },
    /// Give settings their defaults again
    Reset {
        /// Names of the settings
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
        /// Restart the endpoint if a setting needs that; its connections end
        #[arg(long)]
        restart: bool,
    },
    /// List the settings that were chosen for a branch
    List,
}

#[derive(clap::Args)]
pub struct ExtensionRequest {
    /// Print JSON
    #[arg(long, global = true)]
    pub json: bool,
    #[command(subcommand)]
    pub subcommand: ExtensionCommand,
}

#[derive(Subcommand)]
pub enum ExtensionCommand {
    /// Let the owners of all projects create or preload these; allow none that reads files or runs programs
    Allow {
        /// Names of extensions or libraries
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Take extensions off the list; databases that have them keep them
    Deny {
        /// Names of extensions or libraries
        #[arg(value_name = "NAME", required = true)]
        names: Vec<String>,
    },
    /// Bring back the default list
    Reset,
    /// Print the list
    List,
}

fn parse_setting(text: &str) -> Result<PostgresSetting, String> {
    let (name, value) = text.split_once('=').ok_or("write NAME=VALUE, like work_mem=64MB")?;
    let value = value.trim();
    // Users copy lines from postgresql.conf.
    let value = value.strip_prefix('\'').and_then(|rest| rest.strip_suffix('\'')).unwrap_or(value);
    Ok(PostgresSetting { name: name.trim().into(), value: value.into() })
}
