//! The files `DIR/unrecovered/<tenant>`. Each has an [`Unrecovered`] as JSON. Its name alone keeps the tenant from being forgotten.

use ironpage_io::{IoError, fs};
use ironpage_layout::TenantId;
use ironpage_storage_api::bucket::Unrecovered;
use std::path::Path;

pub const DIR_NAME: &str = "unrecovered";

pub async fn read_all(data_dir: &Path) -> Result<Vec<Unrecovered>, IoError> {
    let (dir, mut tenants) = (data_dir.join(DIR_NAME), Vec::new());
    let names = if fs::exists(&dir).await? { fs::read_dir(&dir).await? } else { Vec::new() };
    for id in names.iter().filter_map(|name| name.parse::<TenantId>().ok()) {
        let path = dir.join(id.to_string());
        let read = serde_json::from_slice(&fs::read(&path).await?).ok().filter(|read: &Unrecovered| read.id == id);
        let reasons = vec![format!("{} is damaged, so the reasons are not known", path.display())];
        tenants.push(read.unwrap_or(Unrecovered::damaged(id, id.to_string(), reasons)));
    }
    Ok(tenants)
}

pub async fn write(data_dir: &Path, tenant: &Unrecovered) -> Result<(), IoError> {
    let (dir, json) = (data_dir.join(DIR_NAME), serde_json::to_vec_pretty(tenant).expect("it has only text"));
    fs::create_dir_all(&dir).await?;
    fs::sync_dir(data_dir).await?;
    fs::write_atomic(dir.join(tenant.id.to_string()), &json).await
}

pub async fn remove(data_dir: &Path, tenant: TenantId) -> Result<(), IoError> {
    let dir = data_dir.join(DIR_NAME);
    fs::remove_file(dir.join(tenant.to_string())).await?;
    fs::sync_dir(&dir).await
}
