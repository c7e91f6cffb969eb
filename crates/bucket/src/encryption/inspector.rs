//! Decrypts stored bytes at once, without a store. The simulation checks with it what a power cut would leave readable.

use super::MasterKey;
use super::cipher::{Chunks, OnDamage};
use super::keyring::{self, Keys};
use bytes::Bytes;
use ironpage_layout::TenantId;

pub struct Inspector(Keys);

impl Inspector {
    /// Knows the keys of those `keyrings` that are intact.
    pub fn new<'a>(masters: &[MasterKey], tenant: TenantId, keyrings: impl Iterator<Item = &'a Bytes>) -> Inspector {
        let open = |wrapped| masters.iter().find_map(|master| master.unwrap_now(tenant, &wrapped));
        Inspector(keyrings.filter_map(|bytes| open(keyring::decode(bytes).ok()?)).flat_map(|it| keyring::keys_in(&it)).collect())
    }

    pub fn has_keys_of(&self, stored: &Bytes) -> bool {
        whole("", stored).key_ids().is_some_and(|ids| ids.iter().all(|id| self.0.contains_key(id)))
    }

    /// `key` is the object's name without its suffix. The result ends at the first damage.
    pub fn decrypt(&self, key: &str, stored: &Bytes) -> Bytes {
        let (chunks, mut plain) = (whole(key, stored), Vec::new());
        chunks.steps(&self.0, OnDamage::End, &mut plain).for_each(drop);
        plain.into()
    }
}

fn whole(key: &str, stored: &Bytes) -> Chunks {
    Chunks { name: key.into(), bytes: stored.clone(), first: 0, is_whole: true }
}
