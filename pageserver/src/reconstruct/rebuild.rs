//! Brings a page from its base to its newest version.
//!
//! A plain state machine: it applies what can be applied here, and stops where the redo worker is needed.

use super::ReconstructError;
use crate::ingest::apply_delta;
use crate::page::PageBuf;
use crate::store::VersionRef;
use crate::worker::{Page, PageTag, RedoRecord, Worker};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{BlockNumber, Fork, Key, KeyKind, Lsn, Value};
use ironpage_redo::{Kind, Place};

/// The result of applying a page's versions.
#[derive(Default)]
pub struct Rebuilt {
    /// `None` if there is no such page.
    pub page: Option<PageBuf>,
    /// Number of versions that were applied, from the newest whole state on.
    pub steps: usize,
    /// Deltas applied by native redo.
    pub native_deltas: u64,
    /// Whether redo changed the page, natively or in the worker.
    pub redone: bool,
}

impl Rebuilt {
    /// Builds a page from versions without whole records, newest first.
    pub fn natively(key: Key, versions: &[VersionRef<'_>]) -> Result<Rebuilt, ReconstructError> {
        let mut rebuild = Rebuild::new(key, None, versions);
        match rebuild.advance()? {
            Progress::Done => Ok(rebuild.rebuilt),
            Progress::Worker { records, .. } => {
                let lsn = records.first().map_or(Lsn::INVALID, |record| record.end_lsn);
                Err(rebuild.corrupt(lsn, "a WAL record stands where there was none"))
            }
        }
    }

    /// Builds a page from an image, if there is one, and the versions after it, newest first. These may include whole records.
    pub async fn with(
        worker: &Worker,
        key: Key,
        base: Option<PageBuf>,
        versions: &[VersionRef<'_>],
    ) -> Result<Rebuilt, ReconstructError> {
        let mut rebuild = Rebuild::new(key, base, versions);
        while let Progress::Worker { page, base, records } = rebuild.advance()? {
            rebuild.resume(&*Box::pin(worker.redo(page, base, records)).await?);
        }
        Ok(rebuild.rebuilt)
    }
}

/// A page while its versions are being applied.
struct Rebuild<'a> {
    key: Key,
    /// The page's tag for redo. `None` for pages of SLRUs.
    tag: Option<PageTag>,
    /// Versions not yet applied, newest first.
    left: &'a [VersionRef<'a>],
    /// The result so far.
    rebuilt: Rebuilt,
}

/// What has to happen next with a page.
#[derive(PartialEq, Eq, Debug)]
enum Progress {
    /// The worker has to apply these consecutive records to `base`. Then call [`Rebuild::resume`]. If there is no base, the first
    /// record must initialise the page.
    Worker {
        page: PageTag,
        base: Option<Page>,
        records: Vec<RedoRecord>,
    },
    Done,
}

impl<'a> Rebuild<'a> {
    /// `versions` are newest first. A page without a base begins as zeros, because that is also true for pages of files that grew
    /// without WAL. Deltas that need more than zeros check this themselves.
    fn new(key: Key, base: Option<PageBuf>, versions: &'a [VersionRef<'a>]) -> Rebuild<'a> {
        let steps = usize::from(base.is_some());
        Rebuild { key, tag: page_tag(key), left: versions, rebuilt: Rebuilt { page: base, steps, ..Rebuilt::default() } }
    }

    /// Applies versions until all are applied, or until the worker is needed.
    fn advance(&mut self) -> Result<Progress, ReconstructError> {
        while let Some((version, rest)) = self.left.split_last() {
            let (key, lsn) = (self.key, version.lsn);
            let value = Value::decode(version.bytes).map_err(|error| ReconstructError::value(key, lsn, error))?;
            if let Value::Record { .. } = value {
                return self.worker_run();
            }
            self.count(value.is_state());
            match value {
                Value::Delta(delta) => self.native(lsn, &delta)?,
                Value::Image(image) => {
                    let image = <&[u8; PAGE_SIZE]>::try_from(&image[..]);
                    let image = image.map_err(|_| self.corrupt(lsn, "an image is not 8192 bytes long"))?;
                    self.rebuilt.page = Some(PageBuf::copy_of(image));
                }
                Value::ZeroPage => self.rebuilt.page = Some(PageBuf::zeros()),
                Value::Tombstone => self.rebuilt.page = None,
                Value::Blob(_) => return Err(self.corrupt(lsn, "a blob stands where a page should")),
                other => apply_delta(self.rebuilt.page.get_or_insert_with(PageBuf::zeros), key, &other, lsn)?,
            }
            self.left = rest;
        }
        Ok(Progress::Done)
    }

    /// Continues with the page that the worker returned.
    fn resume(&mut self, page: &[u8; PAGE_SIZE]) {
        self.rebuilt.page = Some(PageBuf::copy_of(page));
    }

    fn count(&mut self, state: bool) {
        self.rebuilt.steps = if state { 1 } else { self.rebuilt.steps + 1 };
    }

    fn native(&mut self, lsn: Lsn, delta: &[u8]) -> Result<(), ReconstructError> {
        let tag = self.tag(lsn)?;
        let page = self.rebuilt.page.get_or_insert_with(PageBuf::zeros);
        let applied = ironpage_redo::apply(page, Place { block: tag.block, end_lsn: lsn }, delta);
        applied.map_err(|error| ReconstructError::Redo { page: tag, lsn, kind: Kind::of(delta).ok(), error })?;
        self.rebuilt.redone = true;
        self.rebuilt.native_deltas += 1;
        Ok(())
    }

    /// Collects the consecutive records from here on, for the worker.
    fn worker_run(&mut self) -> Result<Progress, ReconstructError> {
        let mut records = Vec::new();
        let mut last = Lsn::INVALID;
        while let Some((version, rest)) = self.left.split_last()
            && let Ok(Value::Record { initialises, bytes }) = Value::decode(version.bytes)
        {
            self.count(initialises);
            if initialises {
                records.clear();
                self.rebuilt.page = None;
            }
            last = version.lsn;
            records.push(RedoRecord { end_lsn: last, bytes: bytes.into_owned() });
            self.left = rest;
        }
        self.rebuilt.redone = true;
        Ok(Progress::Worker { page: self.tag(last)?, base: self.rebuilt.page.take().map(|page| Box::new(*page)), records })
    }

    fn tag(&self, lsn: Lsn) -> Result<PageTag, ReconstructError> {
        self.tag.ok_or_else(|| self.corrupt(lsn, "redo is for pages of relations alone"))
    }

    fn corrupt(&self, lsn: Lsn, why: &'static str) -> ReconstructError {
        ReconstructError::Corrupt { key: self.key, lsn, why }
    }
}

