//! Measures the time for decoding and encoding records and for applying deltas.
//!
//! This measures redo alone, under the same conditions as in the pageserver. When ingest decodes a record, it has just checked
//! the record's CRC. A read has just checked the CRCs of a delta and of the page below it. So in both cases the data is in the
//! CPU's cache. To get the same effect, a CRC over the data is computed before the clock starts. Deltas are stored in the order
//! of their pages, as in layer files.
//!
//! Means are over whole runs. The clock is read after every few pages or records, and the time for that is subtracted. It must be
//! a clock that needs no system call: after system calls, redo takes a tenth longer.
//!
//! Ingest turns a page image into a page, which a read then copies.

use super::wal::{Page, Records, Tag, Wal};
use crate::version;
use anyhow::{Context, ensure};
use ironpage_layout::crc::crc32c;
use ironpage_layout::postgres::rmgr::{Rmgr, heap};
use ironpage_layout::postgres::wal::DecodedRecord;
use ironpage_layout::postgres::wal::record::Block;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{Fork, Lsn, Value};
use ironpage_redo::{Encoded, HintBits, Kind, Place, initialises};
use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap};
use std::hint::black_box;
use std::time::{Duration, Instant};

/// Number of runs over all records.
const RUNS: usize = 7;
/// Number of pages that are brought into the cache together.
const PAGES_AT_ONCE: usize = 2;
/// Bytes of records that are brought into the cache together.
const BYTES_AT_ONCE: usize = 16 << 10;
/// Pages with at least this many deltas are used to measure reads.
pub const HUNDRED: usize = 100;
const CHAINS_MAX: usize = 2000;

/// A record type: the resource manager, and pg_waldump's name of the record, or the note that it is a page image.
pub type Name = (&'static str, &'static str);

pub fn name_of(record: &DecodedRecord<'_>, kind: Option<Kind>) -> Name {
    let Some(rmgr) = record.rmgr() else { return ("custom", "-") };
    let name = version::records().record_name(rmgr, record.rmgr_info()).unwrap_or("-");
    (rmgr.name(), if kind == Some(Kind::Image) { "page image" } else { name })
}

/// One delta to apply.
struct Step {
    page: usize,
    place: Place,
    from: usize,
    to: usize,
    /// Whether the bytes are a whole page and not a delta.
    image: bool,
    name: Name,
    record_bytes: usize,
}

/// How much of the WAL can be redone without the worker.
#[derive(Default)]
pub struct Share {
    pub records: u64,
    pub bytes: u64,
    worker_records: u64,
    worker_bytes: u64,
    worker_types: BTreeMap<Name, u64>,
}

impl Share {
    pub fn native_records(&self) -> f64 {
        1.0 - self.worker_records as f64 / self.records.max(1) as f64
    }

    pub fn native_bytes(&self) -> f64 {
        1.0 - self.worker_bytes as f64 / self.bytes.max(1) as f64
    }
}

/// The deltas of some records, ordered by page, and the pages before them.
pub struct Plan {
    steps: Vec<Step>,
    deltas: Vec<u8>,
    bases: Vec<Option<Box<Page>>>,
    /// For each record, whether it references any pages.
    has_pages: Vec<bool>,
    pub share: Share,
}

/// Nanoseconds, with one value per run. Only records that reference pages count.
pub struct Means {
    pub decode_per_record: Vec<f64>,
    pub decode_and_encode_per_record: Vec<f64>,
    pub apply_per_delta: Vec<f64>,
    pub apply_per_record: Vec<f64>,
    pub all_per_record: Vec<f64>,
}

/// The deltas of one record type, or its page images.
pub struct TypeRow {
    pub rmgr: &'static str,
    pub name: &'static str,
    pub native: bool,
    pub blocks: u64,
    pub record_bytes: f64,
    pub delta_bytes: f64,
    pub encode_ns: Option<Spread>,
    pub apply_ns: Option<Spread>,
    /// Time for a single record in its own request to the worker, including the way there and back.
    pub worker_ns: Option<Spread>,
}

#[derive(Clone, Copy)]
pub struct Spread {
    pub median: f64,
    pub mean: f64,
}

impl Spread {
    pub fn of(times: &mut [f64]) -> Option<Spread> {
        times.sort_by(f64::total_cmp);
        let median = *times.get(times.len() / 2)?;
        Some(Spread { median, mean: times.iter().sum::<f64>() / times.len() as f64 })
    }
}

