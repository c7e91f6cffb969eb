//! A keyring has all data keys that a tenant had when it was made, wrapped by one wrapping key. It never changes, and is stored twice,
//! as `tenants/TENANT/keys/ID.0` and `ID.1`. ID is that of its newest data key.
//!
//! The object is a line of JSON, followed by a line with its CRC-32C. What is wrapped is each key's id, in 8 little-endian bytes,
//! followed by its 32 bytes.

use super::Wrapped;
use super::cipher::{DataKey, KEY_BYTES};
use bytes::Bytes;
use ironpage_layout::TenantId;
use ironpage_layout::bucket::Name;
use ironpage_layout::bucket::chunk::KeyId;
use ironpage_layout::crc::crc32c;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

pub(super) const COPIES: usize = 2;
const FORMAT: u32 = 1;
const FOLDER: &str = "keys/";

pub(super) type Keys = BTreeMap<KeyId, DataKey>;

/// One of the objects of a keyring.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct KeyringCopy {
    pub id: KeyId,
    pub number: usize,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum KeyringError {
    Damaged,
    TooNew,
}

#[derive(Serialize, Deserialize)]
struct Document {
    format: u32,
    #[serde(default)]
    wrapped_by: String,
    #[serde(default)]
    keys: String,
}

/// The beginning of the names of a tenant's keyrings.
pub fn keyrings_of(tenant: TenantId) -> String {
    Name::prefix_of(tenant) + FOLDER
}

impl KeyringCopy {
    pub fn all_of(id: KeyId) -> impl Iterator<Item = KeyringCopy> {
        (0..COPIES).map(move |number| KeyringCopy { id, number })
    }

    pub fn key(self, tenant: TenantId) -> String {
        format!("{}{:016x}.{}", keyrings_of(tenant), self.id.0, self.number)
    }

    /// `None` unless Ironpage would write exactly this key for the tenant.
    pub fn parse(tenant: TenantId, key: &str) -> Option<KeyringCopy> {
        let (id, number) = key.rsplit_once(FOLDER)?.1.split_once('.')?;
        let copy = KeyringCopy { id: KeyId(u64::from_str_radix(id, 16).ok()?), number: number.parse().ok()? };
        Some(copy).filter(|copy| copy.number < COPIES && copy.key(tenant) == key)
    }
}

pub(super) fn encode(wrapped: &Wrapped) -> Bytes {
    let document = Document { format: FORMAT, wrapped_by: wrapped.label.clone(), keys: wrapped.text.clone() };
    let json = serde_json::to_string(&document).expect("it has only numbers and text");
    format!("{json}\n{:08x}\n", crc32c(json.as_bytes())).into()
}

pub(super) fn decode(bytes: &[u8]) -> Result<Wrapped, KeyringError> {
    let document = || {
        let (json, crc) = str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_str::<Document>(json).ok().filter(|_| crc == format!("{:08x}\n", crc32c(json.as_bytes())))
    };
    match document().ok_or(KeyringError::Damaged)? {
        Document { format: FORMAT, wrapped_by, keys } => Ok(Wrapped { label: wrapped_by, text: keys }),
        _ => Err(KeyringError::TooNew),
    }
}

pub(super) fn secret_of(keys: &Keys) -> Vec<u8> {
    keys.iter().flat_map(|(id, key)| id.0.to_le_bytes().into_iter().chain(key.0)).collect()
}

pub(super) fn keys_in(secret: &[u8]) -> Keys {
    let entry = |bytes: &[u8]| {
        let (id, key) = bytes.split_first_chunk()?;
        Some((KeyId(u64::from_le_bytes(*id)), DataKey(key.try_into().ok()?)))
    };
    secret.chunks(8 + KEY_BYTES).filter_map(entry).collect()
}
