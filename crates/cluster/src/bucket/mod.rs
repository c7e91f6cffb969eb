//! A cluster's bucket: requests to it. `options` has what the user asks for, `choice` applies that to a cluster,
//! `copy` copies a bucket, `contents` reads what it has, and `evicted` fetches layers back from it.

pub(crate) mod choice;
pub(crate) mod contents;
pub(crate) mod copy;
mod evicted;
pub mod options;

use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::settings::bucket::BUCKET_DIR;
use ironpage_bucket::owner::{Verdict, verdict};
use ironpage_endpoint::sys::Signals;
use ironpage_endpoint::{Error as EndpointError, progress};
use ironpage_io::futures::{First, race};
use ironpage_io::time::{sleep, timeout};
use std::fs;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_millis(50);
/// How long `up` waits for a store that may be down.
const OWNER_PATIENCE: Duration = Duration::from_secs(2);

/// The URL of the bucket, unless it is in the cluster's directory.
pub(crate) fn url_if_outside(cluster: &Cluster) -> Option<String> {
    let target = || fs::read_link(cluster.dir.join(BUCKET_DIR)).ok().map(|path| cluster.dir.join(path).display().to_string());
    cluster.settings.bucket.as_ref()?.outside.as_ref().map(|location| location.url.clone()).or_else(target)
}

/// Runs requests to buckets.
pub(crate) fn run<T>(work: impl Future<Output = Result<T>>) -> Result<T> {
    ironpage_io::run(ironpage_io::Config::default(), || work)?
}

/// Like [`run`], for a command that catches signals.
pub(crate) fn run_until<T>(signals: &Signals, work: impl Future<Output = Result<T>>) -> Result<T> {
    let signal = async {
        while signals.take().is_none() {
            sleep(LOOK_EVERY).await;
        }
    };
    run(async {
        match race(work, signal).await {
            First::Left(result) => result,
            First::Right(()) => Err(EndpointError::Interrupted.into()),
        }
    })
}

/// Refuses settings that name a bucket from which the cluster has moved. Uploads would go there, and a restore would use the new one.
/// A store that does not answer is no reason.
pub(crate) fn refuse_if_left(cluster: &Cluster) -> Result<()> {
    let Some(location) = cluster.settings.bucket.as_ref().map(|settings| settings.location(&cluster.dir)) else { return Ok(()) };
    let Ok(bucket) = location.open() else { return Ok(()) };
    let Ok(Ok(Ok(Some(new)))) = run(async move { Ok(timeout(OWNER_PATIENCE, copy::moved_to(&bucket)).await) }) else {
        return Ok(());
    };
    Err(Error::Refused(format!(
        "cluster.json is outdated: it names the bucket {}, from which the cluster has moved to {new}. Put the current file back. \
         Without one, stop the cluster, and run `ironpage restore --bucket {new}` with a new --dir",
        location.url
    )))
}

/// Says where the bucket is, and warns if the cluster cannot use it.
pub(crate) fn tell(cluster: &Cluster) {
    let Some(settings) = &cluster.settings.bucket else {
        return progress::line("the cluster has no bucket yet: it gets one after `ironpage down` and `ironpage up`");
    };
    let location = settings.location(&cluster.dir);
    let (url, silent) = (&location.url, |_| Error::Refused("it does not answer".into()));
    // Only the pageserver needs credentials, and it may have them from another environment.
    let Ok(bucket) = location.open() else { return };
    let owners = run(async move { Ok(timeout(OWNER_PATIENCE, bucket.owners()).await.map_err(silent)??) });
    progress::line(&match owners.map(|owners| verdict(settings.owner, &owners)) {
        Ok(Verdict::Taken(other)) => format!(
            "WARNING: another cluster ({other}) has taken over the bucket {url}, probably with `ironpage restore`.\n\
             WARNING: commits in this cluster reach neither the bucket nor that cluster. Stop this one with `ironpage down`"
        ),
        Ok(_) => format!("bucket in {url}"),
        Err(error) => format!("warning: uploads wait until the bucket {url} works again: {error}"),
    })
}
