//! Which core does what. Each file and each directory has one core that changes and flushes it.
//!
//! - A timeline's *home* core has the timeline, its directory and its connections. Timelines take no files from each other. The
//!   home depends only on the ids and the number of cores, and is stored nowhere, so that number can change at any start.
//! - The first core has what timelines share: the listener, the limits on connections, administration, the registers, and the
//!   flushes of the data directory and of the tenants' directories. Those directories are never removed.

#[cfg(test)]
mod tests;

use crate::error::Result;
use crate::registry::{Id, Registry};
use ironpage_io::cores::{self, CoreId};
use ironpage_io::fs;
use std::path::Path;
use std::rc::Rc;

/// The home of a timeline.
pub fn of((tenant, timeline): Id) -> CoreId {
    // Ids need not be random, so all their bits are mixed. The factor is one of SplitMix64's.
    let round = |hash: u64| (hash ^ hash >> 33).wrapping_mul(0x94d0_49bb_1331_11eb);
    let mix = |hash: u64, word: &[u8; 8]| round(round(hash ^ u64::from_le_bytes(*word)));
    let hash = tenant.0.as_chunks().0.iter().chain(timeline.0.as_chunks().0).fold(0, mix);
    CoreId::nth((hash >> 32) as usize)
}

/// Runs `work` on `core`. If that is the current core, no message is sent.
pub async fn on<F>(core: CoreId, work: impl FnOnce() -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send> + 'static,
{
    if core.is_current() { work().await } else { cores::call(core, work).await }
}

/// Runs `work` with the registry of a timeline's home. `here` is the current core's registry.
pub async fn visit<F>(here: &Rc<Registry>, id: Id, work: impl FnOnce(Rc<Registry>) -> F + Send + 'static) -> F::Output
where
    F: Future<Output: Send> + 'static,
{
    let home = of(id);
    if home.is_current() { work(here.clone()).await } else { cores::call(home, || work(registry())).await }
}

/// Runs `work` on all cores at the same time, with the registry of each. Returns the results in the order of the cores.
pub async fn visit_all<F>(work: impl FnOnce(Rc<Registry>) -> F + Clone + Send + 'static) -> Vec<F::Output>
where
    F: Future<Output: Send> + 'static,
{
    cores::call_each(cores::all(), || work(registry())).await
}

/// The current core's registry.
pub fn registry() -> Rc<Registry> {
    cores::local().expect("every core gets its registry before the daemon listens")
}

/// Makes the name of a timeline's directory durable, and that of its tenant's, even if an earlier process failed to.
///
/// The kernel reports a failed flush of a directory only once, and only the core that saw the failure remembers it. Another core
/// would then acknowledge a name that is lost. So the first core does all flushes of these directories.
pub async fn sync_parents(timeline_dir: &Path) -> Result<()> {
    let dir = timeline_dir.to_path_buf();
    let sync = async move || {
        for parent in dir.ancestors().skip(1).take(2) {
            fs::sync_dir_anew(parent).await?;
        }
        Ok(())
    };
    on(CoreId::FIRST, sync).await
}

/// Makes the removal of a timeline's directory durable. The first core does that, as for [`sync_parents`].
pub async fn sync_tenant(timeline_dir: &Path) -> Result<()> {
    let Some(parent) = timeline_dir.parent().map(Path::to_path_buf) else { return Ok(()) };
    Ok(on(CoreId::FIRST, || fs::sync_dir(parent)).await?)
}
