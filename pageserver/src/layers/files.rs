//! A bounded number of open layer files. The least recently used one is closed first.

use super::context::LayerKey;
use ironpage_io::collections::Map;
use ironpage_io::fs::File;
use std::rc::Rc;

/// Files by their layers. A read in progress keeps its file open beyond the bound.
pub struct OpenFiles {
    files: Map<LayerKey, (Rc<File>, u64)>,
    files_max: usize,
    tick: u64,
    /// The tick at the last call of [`OpenFiles::close_unused`].
    looked_at: u64,
}

impl OpenFiles {
    pub fn new(files_max: usize) -> OpenFiles {
        OpenFiles { files: Map::default(), files_max: files_max.max(1), tick: 0, looked_at: 0 }
    }

    pub fn get(&mut self, layer: LayerKey) -> Option<Rc<File>> {
        self.tick += 1;
        let (file, used) = self.files.get_mut(&layer)?;
        *used = self.tick;
        Some(file.clone())
    }

    pub fn insert(&mut self, layer: LayerKey, file: Rc<File>) {
        self.tick += 1;
        self.files.insert(layer, (file, self.tick));
        self.limit_to(self.files_max);
    }

    pub fn limit_to(&mut self, files_max: usize) {
        self.files_max = files_max.max(1);
        while self.files.len() > self.files_max {
            let oldest = self.files.iter().min_by_key(|(_, (_, used))| *used).map(|(layer, _)| *layer);
            oldest.and_then(|layer| self.files.remove(&layer));
        }
    }

    pub fn count(&self) -> usize {
        self.files.len()
    }

    pub fn close_if(&mut self, is_gone: impl Fn(&LayerKey) -> bool) {
        self.files.retain(|layer, _| !is_gone(layer));
    }

    /// Closes the files that were not used since the last call.
    pub fn close_unused(&mut self) {
        let looked_at = std::mem::replace(&mut self.looked_at, self.tick);
        self.files.retain(|_, (_, used)| *used > looked_at);
    }
}
