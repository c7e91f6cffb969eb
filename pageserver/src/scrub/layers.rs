//! Checks the layer files on the disk, and replaces a damaged one with the bucket's copy.

use super::{branch_in_words, tables};
use crate::branches::Branches;
use crate::layers::{Condition, examine_object, is_same_file};
use crate::timeline::Timeline;
use ironpage_daemon::scrub::{Outcome, Walk};
use ironpage_layout::bucket::{Item, LayerName};
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::{TenantId, TimelineId};
use ironpage_storage_api::bucket::Place;
use std::rc::Rc;

const WITHOUT_COPY: &str = "Overwrite the file from a backup, or see \"No good copy is left\" in docs/operations/scrub.md";

pub fn prefix(tenant: TenantId, timeline: TimelineId) -> String {
    format!("{tenant}/{timeline}/")
}

pub fn bytes(branches: &Branches) -> u64 {
    branches.timelines().all().iter().flat_map(|it| files(it)).map(|layer| layer.file_length).sum()
}

pub async fn offer(branches: &Branches, walk: &Walk<'_>, tenant: TenantId, id: TimelineId) {
    let timelines = branches.timelines();
    let mut layers = timelines.get(tenant, id).map(|timeline| files(&timeline)).unwrap_or_default();
    layers.sort_by_cached_key(LayerRecord::file_name);
    for layer in layers {
        let check = async { check(branches, &timelines.get(tenant, id)?, &layer).await };
        let name = prefix(tenant, id) + &layer.file_name();
        walk.check(name, layer.file_length, async { check.await.unwrap_or(Outcome::NotNeeded) }).await;
    }
}

fn files(timeline: &Timeline) -> Vec<LayerRecord> {
    timeline.store().layers().all().filter(|layer| timeline.store().is_local(layer)).copied().collect()
}

/// `None` if the file is no longer needed.
async fn check(branches: &Branches, timeline: &Rc<Timeline>, layer: &LayerRecord) -> Option<Outcome> {
    // While this set is held, compaction does not remove the file.
    let (store, set) = (timeline.store(), timeline.store().layers());
    let layer = set.all().find(|other| is_same_file(other, layer))?;
    let file = format!(
        "{}: {}",
        branch_in_words(branches, timeline.tenant(), timeline.id()),
        store.layer_context().path(layer).display()
    );
    let (why, bytes) = match store.examine_file(layer).await.transpose()? {
        Ok(Condition::Intact(_)) => return Some(Outcome::Intact),
        Ok(Condition::Damaged { why, bytes }) => (format!("damaged ({why})"), bytes),
        Ok(Condition::Missing) => ("missing".into(), None),
        Err(error) => return Some(Outcome::Unchecked(format!("{file} cannot be checked: {error}"))),
    };
    let key = Item::layer(timeline.id(), layer).key(timeline.tenant());
    let copy = match store.bucket_config() {
        Some(config) => Some((examine_object(&config.bucket, &key, LayerName::of(layer), layer.file_length).await, config)),
        None => None,
    };
    let is_final = !matches!(copy, Some((Ok(Condition::Intact(_)) | Err(_), _)));
    branches.scrubs().bucket.iter().filter(|_| is_final).for_each(|scrub| scrub.suspect(key.clone()));
    let obstacle = match copy {
        Some((Ok(Condition::Intact(good)), _)) => match store.replace_file(layer, &good).await {
            Ok(()) => return Some(Outcome::Repaired(format!("{file} was {why}, and is replaced with the bucket's copy"))),
            Err(error) => format!("Reads use the bucket's intact copy, which cannot be written to the disk yet: {error}"),
        },
        Some((Ok(Condition::Damaged { .. }), config)) if config.place == Place::Elsewhere || config.bucket.encrypts() => {
            format!("Its object {key} is damaged. {WITHOUT_COPY}")
        }
        Some((Ok(Condition::Damaged { .. }), _)) => {
            format!("Its object {key} is damaged. On the same disk, that is usually a link to the file. {WITHOUT_COPY}")
        }
        Some((Ok(Condition::Missing), _)) => format!("The bucket has no copy. {WITHOUT_COPY}"),
        Some((Err(error), _)) => format!("The repair waits for the bucket: {error}"),
        None => format!("The cluster has no bucket with a copy. {WITHOUT_COPY}"),
    };
    let tables = if is_final { tables::concerned(timeline, layer, bytes.as_ref()).await } else { Vec::new() };
    let is_needed = store.is_open() && store.layers().all().any(|other| is_same_file(other, layer));
    is_needed.then(|| Outcome::Damaged { message: format!("{file} is {why}. {obstacle}"), tables })
}
