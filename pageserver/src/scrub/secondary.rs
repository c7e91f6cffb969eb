//! Checks the copies of other pageservers' layers, and replaces a damaged one with the bucket's object.

use super::damaged;
use crate::branches::Branches;
use crate::layers::{Condition, examine_file, examine_object, put_in_place};
use crate::placement::secondary::path_of;
use ironpage_daemon::scrub::{Outcome, Walk};
use ironpage_layout::bucket::{Item, LayerName};
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::{TenantId, TimelineId};

pub async fn offer(branches: &Branches, walk: &Walk<'_>) {
    let Some(secondaries) = branches.placements().map(|placements| placements.secondaries()) else { return };
    for tenant in secondaries.tenants().into_iter().filter(|tenant| walk.wants(&format!("secondary/{tenant}/"))) {
        let named =
            |(id, layer): (TimelineId, LayerRecord)| (format!("secondary/{tenant}/{id}/{}", layer.file_name()), id, layer);
        let mut layers = Vec::from_iter(secondaries.layers(tenant).into_iter().map(named));
        layers.sort_by(|one, other| one.0.cmp(&other.0));
        for (name, id, layer) in layers {
            let check = async { check(branches, tenant, id, &layer).await.unwrap_or(Outcome::NotNeeded) };
            walk.check(name, layer.file_length, check).await;
        }
    }
}

/// `None` if there is no such copy, which is normal for a cache, or if compaction has replaced the layer.
async fn check(branches: &Branches, tenant: TenantId, id: TimelineId, layer: &LayerRecord) -> Option<Outcome> {
    let (path, config) = (path_of(branches.dir(), (tenant, id), layer), branches.timelines().store_config().bucket.as_ref()?);
    let file = format!("the secondary's copy {}", path.display());
    let why = match examine_file(&path, layer).await {
        Ok(Condition::Intact(_)) => return Some(Outcome::Intact),
        Ok(Condition::Damaged { why, .. }) => why,
        Ok(Condition::Missing) => return None,
        Err(error) => return Some(Outcome::Unchecked(format!("{file} cannot be checked: {error}"))),
    };
    let key = Item::layer(id, layer).key(tenant);
    let obstacle = match examine_object(&config.bucket, &key, LayerName::of(layer), layer.file_length).await {
        Ok(Condition::Intact(good)) => match put_in_place(&path.with_extension("repair"), &path, &good).await {
            Ok(()) => return Some(Outcome::Repaired(format!("{file} was damaged ({why}), and is replaced with the bucket's"))),
            // A takeover or a lack of space has removed the directory.
            Err(error) if error.is_not_found() => return None,
            Err(error) => format!("The bucket's intact copy cannot be written to the disk yet: {error}"),
        },
        Ok(Condition::Damaged { .. }) => {
            format!("So is its object {key}, which `ironpage scrub` repairs if the owner has its file")
        }
        Ok(Condition::Missing) => return None,
        Err(error) => format!("The repair waits for the bucket: {error}"),
    };
    Some(damaged(format!("{file} is damaged ({why}). {obstacle}")))
}
