//! Decides which cluster owns a bucket. Each owner writes an object with its name, and the highest epoch counts. These objects are
//! never replaced, so a write that arrives late cannot give the bucket back to an earlier owner.

use crate::{Bucket, Bytes, Error, Listed, Put};
use ironpage_layout::bucket::{Generation, Owner};
use ironpage_layout::crc::crc32c;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};
use std::time::Duration;

/// A running cluster checks that it is the owner, and writes its heartbeat, this often.
pub const HEARTBEAT_PERIOD: Duration = Duration::from_secs(3);
pub const HEARTBEATS: &str = "heartbeats/";

/// Whose a bucket is.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Verdict {
    Ours,
    /// It is ours once our object is written. The store may also have lost that.
    Free,
    Taken(Owner),
}

pub fn verdict(ours: Owner, owners: &[Owner]) -> Verdict {
    match owners.iter().max() {
        Some(last) if *last == ours => Verdict::Ours,
        Some(last) if last.epoch >= ours.epoch => Verdict::Taken(*last),
        _ => Verdict::Free,
    }
}

/// Shows that a cluster is alive. The object is JSON, followed by a line with its CRC-32C.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Heartbeat {
    /// Microseconds since 1970 UTC, by the pageserver's clock.
    pub time_us: i64,
    /// Whether the pageserver was about to stop.
    pub is_last: bool,
    /// The timelines with commits that the bucket lacked, or had not confirmed yet.
    pub heads: Vec<Head>,
    /// The tenants that the bucket had, so that a restore misses one whose objects are all gone. `None` from earlier releases.
    #[serde(default)]
    pub tenants: Option<Vec<Tenant>>,
    /// The newest complete inventory of each tenant, so that a restore misses it even if an earlier one is left.
    #[serde(default)]
    pub inventories: Vec<Published>,
}

/// An inventory. Its epoch is that of the heartbeat's owner.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Published {
    #[serde(with = "text")]
    pub tenant: TenantId,
    #[serde(with = "GenerationAsNumber")]
    pub generation: Generation,
    pub sequence: u64,
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "Generation")]
struct GenerationAsNumber(u32);

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tenant(#[serde(with = "text")] pub TenantId);

/// The end of a timeline's committed WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Head {
    #[serde(with = "text")]
    pub tenant: TenantId,
    #[serde(with = "text")]
    pub timeline: TimelineId,
    #[serde(with = "text")]
    pub lsn: Lsn,
    /// The store had acknowledged all WAL before this. `Lsn::INVALID` from earlier releases.
    #[serde(default, with = "text")]
    pub stored_lsn: Lsn,
}

impl Bucket {
    /// All clusters that have owned the bucket. The present owner comes last.
    pub async fn owners(&self) -> Result<Vec<Owner>, Error> {
        let listed = self.list(Owner::PREFIX).await?;
        let mut owners: Vec<Owner> =
            listed.iter().filter_map(|object| object.key.strip_prefix(Owner::PREFIX)?.parse().ok()).collect();
        owners.sort_unstable();
        Ok(owners)
    }

    /// Checks whose the bucket is, and takes it if it is free. It stays [`Verdict::Free`] while the store's listing lags.
    pub async fn own(&self, ours: Owner) -> Result<Verdict, Error> {
        match verdict(ours, &self.owners().await?) {
            Verdict::Free => self.put(&ours.key(), format!("{ours}\n").into(), Put::New).await?,
            decided => return Ok(decided),
        }
        Ok(verdict(ours, &self.owners().await?))
    }

    pub async fn put_heartbeat(&self, owner: Owner, heartbeat: &Heartbeat) -> Result<(), Error> {
        let json = serde_json::to_string(heartbeat).expect("a heartbeat has only numbers and text");
        self.put(&owner.heartbeat_key(), format!("{json}\n{:08x}\n", crc32c(json.as_bytes())).into(), Put::Fleeting).await
    }

    /// Shows that a cluster is alive although the store refuses its heartbeat, for example because that has too many versions. Writes
    /// an empty object with a new name, and deletes the earlier ones.
    pub async fn put_spare_heartbeat(&self, owner: Owner, time_us: i64) -> Result<(), Error> {
        let earlier = self.spare_heartbeats(owner).await?;
        self.put(&format!("{}.{time_us}", owner.heartbeat_key()), Bytes::new(), Put::New).await?;
        self.delete_all(earlier).await
    }

    pub async fn delete_spare_heartbeats(&self, owner: Owner) -> Result<(), Error> {
        self.delete_all(self.spare_heartbeats(owner).await?).await
    }

    /// If there are any, the heartbeat may be out of date.
    pub async fn spare_heartbeats(&self, owner: Owner) -> Result<Vec<Listed>, Error> {
        let (mut listed, prefix) = (self.list(HEARTBEATS).await?, format!("{}.", owner.heartbeat_key()));
        listed.retain(|object| object.key.starts_with(&prefix));
        Ok(listed)
    }

    async fn delete_all(&self, objects: Vec<Listed>) -> Result<(), Error> {
        for object in objects {
            self.delete(&object.key).await?;
        }
        Ok(())
    }

    /// `None` if there is none, or if it is damaged.
    pub async fn heartbeat(&self, owner: Owner) -> Result<Option<Heartbeat>, Error> {
        let decode = |bytes: &[u8]| {
            let (json, crc) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
            serde_json::from_str(json).ok().filter(|_| u32::from_str_radix(crc.trim_end(), 16) == Ok(crc32c(json.as_bytes())))
        };
        Ok(self.get_checked(&owner.heartbeat_key(), 0, async |bytes| decode(&bytes).ok_or(())).await?.and_then(Result::ok))
    }
}
