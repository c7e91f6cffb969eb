//! Names the tables, and the other data, that a damaged layer file can no longer serve.

mod catalogs;
mod list;
mod lost;

use crate::timeline::Timeline;
use catalogs::{Catalogs, Relations};
use ironpage_bucket::Bytes;
use ironpage_io::{cores, yield_now};
use ironpage_layout::Oid;
use ironpage_layout::layer::{LayerRecord, LostKeys};
use list::{List, Rank};
use lost::Lost;
use std::collections::BTreeSet;
use std::rc::Rc;

/// The database in the keys of the catalogs that all databases share.
const SHARED: Oid = 0;
/// Loops over relations let other tasks run after this many.
const RELATIONS_PER_TURN: usize = 256;

/// Returns at most 20 entries like `table public.orders of database shop`, with the newest names on the timeline. `bytes` is the
/// damaged file, if any of it can be read. Without its index, every relation in the range of keys is named. The list is empty if
/// all keys that still count are intact.
pub async fn concerned(timeline: &Rc<Timeline>, record: &LayerRecord, bytes: Option<&Bytes>) -> Vec<String> {
    let (owner, record, bytes) = (timeline.record().clone(), *record, bytes.cloned().unwrap_or_default());
    let lost = cores::on_helper(async move || {
        let mut lost = Lost::default();
        for ranges in LostKeys::new(&owner, &record, &bytes) {
            ranges.iter().for_each(|keys| lost.add(keys));
            yield_now().await;
        }
        lost
    })
    .await;
    let mut list = List::default();
    list.add(lost.others.iter().map(|words| (Rank::Other, words.to_string())).collect());
    if !lost.files.is_empty() || !lost.spans.is_empty() {
        name_relations(timeline, &lost, &mut list).await;
    }
    list.finish()
}

async fn name_relations(timeline: &Rc<Timeline>, lost: &Lost, list: &mut List) {
    let catalogs = Catalogs::open(timeline).await;
    let mut databases: BTreeSet<Oid> = lost.files.iter().map(|file| file.database).collect();
    for span in &lost.spans {
        databases.extend([span.start().database, span.end().database].into_iter().filter(|oid| *oid != Oid::MAX));
    }
    databases.insert(SHARED);
    match &catalogs {
        Some(catalogs) => databases.extend(catalogs.databases.keys()),
        None if lost.spans_databases() => list.add([(Rank::Other, "files of unknown databases".into())].into()),
        None => {}
    }
    for oid in databases {
        yield_now().await;
        if lost.files_of(oid).next().is_none() && lost.spans_of(oid).next().is_none() {
            continue;
        }
        let database = match catalogs.as_ref().and_then(|catalogs| catalogs.databases.get(&oid)) {
            Some(database) => format!("database {}", database.name),
            None if oid == SHARED => "all databases".into(),
            None => format!("database {oid}"),
        };
        let relations = match &catalogs {
            Some(catalogs) => catalogs.relations(oid).await,
            None => None,
        };
        let names = names_in(oid, &relations.unwrap_or_default(), lost).await;
        list.add(names.into_iter().map(|(rank, name)| (rank, format!("{name} of {database}"))).collect());
    }
}

/// Names the lost relations of one database. Files that `relations` does not have keep their numbers.
async fn names_in(database: Oid, relations: &Relations, lost: &Lost) -> BTreeSet<(Rank, String)> {
    let mut names = BTreeSet::new();
    for (count, (file, name)) in relations.iter().enumerate() {
        if lost.contains(file) {
            names.insert(name.clone());
        }
        pause(count).await;
    }
    for (count, file) in lost.files_of(database).enumerate() {
        if !relations.contains_key(file) {
            names.insert((Rank::File, format!("file {}", file.relation)));
        }
        pause(count).await;
    }
    for span in lost.spans_of(database).filter(|span| relations.range(span.clone()).next().is_none()) {
        let files = match (span.start().relation, span.end().relation) {
            // A span may only pass through a tablespace that the database does not use.
            (0, Oid::MAX) if !relations.is_empty() => continue,
            (0, Oid::MAX) => "any file".into(),
            (0, last) => format!("files up to {last}"),
            (first, Oid::MAX) => format!("files from {first}"),
            (first, last) => format!("files {first} to {last}"),
        };
        names.insert((Rank::File, files));
    }
    names
}

async fn pause(count: usize) {
    if (count + 1).is_multiple_of(RELATIONS_PER_TURN) {
        yield_now().await;
    }
}
