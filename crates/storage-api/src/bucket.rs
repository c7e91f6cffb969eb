//! What a pageserver tells operators about its bucket: the answer to `GET /v1/bucket`.

use crate::text;
use ironpage_layout::{Lsn, TenantId, TimelineId};
use serde::{Deserialize, Serialize};
use std::fmt;

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Status {
    pub url: String,
    pub place: Place,
    /// An object is confirmed once it was read back this long after its upload.
    pub grace_seconds: u64,
    /// The cluster that has taken the bucket over, if one has.
    pub taken_by: Option<String>,
    /// Whether another pageserver has claimed one of the tenants, or had it since this one's directory was written. With a cluster
    /// map: whether that names another pageserver as the one on the pageserver host.
    #[serde(default)]
    pub is_replaced: bool,
    /// What keeps the pageserver from uploading, deleting or recovering, in whole sentences.
    pub problems: Vec<String>,
    pub tenants: Vec<Tenant>,
    /// The ids of the deleted tenants whose objects are still to be deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub purging: Vec<String>,
    /// The pageservers that do not answer. Their tenants and their problems are missing here.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub silent_pageservers: Vec<u64>,
    #[serde(default)]
    pub unrecovered: Vec<Unrecovered>,
    /// How the pageserver's directory was filled from the bucket, if it was.
    pub recovery: Option<Recovery>,
}

/// Where a bucket is.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Place {
    /// In a store, or on another file system than the pageserver's.
    Elsewhere,
    /// On the pageserver's file system, while safekeepers use others. They then keep all their WAL.
    PageserverDisk,
    /// On the one file system of the pageserver and all safekeepers.
    ClusterDisk,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Tenant {
    #[serde(with = "text")]
    pub id: TenantId,
    pub name: String,
    /// `None` while the pageserver owns no number.
    pub generation: Option<u32>,
    /// Whether a majority of the safekeepers has the present names and branches.
    pub metadata_at_safekeepers: bool,
    pub metadata_in_bucket: bool,
    /// Bytes of all its objects, also of those that are about to be deleted.
    pub bytes: u64,
    /// `None` if its pageserver has no key file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub encryption: Option<Encryption>,
    pub branches: Vec<Branch>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Encryption {
    /// The name of the key that wraps the tenant's newest keyring. `None` until the pageserver has made or opened one.
    pub wrapping_key: Option<String>,
    /// Whether that keyring is confirmed, and the earlier ones are deleted. No other wrapping key is needed then.
    pub is_confirmed: bool,
    /// Whether the wrapping key is lost, so that only the running pageserver has the data keys.
    #[serde(default)]
    pub is_only_in_memory: bool,
    /// Each rotation adds one.
    pub data_keys: u64,
    /// Bytes of the objects from before the encryption that are still to be replaced. `None` until the objects are listed.
    pub unencrypted_bytes: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Branch {
    #[serde(with = "text")]
    pub id: TimelineId,
    pub name: String,
    /// Whether the bucket has the imported data that the branch descends from. If not, only the pageserver's disk has it.
    pub has_base: bool,
    /// The end of its committed WAL.
    #[serde(with = "text")]
    pub committed_lsn: Lsn,
    /// The bucket alone can bring the branch back up to here. 0/0 if not at all.
    #[serde(with = "text")]
    pub uploaded_lsn: Lsn,
    /// The same with confirmed objects only.
    #[serde(with = "text")]
    pub confirmed_lsn: Lsn,
    /// The age of the oldest commit that the bucket lacks. Commits from before the pageserver's start count from then.
    pub lag_seconds: u64,
    /// Bytes of its present layers that the bucket has, and of those that it lacks.
    pub layer_bytes: u64,
    pub pending_layer_bytes: u64,
    /// Bytes of its layers that only the bucket has.
    pub evicted_bytes: u64,
    /// Bytes of its archived WAL.
    pub wal_bytes: u64,
}

/// The result of filling an empty directory from the bucket.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Recovery {
    pub time_us: i64,
    /// When the bucket's last owner was last seen alive. `None` unless this was a restore.
    pub last_seen_us: Option<i64>,
    /// Whether its pageserver was stopped in order then.
    pub had_stopped: bool,
    /// The branches that came from the bucket alone. Empty if the safekeepers were left, because they have every commit.
    pub restored: Vec<Restored>,
    /// What did not come back, in whole sentences.
    pub losses: Vec<String>,
    /// The objects that were missing or damaged, in whole sentences. They have cost nothing unless `losses` or `restored` says so.
    #[serde(default)]
    pub damage: Vec<String>,
    #[serde(default)]
    pub unrecovered: Vec<Unrecovered>,
}

/// A tenant that cannot come back without a loss. It is not served, and nothing of it is deleted.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Unrecovered {
    #[serde(with = "text")]
    pub id: TenantId,
    /// The id, if the name is lost too.
    pub name: String,
    /// The objects that are missing or damaged, and then what that would cost.
    pub reasons: Vec<String>,
    /// Whether the reason is a key that is not available, and not damage.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lacks_key: bool,
    /// Whether the reason is a branch with two histories. That reason says itself what to do.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_two_histories: bool,
}

impl Unrecovered {
    pub fn damaged(id: TenantId, name: String, reasons: Vec<String>) -> Unrecovered {
        Unrecovered { id, name, reasons, lacks_key: false, has_two_histories: false }
    }
}

impl fmt::Display for Unrecovered {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Unrecovered { id, name, reasons, lacks_key, has_two_histories } = self;
        write!(f, "tenant '{name}' is not recovered, and nothing of it is deleted: {}", reasons.join("; "))?;
        if *has_two_histories {
            return Ok(());
        }
        if *lacks_key {
            return write!(
                f,
                ". That was at the last attempt. Provide the key, and run `ironpage tenant recover {name}`. If the key is gone for good, so is the data: delete \
                 tenants/{id}/ in the bucket, and add --accept-loss"
            );
        }
        write!(
            f,
            ". Put the objects back from a copy and run `ironpage tenant recover {name}`, or add --accept-loss to go on with what is left"
        )
    }
}

/// The body of `POST /v1/tenants/{tenant}/recover`.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RecoverTenant {
    pub accept_loss: bool,
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Restored {
    pub tenant: String,
    pub branch: String,
    /// The branch has every commit up to here, and none after it.
    #[serde(with = "text")]
    pub lsn: Lsn,
    pub last_commit_us: Option<i64>,
    /// The old cluster is known to have committed up to here. At least `lsn`.
    #[serde(with = "text")]
    pub known_lsn: Lsn,
    /// The branch followed a server, which may still have the follower's replication slot.
    #[serde(default)]
    pub was_followed: bool,
}
