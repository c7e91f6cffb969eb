//! `branch create`.

use crate::error::Result;
use crate::output::branch::{since_replacement, which_point};
use crate::output::{self, Format};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::{follow, time};
use ironpage_endpoint::api::{At, Created, Kind, NewBranch};
use ironpage_endpoint::names::{MAIN, branch_in_words};

pub struct Wanted<'a> {
    pub name: &'a str,
    pub from: &'a str,
    pub at: Option<At>,
    pub ttl_seconds: Option<u64>,
}

pub fn create(cluster: &Cluster, tenant: &str, wanted: Wanted<'_>, format: Format) -> Result<()> {
    let new = NewBranch { ttl_seconds: wanted.ttl_seconds, ..NewBranch::new(wanted.name, Kind::Branch, wanted.from, wanted.at) };
    let api = cluster.api();
    let created = api.create_branch(tenant, &new)?;
    if wanted.at.is_none() {
        follow::warn_if_behind(cluster, tenant, wanted.from);
    }
    let since = match wanted.at {
        // The branch exists by now, so it does not matter if this request fails.
        Some(at @ At::Lsn(_)) => api.branch(tenant, wanted.from).ok().map(|from| since_replacement(&from, at)),
        _ => None,
    };
    output::answer(format, &created, || in_words(tenant, &wanted, &created, &since.unwrap_or_default()))
}

/// The answer of `--if-not-exists` for a branch that exists.
pub fn show_existing(cluster: &Cluster, tenant: &str, name: &str, format: Format) -> Result<()> {
    let branch = cluster.api().branch(tenant, name)?;
    let existing = Created { lsn: branch.start_lsn, branch, requested_lsn: None, rounded: false };
    output::answer(format, &existing, || format!("{} exists already", branch_in_words(tenant, name)))
}

fn in_words(tenant: &str, wanted: &Wanted<'_>, created: &Created, since: &str) -> String {
    let mut text = format!(
        "made {} from '{}' at {}{}{since}",
        branch_in_words(tenant, wanted.name),
        wanted.from,
        created.lsn,
        which_point(wanted.at, created.requested_lsn, created.lsn, created.rounded)
    );
    if let Some(expires) = created.branch.expires_at_us {
        text += &format!("\nit is deleted automatically at {}, or later if it has children then", time::local(expires));
    }
    let tenant_option = if tenant == MAIN { String::new() } else { format!(" --tenant {tenant}") };
    text + &format!("\n`ironpage endpoint start NAME --branch {}{tenant_option}` starts a Postgres on it", wanted.name)
}
