//! Examines the bucket of the old cluster, without writing to it.

use crate::bucket::{contents, copy};
use crate::error::{Error, Result};
use crate::time;
use ironpage_bucket::Bucket;
use ironpage_bucket::owner::{HEARTBEAT_PERIOD, HEARTBEATS, Heartbeat};
use ironpage_endpoint::progress;
use ironpage_io::futures::try_join_all;
use ironpage_io::time::sleep;
use ironpage_layout::ClusterId;
use ironpage_layout::bucket::{Name, Owner};
use ironpage_layout::metadata::{Record, TenantRecord};
use ironpage_s3::Location;
use std::collections::BTreeSet;

/// An owner that misses this many heartbeats counts as gone.
const SILENT_PERIODS: u32 = 3;
const LOOKS_PER_PERIOD: u32 = 6;
/// A running owner may replace its metadata between a listing and the read.
const LISTINGS_MAX: usize = 3;
const READS_MAX: usize = 16;
/// The most tenants that an error names.
const NAMED_MAX: usize = 3;

pub struct Source {
    bucket: Bucket,
    pub owner: Owner,
}

impl Source {
    pub async fn open(location: &Location) -> Result<Source> {
        let (bucket, url) = (location.open()?, &location.url);
        let Some(owner) = complete_owners(&bucket).await?.pop() else {
            return Err(Error::Refused(format!(
                "there is no cluster in the bucket {url}: give the directory or prefix that contains `owners` and `tenants`"
            )));
        };
        bucket.check_key_source().map_err(|failure| Error::Refused(failure.to_string()))?;
        // A store may forget the marker's deletion, but only a finished copy ever gets a heartbeat of its owner.
        if bucket.get(copy::UNFINISHED_KEY, 0).await?.is_some() && bucket.heartbeat(owner).await?.is_none() {
            return Err(Error::Refused(format!("{url} is an unfinished copy of another bucket: restore from the original")));
        }
        if let Some(new) = copy::moved_to(&bucket).await? {
            return Err(Error::Refused(format!(
                "the cluster has moved from {url} to {new}, which has its later commits: restore from there. If that bucket is \
                 lost, delete the object `{}` in {url}, and restore the state at the move",
                copy::MOVED_KEY
            )));
        }
        Ok(Source { bucket, owner })
    }

    /// Refuses a bucket without tenants, and a time to which none of them can go back.
    pub async fn check_tenants(&self, at_us: Option<i64>) -> Result<()> {
        let (tenants, now) = (self.tenants().await?, time::now());
        let begin = |tenant: &TenantRecord| tenant.created_at_us.max(now - tenant.history().as_micros() as i64);
        let refusal = match (tenants.iter().map(begin).min(), at_us) {
            (None, _) => {
                format!("the bucket {} has no intact tenant: check that it is the right one, and complete", self.bucket.url())
            }
            (_, Some(at)) if at > now => format!("{} is in the future: leave out --at for the latest state", time::local(at)),
            (Some(first), Some(at)) if at < first => format!(
                "{} is before the history of all tenants, which begins at {}: choose a later time",
                time::local(at),
                time::local(first)
            ),
            _ => return Ok(()),
        };
        Err(Error::Refused(refusal))
    }

