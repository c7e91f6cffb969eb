//! Reads one layer file.

use super::context::LayerKey;
use super::resident::{Resident, map_index};
use super::{Access, Content, LayerContext, Piece, VERSIONS_PER_TURN, count};
use crate::page::PageBuf;
use crate::planted::planted;
use crate::store::StoreError;
use ironpage_io::fs::File;
use ironpage_io::futures::join;
use ironpage_io::{IoBuf, fs, yield_now};
use ironpage_layout::crc::crc32c;
use ironpage_layout::key::KEY_SIZE;
use ironpage_layout::layer::filter::hash;
use ironpage_layout::layer::index::{Entry, IndexBlock};
use ironpage_layout::layer::{BLOCK_SIZE, Body, Header, ImageRef, LayerError, LayerRecord, block_align_up, run, unpack};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::{Key, Lsn, Value};
use std::ops::RangeInclusive;
use std::rc::Rc;

/// Longest stretch of runs a scan reads at once.
const SCAN_SPAN_BYTES_MAX: u64 = 1 << 20;

/// A layer file, as one reader uses it. Nothing is read from the file before it is needed.
#[derive(Clone, Copy)]
pub struct Layer<'a> {
    pub context: &'a Rc<LayerContext>,
    pub record: &'a LayerRecord,
    pub access: &'a Access,
}

/// A key in the forms that a search in layers needs.
pub struct Wanted {
    encoded: [u8; KEY_SIZE],
    pub(super) hash: u64,
}

impl Wanted {
    pub fn of(key: Key) -> Wanted {
        let encoded = key.encode();
        Wanted { encoded, hash: hash(&encoded) }
    }
}

