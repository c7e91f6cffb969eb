//! Names the objects of a bundle, which has the files of a timeline's last clean stop (docs/decisions/0025).
//!
//! A bundle is cut into parts, because it has whole unlogged tables, and an object is uploaded from memory. Their keys are
//! `tenants/TENANT/TIMELINE/clean-stops/TERM-LENGTH-CRC-PART`, in hexadecimal. So one name never stands for two contents.

use ironpage_layout::bucket::Name;
use ironpage_layout::{TenantId, Term, TimelineId};
use std::collections::BTreeMap;
use std::ops::Range;

pub const FOLDER: &str = "/clean-stops/";
const PART_BYTES: u64 = 16 << 20;

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Bundle {
    pub timeline: TimelineId,
    /// The term of the server that stopped.
    pub term: Term,
    pub length: u64,
    /// The checksum at the bundle's end.
    pub crc: u32,
}

/// One object of a bundle.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Part {
    pub bundle: Bundle,
    number: u64,
}

impl Bundle {
    pub fn parts(self) -> impl Iterator<Item = Part> {
        (0..self.length.div_ceil(PART_BYTES)).map(move |number| Part { bundle: self, number })
    }

    /// The newest bundle of each timeline, if a listing has all of its parts. An earlier one is out of date.
    pub fn newest(lengths: &BTreeMap<Part, u64>) -> Vec<Bundle> {
        let newest: BTreeMap<TimelineId, Bundle> = lengths.keys().map(|part| (part.bundle.timeline, part.bundle)).collect();
        newest.into_values().filter(|bundle| bundle.parts().all(|part| lengths.get(&part) == Some(&part.length()))).collect()
    }
}

impl Part {
    /// Where it lies in its bundle.
    pub fn range(self) -> Range<u64> {
        self.number * PART_BYTES..self.bundle.length.min((self.number + 1).saturating_mul(PART_BYTES))
    }

    pub fn length(self) -> u64 {
        self.range().end - self.range().start
    }

    pub fn key(self, tenant: TenantId) -> String {
        let Bundle { timeline, term: Term(term), length, crc } = self.bundle;
        format!("{}{timeline}{FOLDER}{term:016x}-{length:016x}-{crc:08x}-{:08x}", Name::prefix_of(tenant), self.number)
    }

    /// `None` unless Ironpage would write exactly this key for the tenant.
    pub fn parse(tenant: TenantId, key: &str) -> Option<Part> {
        let (timeline, name) = key.strip_prefix(&Name::prefix_of(tenant))?.split_once(FOLDER)?;
        let numbers: Option<Vec<u64>> = name.split('-').map(|number| u64::from_str_radix(number, 16).ok()).collect();
        let [term, length, crc, number] = numbers?.try_into().ok()?;
        let bundle = Bundle { timeline: timeline.parse().ok()?, term: Term(term), length, crc: crc.try_into().ok()? };
        Some(Part { bundle, number }).filter(|part| number < length.div_ceil(PART_BYTES) && part.key(tenant) == key)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TENANT: TenantId = TenantId([1; 16]);
    const OLD: Bundle = Bundle { timeline: TimelineId([2; 16]), term: Term(3), length: PART_BYTES + 5, crc: 0xabc };

    #[test]
    fn parts_cover_their_bundle_and_are_found_by_their_keys() {
        assert_eq!(OLD.parts().map(Part::range).collect::<Vec<_>>(), [0..PART_BYTES, PART_BYTES..PART_BYTES + 5]);
        for part in OLD.parts() {
            let key = part.key(TENANT);
            assert_eq!(Part::parse(TENANT, &key), Some(part));
            assert_eq!((Part::parse(TenantId([9; 16]), &key), Part::parse(TENANT, &format!("{key}0"))), (None, None));
        }
        assert_eq!(Part::parse(TENANT, &Part { bundle: OLD, number: 2 }.key(TENANT)), None);
    }

    #[test]
    fn an_unfinished_upload_hides_the_bundle_of_the_stop_before() {
        let new = Bundle { term: Term(4), ..OLD };
        let mut lengths: BTreeMap<_, _> = OLD.parts().chain(new.parts()).map(|part| (part, part.length())).collect();
        assert_eq!(Bundle::newest(&lengths), [new]);
        lengths.pop_last();
        assert_eq!(Bundle::newest(&lengths), []);
    }
}
