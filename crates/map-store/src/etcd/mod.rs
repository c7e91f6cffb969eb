//! The map in etcd. It uses transactions and watches, and no leases. All values are JSON.
//!
//! ```text
//! PREFIX/head                  the format and the version; every change compares and replaces it
//! PREFIX/pageservers/ID        one row each, so that a change costs the same in a large cluster
//! PREFIX/tenants/ID
//! PREFIX/safekeepers/list
//! PREFIX/changes/SERIAL        the last changes, from which readers catch up
//! ```

mod gateway;

pub use gateway::{Url, Urls};

use crate::{Found, Pending, Store, StoreError};
use gateway::{Gateway, Transaction, encoded};
use ironpage_auth::ForeignTrust;
use ironpage_io::time::timeout;
use ironpage_map::{Change, EDITS_MAX, Edit, Map, MapError, Pageserver, Tenant, Version};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

/// Number of changes that are kept. A reader that has missed more reads all rows.
const CHANGES_KEPT: u64 = 256;
/// A watch ends after this time, because a member that is cut off from the others would stay silent for ever.
const WATCH_MAX: Duration = Duration::from_secs(5);

pub struct EtcdStore {
    gateway: Gateway,
    prefix: String,
    /// etcd's revision at the last read.
    revision: Cell<u64>,
    /// The format in the head at that read.
    format: Cell<u32>,
}

#[derive(Serialize, Deserialize)]
struct Head {
    format: u32,
    version: Version,
    /// A whole map takes several transactions. It does not count before the last one.
    is_complete: bool,
}

impl Head {
    fn encode(format: u32, version: Version, is_complete: bool) -> Vec<u8> {
        to_json(&Head { format, version, is_complete })
    }

    /// `None` unless the map is complete.
    fn decode(bytes: Option<&[u8]>) -> Result<Option<Head>, StoreError> {
        let Some(head) = bytes.map(serde_json::from_slice::<Head>).transpose().map_err(MapError::from)? else { return Ok(None) };
        Map::check_format(head.format)?;
        Ok(head.is_complete.then_some(head))
    }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("a map has only numbers and text")
}

/// The key of the row that an edit concerns.
fn row_of(edit: &Edit) -> String {
    match edit {
        Edit::Pageserver(Pageserver { id, .. }) | Edit::PageserverGone(id) => format!("pageservers/{id}"),
        Edit::Tenant(Tenant { id, .. }) | Edit::TenantGone(id) => format!("tenants/{id}"),
        Edit::Safekeepers(_) => "safekeepers/list".into(),
    }
}

/// The values that the operation with this index has read.
fn values(answer: &Transaction, index: usize) -> impl Iterator<Item = &[u8]> {
    answer.responses.get(index).into_iter().flat_map(|it| &it.response_range.kvs).map(|pair| pair.value.as_slice())
}

fn parsed<T: DeserializeOwned>(answer: &Transaction, index: usize) -> Result<Vec<T>, MapError> {
    Ok(values(answer, index).map(serde_json::from_slice).collect::<Result<_, _>>()?)
}

impl EtcdStore {
    /// `cluster` tells this cluster from others that use the same etcd. URLs with TLS need `trust`.
    pub fn new(urls: Urls, trust: Option<ForeignTrust>, cluster: &str) -> EtcdStore {
        let (revision, format) = Default::default();
        EtcdStore { gateway: Gateway::new(urls, trust), prefix: format!("/ironpage/{cluster}"), revision, format }
    }

    fn key(&self, name: &str) -> Value {
        json!({ "key": encoded(format!("{}/{name}", self.prefix)) })
    }

    /// The keys of a folder from `first` on. `0` is the character after `/`.
    fn range(&self, folder: &str, first: &str) -> Value {
        let prefix = &self.prefix;
        json!({ "key": encoded(format!("{prefix}/{folder}/{first}")), "range_end": encoded(format!("{prefix}/{folder}0")) })
    }

    fn put(&self, name: &str, value: &[u8]) -> Value {
        json!({ "request_put": { "key": self.key(name)["key"], "value": encoded(value) } })
    }

    fn operation_of(&self, edit: &Edit) -> Value {
        match edit {
            Edit::Pageserver(row) => self.put(&row_of(edit), &to_json(row)),
            Edit::Tenant(row) => self.put(&row_of(edit), &to_json(row)),
            Edit::Safekeepers(row) => self.put(&row_of(edit), &to_json(row)),
            Edit::PageserverGone(_) | Edit::TenantGone(_) => json!({ "request_delete_range": self.key(&row_of(edit)) }),
        }
    }

    /// Reads the head, and these ranges at the same moment.
    async fn get(&self, ranges: &[Value]) -> Result<Transaction, StoreError> {
        let reads =
            [&self.key("head")].into_iter().chain(ranges).map(|range| json!({ "request_range": range })).collect::<Vec<_>>();
        self.gateway.transact(&[], &reads).await
    }

