//! Brings evicted layers back to the stopped pageserver's disk, before the cluster gives up its bucket.

use crate::cluster::Cluster;
use crate::daemons;
use crate::error::{Error, Result};
use crate::manifest::read_manifest;
use ironpage_bucket::{Bytes, Failure};
use ironpage_endpoint::progress;
use ironpage_layout::bucket::Item;
use ironpage_layout::layer::manifest::TimelineRecord;
use ironpage_layout::layer::{self, LAYERS_NAME, LayerRecord, MANIFEST_NAME};
use ironpage_s3::Location;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

struct Evicted {
    path: PathBuf,
    timeline: TimelineRecord,
    layer: LayerRecord,
}

/// Returns a sentence about the layers that did not come back, if there are any.
pub async fn fetch_back(cluster: &Cluster, from: &Location) -> Result<Option<String>> {
    let evicted = evicted(cluster)?;
    let mut left = evicted.iter().map(|one| one.layer.file_length).sum();
    if left == 0 {
        return Ok(None);
    }
    progress::line(&format!("fetching {} of evicted layers from {}", progress::bytes(left), from.url));
    let mut lost = BTreeSet::from_iter(0..evicted.len());
    let mut why = "the bucket has no intact copies".to_string();
    let fetched: Result<()> = async {
        let bucket = from.open()?;
        for (number, Evicted { path, timeline, layer }) in evicted.iter().enumerate() {
            let check =
                async |bytes: Bytes| layer.decode_header(timeline, &bytes).and_then(|_| layer::check(&bytes)).map(|_| bytes);
            let key = Item::layer(timeline.timeline, layer).key(timeline.tenant);
            let read = match bucket.get_checked(&key, layer.file_length, check).await {
                // Other tenants have other keys.
                Err(error) if matches!(error.failure, Failure::NoKey(_)) => {
                    why = error.to_string();
                    continue;
                }
                read => read?,
            };
            if let Some(Ok(bytes)) = read {
                ironpage_io::fs::write_atomic(path, &bytes).await.map_err(|error| Error::Refused(error.to_string()))?;
                lost.remove(&number);
                left -= layer.file_length;
            }
        }
        Ok(())
    }
    .await;
    let why = fetched.map_or_else(|error| error.to_string(), |()| why);
    let names: BTreeSet<_> = lost.iter().map(|number| format!("'{}'", evicted[*number].timeline.name)).collect();
    let (left, names) = (progress::bytes(left), Vec::from_iter(names).join(", "));
    Ok((!lost.is_empty()).then(|| {
        format!("{left} of layers are not on this machine, and cannot be fetched: {why}. Without them, branch {names} and all that read from it are incomplete")
    }))
}

fn evicted(cluster: &Cluster) -> Result<Vec<Evicted>> {
    let below = |dir: &Path| std::fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path()).collect::<Vec<_>>();
    let tenants = daemons::local_pageservers(cluster).into_iter().flat_map(|pageserver| below(&pageserver.dir));
    let timelines = tenants.flat_map(|tenant| below(&tenant));
    let mut evicted = Vec::new();
    for dir in timelines.filter(|dir| dir.join(MANIFEST_NAME).exists()) {
        let manifest = read_manifest(&dir)?;
        let all = manifest.layers.iter().map(|layer| Evicted {
            path: dir.join(LAYERS_NAME).join(layer.file_name()),
            timeline: manifest.timeline.clone(),
            layer: *layer,
        });
        evicted.extend(all.filter(|one| !one.path.exists()));
    }
    Ok(evicted)
}
