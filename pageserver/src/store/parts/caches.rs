//! Each core has its own caches and open files. The first core divides the daemon's limits among them, and learns which files they
//! use.

use super::super::{Store, StoreConfig};
use super::{Registry, StoreId};
use crate::layers::{CacheSizes, LayerCaches};
use ironpage_io::cores;
use ironpage_layout::Slot;
use std::rc::Rc;

/// A core that uses nothing may still use this fraction of an equal share.
const IDLE_SHARE: usize = 8;

/// What a core tells the first one in each round.
#[derive(Default)]
struct Report {
    sizes: CacheSizes,
    /// The files that were read or written since the last report.
    used: Vec<(StoreId, Vec<(Slot, u64)>)>,
}

/// The caches and parts of the current core, if it has ever had a part.
fn own() -> Option<(Rc<LayerCaches>, Vec<Store>)> {
    let registry = cores::local::<Registry>()?;
    Some((registry.caches.get()?.clone(), registry.parts.borrow().values().cloned().collect()))
}

/// One round, on the first core, whose caches are `first`. With `closes_files`, each core closes the files that it has not used
/// since the last such round.
pub async fn divide_caches(first: &LayerCaches, config: &StoreConfig, closes_files: bool) {
    if closes_files {
        first.close_unused_files();
    }
    if cores::count() == 1 {
        return;
    }
    let report = async move || {
        let Some((caches, parts)) = own() else { return Report::default() };
        if closes_files {
            caches.close_unused_files();
        }
        let used = parts.iter().map(|part| (part.id(), part.inner.context().take_used()));
        Report { sizes: caches.sizes(), used: used.filter(|(_, files)| !files.is_empty()).collect() }
    };
    let mut sizes = vec![first.sizes()];
    for report in cores::call_each(cores::all().skip(1), report).await {
        sizes.push(report.sizes);
        for (store, mut files) in report.used.into_iter().filter_map(|(id, files)| Some((id.here()?, files))) {
            files.sort_unstable();
            let set = store.layers();
            let used = set.all().filter(|layer| files.binary_search(&(layer.slot, layer.sequence)).is_ok());
            used.for_each(|layer| store.inner.context().note_use(layer));
        }
    }
    let limits = config.cache_limits();
    let shares: [_; 3] = std::array::from_fn(|kind| divide(limits[kind], &sizes.iter().map(|of| of[kind]).collect::<Vec<_>>()));
    for core in cores::all() {
        let share = shares.each_ref().map(|shares| shares[core.index()]);
        match core.is_current() {
            true => first.limit_to(share),
            false => cores::post(core, 0, move || own().iter().for_each(|(caches, _)| caches.limit_to(share))),
        }
    }
}

/// Divides `limit` among cores that use `sizes` now. Each may double its use, as long as no other core then has less than it does.
fn divide(limit: usize, sizes: &[usize]) -> Vec<usize> {
    let (mut order, mut shares, mut left) = ((0..sizes.len()).collect::<Vec<_>>(), vec![0; sizes.len()], limit);
    order.sort_by_key(|core| sizes[*core]);
    for (served, core) in order.into_iter().enumerate() {
        let wanted = (2 * sizes[core]).max(limit / sizes.len() / IDLE_SHARE);
        shares[core] = wanted.min(left / (sizes.len() - served));
        left -= shares[core];
    }
    shares.iter().map(|share| share + left / sizes.len()).collect()
}

/// The counters of the current core's parts and their caches, for the status.
pub fn work_of_this_core() -> Vec<(&'static str, u64)> {
    let Some((caches, parts)) = own() else { return Vec::new() };
    let mut sums = std::collections::BTreeMap::from(caches.counters());
    parts.iter().flat_map(Store::work).for_each(|(name, value)| *sums.entry(name).or_default() += value);
    sums.into_iter().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_busy_core_gets_what_the_others_leave_and_the_sum_stays_within_the_limit() {
        let round = |shares: &[usize], busy: usize| {
            let sizes: Vec<_> = shares.iter().enumerate().map(|(core, share)| if core < busy { *share } else { 0 }).collect();
            let shares = divide(3200, &sizes);
            assert!(shares.iter().sum::<usize>() <= 3200, "{shares:?}");
            shares
        };
        let alone = (0..3).fold(vec![800; 4], |shares, _| round(&shares, 1));
        assert_eq!(alone, [2900, 100, 100, 100]);
        assert_eq!((0..3).fold(alone, |shares, _| round(&shares, 4)), [800; 4]);
    }
}