    /// Replaces the head and makes the operations, if the head is `before`.
    async fn set(&self, before: Option<&[u8]>, after: &[u8], mut operations: Vec<Value>) -> Result<bool, StoreError> {
        let key = &self.key("head")["key"];
        let condition = match before {
            Some(before) => json!({ "key": key, "target": "VALUE", "result": "EQUAL", "value": encoded(before) }),
            None => json!({ "key": key, "target": "VERSION", "result": "EQUAL", "version": "0" }),
        };
        operations.push(self.put("head", after));
        Ok(self.gateway.transact(&[condition], &operations).await?.succeeded)
    }

    /// Notes what the next watch and the next change need of a read, and returns the version of a complete map.
    fn note(&self, answer: &Transaction) -> Result<Option<Version>, StoreError> {
        self.revision.set(answer.header.revision);
        Ok(Head::decode(values(answer, 0).next())?.inspect(|head| self.format.set(head.format)).map(|head| head.version))
    }

    /// `None` if the changes that are kept do not lead from `known` to the head.
    async fn changes_since(&self, known: Version) -> Result<Option<Found>, StoreError> {
        let answer = self.get(&[self.range("changes", &format!("{:020}", known.serial + 1))]).await?;
        let Some(head) = self.note(&answer)? else { return Ok(Some(Found::Nothing)) };
        let changes: Vec<Change> = parsed(&answer, 1).unwrap_or_default();
        let end = changes.iter().try_fold(known, |version, change| (change.base == version).then_some(change.version));
        Ok((end == Some(head)).then_some(Found::Changes(changes)))
    }

    async fn whole(&self) -> Result<Found, StoreError> {
        let answer = self.get(&["pageservers", "tenants", "safekeepers"].map(|folder| self.range(folder, ""))).await?;
        let Some(version) = self.note(&answer)? else { return Ok(Found::Nothing) };
        Ok(Found::Whole(Map::new(version, parsed(&answer, 1)?, parsed(&answer, 2)?)?.with_safekeepers(parsed(&answer, 3)?.pop())))
    }
}

impl Store for EtcdStore {
    fn name(&self) -> String {
        format!("etcd at {}", self.gateway.urls.get().iter().map(Url::to_string).collect::<Vec<_>>().join(","))
    }

    fn read(&self, known: Option<Version>) -> Pending<'_, Found> {
        Box::pin(async move {
            if let Some(known) = known
                && let Some(found) = self.changes_since(known).await?
            {
                return Ok(found);
            }
            self.whole().await
        })
    }

    fn swap<'a>(&'a self, change: &'a Change) -> Pending<'a, bool> {
        // etcd refuses a transaction that changes a key twice, so only the last edit of each row is sent.
        let last: BTreeMap<_, _> = change.edits.iter().map(|edit| (row_of(edit), edit)).collect();
        let (serial, mut operations) = (change.version.serial, Vec::from_iter(last.values().map(|it| self.operation_of(it))));
        operations.push(self.put(&format!("changes/{serial:020}"), &to_json(change)));
        let oldest = serial.checked_sub(CHANGES_KEPT).map(|oldest| self.key(&format!("changes/{oldest:020}")));
        operations.extend(oldest.map(|key| json!({ "request_delete_range": key })));
        let before = Head::encode(self.format.get(), change.base, true);
        let after = Head::encode(change.format_after(self.format.get()), change.version, true);
        Box::pin(async move { self.set(Some(&before), &after, operations).await })
    }

    fn replace<'a>(&'a self, map: &'a Map) -> Pending<'a, bool> {
        Box::pin(async move {
            let found = self.get(&[]).await?;
            let before = values(&found, 0).next();
            match Head::decode(before) {
                Ok(Some(there)) if there.version.epoch >= map.version.epoch => return Ok(false),
                Ok(_) | Err(StoreError::Damaged(_)) => {}
                Err(error) => return Err(error),
            }
            // The stamp in this head is ours, so each of the next transactions fails once a rival has begun.
            let unfinished = Head::encode(map.format(), map.version, false);
            let clear = ["pageservers", "tenants", "safekeepers", "changes"]
                .map(|folder| json!({ "request_delete_range": self.range(folder, "") }));
            if !self.set(before, &unfinished, clear.into()).await? {
                return Ok(false);
            }
            let rows = map.pageservers().copied().map(Edit::Pageserver).chain(map.tenants().cloned().map(Edit::Tenant));
            let rows = rows.chain(map.safekeepers().cloned().map(Edit::Safekeepers));
            for some in Vec::from_iter(rows.map(|row| self.operation_of(&row))).chunks(EDITS_MAX) {
                if !self.set(Some(&unfinished), &unfinished, some.into()).await? {
                    return Ok(false);
                }
            }
            self.set(Some(&unfinished), &Head::encode(map.format(), map.version, true), Vec::new()).await
        })
    }

    fn watch(&self) -> Pending<'_, ()> {
        let (key, revision) = (format!("{}/head", self.prefix), self.revision.get());
        Box::pin(async move { timeout(WATCH_MAX, self.gateway.watch(&key, revision)).await.unwrap_or(Ok(())) })
    }
}
