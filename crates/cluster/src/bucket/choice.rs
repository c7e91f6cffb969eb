//! Gives a cluster its first bucket, changes the settings, or moves the cluster to another bucket.

use super::options::BucketOptions;
use super::{contents, copy, evicted, run_until};
use crate::cluster::Cluster;
use crate::error::{Error, Result};
use crate::processes;
use crate::settings::bucket::{BUCKET_DIR, BucketSettings, create_root, new_owner};
use ironpage_bucket::owner::{Verdict, verdict};
use ironpage_bucket::{Bucket, Put};
use ironpage_endpoint::progress;
use ironpage_endpoint::sys::Signals;
use ironpage_io::time::{sleep, timeout};
use ironpage_layout::bucket::{Epoch, Name, Owner};
use ironpage_s3::{KeyFile, Location};
use std::time::Duration;

/// How long a store's listing may take to show a new owner.
const LISTING_LAG_SECONDS_MAX: u32 = 30;
const KEY_CHECK_PATIENCE: Duration = Duration::from_secs(20);

/// Applies the options of `up`. Sends no request unless the bucket's location or key file is new.
pub fn apply(cluster: &mut Cluster, options: &BucketOptions, signals: &Signals) -> Result<()> {
    let (old, running) = (cluster.settings.bucket.clone(), processes::first_running(cluster)?);
    let new = wanted(cluster, options)?;
    let replaces_key = |old: &&BucketSettings| old.encryption_key.is_some() && old.encryption_key != new.encryption_key;
    if let Some(old) = old.as_ref().filter(replaces_key).filter(|_| running.is_none() && !options.abandon_bucket) {
        run_until(signals, check_key_opens(Location { key_file: new.encryption_key.clone(), ..old.location(&cluster.dir) }))?;
    }
    match (old, running) {
        (Some(old), _) if old == new => Ok(()),
        // The processes of an earlier release know nothing of buckets.
        (None, Some(_)) if *options == BucketOptions::default() => Ok(()),
        (_, Some(name)) => {
            Err(Error::Refused(format!("cannot change the bucket or its settings while {name} runs: run `ironpage down` first")))
        }
        (Some(old), None) if old.outside == new.outside => cluster.save_bucket(new),
        (Some(old), None) => run_until(signals, relocate(cluster, old, new, options)),
        (None, None) => run_until(signals, begin(cluster, new)),
    }
}

fn wanted(cluster: &Cluster, options: &BucketOptions) -> Result<BucketSettings> {
    let mut settings = cluster.settings.bucket.clone().map_or_else(|| BucketSettings::new(Epoch(1)), Ok)?;
    let old = settings.location(&cluster.dir);
    let mut new = options.store.location(options.bucket.as_ref().unwrap_or(&old.url))?;
    new.key_file = new.key_file.or(old.key_file);
    if options.bucket.is_none() || new.url == old.url {
        let drops_tls = new.endpoint.as_ref().is_some_and(|endpoint| endpoint.starts_with("http://"));
        new = Location {
            url: old.url,
            endpoint: new.endpoint.or(old.endpoint),
            region: new.region.or(old.region),
            credentials: new.credentials.or(old.credentials),
            ca: new.ca.or(old.ca.filter(|_| !drops_tls)),
            addressing: new.addressing.or(old.addressing),
            key_file: new.key_file,
        };
    } else {
        // A short grace period was a statement about the old store.
        settings.limits.grace_seconds = None;
    }
    let encryption_key = new.key_file.clone();
    if encryption_key != settings.encryption_key {
        check_key_file(cluster, &new)?;
    }
    Ok(BucketSettings {
        outside: if_outside(cluster, new)?,
        encryption_key,
        limits: options.limits.or(settings.limits),
        ..settings
    })
}

/// Refuses a key file that would be deleted with the cluster, or copied with the bucket.
pub fn check_key_file(cluster: &Cluster, location: &Location) -> Result<()> {
    let Some(path) = &location.key_file else { return Ok(()) };
    KeyFile::read(path)?;
    let real = path.canonicalize().unwrap_or(path.clone());
    match [Some(cluster.dir.clone()), location.directory()].into_iter().flatten().find(|dir| real.starts_with(dir)) {
        None => Ok(()),
        Some(dir) => Err(Error::Refused(format!(
            "the key file must outlive {}, and stay out of its copies: move it elsewhere",
            dir.display()
        ))),
    }
}

/// Refuses a key file that opens none of the bucket's keyrings. A store or a Vault that does not answer is no reason.
async fn check_key_opens(location: Location) -> Result<()> {
    let lack = async {
        let (bucket, mut lack) = (location.open()?, None);
        for tenant in contents::list(&bucket, Name::PREFIX).await?.into_keys() {
            contents::of_tenant(&bucket, tenant).await?;
            match bucket.open_keys(tenant).await {
                Ok(()) if bucket.encryption_of(tenant).is_some_and(|it| it.wrapping_key.is_some()) => return Ok(None),
                Ok(()) => {}
                Err(error) => lack = Some(bucket.lacking_key(tenant).ok_or(error)?),
            }
        }
        Ok::<_, Error>(lack)
    };
    match timeout(KEY_CHECK_PATIENCE, lack).await.unwrap_or(Err(Error::Refused("there is no answer".into()))) {
        Ok(None) => {}
        Ok(Some(why)) => return Err(Error::Refused(format!("the bucket is encrypted with another key: {why}"))),
        Err(error) => progress::line(&format!("warning: the key file cannot be tried on the bucket: {error}")),
    }
    Ok(())
}

