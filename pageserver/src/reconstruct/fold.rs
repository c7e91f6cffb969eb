//! Makes the images that compaction asks for.

use super::Redo;
use super::rebuild::Rebuilt;
use crate::layers::VERSIONS_PER_TURN;
use crate::page::PageBuf;
use crate::store::{Fold, Version};
use ironpage_daemon::debug;
use ironpage_io::yield_now;
use ironpage_layout::Key;

impl Fold for Redo {
    type Elsewhere = Redo;

    fn for_another_core(&self) -> Box<dyn FnOnce() -> Redo + Send> {
        let worker = self.worker.for_another_core();
        Box::new(|| Redo::new(worker()))
    }

    async fn fold(&self, key: Key, versions: &[Version]) -> Option<PageBuf> {
        let mut page = None;
        for some in versions.rchunks(VERSIONS_PER_TURN) {
            if page.is_some() {
                yield_now().await;
            }
            let some: Vec<_> = some.iter().map(Version::borrowed).collect();
            let rebuilt = Rebuilt::with(&self.worker, key, page, &some).await;
            // A read of the page reports the same error, if the page is ever read.
            page = rebuilt.inspect_err(|error| debug!("compaction keeps the deltas of {key}: {error}")).ok()?.page;
        }
        page
    }
}
