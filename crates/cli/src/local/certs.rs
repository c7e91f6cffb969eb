//! `ironpage certs` for a cluster on this machine.

use crate::arguments::certs::{Command, Request};
use crate::error::{Error, Result};
use crate::output;
use ironpage_agent::machine::ca_dir::{self, CaDir};
use ironpage_agent::machine::host;
use ironpage_cluster::certs;
use ironpage_endpoint::progress;
use std::path::Path;

pub fn run(cluster_dir: &Path, request: &Request) -> Result<()> {
    let dir = request.authority.clone().unwrap_or_else(|| certs::default_dir(cluster_dir));
    match &request.subcommand {
        Command::Init { days } => {
            ca_dir::init(&dir, *days)?;
            progress::line(&format!("created the CA in {}. Keep a copy of it off this machine, and secret", dir.display()));
            Ok(())
        }
        Command::Issue { name, order } => {
            host::parse_host(name).map_err(|why| Error::Refused(format!("'{}' is no host name: {why}", name.escape_debug())))?;
            output::line(&CaDir::open(&dir)?.issue(name, &order.into())?.display().to_string())
        }
        Command::Renew { names, new_signing_key } => {
            let ca = CaDir::open(&dir)?;
            let orders = ca.orders(names)?;
            if *new_signing_key {
                ca.rotate_signing_key()?;
                progress::line(
                    "the CA has a new key that signs tokens. `ironpage tokens renew` gives the endpoints tokens of it",
                );
            }
            if orders.is_empty() {
                progress::line(
                    "no certificate was renewed: the agent renews the certificates of all machines 30 days before their end",
                );
            }
            orders.iter().try_for_each(|(name, order)| output::line(&ca.issue(name, order)?.display().to_string()))
        }
    }
}
