//! Remembers across a restart which layer files are damaged. Otherwise the status would be clean until a read hits the damage again.
//!
//! The list has one line for each file: tenant, timeline and name, and for a damaged object in the bucket also the offset. It is
//! only a hint, because a start checks each file anew.

use super::Branches;
use crate::layers::Condition;
use crate::timeline::Timeline;
use ironpage_daemon::{debug, warn};
use ironpage_io::fs;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::wire::admin::Trouble;

pub const FILE_NAME: &str = "damaged-layers";
/// A start reads each listed file completely. One is enough to keep the problem in the status.
const LISTED_MAX: usize = 8;

impl Branches {
    /// Checks the files in which an earlier process found damage. They may have been repaired since.
    pub(super) async fn recall_damage(&self) {
        let list = String::from_utf8_lossy(&fs::read(self.dir().join(FILE_NAME)).await.unwrap_or_default()).into_owned();
        for timeline in self.timelines().all() {
            let set = timeline.store().layers();
            for layer in set.all() {
                let name = name(&timeline, layer);
                let Some(offset) = list.lines().find_map(|line| line.strip_prefix(&name)) else { continue };
                if !timeline.store().is_local(layer) {
                    timeline.store().recall_loss(*layer, offset.trim().parse().ok());
                } else if let Ok(Some(Condition::Damaged { why, .. })) = timeline.store().examine_file(layer).await {
                    warn!("timeline {}: {}: {why}", timeline.id(), timeline.store().layer_context().path(layer).display());
                }
            }
        }
        self.shared.listed_damage.replace(Some(list));
    }

    /// Has damaged files repaired, and brings the list up to date. After a failure, the next call tries again.
    pub(super) async fn list_damage(&self) {
        let has_any = self.troubles().has(Trouble::DAMAGED_LAYER) || self.troubles().has(Trouble::LOST_LAYER);
        let timelines = if has_any { self.timelines().all() } else { Vec::new() };
        for timeline in &timelines {
            timeline.store().damaged_layers().iter().for_each(|layer| self.scrubs().suspect(timeline, layer));
        }
        let lines = timelines.iter().flat_map(|timeline| {
            let local = timeline.store().damaged_layers().into_iter().map(|layer| (layer, None));
            local.chain(timeline.store().lost_layers()).map(|(layer, offset)| match offset {
                Some(offset) => format!("{} {offset}\n", name(timeline, &layer)),
                None => format!("{}\n", name(timeline, &layer)),
            })
        });
        let list = Some(lines.take(LISTED_MAX).collect::<String>()).filter(|list| !list.is_empty());
        if list == *self.shared.listed_damage.borrow() {
            return;
        }
        let path = self.dir().join(FILE_NAME);
        let written = match &list {
            Some(list) => fs::write_atomic(path, list.as_bytes()).await,
            None => fs::remove_file(path).await,
        };
        match written {
            Err(error) if !error.is_not_found() => debug!("the list of damaged layers is not updated: {error}"),
            _ => drop(self.shared.listed_damage.replace(list)),
        }
    }
}

fn name(timeline: &Timeline, layer: &LayerRecord) -> String {
    format!("{} {} {}", timeline.tenant(), timeline.id(), layer.file_name())
}
