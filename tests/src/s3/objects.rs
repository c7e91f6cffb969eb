//! The stored objects, and the recent changes that a power cut can undo.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

const UNDO_MAX: Duration = Duration::from_secs(360);

pub(super) type Content = Arc<Vec<u8>>;

/// What a power cut does to the deletions in the time that it forgets.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Deletions {
    Kept,
    Undone,
}

struct Change {
    at: Instant,
    key: String,
    before: Option<Content>,
    is_deletion: bool,
}

#[derive(Default)]
pub(super) struct Objects {
    present: BTreeMap<String, Content>,
    changes: VecDeque<Change>,
}

impl Objects {
    pub fn get(&self, key: &str) -> Option<Content> {
        self.present.get(key).cloned()
    }

    pub fn list(&self, prefix: &str) -> impl Iterator<Item = (&str, usize)> {
        let from_prefix = self.present.range(prefix.to_owned()..);
        from_prefix.take_while(move |(key, _)| key.starts_with(prefix)).map(|(key, content)| (key.as_str(), content.len()))
    }

    /// `None` deletes the object.
    pub fn set(&mut self, key: &str, content: Option<Content>) {
        self.changes.drain(..self.changes_older_than(UNDO_MAX));
        let change =
            Change { at: Instant::now(), key: key.into(), is_deletion: content.is_none(), before: self.replace(key, content) };
        self.changes.push_back(change);
    }

    /// Undoes recent changes, and returns the keys whose objects differ afterwards.
    pub fn forget(&mut self, last: Duration, deletions: Deletions, filter: impl Fn(&str) -> bool) -> BTreeSet<String> {
        assert!(last <= UNDO_MAX, "the server remembers changes for only {UNDO_MAX:?}");
        let recent = self.changes.split_off(self.changes_older_than(last));
        let (lost, others): (Vec<_>, Vec<_>) = recent.into_iter().partition(|change| filter(&change.key));
        self.changes.extend(others);
        let mut surviving = BTreeMap::new();
        for change in lost {
            let content = surviving.entry(change.key).or_insert(change.before);
            if change.is_deletion && deletions == Deletions::Kept {
                *content = None;
            }
        }
        surviving
            .into_iter()
            .filter_map(|(key, content)| (self.replace(&key, content.clone()) != content).then_some(key))
            .collect()
    }

    fn changes_older_than(&self, age: Duration) -> usize {
        let now = Instant::now();
        self.changes.partition_point(|change| now - change.at > age)
    }

    fn replace(&mut self, key: &str, content: Option<Content>) -> Option<Content> {
        match content {
            Some(content) => self.present.insert(key.into(), content),
            None => self.present.remove(key),
        }
    }
}
