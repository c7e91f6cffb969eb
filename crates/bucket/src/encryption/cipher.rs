//! Encrypts and decrypts the chunks of one object. `ironpage_layout::bucket::chunk` has their layout.
//!
//! Each object has its own AES key, derived from a data key and the object's name. The tag also covers the chunk's head and number.
//! So a chunk is valid only at its place in its object, and only a complete object ends with a chunk that says it is the last.

use bytes::Bytes;
use ironpage_io::yield_now;
use ironpage_layout::bucket::chunk::{self, HEAD_BYTES, Head, HeadError, KeyId, PLAIN_BYTES, STORED_BYTES, TAG_BYTES};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};
use ring::hmac;
use ring::rand::{SecureRandom, SystemRandom};
use std::collections::{BTreeMap, BTreeSet};

pub(super) const KEY_BYTES: usize = 32;
const CHUNKS_PER_TURN: u64 = 2;
/// Takes the place of a chunk that is not authentic. No checksum of a layer accepts it.
const FILLER: u8 = 0xa5;

/// Does not implement `Debug`, so that it cannot reach a log.
#[derive(Clone, Copy)]
pub(super) struct DataKey(pub [u8; KEY_BYTES]);

/// Stored bytes of an object.
pub(super) struct Chunks {
    pub name: String,
    pub bytes: Bytes,
    /// The number of the first chunk in `bytes`.
    pub first: u64,
    /// Whether `bytes` should end with the object's last chunk.
    pub is_whole: bool,
}

/// Says how to treat a chunk that is not authentic. Either way, the reader's own checks find the damage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum OnDamage {
    /// The plaintext ends before it.
    End,
    /// Filler replaces it, so that the chunks behind it stay readable.
    Fill,
}

pub(super) fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new().fill(&mut bytes).expect("getrandom does not fail once the kernel has booted");
    bytes
}

pub(super) fn aes_key(bytes: &[u8]) -> LessSafeKey {
    LessSafeKey::new(UnboundKey::new(&AES_256_GCM, bytes).expect("the key has 32 bytes"))
}

impl DataKey {
    fn of_object(&self, name: &str) -> LessSafeKey {
        aes_key(hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), name.as_bytes()).as_ref())
    }
}

fn associated(head: &Head, number: u64) -> Aad<Vec<u8>> {
    Aad::from([&head.encode()[..], &number.to_le_bytes()].concat())
}

pub(super) async fn encrypt(name: &str, plain: &[u8], (id, key): (KeyId, DataKey)) -> Bytes {
    let (key, count) = (key.of_object(name), plain.len().div_ceil(PLAIN_BYTES).max(1) as u64);
    let mut stored = Vec::with_capacity(chunk::stored_length(plain.len() as u64) as usize);
    let mut parts = plain.chunks(PLAIN_BYTES);
    for number in 0..count {
        let head = Head { key: id, is_last: number + 1 == count, nonce: random() };
        stored.extend(head.encode());
        let start = stored.len();
        stored.extend_from_slice(parts.next().unwrap_or_default());
        let nonce = Nonce::assume_unique_for_key(head.nonce);
        let tag = key.seal_in_place_separate_tag(nonce, associated(&head, number), &mut stored[start..]);
        stored.extend_from_slice(tag.expect("a chunk is far below the limit of GCM").as_ref());
        if (number + 1).is_multiple_of(CHUNKS_PER_TURN) {
            yield_now().await;
        }
    }
    assert_eq!(stored.len() as u64, chunk::stored_length(plain.len() as u64));
    stored.into()
}

impl Chunks {
    /// The keys that the intact heads name. `None` if a later release has written a chunk.
    pub fn key_ids(&self) -> Option<BTreeSet<KeyId>> {
        let heads = self.bytes.chunks(STORED_BYTES).map(Head::decode).filter(|head| *head != Err(HeadError::Damaged));
        heads.map(|head| Some(head.ok()?.key)).collect()
    }

    /// The error has what is left of damaged chunks. A chunk whose key is not among `keys` counts as damaged.
    pub async fn decrypt(&self, keys: &BTreeMap<KeyId, DataKey>, on_damage: OnDamage) -> Result<Bytes, Bytes> {
        let (mut plain, mut authentic) = (Vec::with_capacity(self.bytes.len()), 0);
        for (number, is_authentic) in (1u64..).zip(self.steps(keys, on_damage, &mut plain)) {
            authentic += usize::from(is_authentic);
            if number.is_multiple_of(CHUNKS_PER_TURN) {
                yield_now().await;
            }
        }
        // Even an empty object has a chunk.
        if authentic == self.bytes.len().div_ceil(STORED_BYTES).max(self.is_whole.into()) {
            Ok(plain.into())
        } else {
            Err(plain.into())
        }
    }

    /// Each step adds a chunk to `plain`, and says whether it is authentic.
    pub fn steps(&self, keys: &BTreeMap<KeyId, DataKey>, on_damage: OnDamage, plain: &mut Vec<u8>) -> impl Iterator<Item = bool> {
        let keys: BTreeMap<_, _> = keys.iter().map(|(id, key)| (*id, key.of_object(&self.name))).collect();
        let end = self.first + self.bytes.len().div_ceil(STORED_BYTES) as u64;
        (self.first..).zip(self.bytes.chunks(STORED_BYTES)).map_while(move |(number, stored)| {
            let (start, is_at_end) = (plain.len(), number + 1 == end);
            let mut open = || {
                let head = Head::decode(stored).ok()?;
                // A range may end anywhere, but nothing follows an object's last chunk.
                let is_in_place = head.is_last == is_at_end || is_at_end && !self.is_whole;
                let key = keys.get(&head.key).filter(|_| is_in_place)?;
                plain.extend_from_slice(&stored[HEAD_BYTES..]);
                let nonce = Nonce::assume_unique_for_key(head.nonce);
                Some(key.open_in_place(nonce, associated(&head, number), &mut plain[start..]).ok()?.len())
            };
            let length = open();
            plain.truncate(start + length.unwrap_or(0));
            match (length, on_damage) {
                (Some(_), _) => {}
                (None, OnDamage::End) => return None,
                (None, OnDamage::Fill) => plain.resize(start + stored.len().saturating_sub(HEAD_BYTES + TAG_BYTES), FILLER),
            }
            Some(length.is_some())
        })
    }
}
