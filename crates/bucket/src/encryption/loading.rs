//! Opens a tenant's keyrings when a request needs a key, and makes new ones.

use super::cipher::{self, DataKey};
use super::keyring::{self, KeyringCopy, KeyringError, Keys};
use super::{MARKER_KEY, Occasion, Tenant, Wrapped, keyrings_of};
use crate::{Bucket, Error, Failure, Put};
use bytes::Bytes;
use ironpage_io::time::now;
use ironpage_layout::TenantId;
use ironpage_layout::bucket::chunk::KeyId;
use std::collections::BTreeSet;

impl Bucket {
    /// Opens the keyrings that the tenant's last listing had. It fails as a later read would.
    pub async fn open_keys(&self, tenant: TenantId) -> Result<(), Error> {
        let Some(tenant) = self.encryption().known(tenant) else { return Ok(()) };
        let _turn = tenant.loading.take().await;
        self.open_listed(&tenant).await
    }

    pub(super) async fn keys_for_reading(&self, tenant: &Tenant, ids: &BTreeSet<KeyId>) -> Result<Keys, Error> {
        let lacking = || ids.iter().find(|id| tenant.keys.borrow().key(**id).is_none());
        if lacking().is_some() {
            let _turn = tenant.loading.take().await;
            self.open_until(tenant, || lacking().is_none()).await?;
        }
        if let Some(id) = lacking() {
            let folder = format!("{}/{}", self.url().trim_end_matches('/'), keyrings_of(tenant.id));
            let advice = match tenant.still_wrapped.borrow().as_ref() {
                Some(why) => format!("an earlier keyring may have it, but {why}. Then restart the pageserver"),
                None => "put that folder back from a copy, and keep any files that it has now".into(),
            };
            let why = format!("no intact keyring in {folder} has data key {:016x}: {advice}", id.0);
            if !tenant.is_owned.get() {
                return Err(self.key_error(tenant, Failure::NoKey(why)));
            }
            tenant.unknown_key.replace(Some((*id, why)));
            tenant.reads_without_key.update(|count| count + 1);
        }
        Ok(tenant.keys.borrow_mut().keys_for_reading(ids))
    }

    /// Gives the tenant its first keyring if necessary.
    pub(super) async fn key_for_writing(&self, tenant: &Tenant) -> Result<(KeyId, DataKey), Error> {
        let known = || tenant.keys.borrow_mut().key_for_writing();
        let has_keyring = || tenant.keys.borrow().newest().is_some();
        if let Some(key) = known() {
            return Ok(key);
        }
        let _turn = tenant.loading.take().await;
        self.open_until(tenant, has_keyring).await?;
        if !has_keyring() {
            self.make_keyring(tenant, Occasion::First).await?;
        }
        self.upload_keyrings(tenant).await?;
        known().ok_or_else(|| self.key_error(tenant, Failure::Passing("the store has lost the keyring again".into())))
    }

    /// Tries the keyrings of the last listing, and then those of a new one. The caller holds the permit `loading`.
    async fn open_until(&self, tenant: &Tenant, is_enough: impl Fn() -> bool) -> Result<(), Error> {
        self.source(tenant)?;
        if !is_enough() {
            // The listing may be out of date, so only the second attempt can fail.
            let _ = self.open_listed(tenant).await.inspect_err(|_| drop(tenant.lack.take()));
        }
        if !is_enough() {
            let begun = now();
            let listed = self.list_raw(&keyrings_of(tenant.id)).await.map_err(|error| self.key_error(tenant, error.failure))?;
            tenant.note_keyrings(listed.iter().map(|object| (object.key.as_str(), object.length)), begun);
            self.open_listed(tenant).await?;
        }
        Ok(())
    }

