//! Estimates the garbage in a file from its index, and rewrites the file if that frees enough. This brings back the space of
//! dropped tables and of old history, also where no merge comes by.

use super::Fold;
use super::choice::Step;
use super::sieve::Sieve;
use crate::layers::{Access, Cursor, LayerSet};
use crate::store::new_files::NewFiles;
use crate::store::publish::Change;
use crate::store::{Store, StoreError};
use ironpage_io::sched::Class;
use ironpage_layout::KeyKind;
use ironpage_layout::layer::LayerRecord;
use ironpage_layout::rel::PAGE_SIZE;

/// Number of files that one step looks at.
const FILES_MAX: usize = 32;
/// A file is rewritten if this fraction of it belongs to keys that nobody needs.
const DEAD_SHARE: u64 = 16;
/// It is also rewritten if this fraction is garbage of any kind. Less is left to the next merge, or each byte of WAL would pay
/// for two rewrites.
const GARBAGE_SHARE: u64 = 4;

impl Store {
    /// Looks at the first of `files`, until one is worth rewriting.
    pub(super) async fn sweep(&self, set: &LayerSet, files: &[&LayerRecord], fold: &impl Fold) -> Result<(), StoreError> {
        let (mut change, mut next) = (Change::default(), Ok(None));
        for file in files.iter().take(FILES_MAX) {
            let step = Step::of_file(set, file);
            next = self.is_worth_rewriting(&step).await.map(|is_worth_it| is_worth_it.then_some(step));
            if !matches!(next, Ok(None)) {
                break;
            }
            change.edit.replace(LayerRecord { unswept: false, ..**file });
        }
        if !change.edit.add.is_empty() {
            self.publish(NewFiles::new(self, Class::Compaction), change).await?;
        }
        match next? {
            Some(step) => self.rewrite(&step, fold).await,
            None => Ok(()),
        }
    }

    async fn is_worth_rewriting(&self, step: &Step<'_>) -> Result<bool, StoreError> {
        let (access, sieve) = (Access::of_compaction(), Sieve::new(self, step));
        let mut cursor = Cursor::new(self.inner.context(), &access, step.inputs[0]).await?;
        let (mut all, mut dead, mut garbage) = (0, 0, 0);
        while let Some(entry) = cursor.entry() {
            let bytes = entry.bytes();
            all += bytes;
            if let Some(readers) = sieve.readers_of(entry).await? {
                // Each reader needs one state.
                let version_bytes = bytes / u64::from(entry.versions);
                let is_page = matches!(entry.key.kind, KeyKind::Page | KeyKind::Slru);
                garbage +=
                    bytes.saturating_sub(readers * if is_page { version_bytes.max(PAGE_SIZE as u64) } else { version_bytes });
                dead += if readers == 0 { bytes } else { 0 };
            }
            cursor.advance().await?;
        }
        Ok(dead * DEAD_SHARE >= all || garbage * GARBAGE_SHARE >= all)
    }
}