/// The first hundred deltas of a page, and the page before them.
pub struct Chain<'a> {
    pub base: &'a Page,
    pub steps: Vec<(Place, Value<'a>)>,
}

impl Plan {
    pub fn of(records: &Records, wal: &Wal) -> anyhow::Result<Plan> {
        let mut share = Share::default();
        let (mut steps, mut deltas) = (Vec::<Step>::new(), Vec::new());
        let (mut numbers, mut bases, mut page) = (HashMap::new(), Vec::new(), [0; PAGE_SIZE]);
        let mut has_pages = Vec::with_capacity(records.len());
        for (bytes, end_lsn) in records.iter() {
            let record = DecodedRecord::decode(bytes)?;
            has_pages.push(!record.blocks.is_empty());
            if record.blocks.is_empty() {
                continue;
            }
            let mut worker = false;
            for block in &record.blocks {
                let from = deltas.len();
                let made = made_of(&record, block, end_lsn, &mut page, &mut deltas)?;
                match made {
                    Made::Page => deltas.extend_from_slice(&page),
                    Made::Delta(Encoded::Native) => {}
                    Made::Delta(other) => {
                        deltas.truncate(from);
                        // Ingest has its own value type for setting the map's bits.
                        let map = record.rmgr() == Some(Rmgr::Heap2) && block.fork == Fork::Vm;
                        let map = map && record.rmgr_info() & heap::OP_MASK == heap::HEAP2_VISIBLE;
                        if other == Encoded::Worker && !map {
                            worker = true;
                            *share.worker_types.entry(name_of(&record, None)).or_default() += 1;
                        }
                        continue;
                    }
                }
                let delta = deltas.get(from..).unwrap_or_default();
                let image = made == Made::Page;
                let anew = image || initialises(delta);
                let tag = Tag::of(block);
                let number = match numbers.get(&tag) {
                    Some(number) => *number,
                    None => {
                        let base = if anew { None } else { wal.pages.get(&tag).cloned() };
                        ensure!(base.is_some() || anew, "{tag:?} changes at {end_lsn} before it was made");
                        bases.push(base);
                        numbers.insert(tag, bases.len() - 1);
                        bases.len() - 1
                    }
                };
                let name = name_of(&record, if image { Some(Kind::Image) } else { Kind::of(delta).ok() });
                let place = Place { block: block.block, end_lsn };
                steps.push(Step { page: number, place, from, to: deltas.len(), image, name, record_bytes: bytes.len() });
            }
            share.records += 1;
            share.bytes += bytes.len() as u64;
            share.worker_records += u64::from(worker);
            share.worker_bytes += if worker { bytes.len() as u64 } else { 0 };
        }
        steps.sort_by_key(|step| step.page);
        let mut ordered = Vec::with_capacity(deltas.len());
        for step in &mut steps {
            let from = ordered.len();
            ordered.extend_from_slice(deltas.get(step.from..step.to).unwrap_or_default());
            (step.from, step.to) = (from, ordered.len());
        }
        Ok(Plan { steps, deltas: ordered, bases, has_pages, share })
    }

    pub fn deltas(&self) -> u64 {
        self.steps.len() as u64
    }

    pub fn images(&self) -> u64 {
        self.steps.iter().filter(|step| step.name.1 == "page image").count() as u64
    }

    pub fn pages(&self) -> u64 {
        self.bases.len() as u64
    }

    fn delta(&self, step: &Step) -> &[u8] {
        self.deltas.get(step.from..step.to).unwrap_or_default()
    }

    /// Measures whole runs.
    pub fn means(&self, records: &Records) -> anyhow::Result<Means> {
        let (mut decode, mut encode, mut apply) = (Vec::new(), Vec::new(), Vec::new());
        let since = Instant::now();
        let clock = cost_of(|| since.elapsed());
        for _ in 0..RUNS {
            crate::interrupt::check()?;
            decode.push(self.decode_all(records, clock)?);
            encode.push(self.encode_all(records, clock)?);
            apply.push(self.apply_all(clock)?);
        }
        let all: Vec<f64> = encode.iter().zip(&apply).map(|(encode, apply)| encode + apply).collect();
        let each = |runs: &[f64], of: u64| runs.iter().map(|run| run / of.max(1) as f64).collect();
        let records = self.share.records;
        Ok(Means {
            decode_per_record: each(&decode, records),
            decode_and_encode_per_record: each(&encode, records),
            apply_per_delta: each(&apply, self.deltas()),
            apply_per_record: each(&apply, records),
            all_per_record: each(&all, records),
        })
    }

