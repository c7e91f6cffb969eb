//! `ironpage verify`: replaces this process by the follower's program, which compares the server's pages instead of following it.

use crate::arguments::verify::Request;
use crate::error::{Error, Result};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::follow::follower;
use ironpage_endpoint::{Error as EndpointError, progress};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;

/// Exit status if the comparison failed. The program itself exits with 0 if all pages are equal, and with 1 if some differ.
pub const FAILED: u8 = 2;

/// Returns only if it fails.
pub fn verify(cluster: &Cluster, tenant: &str, request: &Request) -> Result<()> {
    let follower = follower::all(cluster).into_iter().find(|follower| follower.tenant == tenant).ok_or_else(|| {
        Error::Refused(format!(
            "tenant '{tenant}' does not follow a server, and only followed servers can be verified: `ironpage status` lists \
             them, choose one with --tenant"
        ))
    })?;
    let status = follower.status();
    if status.state == "refused" {
        progress::line(&format!(
            "warning: the copy is not the source's present state, even if all compared pages match: {}",
            status.message
        ));
    }
    let mut command = follower.command(cluster)?;
    command.args(["verify", "--rate", &request.rate.to_string()]);
    for (option, value) in [("--database", &request.database), ("--relation", &request.relation)] {
        command.args(value.iter().map(|value| format!("{option}={value}")));
    }
    if request.json {
        command.arg("--json");
    }
    let program = PathBuf::from(command.get_program());
    Err(EndpointError::Program { program, source: command.exec() }.into())
}
