//! Ends the wait for a start that a lost keyring holds up. Postgres and its supervisor would wait until the keyring is back.

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use ironpage_bucket::encryption::keyrings_of;
use ironpage_endpoint::api::Api;
use ironpage_endpoint::progress::bytes;
use ironpage_storage_api::bucket::Status;
use std::time::{Duration, Instant};

/// Most starts end before the first question.
const ASK_EVERY: Duration = Duration::from_secs(3);
const PATIENCE: Duration = Duration::from_secs(1);
/// From the pageserver's sentence about a data key that it finds in no keyring (crates/bucket/src/encryption/loading.rs).
pub(crate) const NO_KEYRING: &str = "no intact keyring";

/// Returns a check to call during the wait. It fails once the pageserver cannot decrypt the tenant's evicted layers.
pub(crate) fn watch(cluster: &Cluster, tenant: &str) -> impl FnMut() -> Result<()> {
    let mut asked = Instant::now();
    move || {
        if asked.elapsed() < ASK_EVERY {
            return Ok(());
        }
        let status = Api::with_patience(cluster.pageserver_http(), PATIENCE).bucket().ok().flatten();
        asked = Instant::now();
        status.and_then(|status| loss(&status, tenant)).map_or(Ok(()), |why| Err(Error::Unrecovered(why)))
    }
}

/// Without evicted layers, the pageserver has all pages on its disk, and repairs the bucket by itself.
fn loss(status: &Status, name: &str) -> Option<String> {
    let tenant = status.tenants.iter().find(|tenant| tenant.name == name)?;
    let evicted_bytes = Some(tenant.branches.iter().map(|branch| branch.evicted_bytes).sum()).filter(|sum: &u64| *sum > 0)?;
    let problem = status.problems.iter().find(|it| it.contains(NO_KEYRING) && it.contains(&keyrings_of(tenant.id)))?;
    Some(format!(
        "{problem}. Only the bucket has {} of this tenant's layers, so its endpoints wait for that keyring. Once it is back, run this \
         command again",
        bytes(evicted_bytes)
    ))
}
