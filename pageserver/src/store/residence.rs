//! Which of a store's layers are on the disk, and which only in the bucket.

use super::{Store, StoreError};
use crate::layers::{LayerContext, bytes_of, verify};
use ironpage_io::fs;
use ironpage_layout::bucket::LayerName;
use ironpage_layout::layer::LayerRecord;
use std::rc::Rc;

impl Store {
    pub(crate) fn layer_context(&self) -> &Rc<LayerContext> {
        self.inner.context()
    }

    /// Whether the disk has the layer's file. A file that somebody else has removed counts until a read misses it.
    pub fn is_local(&self, layer: &LayerRecord) -> bool {
        self.inner.context().is_local(layer)
    }

    /// Bytes of the store's own layers that only the bucket has.
    pub fn evicted_bytes(&self) -> u64 {
        if !self.inner.context().has_remote_layers() {
            return 0;
        }
        bytes_of(self.layers().all().filter(|layer| !self.is_local(layer)))
    }

    /// Whether this store or one of its bases has layers that only the bucket has.
    pub fn may_need_bucket(&self) -> bool {
        self.with_bases().any(|store| store.inner.context().has_remote_layers())
    }

    /// The round of eviction in which the layer's file was last used. 0 if that was before the start.
    pub fn last_used(&self, layer: &LayerRecord) -> u64 {
        self.inner.context().last_used(layer)
    }

    /// The layers in whose local files a read has found damage.
    pub fn damaged_layers(&self) -> Vec<LayerRecord> {
        self.inner.context().damaged_among(self.layers().all())
    }

    /// The layers whose objects a read has found missing, or damaged at an offset.
    pub fn lost_layers(&self) -> Vec<(LayerRecord, Option<u64>)> {
        self.inner.context().lost_among(self.layers().all())
    }

    /// Takes over an entry of [`Store::lost_layers`] from before a restart.
    pub fn recall_loss(&self, layer: LayerRecord, offset: Option<u64>) {
        self.inner.context().recall_loss(layer, offset);
    }

    /// Downloads a layer if there is plenty of room. Returns false if that should be tried again later.
    pub async fn fetch_back(&self, layer: &LayerRecord) -> bool {
        self.inner.context().fetch_back(layer).await
    }

    /// Verifies a layer's whole local file, if there is one. Damage counts as if a read had found it.
    pub async fn check_file(&self, layer: &LayerRecord) -> Result<(), StoreError> {
        let (context, path) = (self.inner.context(), self.inner.context().path(layer));
        if !context.is_local(layer) {
            return Ok(());
        }
        let checked = verify(&fs::read(&path).await?.into(), LayerName::of(layer)).await;
        checked.inspect_err(|_| context.note_damage(layer)).map_err(|source| StoreError::Layer { path, source })
    }

    /// Removes the file of a layer whose object is confirmed. The caller must hold a set that has the layer.
    pub async fn evict(&self, layer: &LayerRecord) -> Result<(), StoreError> {
        assert!(self.inner.config.bucket.is_some(), "without a bucket, the file is the only copy");
        self.inner.context().evict(layer).await?;
        // The file keeps its space for as long as any core has it open.
        let layer = *layer;
        self.tell_parts(move |part| part.inner.context().close_file(&layer));
        self.wait_for_parts().await;
        Ok(())
    }
}
