//! The options with which `import` and `follow` make a project, or a branch of one.

use clap::Args;

#[derive(Args, Default, PartialEq)]
pub struct IntoProject {
    /// With --project: its organisation [default: IRONPAGE_ORGANISATION, or default]
    #[arg(long, value_name = "NAME")]
    pub organisation: Option<String>,
    /// With --project: the role that gets the objects of the source's first superuser [default: its name, or app instead of postgres]
    #[arg(long, value_name = "NAME")]
    pub role: Option<String>,
    /// With --project: the database of connection strings [default: the one that the source's address names, or the oldest]
    #[arg(long, value_name = "NAME")]
    pub database: Option<String>,
}