    /// The caller holds the permit `loading`.
    pub(super) async fn open_listed(&self, tenant: &Tenant) -> Result<(), Error> {
        let next = || tenant.keys.borrow().unopened();
        while let Some(id) = next() {
            let source = self.source(tenant)?;
            let mut opened = None;
            if let Some(wrapped) = self.read_keyring(tenant.id, id).await.map_err(|failure| self.key_error(tenant, failure))? {
                let has_later = tenant.keys.borrow().newest() > Some(id);
                match source.unwrap(tenant.id, &wrapped).await {
                    Ok(secret) => opened = Some((wrapped, keyring::keys_in(&secret))).filter(|(_, keys)| keys.contains_key(&id)),
                    // A pageserver that had lost the tenant may have left it. An object that needs it still fails.
                    Err(Failure::NoKey(why)) if has_later => drop(tenant.still_wrapped.replace(Some(why))),
                    Err(failure) => return Err(self.key_error(tenant, failure)),
                }
            }
            match opened {
                Some((wrapped, keys)) => tenant.keys.borrow_mut().insert(id, wrapped, keys, now()),
                None => tenant.keys.borrow_mut().give_up(id),
            }
        }
        Ok(())
    }

    /// The label of the key that wraps the newest intact keyring that the store has now. This needs no key source.
    pub async fn stored_wrapping_key(&self, tenant: TenantId) -> Result<Option<String>, Error> {
        let folder = keyrings_of(tenant);
        let listed = self.list_raw(&folder).await?;
        let ids = BTreeSet::from_iter(listed.iter().filter_map(|object| Some(KeyringCopy::parse(tenant, &object.key)?.id)));
        for id in ids.into_iter().rev() {
            if let Some(wrapped) = self.read_keyring(tenant, id).await.map_err(|failure| self.error("read", &folder, failure))? {
                return Ok(Some(wrapped.label));
            }
        }
        Ok(None)
    }

    /// `None` if all copies are missing or damaged.
    async fn read_keyring(&self, tenant: TenantId, id: KeyId) -> Result<Option<Wrapped>, Failure> {
        let mut failure = None;
        for copy in KeyringCopy::all_of(id) {
            let key = copy.key(tenant);
            match self.read_until(&key, async || self.get_raw(&key, None, 0).await, async |bytes| keyring::decode(&bytes)).await {
                Ok(Some(Ok(wrapped))) => return Ok(Some(wrapped)),
                Ok(Some(Err(KeyringError::TooNew))) => {
                    return Err(Failure::Refused("a later release has written the keyring: upgrade Ironpage".into()));
                }
                Ok(Some(Err(KeyringError::Damaged)) | None) => {}
                Err(error) => failure = Some(error.failure),
            }
        }
        failure.map_or(Ok(None), Err)
    }

    /// Adds a data key, and wraps it with all others. The caller holds the permit `loading`, and uploads the result.
    pub(super) async fn make_keyring(&self, tenant: &Tenant, occasion: Occasion) -> Result<(), Error> {
        let (id, mut keys) = {
            let known = tenant.keys.borrow();
            (known.next_id(ironpage_io::random() as u32), known.all_keys())
        };
        keys.insert(id, DataKey(cipher::random()));
        let (source, secret) = (self.source(tenant)?, keyring::secret_of(&keys));
        let wrap = async {
            let wrapped = source.wrap(tenant.id, &secret, occasion).await?;
            // A token may have the right to encrypt, but not to decrypt. Nobody would notice before a restore.
            let is_same = source.unwrap(tenant.id, &wrapped).await? == secret;
            if is_same {
                Ok(wrapped)
            } else {
                Err(Failure::Refused("the wrapping key does not unwrap what it has wrapped".into()))
            }
        };
        let wrapped = wrap.await.map_err(|failure| self.key_error(tenant, failure))?;
        tenant.keys.borrow_mut().insert(id, wrapped, keys, now());
        Ok(())
    }

    pub(super) async fn upload_keyrings(&self, tenant: &Tenant) -> Result<(), Error> {
        assert!(self.encrypts(), "the marker would stop all uploads to an unencrypted bucket");
        if !self.encryption().has_marker.get() {
            self.put_raw(MARKER_KEY, Bytes::from_static(b"The objects of this bucket's tenants are encrypted.\n"), Put::New)
                .await?;
            self.encryption().has_marker.set(true);
        }
        let uploads = tenant.keys.borrow().uploads();
        for (copy, bytes, how) in uploads {
            self.put_raw(&copy.key(tenant.id), bytes, how).await?;
            tenant.keys.borrow_mut().stored(copy, now());
        }
        Ok(())
    }
}
