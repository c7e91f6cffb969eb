//! Reduces lost keys to the files of relations, and to words for all other data.

use super::SHARED;
use ironpage_layout::key::SlruKind;
use ironpage_layout::rel::{DEFAULT_TABLESPACE, GLOBAL_TABLESPACE};
use ironpage_layout::{Key, KeyKind, Oid, RelTag};
use std::collections::BTreeSet;
use std::ops::RangeInclusive;

/// Further files are kept as spans.
const FILES_MAX: usize = 65_536;
/// Further spans widen the last one.
const SPANS_MAX: usize = 64;

#[derive(Default)]
pub(super) struct Lost {
    pub files: BTreeSet<RelTag>,
    /// Any file in these ranges may have lost keys.
    pub spans: Vec<RangeInclusive<RelTag>>,
    pub others: BTreeSet<&'static str>,
}

impl Lost {
    pub fn add(&mut self, keys: &RangeInclusive<Key>) {
        for keys in KeyKind::ALL.into_iter().filter_map(|kind| overlap(keys, Key::kind_range(kind))) {
            let words = match keys.start().kind {
                KeyKind::Page | KeyKind::RelSize | KeyKind::RelCuts => {
                    self.add_files(keys.start().rel(), keys.end().rel());
                    continue;
                }
                KeyKind::Slru => {
                    let is_lost = |slru: &SlruKind| overlap(&keys, Key::slru(*slru, 0)..=Key::slru(*slru, u32::MAX)).is_some();
                    self.others.extend(SlruKind::ALL.into_iter().filter(is_lost).map(|slru| match slru {
                        SlruKind::Clog => "transaction status",
                        SlruKind::MultiOffsets | SlruKind::MultiMembers => "multixact status",
                        SlruKind::CommitTs => "commit timestamps",
                    }));
                    continue;
                }
                KeyKind::RelMap => "file numbers of system catalogs",
                KeyKind::Database => "database directories",
                KeyKind::Tablespace => "tablespace directories",
                KeyKind::TwoPhase => "prepared transactions",
                KeyKind::Control => "control file",
                KeyKind::ReplicationOrigin => "replication origins",
                KeyKind::History => "commit times for point-in-time restore",
                KeyKind::File => "configuration files",
            };
            self.others.insert(words);
        }
    }

    fn add_files(&mut self, first: RelTag, last: RelTag) {
        if first == last && self.files.len() < FILES_MAX {
            self.files.insert(first);
            return;
        }
        let is_full = self.spans.len() == SPANS_MAX;
        match self.spans.last_mut().filter(|span| is_full || overlap(span, first..=last).is_some()) {
            Some(span) => *span = first.min(*span.start())..=last.max(*span.end()),
            None => self.spans.push(first..=last),
        }
    }

    pub fn contains(&self, file: &RelTag) -> bool {
        self.files.contains(file) || self.spans.iter().any(|span| span.contains(file))
    }

    pub fn files_of(&self, database: Oid) -> impl Iterator<Item = &RelTag> {
        self.files.iter().filter(move |file| file.database == database)
    }

    /// The parts of the spans that lie in a database. One tablespace stands for all that a span covers completely.
    pub fn spans_of(&self, database: Oid) -> impl Iterator<Item = RangeInclusive<RelTag>> {
        self.spans.iter().flat_map(move |span| {
            let (first, last) = (span.start().tablespace, span.end().tablespace);
            let tablespaces = BTreeSet::from([DEFAULT_TABLESPACE, GLOBAL_TABLESPACE, first, last.saturating_sub(1), last]);
            let is_possible = move |oid: &Oid| *oid >= DEFAULT_TABLESPACE && (*oid == GLOBAL_TABLESPACE) == (database == SHARED);
            tablespaces.into_iter().filter(is_possible).filter_map(move |tablespace| {
                let file = |relation| RelTag { tablespace, database, relation };
                overlap(span, file(0)..=file(Oid::MAX))
            })
        })
    }

    /// Whether a span reaches beyond the directory of one database.
    pub fn spans_databases(&self) -> bool {
        self.spans.iter().any(|span| RelTag { relation: Oid::MAX, ..*span.start() } < *span.end())
    }
}

fn overlap<T: Ord + Copy>(a: &RangeInclusive<T>, b: RangeInclusive<T>) -> Option<RangeInclusive<T>> {
    Some(*a.start().max(b.start())..=*a.end().min(b.end())).filter(|both| !both.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use ironpage_layout::{BlockNumber, Fork};

    #[test]
    fn ranges_of_keys_become_files_spans_and_words() {
        let file = |database, relation| RelTag { tablespace: DEFAULT_TABLESPACE, database, relation };
        let page = |file, block| Key::page(file, Fork::Main, BlockNumber(block));
        let mut lost = Lost::default();
        lost.add(&(page(file(1, 7), 0)..=page(file(1, 7), 9)));
        lost.add(&(page(file(4, 20), 3)..=page(file(5, 10), 0)));
        lost.add(&(Key::slru(SlruKind::CommitTs, 2)..=Key::rel_map(0, 0)));
        assert_eq!(lost.files, [file(1, 7)].into());
        assert_eq!(lost.others, ["commit timestamps", "file numbers of system catalogs"].into());
        assert_eq!(lost.spans_of(5).collect::<Vec<_>>(), [file(5, 0)..=file(5, 10)]);
        assert_eq!([SHARED, 1, 4, 6].map(|database| lost.spans_of(database).count()), [0, 0, 1, 0]);
        assert!(lost.contains(&file(4, 99)) && !lost.contains(&file(4, 19)) && lost.spans_databases());
    }
}