/// The page a key names; `None` for anything but a page of a relation.
fn page_tag(key: Key) -> Option<PageTag> {
    let fork = Fork::from_number(key.fork)?;
    (key.kind == KeyKind::Page).then_some(PageTag { rel: key.rel(), fork, block: BlockNumber(key.block) })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Version;
    use ironpage_layout::postgres::page::{self, visibility};
    use ironpage_layout::{RelTag, key::SlruKind};
    use std::borrow::Cow;

    const REL: RelTag = RelTag { tablespace: 1663, database: 5, relation: 16384 };
    const BTREE_META: u8 = 0x80 | Kind::BtreeMeta as u8;
    const HEAP_VISIBLE: u8 = Kind::HeapVisible as u8;

    fn key(fork: Fork) -> Key {
        Key::page(REL, fork, BlockNumber(0))
    }

    /// Encoded versions, newest first like those from the store. They are leaked, so that they live as long as the test.
    fn versions(values: &[(u64, Value<'_>)]) -> Vec<VersionRef<'static>> {
        let encoded = |(lsn, value): &(u64, Value<'_>)| {
            let mut bytes = Vec::new();
            value.encode(&mut bytes);
            Box::leak(Box::new(Version { lsn: Lsn(*lsn), bytes })).borrowed()
        };
        values.iter().map(encoded).collect()
    }

    fn record(initialises: bool) -> Value<'static> {
        Value::Record { initialises, bytes: Cow::Borrowed(b"record") }
    }

    fn delta(bytes: &[u8]) -> Value<'_> {
        Value::Delta(Cow::Borrowed(bytes))
    }

    fn records(lsns: &[u64]) -> Vec<RedoRecord> {
        lsns.iter().map(|lsn| RedoRecord { end_lsn: Lsn(*lsn), bytes: b"record".to_vec() }).collect()
    }

    /// An empty heap page, as new as `lsn`.
    fn empty(lsn: u64) -> PageBuf {
        let mut page = PageBuf::zeros();
        page::init(&mut page, 0);
        page::set_lsn(&mut page, Lsn(lsn));
        page
    }

    fn native(fork: Fork, versions: &[VersionRef<'_>]) -> Rebuilt {
        Rebuilt::natively(key(fork), versions).unwrap()
    }

    fn page(rebuilt: &Rebuilt) -> &PageBuf {
        rebuilt.page.as_ref().unwrap()
    }

    #[test]
    fn a_page_of_deltas_needs_no_worker() {
        // HeapVisible: whether to stamp the LSN.
        let image = Value::Image(Cow::Owned(empty(10).to_vec()));
        let stored = versions(&[(40, delta(&[HEAP_VISIBLE, 1])), (30, delta(&[HEAP_VISIBLE, 0])), (20, image)]);
        let rebuilt = native(Fork::Main, &stored);
        assert_eq!((page::lsn(page(&rebuilt)), page(&rebuilt)[10] & 4), (Lsn(40), 4));
        assert_eq!((rebuilt.steps, rebuilt.native_deltas, rebuilt.redone), (3, 2, true));
        // A delta that the base already has is not applied again.
        let newer = Value::Image(Cow::Owned(empty(50).to_vec()));
        let stored = versions(&[(40, delta(&[HEAP_VISIBLE, 1])), (20, newer)]);
        let rebuilt = native(Fork::Main, &stored);
        assert_eq!((page::lsn(page(&rebuilt)), page(&rebuilt)[10] & 4), (Lsn(50), 0));
    }

    #[test]
    fn records_in_a_row_are_one_batch_and_what_is_native_parts_them() {
        let image = empty(10);
        let stored = versions(&[
            (60, record(false)),
            (50, delta(&[HEAP_VISIBLE, 1])),
            (40, record(false)),
            (30, record(false)),
            (20, delta(&[HEAP_VISIBLE, 1])),
            (10, Value::Image(Cow::Borrowed(&image[..]))),
        ]);
        let mut rebuild = Rebuild::new(key(Fork::Main), None, &stored);
        let Progress::Worker { page, base: Some(base), records: batch } = rebuild.advance().unwrap() else { panic!("no batch") };
        assert_eq!((page, &batch), (page_tag(key(Fork::Main)).unwrap(), &records(&[30, 40])));
        assert_eq!(page::lsn(&base), Lsn(20), "what came before is in the base");
        rebuild.resume(&empty(40));
        let Progress::Worker { base: Some(base), records: batch, .. } = rebuild.advance().unwrap() else { panic!("no batch") };
        assert_eq!((page::lsn(&base), batch), (Lsn(50), records(&[60])));
        rebuild.resume(&empty(60));
        assert_eq!(rebuild.advance().unwrap(), Progress::Done);
        assert_eq!(rebuild.rebuilt.page, Some(empty(60)));
        assert_eq!((rebuild.rebuilt.steps, rebuild.rebuilt.native_deltas), (6, 2));
        assert!(Rebuilt::natively(key(Fork::Main), &stored).is_err(), "it takes the worker");
    }

    #[test]
    fn a_state_hides_what_is_older() {
        let stored = versions(&[(30, record(false)), (20, record(true)), (10, record(false))]);
        let mut rebuild = Rebuild::new(key(Fork::Main), None, &stored);
        let Progress::Worker { base: None, records: batch, .. } = rebuild.advance().unwrap() else { panic!("no batch") };
        assert_eq!((batch, rebuild.rebuilt.steps), (records(&[20, 30]), 2));
        // A delta that initialises its page replaces whatever was there.
        let meta = [&[BTREE_META][..], &[0; 25]].concat();
        let stored = versions(&[(20, delta(&meta)), (10, Value::Image(Cow::Owned(vec![7; PAGE_SIZE])))]);
        let rebuilt = native(Fork::Main, &stored);
        assert_eq!((page::lsn(page(&rebuilt)), page(&rebuilt)[100], rebuilt.steps), (Lsn(20), 0, 1));
        let stored = versions(&[(30, Value::Tombstone), (20, Value::ZeroPage)]);
        assert_eq!(Rebuilt::natively(Key::slru(SlruKind::Clog, 0), &stored).unwrap().page, None);
    }

    #[test]
    fn values_of_our_own_apply_beside_redo() {
        let stored = versions(&[(40, Value::VmSet { heap_block: 1, flags: 1 }), (20, Value::ZeroPage)]);
        let rebuilt = native(Fork::Vm, &stored);
        assert_eq!((visibility::get(page(&rebuilt), 1), rebuilt.redone, rebuilt.native_deltas), (1, false, 0));
    }

    #[test]
    fn what_cannot_be_applied_fails_and_names_page_record_and_kind() {
        let no_base = versions(&[(0x30, delta(&[HEAP_VISIBLE, 1]))]);
        let error = Rebuild::new(key(Fork::Main), None, &no_base).advance().unwrap_err();
        assert_eq!(
            error.to_string(),
            "block 0 of 1663/5/16384: the HeapVisible delta of the record that ends at 0/30 cannot be applied: \
             the page was never initialised: its base or a change before this one is missing"
        );
        let image = Value::Image(Cow::Owned(empty(8).to_vec()));
        for damaged in [&[HEAP_VISIBLE][..], &[HEAP_VISIBLE, 1, 1], &[127], &[Kind::HeapInsert as u8, 0]] {
            let stored = versions(&[(0x30, delta(damaged)), (0x20, image.clone())]);
            let error = Rebuild::new(key(Fork::Main), None, &stored).advance().unwrap_err();
            assert!(matches!(error, ReconstructError::Redo { lsn: Lsn(0x30), .. }), "{error}");
        }
    }

    #[test]
    fn what_is_no_page_is_an_error() {
        let blob = versions(&[(30, Value::Blob(Cow::Borrowed(b"size")))]);
        let error = Rebuild::new(key(Fork::Main), None, &blob).advance();
        assert!(matches!(error, Err(ReconstructError::Corrupt { .. })));
        let damaged = Version { lsn: Lsn(8), bytes: vec![99] };
        assert!(matches!(
            Rebuild::new(key(Fork::Main), None, &[damaged.borrowed()]).advance(),
            Err(ReconstructError::Value { .. })
        ));
        for value in [record(true), delta(&[BTREE_META])] {
            let stored = versions(&[(30, value)]);
            let error = Rebuild::new(Key::slru(SlruKind::Clog, 0), None, &stored).advance();
            assert!(matches!(error, Err(ReconstructError::Corrupt { .. })));
        }
    }
}
