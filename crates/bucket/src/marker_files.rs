//! Files in a pageserver's directory that tell the command line about its bucket.

/// This file is in a pageserver's directory while that is being filled from the bucket. Its text says what the pageserver is doing
/// or waiting for. The pageserver does not listen before the file is gone.
pub const RECOVERING_FILE: &str = "recovering";
/// This file in a pageserver's directory has the last `ironpage_storage_api::bucket::Recovery` as JSON.
pub const RECOVERY_FILE: &str = "recovery.json";
/// This empty file is in a pageserver's directory while the layers of recovered tenants are being fetched back.
pub const REFILLING_FILE: &str = "refilling";
/// This empty file is in a pageserver's directory from its start until an orderly stop has finished all uploads.
pub const NOT_UPLOADED_FILE: &str = "not-uploaded";
