//! Counts what was compared, by record type.

use super::recovery::Recovered;
use crate::scratch::postgres;
use ironpage_layout::postgres::rmgr::Rmgr;
use ironpage_redo::{Kind, RecordType};
use std::collections::BTreeMap;
use std::fmt::{Display, Formatter};

/// A resource manager and pg_waldump's name of the type.
pub type Type = (Rmgr, &'static str);

/// What was compared of one type of record, and how.
#[derive(Clone, Copy, Default, Debug)]
pub struct Counts {
    pub records: u64,
    pub bytes: u64,
    /// Blocks redone here, by a delta or an image, and compared with the worker's.
    pub native: u64,
    pub images: u64,
    pub unchanged: u64,
    /// Blocks redone by the worker.
    pub worker: u64,
    /// Blocks compared with the image that wal_consistency_checking put into the record.
    pub consistent: u64,
}

impl Counts {
    fn add(&mut self, other: &Counts) {
        self.records += other.records;
        self.bytes += other.bytes;
        self.native += other.native;
        self.images += other.images;
        self.unchanged += other.unchanged;
        self.worker += other.worker;
        self.consistent += other.consistent;
    }
}

#[derive(Default)]
pub struct Table {
    types: BTreeMap<Type, Counts>,
    /// Blocks of native records that were compared, by type, kind of delta and block reference.
    compared: BTreeMap<(Rmgr, &'static str, Kind, u8), u64>,
}

/// How much was compared with images of wal_consistency_checking.
#[derive(Debug)]
pub struct Consistent {
    pub types: usize,
    pub records: u64,
}

impl Table {
    pub fn count(&mut self, of: Type, change: impl FnOnce(&mut Counts)) {
        change(self.types.entry(of).or_default());
    }

    pub fn compared(&mut self, of: Type, kind: Kind, block: u8) {
        *self.compared.entry((of.0, of.1, kind, block)).or_default() += 1;
    }

    fn sum(&self) -> Counts {
        let mut sum = Counts::default();
        self.types.values().for_each(|counts| sum.add(counts));
        sum
    }

    pub fn has_compared(&self, record: &RecordType) -> bool {
        // An image proves nothing about the redo of its record, unless such records have nothing but images.
        let image_is_all = image_is_all(record);
        let of = |(rmgr, name, kind, _): &&(Rmgr, &'static str, Kind, u8)| {
            *rmgr == record.rmgr && *name == record.name && (*kind != Kind::Image) != image_is_all
        };
        self.compared.keys().any(|key| of(&key))
    }

    /// Whether the block reference `id` of such a record was compared as a delta of this kind.
    pub fn has_compared_block(&self, (rmgr, name): Type, kind: Kind, id: u8) -> bool {
        self.compared.contains_key(&(rmgr, name, kind, id))
    }

    pub fn counts(&self, record: &RecordType) -> Option<&Counts> {
        self.types.get(&(record.rmgr, record.name))
    }

    pub fn has_seen(&self, left: &RecordType) -> bool {
        self.types.contains_key(&(left.rmgr, left.name))
    }

    pub fn consistent(&self) -> Consistent {
        let counts = || self.types.values().filter(|counts| counts.consistent > 0);
        Consistent { types: counts().count(), records: counts().map(|counts| counts.consistent).sum() }
    }

    /// The record types that were never compared with an image of wal_consistency_checking. Only records whose resource manager
    /// has masks contain such images. Types that only restore images are left out, because there the image is the page anyway.
    pub fn types_without_their_own_image(&self) -> Vec<&'static str> {
        let known = |record: &&RecordType| record.has_pages() && !image_is_all(record);
        let without =
            |record: &&RecordType| self.types.get(&(record.rmgr, record.name)).is_none_or(|counts| counts.consistent == 0);
        postgres().records.iter().filter(known).filter(without).map(|record| record.name).collect()
    }

    /// This run's cell in the table of runs.
    pub fn result(&self, recovered: Recovered) -> String {
        let sum = self.sum();
        let counts = [sum.records, sum.bytes >> 20, sum.native + sum.unchanged, sum.consistent, recovered.pages];
        format!("{} + {}", counts.map(thousands).join(" / "), thousands(recovered.maps))
    }

    pub fn add(&mut self, other: Table) {
        for (of, counts) in &other.types {
            self.types.entry(*of).or_default().add(counts);
        }
        for (key, count) in other.compared {
            *self.compared.entry(key).or_default() += count;
        }
    }
}

/// Whether such records only restore images, or nearly so: GIN's SPLIT also changes the child whose split it completes.
fn image_is_all(record: &RecordType) -> bool {
    let names: &[&str] = match record.rmgr {
        Rmgr::Hash => &["SPLIT_PAGE"],
        Rmgr::Gin => &["SPLIT", "VACUUM_PAGE"],
        _ => &[],
    };
    record.rmgr == Rmgr::Xlog || names.contains(&record.name)
}

impl Display for Table {
    fn fmt(&self, f: &mut Formatter<'_>) -> std::fmt::Result {
        writeln!(f, "record | records | bytes | blocks native | of them images | unchanged | worker | primary's images")?;
        for ((rmgr, name), counts) in &self.types {
            let Counts { records, bytes, native, images, unchanged, worker, consistent } = *counts;
            let rmgr = rmgr.name();
            writeln!(f, "{rmgr}/{name} | {records} | {bytes} | {native} | {images} | {unchanged} | {worker} | {consistent}")?;
        }
        writeln!(f, "all: {:?}", self.sum())?;
        for ((rmgr, name, kind, block), count) in &self.compared {
            writeln!(f, "{}/{name} block {block}: {kind:?} {count}", rmgr.name())?;
        }
        Ok(())
    }
}

/// 1234567 as 1,234,567.
pub fn thousands(number: u64) -> String {
    let digits = number.to_string();
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at).is_multiple_of(3) {
            out.push(',');
        }
        out.push(digit);
    }
    out
}