    fn decode_all(&self, records: &Records, clock: Duration) -> anyhow::Result<f64> {
        self.timed(records, clock, |bytes, _| {
            let mut record = DecodedRecord::empty();
            record.decode_into(black_box(bytes))?;
            black_box(&record);
            Ok(())
        })
    }

    /// Encodes into a buffer that is reused, like in ingest.
    fn encode_all(&self, records: &Records, clock: Duration) -> anyhow::Result<f64> {
        let (mut out, mut page) = (Vec::with_capacity(1 << 17), [0; PAGE_SIZE]);
        self.timed(records, clock, |bytes, end_lsn| {
            let mut record = DecodedRecord::empty();
            record.decode_into(black_box(bytes))?;
            out.clear();
            for block in &record.blocks {
                black_box(made_of(&record, block, end_lsn, &mut page, &mut out)?);
            }
            black_box((&out, &page));
            Ok(())
        })
    }

    /// Nanoseconds that `work` takes for all records with pages.
    fn timed(
        &self,
        records: &Records,
        clock: Duration,
        mut work: impl FnMut(&[u8], Lsn) -> anyhow::Result<()>,
    ) -> anyhow::Result<f64> {
        let (mut took, mut chunk, mut length) = (Duration::ZERO, Vec::new(), 0);
        let mut records = records.iter().zip(&self.has_pages).filter(|(_, has_pages)| **has_pages).peekable();
        while let Some(((bytes, end_lsn), _)) = records.next() {
            chunk.push((bytes, end_lsn));
            length += bytes.len();
            if length < BYTES_AT_ONCE && records.peek().is_some() {
                continue;
            }
            chunk.iter().for_each(|(bytes, _)| into_cache(bytes));
            let begin = Instant::now();
            chunk.iter().try_for_each(|(bytes, end_lsn)| work(bytes, *end_lsn))?;
            took += begin.elapsed().saturating_sub(clock);
            chunk.clear();
            length = 0;
        }
        Ok(took.as_nanos() as f64)
    }

    /// One step of a read: copies a page, or applies a delta.
    fn step(&self, page: &mut Page, step: &Step) -> anyhow::Result<()> {
        let bytes = self.delta(step);
        if step.image {
            page.copy_from_slice(bytes);
        } else {
            ironpage_redo::apply(page, step.place, bytes)?;
        }
        Ok(())
    }

    fn apply_all(&self, clock: Duration) -> anyhow::Result<f64> {
        let mut buffers = vec![[1; PAGE_SIZE]; PAGES_AT_ONCE];
        let (mut took, mut rest) = (Duration::ZERO, &self.steps[..]);
        for (chunk, bases) in self.bases.chunks(PAGES_AT_ONCE).enumerate() {
            let first = chunk * PAGES_AT_ONCE;
            let (now, later) = rest.split_at(rest.partition_point(|step| step.page < first + bases.len()));
            rest = later;
            for (buffer, base) in buffers.iter_mut().zip(bases) {
                buffer.copy_from_slice(base.as_deref().unwrap_or(&[0; PAGE_SIZE]));
            }
            now.iter().for_each(|step| into_cache(self.delta(step)));
            let begin = Instant::now();
            for step in now {
                let buffer = buffers.get_mut(step.page - first).context("a page outside of its chunk")?;
                self.step(buffer, step)?;
            }
            took += begin.elapsed().saturating_sub(clock);
        }
        black_box(&buffers);
        Ok(took.as_nanos() as f64)
    }

