//! Keeps the most useful names, and counts the rest.

use std::collections::BTreeSet;

const ENTRIES_MAX: usize = 20;

/// Decides which names stay in a list that is too long. Otherwise the indexes of the system catalogs would hide the user's tables.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Rank {
    Table,
    Index,
    Other,
    File,
    Catalog,
}

#[derive(Default)]
pub(super) struct List {
    best: BTreeSet<(Rank, String)>,
    count: usize,
}

impl List {
    /// The names must differ from those of earlier calls.
    pub fn add(&mut self, names: BTreeSet<(Rank, String)>) {
        self.count += names.len();
        self.best.extend(names.into_iter().take(ENTRIES_MAX));
        while self.best.len() > ENTRIES_MAX {
            self.best.pop_last();
        }
    }

    pub fn finish(self) -> Vec<String> {
        let shown = if self.count > ENTRIES_MAX { ENTRIES_MAX - 1 } else { self.count };
        // Users choose the names, and operators read them in logs and terminals.
        let names: BTreeSet<_> = self.best.iter().take(shown).map(|(_, name)| name.replace(char::is_control, "?")).collect();
        names.into_iter().chain((shown < self.count).then(|| format!("and {} more", self.count - shown))).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_list_keeps_the_tables_of_users() {
        for (catalogs, end) in [(19, ["index 18", "table a?"]), (20, ["table a?", "and 2 more"])] {
            let mut list = List::default();
            list.add((0..catalogs).map(|number| (Rank::Catalog, format!("index {number:02}"))).collect());
            list.add([(Rank::Table, "table a\n".into())].into());
            assert_eq!(list.finish()[18..], end);
        }
    }
}
