//! A wrapping key that the operator keeps as one line of text.

use super::cipher::{KEY_BYTES, aes_key, random};
use super::{Current, KeySource, Occasion, Wrapped};
use crate::{Failure, Pending};
use base64::prelude::{BASE64_STANDARD, Engine};
use ironpage_layout::TenantId;
use ring::aead::{Aad, NONCE_LEN, Nonce};
use ring::hmac;
use std::future::ready;
use std::str::FromStr;

const LABEL_BYTES: usize = 6;

/// Does not implement `Debug` or `Display`, so that it cannot reach a log.
#[derive(Clone, PartialEq, Eq)]
pub struct MasterKey([u8; KEY_BYTES]);

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

impl MasterKey {
    pub fn generate() -> MasterKey {
        MasterKey(random())
    }

    /// `LABEL-SECRET`, in hexadecimal. The label is derived from the secret, so it also shows a mistyped key.
    pub fn secret_text(&self) -> String {
        format!("{}-{}", self.label(), hex(&self.0))
    }

    pub fn label(&self) -> String {
        hex(&self.derive(b"label").as_ref()[..LABEL_BYTES])
    }

    fn derive(&self, purpose: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose)
    }

    fn wrap_now(&self, tenant: TenantId, secret: &[u8]) -> Wrapped {
        let (nonce, mut bytes): ([u8; NONCE_LEN], _) = (random(), secret.to_vec());
        let key = aes_key(self.derive(&tenant.0).as_ref());
        let sealed = key.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::empty(), &mut bytes);
        sealed.expect("a keyring is far below the limit of GCM");
        Wrapped { label: self.label(), text: BASE64_STANDARD.encode([&nonce[..], &bytes].concat()) }
    }

    pub(super) fn unwrap_now(&self, tenant: TenantId, wrapped: &Wrapped) -> Option<Vec<u8>> {
        let mut bytes = BASE64_STANDARD.decode(&wrapped.text).ok()?;
        let (nonce, sealed) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
        let key = aes_key(self.derive(&tenant.0).as_ref());
        Some(key.open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::empty(), sealed).ok()?.to_vec())
    }
}

impl FromStr for MasterKey {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<MasterKey, &'static str> {
        let text = text.to_ascii_lowercase();
        let (_, secret) = text.split_once('-').ok_or("it is not a key of `ironpage encryption create-key`")?;
        let byte = |at: usize| u8::from_str_radix(secret.get(2 * at..2 * at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..KEY_BYTES).map(byte).collect();
        let key = bytes.and_then(|bytes| bytes.try_into().ok()).map(MasterKey);
        key.filter(|key| key.secret_text() == text).ok_or("the key is cut short or has a wrong character")
    }
}

impl KeySource for MasterKey {
    fn current(&self) -> Pending<'_, Current> {
        Box::pin(ready(Ok(Current { label: self.label(), edition: 0 })))
    }

    fn wrap<'a>(&'a self, tenant: TenantId, secret: &'a [u8], _: Occasion) -> Pending<'a, Wrapped> {
        Box::pin(ready(Ok(self.wrap_now(tenant, secret))))
    }

    fn unwrap<'a>(&'a self, tenant: TenantId, wrapped: &'a Wrapped) -> Pending<'a, Vec<u8>> {
        let wrong = || Failure::NoKey(format!("key {} does not open the keyring of tenant {tenant}", self.label()));
        Box::pin(ready(self.unwrap_now(tenant, wrapped).ok_or_else(wrong)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejects_a_key_with_any_wrong_or_missing_character() {
        let key = MasterKey::generate();
        let text = key.secret_text();
        assert!(text.to_uppercase().parse::<MasterKey>() == Ok(key));
        for at in 0..text.len() {
            let other = if &text[at..=at] == "0" { "1" } else { "0" };
            for wrong in [other, "", "ü"] {
                assert!([&text[..at], wrong, &text[at + 1..]].concat().parse::<MasterKey>().is_err());
            }
        }
    }

    #[test]
    fn unwraps_only_for_the_same_tenant_and_key() {
        let (key, tenant) = (MasterKey::generate(), TenantId([1; 16]));
        let wrapped = key.wrap_now(tenant, b"secret");
        assert_eq!(key.unwrap_now(tenant, &wrapped).as_deref(), Some(&b"secret"[..]));
        assert_eq!(key.unwrap_now(TenantId([2; 16]), &wrapped), None);
        assert_eq!(MasterKey::generate().unwrap_now(tenant, &wrapped), None);
    }
}
