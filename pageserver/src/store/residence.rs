//! Which of a store's layers are on the disk, and which only in the bucket.

use super::{Store, StoreError};
use crate::layers::{Condition, LayerContext, bytes_of, examine_file, is_same_file};
use ironpage_io::IoError;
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

    /// Whether this store or one of its bases has layers that only the bucket has intact.
    pub fn may_need_bucket(&self) -> bool {
        self.with_bases().any(|store| {
            store.inner.context().has_remote_layers() || store.bucket_config().is_some() && !store.damaged_layers().is_empty()
        })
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

    /// False once the timeline is being deleted, or leaves this pageserver.
    pub fn is_open(&self) -> bool {
        !self.inner.context().is_closed()
    }

    /// Takes the report of a read on another core.
    pub(crate) fn note_damage(&self, layer: &LayerRecord) {
        if self.layers().all().any(|other| is_same_file(other, layer)) {
            self.inner.context().note_damage(layer);
        }
    }

    /// Verifies a layer's whole file. Damage counts as if a read had found it. `None` if the disk need not have the file. The caller
    /// must hold a set that has the layer.
    pub async fn examine_file(&self, layer: &LayerRecord) -> Result<Option<Condition>, IoError> {
        let context = self.inner.context();
        let condition = examine_file(&context.path(layer), layer).await;
        if !context.is_local(layer) || !self.is_open() {
            return Ok(None);
        }
        match condition {
            // An operator may have put another file in its place.
            Ok(Condition::Intact(_)) if context.is_damaged(layer) => self.end_damage(layer).await,
            Ok(Condition::Intact(_)) | Err(_) => {}
            Ok(_) => context.note_damage(layer),
        }
        condition.map(Some)
    }

    /// See [`LayerContext::replace_file`].
    pub async fn replace_file(&self, layer: &LayerRecord, bytes: &[u8]) -> Result<(), StoreError> {
        self.inner.context().replace_file(layer, bytes).await?;
        self.end_damage(layer).await;
        Ok(())
    }

    async fn end_damage(&self, layer: &LayerRecord) {
        self.close_file(*layer).await;
        self.inner.context().end_damage(layer);
    }

    /// A removed file keeps its space, and its damage, for as long as any core has it open.
    async fn close_file(&self, layer: LayerRecord) {
        self.inner.context().close_file(&layer);
        self.tell_parts(move |part| part.inner.context().close_file(&layer));
        self.wait_for_parts().await;
    }

    /// Removes the file of a layer whose object is confirmed. The caller must hold a set that has the layer.
    pub async fn evict(&self, layer: &LayerRecord) -> Result<(), StoreError> {
        assert!(self.inner.config.bucket.is_some(), "without a bucket, the file is the only copy");
        self.inner.context().evict(layer).await?;
        self.close_file(*layer).await;
        Ok(())
    }
}
