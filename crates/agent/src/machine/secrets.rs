//! Makes random secrets, and the hashes under which they are stored.

use ironpage_endpoint::Result;
use ironpage_endpoint::random::random;

pub const RANDOM_BYTES: usize = 32;

pub fn random_bytes() -> Result<[u8; RANDOM_BYTES]> {
    let mut bytes = [0; RANDOM_BYTES];
    random(&mut bytes).map(|()| bytes)
}

pub fn hash(bytes: &[u8]) -> String {
    hex(ring::digest::digest(&ring::digest::SHA256, bytes).as_ref())
}

pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}
