//! CRC-32C, the polynomial that Postgres uses for its WAL, and Ironpage for all of its own checksums.

use crate::rel::PAGE_SIZE;

/// CRC-32C of `bytes`: the same value as a finalised `pg_comp_crc32c` (src/include/port/pg_crc32c.h).
pub fn crc32c(bytes: &[u8]) -> u32 {
    crc32c_append(0, bytes)
}

/// Continues a finished CRC-32C with more bytes: `crc32c_append(crc32c(a), b)` is the CRC of `a ‖ b`.
pub fn crc32c_append(crc: u32, bytes: &[u8]) -> u32 {
    #[cfg(target_arch = "x86_64")]
    if bytes.len() <= SHORT_BYTES_MAX && std::arch::is_x86_feature_detected!("sse4.2") {
        // SAFETY: this processor has SSE 4.2.
        return unsafe { append_short(crc, bytes) };
    }
    ::crc32c::crc32c_append(crc, bytes)
}

/// Most WAL records and frames are shorter. For them, the crate spends more time on aligning its reads than on the CRC.
#[cfg(target_arch = "x86_64")]
const SHORT_BYTES_MAX: usize = 512;

#[cfg(target_arch = "x86_64")]
#[target_feature(enable = "sse4.2")]
fn append_short(crc: u32, bytes: &[u8]) -> u32 {
    use std::arch::x86_64::{_mm_crc32_u8, _mm_crc32_u32, _mm_crc32_u64};
    let (words, rest) = bytes.as_chunks();
    let (halves, rest) = rest.as_chunks();
    let crc = words.iter().fold(u64::from(!crc), |crc, word| _mm_crc32_u64(crc, u64::from_le_bytes(*word))) as u32;
    let crc = halves.iter().fold(crc, |crc, half| _mm_crc32_u32(crc, u32::from_le_bytes(*half)));
    !rest.iter().fold(crc, |crc, byte| _mm_crc32_u8(crc, *byte))
}

/// Like [`crc32c_append`] with a whole page, but takes only the page's CRC, so the page is not read again.
pub fn crc32c_append_page(crc: u32, crc_of_page: u32) -> u32 {
    PAGE_OF_ZEROS.apply(crc) ^ crc_of_page
}

/// The byte of `bytes` in which a single flipped bit would explain that their CRC is not `expected`.
pub fn flipped_byte(bytes: &[u8], expected: u32) -> Option<usize> {
    // CRCs are linear, so a flipped bit changes one by a value that depends only on the bit's distance from the end.
    let difference = crc32c(bytes) ^ expected;
    let changes = std::iter::successors(Some(POLYNOMIAL), |change| Some((change >> 1) ^ ((change & 1) * POLYNOMIAL)));
    changes.take(bytes.len() * 8).position(|change| change == difference).map(|bits| bytes.len() - 1 - bits / 8)
}

/// 0x1EDC6F41, with its bits reversed.
const POLYNOMIAL: u32 = 0x82F6_3B78;

/// A linear map on the 32 bits of a CRC: element `n` is the image of bit `n`.
#[derive(Clone, Copy)]
struct Map([u32; 32]);

/// The effect on a CRC of appending one page of zero bytes. CRCs are linear, so appending a real page gives this result XOR the
/// page's own CRC.
static PAGE_OF_ZEROS: Map = Map::of_zero_bits(PAGE_SIZE * 8);

impl Map {
    /// `bits` is a power of two.
    const fn of_zero_bits(bits: usize) -> Map {
        assert!(bits.is_power_of_two());
        // One bit shifts out at the low end and comes back as the polynomial.
        let mut map = Map([POLYNOMIAL; 32]);
        let mut bit = 1;
        while bit < 32 {
            map.0[bit] = 1 << (bit - 1);
            bit += 1;
        }
        let mut doubled = 1;
        while doubled < bits {
            let once = map;
            let mut bit = 0;
            while bit < 32 {
                map.0[bit] = once.apply(once.0[bit]);
                bit += 1;
            }
            doubled *= 2;
        }
        map
    }

    const fn apply(&self, crc: u32) -> u32 {
        let (mut sum, mut bit) = (0, 0);
        while bit < 32 {
            // All ones if the bit is set.
            sum ^= self.0[bit] & (crc >> bit & 1).wrapping_neg();
            bit += 1;
        }
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_inputs_have_the_same_crc_as_in_the_crate() {
        let bytes: Vec<u8> = (0..600).map(|at| (at * 31 % 251) as u8).collect();
        assert_eq!(crc32c(b"123456789"), 0xE306_9283);
        for length in 0..bytes.len() - 8 {
            let (crc, some) = (length as u32 * 7919, &bytes[length % 7..][..length]);
            assert_eq!(crc32c_append(crc, some), ::crc32c::crc32c_append(crc, some), "{length} bytes");
        }
    }

    #[test]
    fn a_page_is_appended_by_its_crc() {
        let page: Vec<u8> = (0..PAGE_SIZE).map(|at| (at * 31 % 251) as u8).collect();
        for before in [&b""[..], b"a", b"some bytes", &page] {
            let crc = crc32c(before);
            assert_eq!(crc32c_append_page(crc, crc32c(&page)), crc32c_append(crc, &page));
        }
    }
}
