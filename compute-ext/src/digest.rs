//! Digests of prepared statements. Two statements with one digest would share a plan, so the hash is a cryptographic one.

use crate::guard;

/// IRONPAGE_DIGEST_SIZE in `shim/pool.h`.
const SIZE: usize = 16;

/// Writes the first half of the SHA-256 of `bytes`.
///
/// # Safety
///
/// `bytes` points at `length` readable bytes.
#[unsafe(no_mangle)]
pub unsafe extern "C" fn ironpage_rs_digest(bytes: *const u8, length: usize, digest: &mut [u8; SIZE]) -> i32 {
    guard(|| {
        // SAFETY: the caller's promise.
        let bytes = unsafe { std::slice::from_raw_parts(bytes, length) };
        digest.copy_from_slice(&ring::digest::digest(&ring::digest::SHA256, bytes).as_ref()[..SIZE]);
        Ok(0)
    })
}