    async fn tenants(&self) -> Result<Vec<TenantRecord>> {
        let mut tenants = Vec::new();
        let listed = contents::list(&self.bucket, Name::PREFIX).await?;
        self.check_archived().await?;
        let url = self.bucket.url().trim_end_matches('/');
        let (mut inventories, mut without_key) = (Vec::new(), None);
        'tenants: for (id, mut objects) in listed {
            for _ in 0..LISTINGS_MAX {
                let newest = contents::newest(&self.bucket, id, objects.keys()).await;
                if let Some(why) = self.bucket.lacking_key(id).filter(|_| newest.is_err()) {
                    without_key = Some(why);
                    continue 'tenants;
                }
                if let Some(metadata) = newest? {
                    // That of a deleted tenant has no records.
                    if let Some(Record::Tenant(tenant)) = metadata.records.into_iter().next() {
                        tenants.push(tenant);
                    }
                    continue 'tenants;
                }
                objects = contents::of_tenant(&self.bucket, id).await?;
            }
            inventories.push(format!("{url}/{}inventories/", Name::prefix_of(id)));
        }
        if let Some(why) = without_key.filter(|_| tenants.is_empty()) {
            return Err(Error::Refused(format!("no tenant in {url} can be decrypted: {why}")));
        }
        inventories.truncate(NAMED_MAX);
        if tenants.is_empty() && !inventories.is_empty() {
            return Err(Error::Refused(format!(
                "the bucket has no intact tenant: the objects in {} are missing or damaged. Put them back from a copy",
                inventories.join(" and ")
            )));
        }
        Ok(tenants)
    }

    /// Refuses while the owner's heartbeat changes, or new objects appear. The heartbeat's time alone says nothing, because clocks
    /// differ.
    pub async fn check_silent(&self) -> Result<()> {
        let first = self.bucket.heartbeat(self.owner).await?;
        if has_stopped(&self.bucket, self.owner, first.as_ref()).await? {
            return Ok(());
        }
        let seconds = (HEARTBEAT_PERIOD * SILENT_PERIODS).as_secs();
        progress::line(&format!("watching for {seconds} s whether the old cluster still writes to the bucket"));
        let before = self.keys().await?;
        for _ in 0..SILENT_PERIODS * LOOKS_PER_PERIOD {
            sleep(HEARTBEAT_PERIOD / LOOKS_PER_PERIOD).await;
            match self.bucket.heartbeat(self.owner).await? {
                same if same == first => {}
                Some(heartbeat) if heartbeat.is_last => return Ok(()),
                _ => return Err(self.still_written("its heartbeat")),
            }
        }
        self.keys().await?.difference(&before).next().map_or(Ok(()), |key| Err(self.still_written(key)))
    }

    async fn keys(&self) -> Result<BTreeSet<String>> {
        Ok(self.bucket.list("").await?.into_iter().map(|object| object.key).collect())
    }

    fn still_written(&self, object: &str) -> Error {
        Error::Refused(format!(
            "a running cluster still writes to {} ({object} is new). Stop it first, or pass --to URL to restore from a copy, or \
             --take-over to take the bucket away from it",
            self.bucket.url()
        ))
    }

    /// Refuses objects that the last listing showed in an archive storage class, unless the store has restored them for reading.
    async fn check_archived(&self) -> Result<()> {
        for keys in self.bucket.archived().chunks(READS_MAX) {
            if let Err(error) = try_join_all(keys.iter().map(|key| self.bucket.get_range(key, 0..1))).await {
                return Err(Error::Refused(format!(
                    "{}. The store says: {error}",
                    self.bucket.archive_problem().unwrap_or_default()
                )));
            }
        }
        Ok(())
    }
}

/// Refuses a bucket that has lost an owner's object. A restore would otherwise overlook that cluster, which may still run, and use
/// its epoch a second time.
async fn complete_owners(bucket: &Bucket) -> Result<Vec<Owner>> {
    // A cluster writes its owner object first, so that is listed last.
    let (objects, heartbeats, owners) =
        (bucket.list(Name::PREFIX).await?, bucket.list(HEARTBEATS).await?, bucket.owners().await?);
    let last = owners.last().map(|owner| owner.epoch);
    let with_heartbeat = heartbeats.iter().filter_map(|object| object.key.strip_prefix(HEARTBEATS)?.parse::<Owner>().ok());
    let newest = objects.iter().filter_map(|object| Some(Name::parse(&object.key)?.item.version()?.epoch)).max();
    // Only a heartbeat has the cluster's id. Without one, any id will do.
    let without = newest.filter(|_| newest > last).map(|epoch| Owner { epoch, cluster: ClusterId::default() });
    match with_heartbeat.filter(|owner| !owners.contains(owner)).chain(without).max() {
        None => Ok(owners),
        Some(lost) => Err(Error::Refused(format!(
            "{}/{} is missing. If its cluster still exists, start that, and it writes the object again. Otherwise create the object \
             with any content, because only its name matters",
            bucket.url().trim_end_matches('/'),
            lost.key()
        ))),
    }
}

/// Waits until a previous owner that still runs has seen the new one, and has stopped uploading.
pub async fn let_old_owner_notice(bucket: &Bucket, new: Owner) -> Result<()> {
    if let Some(old) = bucket.owners().await?.into_iter().rfind(|owner| *owner < new)
        && !has_stopped(bucket, old, bucket.heartbeat(old).await?.as_ref()).await?
    {
        sleep(HEARTBEAT_PERIOD).await;
    }
    Ok(())
}

/// Whether `owner` was stopped in order. It may have started again since, with a store that refuses its heartbeat.
async fn has_stopped(bucket: &Bucket, owner: Owner, heartbeat: Option<&Heartbeat>) -> Result<bool> {
    Ok(heartbeat.is_some_and(|heartbeat| heartbeat.is_last) && bucket.spare_heartbeats(owner).await?.is_empty())
}
