//! Which core holds which pages of a tenant. Plain data and pure functions.

use crate::layers::SlotId;
use ironpage_io::cores::CoreId;
use ironpage_layout::layer::slot_of;
use ironpage_layout::{Key, KeyKind};

/// Each core of a tenant has at least this many slots, so that their shares differ little.
const SLOTS_PER_CORE: usize = 4;

/// The cores of a tenant: its home, and the ones after it. Each owns a range of the slot hash. Nothing of this is stored, so the
/// number of cores can change at any start.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Placement {
    home: CoreId,
    cores: usize,
    /// Number of cores that the daemon has.
    all: usize,
}

impl Placement {
    /// Everything is on the first core.
    pub const FIRST: Placement = Placement { home: CoreId::FIRST, cores: 1, all: 1 };

    /// `cores` of the daemon's `all`, from `home` on.
    pub fn new(home: CoreId, cores: usize, all: usize) -> Placement {
        assert!(home.index() < all && (1..=all).contains(&cores), "{cores} of {all} cores, from core {home} on");
        Placement { home, cores, all }
    }

    /// The placement once the tenant has `bytes`. The number of cores doubles, because each change pauses ingest for a flush, and
    /// it never shrinks.
    pub fn grown(self, bytes: u64, bytes_per_core: u64) -> Placement {
        let wanted = bytes.checked_div(bytes_per_core).map_or(u64::MAX, |full| full + 1).min(self.all as u64) as usize;
        Placement { cores: wanted.next_power_of_two().clamp(self.cores, self.all), ..self }
    }

    /// The core that decodes the tenant's WAL.
    pub fn home(self) -> CoreId {
        self.home
    }

    pub fn count(self) -> usize {
        self.cores
    }

    pub fn cores(self) -> impl Iterator<Item = CoreId> {
        (0..self.cores).map(move |number| self.core(number))
    }

    /// Layer files need at least this many slot bits, so that only one core writes to each slot.
    pub fn slot_bits(self) -> u8 {
        (self.cores * SLOTS_PER_CORE).next_power_of_two().ilog2() as u8
    }

    /// The core whose memory has the newest versions of `key`. All keys but those of relations' pages stay on the first core.
    pub fn holder_of(self, key: Key) -> CoreId {
        self.number_of(key).map_or(CoreId::FIRST, |number| self.core(number))
    }

    /// The core that holds the slot's pages, or the first of them if the slot is older than this placement.
    pub fn owner_of(self, slot: SlotId) -> CoreId {
        let first = (usize::from(slot.slot.0) << self.slot_bits()) >> slot.bits;
        self.core((first * self.cores) >> self.slot_bits())
    }

    /// Which of the tenant's cores holds a page. `None` for other keys.
    pub(super) fn number_of(self, key: Key) -> Option<usize> {
        (key.kind == KeyKind::Page).then(|| match self.cores {
            1 => 0,
            cores => (usize::from(slot_of(key, self.slot_bits()).0) * cores) >> self.slot_bits(),
        })
    }

    pub(super) fn core(self, number: usize) -> CoreId {
        CoreId::of((self.home.index() + number) % self.all)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::layer::SLOT_STRIPE_BLOCKS;

    #[test]
    fn cores_get_similar_shares_and_whole_slots() {
        for (cores, all) in [(1, 3), (2, 2), (3, 3), (4, 7), (7, 7)] {
            let (placement, mut stripes) = (Placement::new(CoreId::of(1), cores, all), vec![0; all]);
            for key in (0..7000).map(|stripe| Key { block: stripe * SLOT_STRIPE_BLOCKS, ..Key::MIN }) {
                stripes[placement.holder_of(key).index()] += 1;
                for bits in [placement.slot_bits(), placement.slot_bits() + 3] {
                    assert_eq!(placement.owner_of(SlotId { bits, slot: slot_of(key, bits) }), placement.holder_of(key));
                }
            }
            assert!(placement.cores().all(|core| (800..1200).contains(&(stripes[core.index()] * cores / 7))), "{stripes:?}");
            assert_eq!(placement.cores().map(|core| stripes[core.index()]).sum::<usize>(), 7000);
            assert_eq!(placement.holder_of(Key::control()), CoreId::FIRST);
        }
    }

    #[test]
    fn a_tenant_doubles_its_cores_as_it_grows_and_keeps_them() {
        let small = Placement::new(CoreId::of(5), 1, 7);
        assert_eq!([0, 99, 100, 200, 399, 400, u64::MAX].map(|bytes| small.grown(bytes, 100).count()), [1, 1, 2, 4, 4, 7, 7]);
        assert_eq!((small.grown(0, 0).count(), small.grown(200, 100).grown(0, 100).count()), (7, 4));
        assert_eq!([0, 100, 200, 400].map(|bytes| small.grown(bytes, 100).slot_bits()), [2, 3, 4, 5]);
    }
}
