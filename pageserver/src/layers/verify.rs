//! Checks a whole layer that comes from the bucket or goes there.

use ironpage_bucket::Bytes;
use ironpage_io::{cores, yield_now};
use ironpage_layout::bucket::LayerName;
use ironpage_layout::crc::crc32c;
use ironpage_layout::layer::{Check, LayerError};

/// Checks that `bytes` are the intact layer of this name.
pub async fn verify(bytes: &Bytes, name: LayerName) -> Result<(), LayerError> {
    let bytes = bytes.clone();
    cores::on_helper(async move || verify_here(&bytes, name).await).await
}

/// Other tasks get a turn after each index block.
async fn verify_here(bytes: &[u8], name: LayerName) -> Result<(), LayerError> {
    let mut check = Check::begin(bytes)?;
    loop {
        match check.step()? {
            None => yield_now().await,
            Some(header) if crc32c(&header.encode()) == name.header_crc => return Ok(()),
            Some(_) => {
                return Err(LayerError::Malformed { what: "layer header", offset: 0, why: "it differs from the manifest" });
            }
        }
    }
}
