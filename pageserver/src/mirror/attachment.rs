//! The files `DIR/attachments/<tenant>`: see [`Attachment`].

use ironpage_io::{IoError, fs};
use ironpage_layout::TenantId;
use ironpage_layout::bucket::Attachment;
use std::path::Path;

pub const DIR_NAME: &str = "attachments";

/// `None` if this disk never had a generation for the tenant. A damaged file counts as older than anything.
pub async fn read(data_dir: &Path, tenant: TenantId) -> Result<Option<Attachment>, IoError> {
    let path = data_dir.join(DIR_NAME).join(tenant.to_string());
    if !fs::exists(&path).await? {
        return Ok(None);
    }
    Ok(Some(Attachment::decode(tenant, &fs::read(&path).await?).unwrap_or_default()))
}

pub async fn write(data_dir: &Path, tenant: TenantId, attachment: Attachment) -> Result<(), IoError> {
    let (dir, name) = (data_dir.join(DIR_NAME), tenant.to_string());
    if !fs::exists(dir.join(&name)).await? {
        fs::create_dir_all(&dir).await?;
        fs::sync_dir(data_dir).await?;
    }
    fs::write_sector(dir.join(name), &attachment.encode(tenant)).await
}

pub async fn remove(data_dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    let (dir, name) = (data_dir.join(DIR_NAME), tenant.to_string());
    if fs::exists(dir.join(&name)).await? {
        fs::remove_file(dir.join(name)).await?;
        fs::sync_dir(&dir).await?;
    }
    Ok(())
}

/// The tenants of which the bucket may have data.
pub async fn unpurged(data_dir: &Path) -> Result<Vec<TenantId>, IoError> {
    let (dir, mut tenants) = (data_dir.join(DIR_NAME), Vec::new());
    let names = if fs::exists(&dir).await? { fs::read_dir(&dir).await? } else { Vec::new() };
    for tenant in names.iter().filter_map(|name| name.parse().ok()) {
        tenants.extend(read(data_dir, tenant).await?.filter(|attachment| !attachment.is_purged).map(|_| tenant));
    }
    Ok(tenants)
}
