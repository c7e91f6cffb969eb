//! Encrypts the secrets that the control plane must be able to read again: generated passwords, and the provider's client secret.
//!
//! A sealed secret is `sealed-1:KEY_ID:BASE64`, with a random nonce, the ciphertext and the tag of AES-256-GCM. It opens only for
//! the [`Purpose`] for which it was sealed. The agent provides the keys, which are never in the tables.

use crate::error::{Error, Result, quoted};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use ironpage_agent_wire::secret_keys::{DIR, KeyFile, SUFFIX, SecretKey};
use ironpage_agent_wire::service::SECRET_KEYS;
use ironpage_control_api::Provider;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom, SystemRandom};
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::BTreeSet;
use std::path::Path;

const PREFIX: &str = "sealed-1:";

#[derive(Clone, Serialize, Deserialize)]
pub struct Sealed(pub String);

/// The owner of a secret.
#[derive(Clone, Copy)]
pub enum Purpose<'a> {
    /// Rows are copied between the branches and roles of a project, also while their key is missing. The verifier goes with them.
    Password { project_id: &'a str, verifier: &'a str },
    /// A changed row cannot send the secret to another issuer.
    ClientSecret(&'a Provider),
}

impl Purpose<'_> {
    fn aad(self) -> Aad<String> {
        let parts = match self {
            Purpose::Password { project_id, verifier } => ["password", project_id, verifier],
            Purpose::ClientSecret(provider) => ["client_secret", provider.issuer.trim_end_matches('/'), &provider.client_id],
        };
        Aad::from(json!(parts).to_string())
    }
}

pub struct Keys(KeyFile);

impl Keys {
    /// Each use reads the file, so a key that is put back needs no restart.
    pub fn read(dir: &Path) -> Keys {
        Keys(KeyFile::read(&dir.join(SECRET_KEYS)))
    }

    pub fn can_seal(&self) -> bool {
        !self.0.keys.is_empty()
    }

    pub fn seal(&self, secret: &str, purpose: Purpose<'_>) -> Result<Sealed> {
        let missing =
            "the control plane has no secret key, so it cannot store a secret: run `ironpage up` on the pageserver host";
        let key = self.0.keys.first().ok_or_else(|| Error::unavailable(missing))?;
        let (mut nonce, mut bytes) = ([0; NONCE_LEN], secret.as_bytes().to_vec());
        let mut encrypt = || {
            SystemRandom::new().fill(&mut nonce).ok()?;
            cipher(key)?.seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), purpose.aad(), &mut bytes).ok()
        };
        encrypt().ok_or_else(|| Error::internal("cannot encrypt a secret"))?;
        Ok(Sealed(format!("{PREFIX}{}:{}", key.id(), STANDARD.encode([&nonce[..], &bytes].concat()))))
    }

    /// A message for each key that some of these secrets need, and that is missing.
    pub fn lacking(&self, secrets: impl Iterator<Item = Sealed>) -> Vec<String> {
        let new = self.0.keys.first().map(|key| format!(". New secrets use {}{SUFFIX}: back that up too", key.id()));
        let reset = format!("reset the passwords and the client secret{}", new.unwrap_or_default());
        let missing = secrets.filter_map(|sealed| self.key_of(&sealed).err().filter(|why| *why != Unreadable::Damaged));
        BTreeSet::from_iter(missing.map(|why| why.message("some stored secrets", &reset))).into_iter().collect()
    }

    /// With the rest of the sealed text.
    fn key_of<'a>(&self, sealed: &'a Sealed) -> std::result::Result<(&SecretKey, &'a str), Unreadable> {
        let (id, text) = sealed.0.strip_prefix(PREFIX).and_then(|rest| rest.split_once(':')).ok_or(Unreadable::Damaged)?;
        let Some(key) = self.0.keys.iter().find(|key| key.id() == id) else {
            let dir = self.0.origin.clone().unwrap_or_else(|| format!("authority/{DIR}"));
            return Err(Unreadable::NoKey { file: format!("{id}{SUFFIX}"), dir });
        };
        Ok((key, text))
    }

    pub fn open(&self, sealed: &Sealed, purpose: Purpose<'_>) -> std::result::Result<String, Unreadable> {
        let (key, text) = self.key_of(sealed)?;
        let decrypt = || {
            let mut bytes = STANDARD.decode(text).ok()?;
            let (nonce, rest) = bytes.split_first_chunk_mut::<NONCE_LEN>()?;
            let plain = cipher(key)?.open_in_place(Nonce::assume_unique_for_key(*nonce), purpose.aad(), rest).ok()?;
            String::from_utf8(plain.to_vec()).ok()
        };
        decrypt().ok_or(Unreadable::Damaged)
    }
}

fn cipher(key: &SecretKey) -> Option<LessSafeKey> {
    UnboundKey::new(&AES_256_GCM, &key.0).ok().map(LessSafeKey::new)
}

#[derive(PartialEq, Debug)]
pub enum Unreadable {
    NoKey { file: String, dir: String },
    Damaged,
}

impl Unreadable {
    /// `reset` says how to get a new secret.
    pub fn message(&self, secret: &str, reset: &str) -> String {
        match self {
            Unreadable::NoKey { file, dir } => format!(
                "the server cannot decrypt {secret}, because it lacks the key. Put the file {} from a backup into {dir} on the \
                pageserver host, or {reset}",
                quoted(file)
            ),
            Unreadable::Damaged => format!("the server cannot decrypt {secret}, because its row was changed or damaged: {reset}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: Purpose<'_> = Purpose::Password { project_id: "pr-1", verifier: "SCRAM" };

    fn keys(bytes: &[u8]) -> Keys {
        Keys(KeyFile { keys: bytes.iter().map(|byte| SecretKey([*byte; 32])).collect(), ..KeyFile::default() })
    }

    #[test]
    fn a_sealed_secret_opens_only_with_its_key_for_its_purpose_and_unchanged() {
        let sealed = keys(&[1]).seal("hunter2", OURS).unwrap();
        assert_ne!(sealed.0, keys(&[1]).seal("hunter2", OURS).unwrap().0);
        assert_eq!(keys(&[2, 1]).open(&sealed, OURS).as_deref(), Ok("hunter2"));
        let file = SecretKey([1; 32]).id() + ".key";
        assert_eq!(keys(&[2]).open(&sealed, OURS), Err(Unreadable::NoKey { file, dir: "authority/secret-keys".into() }));
        let provider = Provider { issuer: "pr-1".into(), client_id: "SCRAM".into(), ..Provider::default() };
        for other in [
            Purpose::Password { project_id: "pr-2", verifier: "SCRAM" },
            Purpose::Password { project_id: "pr-1", verifier: "other" },
            Purpose::ClientSecret(&provider),
        ] {
            assert_eq!(keys(&[1]).open(&sealed, other), Err(Unreadable::Damaged));
        }
        for index in 0..sealed.0.len() {
            let mut changed = sealed.0.clone().into_bytes();
            changed[index] ^= 1;
            for text in [String::from_utf8(changed).unwrap(), sealed.0[..index].into()] {
                assert!(keys(&[1]).open(&Sealed(text), OURS).is_err(), "at {index}");
            }
        }
        assert!(keys(&[]).seal("hunter2", OURS).is_err());
    }
}