    /// Measures each delta separately. The time for reading the clock is subtracted.
    pub fn types(&self, records: &Records) -> anyhow::Result<Vec<TypeRow>> {
        #[derive(Default)]
        struct Sum {
            blocks: u64,
            record_bytes: u64,
            delta_bytes: u64,
            encode: Vec<f64>,
            apply: Vec<f64>,
        }
        let since = Instant::now();
        let clock = cost_of(|| since.elapsed());
        let mut sums: BTreeMap<Name, Sum> = BTreeMap::new();
        let (mut out, mut page) = (Vec::with_capacity(1 << 17), [0; PAGE_SIZE]);
        for (bytes, end_lsn) in records.iter() {
            let record = DecodedRecord::decode(bytes)?;
            into_cache(bytes);
            for block in &record.blocks {
                out.clear();
                let begin = Instant::now();
                let made = made_of(&record, block, end_lsn, &mut page, &mut out)?;
                let took = begin.elapsed().saturating_sub(clock);
                let kind = match made {
                    Made::Page => Some(Kind::Image),
                    Made::Delta(Encoded::Native) => Kind::of(&out).ok(),
                    Made::Delta(_) => continue,
                };
                sums.entry(name_of(&record, kind)).or_default().encode.push(took.as_nanos() as f64);
            }
        }
        let (mut page, mut number) = ([0; PAGE_SIZE], usize::MAX);
        for step in &self.steps {
            if step.page != number {
                number = step.page;
                let base = self.bases.get(number).and_then(|base| base.as_deref());
                page.copy_from_slice(base.unwrap_or(&[0; PAGE_SIZE]));
            }
            let delta = self.delta(step);
            into_cache(delta);
            let begin = Instant::now();
            self.step(&mut page, step)?;
            let took = begin.elapsed().saturating_sub(clock);
            let sum = sums.entry(step.name).or_default();
            sum.blocks += 1;
            sum.record_bytes += step.record_bytes as u64;
            sum.delta_bytes += delta.len() as u64;
            sum.apply.push(took.as_nanos() as f64);
        }
        let native = sums.into_iter().map(|((rmgr, name), mut sum)| TypeRow {
            rmgr,
            name,
            native: true,
            blocks: sum.blocks,
            record_bytes: sum.record_bytes as f64 / sum.blocks.max(1) as f64,
            delta_bytes: sum.delta_bytes as f64 / sum.blocks.max(1) as f64,
            encode_ns: Spread::of(&mut sum.encode),
            apply_ns: Spread::of(&mut sum.apply),
            worker_ns: None,
        });
        let worker = self.share.worker_types.iter().map(|((rmgr, name), blocks)| TypeRow {
            rmgr,
            name,
            native: false,
            blocks: *blocks,
            record_bytes: 0.0,
            delta_bytes: 0.0,
            encode_ns: None,
            apply_ns: None,
            worker_ns: None,
        });
        Ok(native.chain(worker).collect())
    }

    /// The pages that have at least a hundred deltas.
    pub fn chains(&self) -> impl Iterator<Item = Chain<'_>> {
        let chains = self.steps.chunk_by(|one, next| one.page == next.page).filter(|chain| chain.len() >= HUNDRED);
        chains.take(CHAINS_MAX).map(|chain| {
            let base = chain.first().and_then(|step| self.bases.get(step.page)).and_then(|base| base.as_deref());
            let value = |step: &Step| {
                let bytes = Cow::Borrowed(self.delta(step));
                (step.place, if step.image { Value::Image(bytes) } else { Value::Delta(bytes) })
            };
            Chain { base: base.unwrap_or(&[0; PAGE_SIZE]), steps: chain.iter().take(HUNDRED).map(value).collect() }
        })
    }
}

fn into_cache(bytes: &[u8]) {
    black_box(crc32c(bytes));
}

/// The cost of reading a clock twice: the median of many attempts.
fn cost_of(clock: impl Fn() -> Duration) -> Duration {
    let mut costs: Vec<_> = (0..10_001).map(|_| (clock(), clock())).map(|(begin, end)| end.saturating_sub(begin)).collect();
    costs.sort();
    costs.get(costs.len() / 2).copied().unwrap_or_default()
}

/// The result of ingest for a block.
#[derive(PartialEq, Eq)]
enum Made {
    Page,
    Delta(Encoded),
}

fn made_of(
    record: &DecodedRecord<'_>,
    block: &Block<'_>,
    end_lsn: Lsn,
    page: &mut Page,
    out: &mut Vec<u8>,
) -> anyhow::Result<Made> {
    if block.applied_image().is_some() && ironpage_redo::restore(version::records(), record, block, end_lsn, page)? {
        return Ok(Made::Page);
    }
    Ok(Made::Delta(ironpage_redo::encode(version::records(), HintBits::Unlogged, record, block, out)?))
}