/// `None` for the default bucket. Refuses other places that would be moved, copied or destroyed with the cluster.
pub fn if_outside(cluster: &Cluster, location: Location) -> Result<Option<Location>> {
    let inside = cluster.dir.join(BUCKET_DIR);
    match location.directory() {
        Some(dir) if dir == inside => Ok(location.open().map(|_| None)?),
        Some(dir) if dir.starts_with(&cluster.dir) || cluster.dir.starts_with(&dir) => Err(Error::Refused(format!(
            "the bucket {} and the cluster's directory overlap: choose a directory elsewhere, or {}",
            dir.display(),
            inside.display()
        ))),
        // `destroy` would later take it for this cluster's former bucket.
        _ if cluster.settings.bucket.is_none() && inside.exists() => Err(Error::Refused(format!(
            "{} is not this cluster's bucket: move it away, or choose another directory with `--dir DIR`",
            inside.display()
        ))),
        _ => Ok(Some(Location { key_file: None, ..location })),
    }
}

async fn begin(cluster: &mut Cluster, new: BucketSettings) -> Result<()> {
    let (location, owner) = (new.location(&cluster.dir), new.owner);
    if new.outside.is_none() && !cluster.dir.join(BUCKET_DIR).exists() {
        return cluster.save_bucket(new);
    }
    let bucket = prepare(&location, owner).await?;
    cluster.save_bucket(new)?;
    own(&bucket, owner).await
}

async fn relocate(cluster: &mut Cluster, old: BucketSettings, new: BucketSettings, options: &BucketOptions) -> Result<()> {
    let to = new.location(&cluster.dir);
    let from = Location { key_file: to.key_file.clone(), ..old.location(&cluster.dir) };
    let may_be_same = from.url == to.url || from.directory().is_some_and(|dir| !dir.exists());
    if may_be_same && to.open()?.owners().await.is_ok_and(|owners| owners.last() == Some(&old.owner)) {
        // Only the way to the bucket has changed: its keys, its store's address, or its mount point.
        to.probe().await?;
        return cluster.save_bucket(new);
    }
    let source = if options.abandon_bucket { None } else { Some(open_own(&from, old.owner).await?) };
    let owner = old.next_owner.map_or_else(|| new_owner(old.owner.epoch), Ok)?;
    let target = prepare(&to, owner).await?;
    if source.is_none()
        && let Some(loss) = evicted::fetch_back(cluster, &from).await?
    {
        if !options.abandon_layers {
            return Err(Error::Refused(format!(
                "{loss}. Try again once that is repaired, or add --abandon-layers to give them up"
            )));
        }
        progress::line(&format!("warning: {loss}"));
    }
    cluster.save_bucket(BucketSettings { next_owner: Some(owner), ..old.clone() })?;
    own(&target, owner).await?;
    if let Some(source) = &source {
        copy::copy(source, &target, owner).await?;
        open_own(&from, old.owner).await?;
    }
    copy::finish(&target).await?;
    cluster.save_bucket(BucketSettings { owner, next_owner: None, ..new })?;
    if let Some(source) = &source {
        if let Err(error) = source.put(copy::MOVED_KEY, format!("{}\n", to.url).into(), Put::Replace).await {
            progress::line(&format!("warning: a restore from the old bucket will not know that it is out of date: {error}"));
        }
        progress::line(&format!(
            "the cluster has moved to {}. It no longer uses {}: delete that once the new bucket has run for an hour without a crash",
            to.url, from.url
        ));
    }
    Ok(())
}

async fn open_own(location: &Location, owner: Owner) -> Result<Bucket> {
    let refusal = |why: String| {
        Error::Refused(format!(
            "cannot copy the present bucket {}: {why}. If it is gone for good, --abandon-bucket goes on with the data on this machine",
            location.url
        ))
    };
    let bucket = location.open()?;
    match verdict(owner, &bucket.owners().await.map_err(|error| refusal(error.to_string()))?) {
        Verdict::Ours => Ok(bucket),
        Verdict::Free => Err(refusal("it does not name this cluster as its owner".into())),
        Verdict::Taken(other) => Err(refusal(format!("another cluster ({other}) has taken it over"))),
    }
}

/// Opens a newly chosen bucket, and checks that it works. It must be unused, unless `owner` has begun to fill it.
pub async fn prepare(location: &Location, owner: Owner) -> Result<Bucket> {
    let (bucket, url) = (location.open()?, &location.url);
    location.directory().as_deref().map(create_root).transpose()?;
    let is_vacant = match bucket.owners().await?.last() {
        Some(last) => *last == owner,
        None => bucket.list(Name::PREFIX).await?.iter().all(|object| Name::parse(&object.key).is_none()),
    };
    if !is_vacant && let Some(new) = copy::moved_to(&bucket).await? {
        return Err(Error::Refused(format!(
            "{url} has the old data of a cluster that has moved to {new}: choose an empty directory or prefix"
        )));
    }
    if !is_vacant {
        return Err(Error::Refused(format!(
            "the bucket {url} belongs to another cluster: choose an empty directory or prefix, or bring that cluster back with `ironpage restore --bucket {url}`"
        )));
    }
    if let Some(warning) = location.probe().await? {
        progress::line(&format!("warning: {warning}"));
    }
    Ok(bucket)
}

pub async fn own(bucket: &Bucket, owner: Owner) -> Result<()> {
    let url = bucket.url();
    for _ in 0..LISTING_LAG_SECONDS_MAX {
        match bucket.own(owner).await? {
            Verdict::Ours => return Ok(()),
            Verdict::Free => sleep(Duration::from_secs(1)).await,
            Verdict::Taken(other) => {
                return Err(Error::Refused(format!(
                    "another cluster ({other}) has taken the bucket {url} meanwhile: use that cluster, or another bucket"
                )));
            }
        }
    }
    Err(Error::Refused(format!("{url} does not list the objects that it has acknowledged: check it with `ironpage s3 doctor`")))
}