impl Layer<'_> {
    /// Finds the index entry of `key` without reading from disk. The outer `None` means that this is not possible.
    pub fn find_in_memory(&self, key: &Wanted) -> Result<Option<Option<Entry>>, StoreError> {
        let caches = &self.context.caches;
        let mapped = caches.files.borrow_mut().mapped(self.key());
        let Some(resident) = mapped.or_else(|| caches.residents.borrow_mut().get(self.key())) else { return Ok(None) };
        let Some(number) = self.block_of(&resident, key) else { return Ok(Some(None)) };
        let search = |block: &[u8]| {
            count(&self.context.counters.index_hits, 1);
            self.entry(&resident.header, number, block, key)
        };
        if let Some(block) = resident.index_block(number) {
            return search(block).map(Some);
        }
        if !self.access.class.is_background()
            && let Some(file) = caches.files.borrow_mut().count_search(self.key(), resident.header.index_blocks)
        {
            map_index(caches, self.key(), resident.header, file);
        }
        let cached = caches.blocks.borrow_mut().get((self.key(), number));
        cached.map(|block| search(&block)).transpose()
    }

    /// The only index block that may have the key.
    fn block_of(&self, resident: &Resident, key: &Wanted) -> Option<u32> {
        if !resident.may_hold(key) {
            count(&self.context.counters.filtered, 1);
            return None;
        }
        resident.fences().block_of(&key.encoded)
    }

    /// Finds the index entry of `key`, if the layer has one.
    pub async fn find(self, key: &Wanted) -> Result<Option<Entry>, StoreError> {
        let resident = self.resident().await?;
        let Some(number) = self.block_of(&resident, key) else { return Ok(None) };
        let block = self.index_block(&resident.header, number).await?;
        self.entry(&resident.header, number, &block, key)
    }

    /// The versions of an entry within `lsns`, newest first, up to and including the newest state.
    pub async fn versions(self, entry: Entry, lsns: RangeInclusive<Lsn>) -> Result<Vec<Piece>, StoreError> {
        match self.versions_once(entry, lsns.clone()).await {
            Err(error) if self.may_repeat(&error) => Box::pin(self.versions_once(entry, lsns)).await,
            read => read,
        }
    }

    /// A read that finds damage marks the file. Its second attempt then takes the damaged part from the bucket.
    fn may_repeat(&self, error: &StoreError) -> bool {
        matches!(error, StoreError::Layer { .. }) && self.context.caches.bucket.is_some()
    }

    async fn versions_once(self, entry: Entry, lsns: RangeInclusive<Lsn>) -> Result<Vec<Piece>, StoreError> {
        match entry.image.filter(|_| lsns.contains(&entry.state_lsn) && needed_length(&entry, *lsns.end()) == 0) {
            Some(image) => Ok(vec![self.piece(entry.state_lsn, Content::Page(self.image(image).await?))]),
            // Every read of a page moves its whole future several times, so the larger steps are boxed.
            None => Box::pin(self.versions_of_run(entry, lsns)).await,
        }
    }

    async fn versions_of_run(self, entry: Entry, lsns: RangeInclusive<Lsn>) -> Result<Vec<Piece>, StoreError> {
        let length = needed_length(&entry, *lsns.end());
        let runs = || self.runs(std::slice::from_ref(&entry), *lsns.end());
        let (span, mut page) = match entry.image.filter(|_| lsns.contains(&entry.state_lsn)) {
            Some(image) => join(runs(), self.image(image)).await.map(|(span, page)| (span, Some(page)))?,
            None => (runs().await?, None),
        };
        let mut pieces = Vec::new();
        for (number, version) in (1..).zip(self.decode(&entry, span.get(entry.run, length).unwrap_or_default())) {
            let (lsn, body) = version?;
            if lsns.contains(&lsn) {
                let content = match (body, page.take_if(|_| body.is_state())) {
                    (Body::Inline(bytes), _) => Content::Bytes(bytes.to_vec()),
                    (Body::Packed(packed), _) => Content::Page(self.unpack(packed, entry.run)?),
                    (Body::Image(_), Some(page)) => Content::Page(page),
                    (Body::Image(image), None) => Content::Page(self.image(image).await?),
                };
                pieces.push(self.piece(lsn, content));
            }
            if lsn < *lsns.start() || lsn <= *lsns.end() && body.is_state() {
                break;
            }
            if number % VERSIONS_PER_TURN == 0 {
                yield_now().await;
            }
        }
        Ok(pieces)
    }

    /// The newest version up to `lsn` of each key in the range that has one, in key order. Images are not read: a `ZeroPage`
    /// stands for each.
    pub async fn scan(self, keys: &RangeInclusive<Key>, lsn: Lsn) -> Result<Vec<(Key, Piece)>, StoreError> {
        match self.scan_once(keys, lsn).await {
            Err(error) if self.may_repeat(&error) => self.scan_once(keys, lsn).await,
            read => read,
        }
    }

    async fn scan_once(self, keys: &RangeInclusive<Key>, lsn: Lsn) -> Result<Vec<(Key, Piece)>, StoreError> {
        let resident = self.resident().await?;
        let mut entries = Vec::new();
        for number in resident.fences().blocks_of(&keys.start().encode(), &keys.end().encode()) {
            let block = self.index_block(&resident.header, number).await?;
            let all = self.entries(&resident.header, number, &block)?;
            entries.extend(all.into_iter().filter(|entry| keys.contains(&entry.key) && entry.first_lsn <= lsn));
        }
        let length = |entry: &Entry| needed_length(entry, lsn);
        let mut found = Vec::new();
        let mut rest = &entries[..];
        while let Some(first) = rest.first() {
            // Runs lie in key order, so neighbouring runs are read together.
            let end = |entry: &Entry| entry.run + length(entry);
            let near = |entry: &&Entry| entry.run >= first.run && end(entry) <= first.run + SCAN_SPAN_BYTES_MAX;
            let (group, behind) = rest.split_at(rest.iter().take_while(near).count().max(1));
            rest = behind;
            let span = self.runs(group, lsn).await?;
            for entry in group {
                let mut versions = self.decode(entry, span.get(entry.run, length(entry)).unwrap_or_default());
                let newest = versions.find(|version| !version.as_ref().is_ok_and(|version| version.0 > lsn));
                let Some((lsn, body)) = newest.transpose()? else { continue };
                let mut bytes = Vec::new();
                match body {
                    Body::Inline(value) if Value::encoded_image(value).is_none() => bytes.extend_from_slice(value),
                    _ => Value::ZeroPage.encode(&mut bytes),
                }
                found.push((entry.key, self.piece(lsn, Content::Bytes(bytes))));
            }
        }
        Ok(found)
    }

    /// The next entries after the key `after`, or the first ones: at most those of one index block. Empty at the layer's end.
    pub async fn entries_after(self, after: Option<Key>) -> Result<Vec<Entry>, StoreError> {
        let resident = self.resident().await?;
        let from = after.unwrap_or(Key::MIN).max(self.record.key_from);
        for number in resident.fences().blocks_of(&from.encode(), &self.record.key_max.encode()) {
            let block = self.index_block(&resident.header, number).await?;
            let mut entries = self.entries(&resident.header, number, &block)?;
            entries.retain(|entry| Some(entry.key) > after);
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
        Ok(Vec::new())
    }

    /// Puts the index of a layer that was just written into the caches. `bytes` are those of the file from the index on.
    pub(super) fn remember(&self, header: Header, bytes: &[u8]) -> Result<(), StoreError> {
        let (index, rest) = bytes.split_at((header.fences - header.index) as usize);
        let mut blocks = self.context.caches.blocks.borrow_mut();
        for (number, block) in (0..).zip(index.chunks(BLOCK_SIZE)) {
            blocks.insert((self.key(), number), Rc::new(IoBuf::copy_of(block)), BLOCK_SIZE);
        }
        self.make_resident(header, rest).map(drop)
    }

    pub(super) fn key(&self) -> LayerKey {
        self.context.key(self.record)
    }

    pub(super) fn damaged(&self, source: LayerError) -> StoreError {
        self.context.note_damage(self.record);
        StoreError::Layer { path: self.context.path(self.record), source }
    }

    pub(super) fn piece(&self, lsn: Lsn, content: Content) -> Piece {
        Piece { lsn, sequence: self.record.sequence, content }
    }

    /// `None` if only the bucket has the layer.
    async fn file(&self) -> Result<Option<Rc<File>>, StoreError> {
        let open = self.context.caches.files.borrow_mut().get(self.key());
        let file = if open.is_none() && self.context.is_local(self.record) { Box::pin(self.open()).await? } else { open };
        Ok(file.map(|file| if file.class() == self.access.class { file } else { Rc::new(file.with_class(self.access.class)) }))
    }

    async fn open(&self) -> Result<Option<Rc<File>>, StoreError> {
        let (context, options) = (self.context, fs::Options { read: true, direct: true, ..Default::default() });
        let file = match File::open(context.path(self.record), options).await {
            Err(error) if error.is_not_found() && context.caches.bucket.is_some() => {
                context.note_absence(self.record);
                return Ok(None);
            }
            Err(error) if error.is_not_found() && context.main.is_some() && !self.access.class.is_background() => {
                return Ok(None);
            }
            opened => Rc::new(opened?),
        };
        // A file that was evicted meanwhile would keep its space for as long as it is open.
        if context.is_local(self.record) {
            context.caches.files.borrow_mut().insert(self.key(), file.clone());
        }
        Ok(Some(file))
    }

    /// Reads bytes of the layer, in whole blocks. If the file ends too early, the error says that it was cut short. Bytes from the
    /// bucket may be damaged on their way, so they are fetched until `check` accepts them. Those of a file are checked here only if
    /// it is known to be damaged, because the caller checks them anyway.
    pub(super) async fn read(
        &self,
        what: &'static str,
        place: (u64, u64),
        check: &dyn Fn(&[u8]) -> Result<(), LayerError>,
    ) -> Result<Span, StoreError> {
        match self.read_first_copy(what, place, check).await {
            Ok(span) if !self.context.is_damaged(self.record) => Ok(span),
            read => Box::pin(self.check_or_fetch(read, place, check)).await,
        }
    }

    /// Like [`Layer::read`], but always checks.
    async fn read_checked(
        &self,
        what: &'static str,
        place: (u64, u64),
        check: &dyn Fn(&[u8]) -> Result<(), LayerError>,
    ) -> Result<Span, StoreError> {
        Box::pin(self.check_or_fetch(self.read_first_copy(what, place, check).await, place, check)).await
    }

    /// Takes from the bucket what the file has not given intact.
    async fn check_or_fetch(
        &self,
        read: Result<Span, StoreError>,
        (offset, length): (u64, u64),
        check: &dyn Fn(&[u8]) -> Result<(), LayerError>,
    ) -> Result<Span, StoreError> {
        let check = |span: &Span| check(span.get(offset, length).unwrap_or_default());
        let damage = match read {
            Ok(span) if span.is_fetched => return Ok(span),
            Ok(span) => match check(&span) {
                Ok(()) => return Ok(span),
                Err(error) => self.damaged(error),
            },
            Err(StoreError::Io(error)) if error.is_damage() => {
                self.context.note_damage(self.record);
                StoreError::Io(error)
            }
            Err(cut @ StoreError::Layer { .. }) => cut,
            Err(other) => return Err(other),
        };
        let blocks = offset - offset % BLOCK_SIZE as u64..block_align_up(offset + length);
        if self.context.caches.bucket.is_none() || blocks.end > self.record.file_length {
            return Err(damage);
        }
        self.fetch(blocks, &check).await.map_err(|error| if let StoreError::LostLayer { .. } = error { damage } else { error })
    }

    async fn read_first_copy(
        &self,
        what: &'static str,
        (offset, length): (u64, u64),
        check: &dyn Fn(&[u8]) -> Result<(), LayerError>,
    ) -> Result<Span, StoreError> {
        let block = BLOCK_SIZE as u64;
        let start = offset / block * block;
        let end = block_align_up(offset + length);
        let cut = |found| LayerError::Truncated { what, offset, needed: length, found };
        if end > self.record.file_length {
            return Err(self.damaged(cut(self.record.file_length.saturating_sub(offset))));
        }
        let Some(file) = self.file().await? else {
            let check = |span: &Span| check(span.get(offset, length).unwrap_or_default());
            return match self.context.main {
                Some(main) => Box::pin(self.fetch_through(main, start..end, &check)).await,
                None => Box::pin(self.fetch(start..end, &check)).await,
            };
        };
        count(&self.access.device_reads, 1);
        if let Some(neighbours) = &self.access.neighbours
            && let Some(buf) = Box::pin(neighbours.read(self.key(), &file, offset..offset + length)).await
        {
            count(&self.context.counters.device_bytes, length);
            return Ok(Span { buf, start: offset, is_fetched: false });
        }
        let mut buf = IoBuf::with_capacity((end - start) as usize);
        buf.set_len((end - start) as usize);
        let (result, mut buf) = file.read_at(buf, start).await;
        let got = result? as u64;
        count(&self.context.counters.device_bytes, got);
        if start + got < offset + length {
            return Err(self.damaged(cut((start + got).saturating_sub(offset))));
        }
        buf.truncate(got as usize);
        Ok(Span { buf, start, is_fetched: false })
    }

    /// Reads what a read at `lsn` needs of the runs of `entries`. The first of them begins first.
    async fn runs(&self, entries: &[Entry], lsn: Lsn) -> Result<Span, StoreError> {
        let start = entries.first().map_or(0, |first| first.run);
        let end = entries.iter().map(|entry| entry.run + needed_length(entry, lsn)).fold(start, u64::max);
        if end == start {
            return Ok(Span::default());
        }
        count(&self.context.counters.run_reads, 1);
        let check = |bytes: &[u8]| {
            let run = |entry: &Entry| slice(bytes, start, entry.run, needed_length(entry, lsn)).unwrap_or_default();
            entries.iter().try_for_each(|entry| self.check_run(entry, run(entry)))
        };
        self.read("run", (start, end - start), &check).await.inspect(|span| self.note_value_read(span))
    }

    pub(super) fn check_run(&self, entry: &Entry, bytes: &[u8]) -> Result<(), LayerError> {
        run::decode(self.record.id(&self.context.timeline).salt(), entry, bytes).try_for_each(|version| version.map(drop))
    }

    /// Only the reads of clients keep a layer on the disk, or bring it back.
    fn note_value_read(&self, span: &Span) {
        match span.is_fetched {
            _ if self.access.class.is_background() => {}
            true => self.context.note_remote_read(self.record),
            false => self.context.note_use(self.record),
        }
    }

    pub(super) async fn resident(&self) -> Result<Rc<Resident>, StoreError> {
        let caches = &self.context.caches;
        loop {
            if let Some(resident) = caches.residents.borrow_mut().get(self.key()) {
                return Ok(resident);
            }
            if !caches.loading.borrow().contains(&self.key()) {
                break;
            }
            caches.loaded.notified().await;
        }
        // Nobody may wait for a read in the background, which can take long. Reads of the bucket share their requests anyway, and
        // must not fail one after the other.
        let mut loading = (!self.access.class.is_background()).then(|| Loading::begin(*self));
        if !matches!(self.file().await, Ok(Some(_))) || self.context.is_damaged(self.record) {
            loading.take();
        }
        let decode = |block: &[u8]| self.record.decode_header(&self.context.timeline, block);
        let block = self.read_checked("layer header", (0, BLOCK_SIZE as u64), &|block| decode(block).map(drop)).await?;
        let header = decode(&block.buf).map_err(|error| self.damaged(error))?;
        let place = (header.fences, header.filter + header.filter_length() - header.fences);
        let rest = self.read_checked("fences and filter", place, &|bytes| Resident::decode(header, bytes).map(drop)).await?;
        self.make_resident(header, &rest.buf)
    }

    fn make_resident(&self, header: Header, bytes: &[u8]) -> Result<Rc<Resident>, StoreError> {
        let resident = Rc::new(Resident::decode(header, bytes).map_err(|error| self.damaged(error))?);
        self.context.caches.residents.borrow_mut().insert(self.key(), resident.clone(), resident.bytes());
        Ok(resident)
    }

    async fn index_block(&self, header: &Header, number: u32) -> Result<Rc<IoBuf>, StoreError> {
        let (context, key) = (self.context, (self.key(), number));
        if let Some(block) = context.caches.blocks.borrow_mut().get(key) {
            count(&context.counters.index_hits, 1);
            return Ok(block);
        }
        count(&context.counters.index_reads, 1);
        let offset = header.index_block(number);
        let check = |block: &[u8]| IndexBlock::decode(header.salt(), offset, block).map(drop);
        let block = self.read_checked("index block", (offset, BLOCK_SIZE as u64), &check).await?.buf;
        let block = Rc::new(block);
        context.caches.blocks.borrow_mut().insert(key, block.clone(), BLOCK_SIZE);
        Ok(block)
    }

    fn entry(&self, header: &Header, number: u32, block: &[u8], key: &Wanted) -> Result<Option<Entry>, StoreError> {
        let found = IndexBlock::trusted(header.index_block(number), block).and_then(|block| block.find(&key.encoded));
        found.and_then(|entry| entry.map(|entry| checked(header, entry)).transpose()).map_err(|error| self.damaged(error))
    }

    /// The entries of a verified index block, without those that compaction has moved elsewhere.
    pub(super) fn entries(&self, header: &Header, number: u32, block: &[u8]) -> Result<Vec<Entry>, StoreError> {
        let block = IndexBlock::trusted(header.index_block(number), block);
        let entries = block.and_then(|block| block.entries().map(|entry| checked(header, entry?)).collect());
        let mut entries: Vec<Entry> = entries.map_err(|error| self.damaged(error))?;
        entries.retain(|entry| entry.key >= self.record.key_from);
        Ok(entries)
    }

    /// `bytes` are the entry's run, or the run's head.
    pub(super) fn decode<'b>(&self, entry: &Entry, bytes: &'b [u8]) -> impl Iterator<Item = Result<(Lsn, Body<'b>), StoreError>> {
        let salt = self.record.id(&self.context.timeline).salt();
        run::decode(salt, entry, bytes).map(|version| version.map_err(|error| self.damaged(error)))
    }

    pub(super) fn unpack(&self, packed: &[u8], offset: u64) -> Result<PageBuf, StoreError> {
        let mut page = PageBuf::zeros();
        unpack(packed, offset, &mut page).map_err(|error| self.damaged(error))?;
        Ok(page)
    }

    /// Reads and checks an image of the image section.
    async fn image(&self, image: ImageRef) -> Result<PageBuf, StoreError> {
        count(&self.context.counters.image_reads, 1);
        let span = self.read("page image", (image.offset(), image.length()), &|stored| check_image(image, stored)).await?;
        self.note_value_read(&span);
        // Images are aligned to blocks, so the buffer begins with the image.
        let mut buf = span.buf;
        buf.truncate(image.length() as usize);
        if image.is_packed() {
            buf = self.unpack(&buf, image.offset())?.into_buf();
        }
        let crc = if planted("image-not-checked") {
            crc32c(&buf)
        } else {
            image.check(&buf).map_err(|error| self.damaged(error))?;
            image.crc
        };
        let (needed, found) = (PAGE_SIZE as u64, buf.len() as u64);
        PageBuf::of_read(buf, crc)
            .ok_or_else(|| self.damaged(LayerError::Truncated { what: "page image", offset: image.offset(), needed, found }))
    }
}

