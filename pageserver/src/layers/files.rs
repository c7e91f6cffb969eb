//! A bounded number of open layer files, with the mapped indexes of hot ones. The least recently used file is closed first.

use super::context::LayerKey;
use super::resident::Resident;
use ironpage_io::collections::Map;
use ironpage_io::fs::File;
use std::rc::Rc;

/// A layer is hot after this many searches, or after as many as its index has blocks. So a mapping never reads more blocks than
/// the searches before it could have read.
const HOT_SEARCHES_MIN: u32 = 256;

/// Files by their layers. A read in progress keeps its file open beyond the bound.
pub struct OpenFiles {
    files: Map<LayerKey, Open>,
    files_max: usize,
    tick: u64,
    /// The tick at the last call of [`OpenFiles::close_unused`].
    looked_at: u64,
}

struct Open {
    file: Rc<File>,
    /// The tick of the last use.
    used: u64,
    index: Index,
}

enum Index {
    Unmapped { searches: u32 },
    Mapping,
    Mapped(Rc<Resident>),
}

impl OpenFiles {
    pub fn new(files_max: usize) -> OpenFiles {
        OpenFiles { files: Map::default(), files_max: files_max.max(1), tick: 0, looked_at: 0 }
    }

    pub fn get(&mut self, layer: LayerKey) -> Option<Rc<File>> {
        self.tick += 1;
        let open = self.files.get_mut(&layer)?;
        open.used = self.tick;
        Some(open.file.clone())
    }

    pub fn insert(&mut self, layer: LayerKey, file: Rc<File>) {
        self.tick += 1;
        self.files.insert(layer, Open { file, used: self.tick, index: Index::Unmapped { searches: 0 } });
        self.limit_to(self.files_max);
    }

    /// The caller must not keep the result while it waits, because that would keep the mapping.
    pub(super) fn mapped(&mut self, layer: LayerKey) -> Option<Rc<Resident>> {
        let Open { used, index: Index::Mapped(resident), .. } = self.files.get_mut(&layer)? else { return None };
        self.tick += 1;
        *used = self.tick;
        Some(resident.clone())
    }

    /// Counts a search in an index of this many blocks. If the layer has become hot, returns its file; the caller then maps it, and
    /// calls [`OpenFiles::end_mapping`].
    pub fn count_search(&mut self, layer: LayerKey, blocks: u32) -> Option<Rc<File>> {
        let open = self.files.get_mut(&layer)?;
        let Index::Unmapped { searches } = &mut open.index else { return None };
        *searches += 1;
        (*searches >= blocks.max(HOT_SEARCHES_MIN)).then(|| {
            open.index = Index::Mapping;
            open.file.clone()
        })
    }

    /// Without a result, the layer must become hot again before the next attempt.
    pub(super) fn end_mapping(&mut self, layer: LayerKey, file: &Rc<File>, mapped: Option<Resident>) {
        if let Some(open) = self.files.get_mut(&layer).filter(|open| Rc::ptr_eq(&open.file, file)) {
            open.index = mapped.map_or(Index::Unmapped { searches: 0 }, |resident| Index::Mapped(Rc::new(resident)));
        }
    }

    pub fn limit_to(&mut self, files_max: usize) {
        self.files_max = files_max.max(1);
        while self.files.len() > self.files_max {
            let oldest = self.files.iter().min_by_key(|(_, open)| open.used).map(|(layer, _)| *layer);
            oldest.and_then(|layer| self.files.remove(&layer));
        }
    }

    pub fn count(&self) -> usize {
        self.files.len()
    }

    pub fn mapped_bytes(&self) -> usize {
        self.files.values().filter_map(Open::mapped).map(Resident::bytes).sum()
    }

    pub fn close_if(&mut self, is_gone: impl Fn(&LayerKey) -> bool) {
        self.files.retain(|layer, _| !is_gone(layer));
    }

    /// Closes the mapped files that another process waits to change.
    pub fn close_disturbed(&mut self) {
        self.files.retain(|_, open| !open.mapped().is_some_and(Resident::is_disturbed));
    }

    /// Closes the files that were not used since the last call.
    pub fn close_unused(&mut self) {
        let looked_at = std::mem::replace(&mut self.looked_at, self.tick);
        self.files.retain(|_, open| open.used > looked_at);
    }
}

impl Open {
    fn mapped(&self) -> Option<&Resident> {
        if let Index::Mapped(resident) = &self.index { Some(resident) } else { None }
    }
}
