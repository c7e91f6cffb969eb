//! Reads a whole file or object, and tells damage from a failure that may pass.

use super::verify;
use ironpage_bucket::{Bucket, Bytes, Failure};
use ironpage_io::fs::{File, Options};
use ironpage_io::sched::Class;
use ironpage_io::{IoBuf, IoError, cores};
use ironpage_layout::bucket::LayerName;
use ironpage_layout::layer::{BLOCK_SIZE, LayerRecord};
use std::path::Path;

const READ_BYTES: u64 = 1 << 20;

pub enum Condition {
    Intact(Bytes),
    /// It has no bytes if it cannot be read.
    Damaged {
        why: String,
        bytes: Option<Bytes>,
    },
    Missing,
}

/// A single read may go wrong, so damage must show twice.
pub async fn examine_file(path: &Path, layer: &LayerRecord) -> Result<Condition, IoError> {
    let once = async || {
        let (path, length) = (path.to_path_buf(), layer.file_length);
        let bytes = match cores::on_helper(async move || read_up_to(&path, length + BLOCK_SIZE as u64).await).await {
            Err(error) if error.is_not_found() => return Ok(Condition::Missing),
            Err(error) if error.is_damage() => return Ok(Condition::Damaged { why: error.to_string(), bytes: None }),
            read => Bytes::from(read?),
        };
        Ok(match check_layer(&bytes, LayerName::of(layer), length).await {
            Ok(()) => Condition::Intact(bytes),
            Err(why) => Condition::Damaged { why, bytes: Some(bytes) },
        })
    };
    if let intact @ Condition::Intact(_) = once().await? {
        return Ok(intact);
    }
    once().await
}

async fn read_up_to(path: &Path, length: u64) -> Result<Vec<u8>, IoError> {
    let file = File::open(path, Options { read: true, direct: true, class: Class::Scrub, ..Options::default() }).await?;
    let (length, mut bytes) = (file.size().await?.min(length), Vec::with_capacity(length as usize));
    // Direct reads need whole blocks. A layer has only those, so the rest need not be read to fail the check.
    let whole = length - length % BLOCK_SIZE as u64;
    for offset in (0..whole).step_by(READ_BYTES as usize) {
        let (result, part) = file.read_exact_at(IoBuf::zeroed(READ_BYTES.min(whole - offset) as usize), offset).await;
        result?;
        bytes.extend_from_slice(&part);
    }
    bytes.resize(length as usize, 0);
    Ok(bytes)
}

pub async fn examine_object(
    bucket: &Bucket,
    key: &str,
    name: LayerName,
    length: u64,
) -> Result<Condition, ironpage_bucket::Error> {
    examine(bucket, key, length, async |bytes| check_layer(&bytes, name, length).await).await
}

/// For an object of any kind. `check` says what is wrong with it.
pub async fn examine(
    bucket: &Bucket,
    key: &str,
    length: u64,
    check: impl AsyncFn(Bytes) -> Result<(), String>,
) -> Result<Condition, ironpage_bucket::Error> {
    let check = async |bytes: Bytes| match async {
        check_length(&bytes, length)?;
        check(bytes.clone()).await
    }
    .await
    {
        Ok(()) => Ok(Condition::Intact(bytes)),
        Err(why) => Err(Condition::Damaged { why, bytes: Some(bytes) }),
    };
    let mut has_failed = false;
    loop {
        let error = match bucket.get_checked(key, length, check).await {
            Ok(Some(Ok(condition) | Err(condition))) => return Ok(condition),
            Ok(None) => return Ok(Condition::Missing),
            Err(error) => error,
        };
        // A store with a bad sector fails for this one object, and still lists it.
        if !matches!(error.failure, Failure::Passing(_)) || bucket.list(key).await.is_err() {
            return Err(error);
        }
        if std::mem::replace(&mut has_failed, true) {
            return Ok(Condition::Damaged { why: error.to_string(), bytes: None });
        }
    }
}

async fn check_layer(bytes: &Bytes, name: LayerName, length: u64) -> Result<(), String> {
    check_length(bytes, length)?;
    verify(bytes, name).await.map_err(|error| error.to_string())
}

fn check_length(bytes: &[u8], length: u64) -> Result<(), String> {
    match (bytes.len() as u64).cmp(&length) {
        std::cmp::Ordering::Less => Err(format!("it is cut short, to {} of {length} bytes", bytes.len())),
        std::cmp::Ordering::Greater => Err(format!("it is longer than its {length} bytes")),
        std::cmp::Ordering::Equal => Ok(()),
    }
}