/// Bytes of an entry's run that a read at `lsn` needs.
fn needed_length(entry: &Entry, lsn: Lsn) -> u64 {
    u64::from(if entry.state_lsn > lsn { entry.run_length } else { entry.head_length })
}

pub(super) fn check_image(image: ImageRef, stored: &[u8]) -> Result<(), LayerError> {
    image.decode(stored, &mut PageBuf::zeros())
}

fn checked(header: &Header, entry: Entry) -> Result<Entry, LayerError> {
    let end = entry.run.checked_add(u64::from(entry.run_length));
    if entry.run < header.runs || end.is_none_or(|end| end > header.index) {
        return Err(LayerError::Malformed { what: "index entry", offset: entry.run, why: "it points outside the runs" });
    }
    Ok(entry)
}

/// Makes other reads of the layer wait until this is dropped, whether the load succeeded or not.
struct Loading<'a>(Layer<'a>);

impl Loading<'_> {
    fn begin(layer: Layer<'_>) -> Loading<'_> {
        layer.context.caches.loading.borrow_mut().insert(layer.key());
        Loading(layer)
    }
}

impl Drop for Loading<'_> {
    fn drop(&mut self) {
        self.0.context.caches.loading.borrow_mut().remove(&self.0.key());
        self.0.context.caches.loaded.notify_all();
    }
}

/// Bytes of a file from `start` on.
#[derive(Default)]
pub(super) struct Span {
    pub buf: IoBuf,
    pub start: u64,
    /// Whether the bytes come from the bucket.
    pub is_fetched: bool,
}

impl Span {
    /// `None` unless the span contains the whole range.
    pub fn get(&self, offset: u64, length: u64) -> Option<&[u8]> {
        slice(&self.buf, self.start, offset, length)
    }
}

/// A part of `bytes`, which lie at `start` of their file.
fn slice(bytes: &[u8], start: u64, offset: u64, length: u64) -> Option<&[u8]> {
    bytes.get(offset.checked_sub(start)? as usize..)?.get(..length as usize)
}
