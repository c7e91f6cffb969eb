//! Puts small errors into the kinds of values that ingest makes itself, to prove that the comparison with recovery would notice
//! them.
//!
//! For deltas, redo has planted bugs (`native/`). Other values are changed here, after they were read from the store.

use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{BlockNumber, Key, Lsn, Value};
use ironpage_pageserver::ingest::apply_delta;
use ironpage_pageserver::store::Store;
use ironpage_redo::{Kind, Place};
use std::borrow::Cow;
use std::collections::BTreeMap;

/// By kind of value: how many were changed, and how many of these changes showed in their page.
#[derive(Default, Debug)]
pub struct Wrong(BTreeMap<&'static str, (u32, u32)>);

impl Wrong {
    /// Changes the newest value of each kind, among those that make up the page of `key` at `lsn`, and looks whether the page
    /// changes too. The right page was compared before.
    pub async fn page(&mut self, store: &Store, key: Key, lsn: Lsn, floor: Lsn) {
        let versions = store.values(key, lsn, floor).await.unwrap();
        let mut values: Vec<_> =
            versions.iter().rev().map(|version| (version.lsn, Value::decode(&version.bytes).unwrap())).collect();
        let made = |values: &[(Lsn, Value<'_>)]| {
            let mut page = [0; PAGE_SIZE];
            for (lsn, value) in values {
                let place = Place { block: BlockNumber(key.block), end_lsn: *lsn };
                match value {
                    Value::Delta(delta) => ironpage_redo::apply(&mut page, place, delta).unwrap(),
                    value => apply_delta(&mut page, key, value, *lsn).unwrap(),
                }
            }
            page
        };
        let right = made(&values);
        for at in (0..values.len()).rev() {
            let Some((kind, wrong)) = spoilt(&values[at].1) else { continue };
            if values[at + 1..].iter().any(|(_, value)| spoilt(value).is_some_and(|later| later.0 == kind)) {
                continue;
            }
            let value = std::mem::replace(&mut values[at].1, wrong);
            self.count(kind, made(&values) != right);
            values[at].1 = value;
        }
    }

    /// Does the same for an object that is a single value.
    pub fn blob(&mut self, kind: &'static str, ours: &[u8], theirs: &[u8]) {
        let mut ours = ours.to_vec();
        ours[theirs.len() / 2] ^= 1;
        self.count(kind, ours != theirs);
    }

    fn count(&mut self, kind: &'static str, seen: bool) {
        let (tried, found) = self.0.entry(kind).or_default();
        *tried += 1;
        *found += u32::from(seen);
    }

    /// The kinds for which no change showed.
    pub fn unseen(&self) -> Vec<&'static str> {
        KINDS.into_iter().filter(|kind| self.0.get(kind).is_none_or(|(_, found)| *found == 0)).collect()
    }
}

const KINDS: [&str; 9] =
    ["VmSet", "VmClear", "VmTruncate", "Clog", "MultiOffset", "MultiMembers", "CommitTs", "relation map", "prepared transaction"];

/// A copy of the value with one error. `None` if ingest does not make such values itself.
fn spoilt(value: &Value<'_>) -> Option<(&'static str, Value<'static>)> {
    Some(match value {
        Value::VmSet { heap_block, flags } => ("VmSet", Value::VmSet { heap_block: *heap_block, flags: flags ^ 1 }),
        Value::VmClear { heap_block, .. } => ("VmClear", Value::VmClear { heap_block: *heap_block, flags: 0 }),
        // Later minor releases clear bits with this delta instead. Its second byte says which.
        Value::Delta(delta) if Kind::of(delta) == Ok(Kind::MapClear) => {
            ("VmClear", Value::Delta([&[delta[0], 0], &delta[2..]].concat().into()))
        }
        Value::VmTruncate { heap_blocks } => ("VmTruncate", Value::VmTruncate { heap_blocks: heap_blocks + 1 }),
        Value::Clog { status, xids } => ("Clog", Value::Clog { status: status ^ 3, xids: Cow::Owned(xids.to_vec()) }),
        Value::MultiOffset { multi, offset } => ("MultiOffset", Value::MultiOffset { multi: *multi, offset: offset ^ 1 }),
        Value::MultiMembers { first, members } => {
            let mut members = members.to_vec();
            members[0].0 ^= 1;
            ("MultiMembers", Value::MultiMembers { first: *first, members: Cow::Owned(members) })
        }
        Value::CommitTs { time, origin, xids } => {
            ("CommitTs", Value::CommitTs { time: time ^ 1, origin: *origin, xids: Cow::Owned(xids.to_vec()) })
        }
        _ => return None,
    })
}
