//! Decides which cluster owns a bucket. Each owner writes an object with its name, and the highest epoch counts. These objects are
//! never replaced, so a write that arrives late cannot give the bucket back to an earlier owner.

use crate::{Bucket, Bytes, Error, Listed, Put};
use ironpage_layout::bucket::{Generation, Owner};
use ironpage_layout::crc::crc32c;
use ironpage_layout::{Lsn, NodeId, TenantId, TimelineId};
use ironpage_storage_api::text;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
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
    /// The other pageservers that own tenants, so that a restore misses their heartbeats. From [`Bucket::heartbeat`], those whose
    /// heartbeats are missing or damaged.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unheard: BTreeSet<u64>,
    /// Whether the pageserver follows a cluster map. An empty one without a map must not take its tenants then.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_map: bool,
}

/// The pageserver whose heartbeat has the key of the whole cluster. So does that of a pageserver without a cluster map.
pub const FIRST_PAGESERVER: NodeId = NodeId(1);

fn heartbeat_key(owner: Owner, pageserver: NodeId) -> String {
    if pageserver == FIRST_PAGESERVER { owner.heartbeat_key() } else { format!("{}-{pageserver}", owner.heartbeat_key()) }
}

impl Heartbeat {
    /// Combines the heartbeats of two pageservers. If both name a tenant because it has moved, the later state counts.
    fn merged(self, other: Heartbeat) -> Heartbeat {
        let (mut heads, mut inventories) = ([self.heads, other.heads].concat(), [self.inventories, other.inventories].concat());
        heads.sort_by_key(|head| (head.lsn, head.stored_lsn));
        inventories.sort_by_key(|it| (it.generation, it.sequence));
        let heads: BTreeMap<_, _> = heads.into_iter().map(|head| ((head.tenant, head.timeline), head)).collect();
        let inventories: BTreeMap<_, _> = inventories.into_iter().map(|it| (it.tenant, it)).collect();
        Heartbeat {
            time_us: self.time_us.max(other.time_us),
            has_map: self.has_map || other.has_map,
            heads: heads.into_values().collect(),
            tenants: self.tenants.zip(other.tenants).map(|(one, other)| [one, other].concat()),
            inventories: inventories.into_values().collect(),
            ..self
        }
    }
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

    pub async fn put_heartbeat(&self, owner: Owner, pageserver: NodeId, heartbeat: &Heartbeat) -> Result<(), Error> {
        let json = serde_json::to_string(heartbeat).expect("a heartbeat has only numbers and text");
        self.put(&heartbeat_key(owner, pageserver), format!("{json}\n{:08x}\n", crc32c(json.as_bytes())).into(), Put::Fleeting)
            .await
    }

    /// Call this for a pageserver that has left the cluster for good.
    pub async fn delete_heartbeat(&self, owner: Owner, pageserver: NodeId) -> Result<(), Error> {
        self.delete(&heartbeat_key(owner, pageserver)).await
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

    /// The key of the heartbeat of a pageserver other than the first. Only a cluster with a map has one.
    pub async fn further_heartbeat(&self, owner: Owner) -> Result<Option<String>, Error> {
        let prefix = format!("{}-", owner.heartbeat_key());
        Ok(self.list(HEARTBEATS).await?.into_iter().map(|object| object.key).find(|key| key.starts_with(&prefix)))
    }

    /// The heartbeats of all of a cluster's pageservers, as one. `None` if none is intact.
    pub async fn heartbeat(&self, owner: Owner) -> Result<Option<Heartbeat>, Error> {
        let (listed, prefix) = (self.list(HEARTBEATS).await?, format!("{}-", owner.heartbeat_key()));
        let others = listed.iter().filter_map(|object| object.key.strip_prefix(&prefix)?.parse().ok());
        let (mut all, mut damaged) = (BTreeMap::new(), Vec::new());
        for pageserver in std::iter::once(FIRST_PAGESERVER.0).chain(others).collect::<Vec<u64>>() {
            let key = heartbeat_key(owner, NodeId(pageserver));
            match self.heartbeat_at(&key).await? {
                Some(heartbeat) => drop(all.insert(pageserver, heartbeat)),
                None if listed.iter().any(|object| object.key == key) => damaged.push(pageserver),
                None => {}
            }
        }
        let Some(newest) = all.values().max_by_key(|heartbeat| heartbeat.time_us) else { return Ok(None) };
        // A pageserver that died long ago owns no tenant any more.
        let has_stopped = |owner| all.get(owner).is_some_and(|heartbeat| heartbeat.is_last);
        let is_last = newest.is_last && newest.unheard.iter().all(has_stopped) && damaged.is_empty();
        let unheard = newest.unheard.iter().copied().filter(|owner| !all.contains_key(owner)).chain(damaged).collect();
        Ok(all.into_values().reduce(Heartbeat::merged).map(|merged| Heartbeat { is_last, unheard, ..merged }))
    }

    async fn heartbeat_at(&self, key: &str) -> Result<Option<Heartbeat>, Error> {
        let decode = |bytes: &[u8]| {
            let (json, crc) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
            serde_json::from_str(json).ok().filter(|_| u32::from_str_radix(crc.trim_end(), 16) == Ok(crc32c(json.as_bytes())))
        };
        Ok(self.get_checked(key, 0, async |bytes| decode(&bytes).ok_or(())).await?.and_then(Result::ok))
    }
}
