//! A Bloom filter of a layer's keys: each key sets four bits, all in the same 64-bit word.

use super::LayerError;
use crate::crc::crc32c;
use crate::key::KEY_SIZE;

/// Filter bits per key. About 2 % of the keys that are not in the layer pass the filter.
const BITS_PER_KEY: usize = 10;

/// Hash of an encoded key, for filters and slots: CRC-32C, spread over 64 bits by the finaliser of MurmurHash3.
///
/// It is part of the file format and must never change.
pub fn hash(key: &[u8; KEY_SIZE]) -> u64 {
    let mut h = u64::from(crc32c(key));
    h = (h ^ (h >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    h = (h ^ (h >> 33)).wrapping_mul(0xc4ce_b9fe_1a85_ec53);
    h ^ (h >> 33)
}

/// The filter's section for keys with these hashes.
pub fn encode(hashes: impl ExactSizeIterator<Item = u64>) -> Vec<u8> {
    let mut words = vec![0u64; (hashes.len() * BITS_PER_KEY).div_ceil(64).max(1)];
    for hash in hashes {
        let (word, mask) = place(hash, words.len());
        words[word] |= mask;
    }
    words.into_iter().flat_map(u64::to_le_bytes).collect()
}

fn place(hash: u64, words: usize) -> (usize, u64) {
    let word = ((hash >> 32) * words as u64) >> 32;
    let mask = (0..4).fold(0, |mask, i| mask | 1 << ((hash >> (6 * i)) & 63));
    (word as usize, mask)
}

/// Tells that a key is certainly not in the layer, or that it may be.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Filter<'a> {
    words: &'a [[u8; 8]],
}

impl<'a> Filter<'a> {
    pub fn may_hold(&self, hash: u64) -> bool {
        let (word, mask) = place(hash, self.words.len());
        u64::from_le_bytes(self.words[word]) & mask == mask
    }

    pub fn words(&self) -> usize {
        self.words.len()
    }

    /// A view of a section that [`encode`] has made, or that [`Filter::decode`] has accepted before.
    pub fn trusted(bytes: &'a [u8]) -> Filter<'a> {
        Filter { words: bytes.as_chunks().0 }
    }

    /// `bytes` is the whole section, `crc` its CRC according to the header.
    pub fn decode(bytes: &'a [u8], offset: u64, crc: u32) -> Result<Filter<'a>, LayerError> {
        let found = crc32c(bytes);
        if found != crc {
            return Err(LayerError::BadCrc { what: "filter", offset, expected: crc, found });
        }
        let (words, rest) = bytes.as_chunks::<8>();
        if words.is_empty() || !rest.is_empty() {
            return Err(LayerError::Malformed { what: "filter", offset, why: "not a whole number of words" });
        }
        Ok(Filter { words })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::key::Key;

    #[test]
    fn holds_every_key_and_few_others() {
        let hash_of = |block| hash(&Key { block, ..Key::MIN }.encode());
        let bytes = encode((0..10_000).map(hash_of));
        let filter = Filter::trusted(&bytes);
        assert!((0..10_000).all(|block| filter.may_hold(hash_of(block))));
        let wrong = (10_000..110_000).filter(|block| filter.may_hold(hash_of(*block))).count();
        assert!(wrong < 3_000, "{wrong} of 100000");
        assert_eq!(Filter::decode(&bytes, 0, crc32c(&bytes)), Ok(filter));
    }
}
