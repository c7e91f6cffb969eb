//! Hashes keys for the tables that ingest uses for each record. Keys come from WAL that Postgres wrote, so no flooding is feared.

use ironpage_layout::Key;
use std::hash::{BuildHasher, Hasher};

/// A hash table by key, which has the same order in every run.
#[allow(clippy::disallowed_types)]
pub type KeyMap<V, K = Key> = std::collections::HashMap<K, V, BuildKeyHasher>;

#[derive(Clone, Copy, Default)]
pub struct BuildKeyHasher;

impl BuildHasher for BuildKeyHasher {
    type Hasher = KeyHasher;

    fn build_hasher(&self) -> KeyHasher {
        KeyHasher(0x9e37_79b9_7f4a_7c15)
    }
}

/// Folded 128-bit multiplication per word.
pub struct KeyHasher(u64);

impl KeyHasher {
    fn mix(&mut self, word: u64) {
        let product = u128::from(self.0 ^ word) * 0xd6e8_feb8_6659_fd93_u128;
        self.0 = (product as u64) ^ ((product >> 64) as u64).rotate_left(23);
    }
}

impl Hasher for KeyHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        bytes.iter().for_each(|byte| self.mix(u64::from(*byte)));
    }

    fn write_u8(&mut self, n: u8) {
        self.mix(u64::from(n));
    }

    fn write_u32(&mut self, n: u32) {
        self.mix(u64::from(n));
    }

    fn write_u64(&mut self, n: u64) {
        self.mix(n);
    }

    fn write_isize(&mut self, n: isize) {
        self.mix(n as u64);
    }
}
