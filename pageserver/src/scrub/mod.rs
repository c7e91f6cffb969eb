//! The pageserver's two scrubs: one of the `layers` on its disk, and one of its tenants' objects, which `mirror::scrub` checks.

mod layers;
pub(crate) mod tables;

use crate::branches::Branches;
use crate::store::StoreConfig;
use crate::timeline::Timeline;
use ironpage_daemon::scrub::Scrub;
use ironpage_io::spawn;
use ironpage_layout::bucket::Item;
use ironpage_layout::layer::LayerRecord;
use ironpage_storage_api::scrub::Area;
use std::path::Path;

pub struct Scrubs {
    layers: Scrub,
    bucket: Option<Scrub>,
}

impl Scrubs {
    pub fn new(config: &StoreConfig, dir: &Path) -> Scrubs {
        let new = |area, pace| Scrub::new(area, pace, dir, config.troubles.clone());
        Scrubs {
            layers: new(Area::Layers, config.scrub),
            bucket: config.bucket.is_some().then(|| new(Area::Bucket, config.bucket_scrub)),
        }
    }

    pub fn start(branches: &Branches) {
        let (own, branches) = (branches.clone(), branches.clone());
        drop(spawn(async move { own.scrubs().layers.run(async |walk| layers::offer(&own, walk).await).await }));
        drop(spawn(async move {
            if let Some(scrub) = &branches.scrubs().bucket {
                scrub.run(async |walk| branches.mirrors().offer_objects(&branches, walk).await).await;
            }
        }));
    }

    pub fn all(&self) -> impl Iterator<Item = &Scrub> {
        std::iter::once(&self.layers).chain(&self.bucket)
    }

    /// Whether a copy of the layer is damaged, or may be. The other one must stay then.
    pub fn doubts(&self, timeline: &Timeline, layer: &LayerRecord) -> bool {
        let key = || Item::layer(timeline.id(), layer).key(timeline.tenant());
        timeline.store().layer_context().is_damaged(layer) || self.bucket.as_ref().is_some_and(|scrub| scrub.doubts(key))
    }

    /// Has a file repaired in which a read has found damage.
    pub fn suspect(&self, timeline: &Timeline, layer: &LayerRecord) {
        self.layers.suspect(layers::prefix(timeline.tenant(), timeline.id()) + &layer.file_name());
    }
}

/// Names the branch that a timeline's files belong to.
pub(crate) fn branch_in_words(branches: &Branches, timeline: &Timeline) -> String {
    let state = branches.state();
    let tenant = state.tenant(timeline.tenant()).map_or(timeline.tenant().to_string(), |it| it.name.clone());
    let branch = state.branch(timeline.tenant(), timeline.id()).map_or(timeline.id().to_string(), |it| it.name.clone());
    format!("branch '{branch}' of tenant '{tenant}'")
}
