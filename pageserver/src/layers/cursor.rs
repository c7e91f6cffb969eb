//! Walks through layer files in key order, with large reads that bypass the cache of index blocks.

use super::layer::{Span, check_image};
use super::{Access, Content, Edit, Layer, LayerContext, Piece, VERSIONS_PER_TURN};
use crate::page::PageBuf;
use crate::store::StoreError;
use ironpage_io::yield_now;
use ironpage_layout::layer::index::{Entry, IndexBlock};
use ironpage_layout::layer::{BLOCK_SIZE, Body, Header, LayerError, LayerRecord};
use std::collections::VecDeque;
use std::rc::Rc;

/// Bytes of one read in each of a file's three sections.
const AHEAD_BYTES: u64 = 256 << 10;
const REMOTE_AHEAD_BYTES: u64 = 1 << 20;

/// Stands at one key of some files whose keys follow one another.
pub struct Cursor<'a> {
    context: &'a Rc<LayerContext>,
    access: &'a Access,
    files: &'a [LayerRecord],
    /// Number of files that lie behind the cursor.
    passed: usize,
    /// The file after those. `None` at the end.
    open: Option<Open<'a>>,
}

struct Open<'a> {
    layer: Layer<'a>,
    header: Header,
    /// What is left of the last index block. The cursor stands at the first of them.
    entries: VecDeque<Entry>,
    next_block: u32,
    index: Section,
    runs: Section,
    images: Section,
}

/// The part of a section that was read last.
struct Section {
    what: &'static str,
    end: u64,
    span: Span,
}

impl<'a> Cursor<'a> {
    /// A cursor at the first key of `files`.
    pub async fn new(
        context: &'a Rc<LayerContext>,
        access: &'a Access,
        files: &'a [LayerRecord],
    ) -> Result<Cursor<'a>, StoreError> {
        let mut cursor = Cursor { context, access, files, passed: 0, open: None };
        cursor.advance().await?;
        Ok(cursor)
    }

    /// The entry at which the cursor stands. `None` at the end.
    pub fn entry(&self) -> Option<&Entry> {
        self.open.as_ref()?.entries.front()
    }

    /// Moves to the next key.
    pub async fn advance(&mut self) -> Result<(), StoreError> {
        if let Some(open) = &mut self.open {
            open.entries.pop_front();
        }
        while self.entry().is_none()
            && let Some(record) = self.files.get(self.passed)
        {
            match &mut self.open {
                None => self.open = Some(Open::new(Layer { context: self.context, record, access: self.access }).await?),
                Some(open) if open.next_block < open.header.index_blocks => open.read_block().await?,
                Some(_) => (self.open, self.passed) = (None, self.passed + 1),
            }
        }
        Ok(())
    }

    /// Appends all versions of the key at which the cursor stands, newest first.
    pub async fn read(&mut self, pieces: &mut Vec<Piece>) -> Result<(), StoreError> {
        let Some(Open { layer, entries, runs, images, .. }) = &mut self.open else { return Ok(()) };
        let Some(entry) = entries.front() else { return Ok(()) };
        let run = runs.get(layer, (entry.run, entry.run_length.into()), |run| layer.check_run(entry, run)).await?;
        for version in layer.decode(entry, run) {
            let (lsn, body) = version?;
            let content = match body {
                Body::Inline(bytes) => Content::Bytes(bytes.to_vec()),
                Body::Packed(packed) => Content::Page(layer.unpack(packed, entry.run)?),
                Body::Image(image) => {
                    let stored = images.get(layer, (image.offset(), image.length()), |stored| check_image(image, stored)).await?;
                    let mut page = PageBuf::zeros();
                    image.decode(stored, &mut page).map_err(|error| layer.damaged(error))?;
                    Content::Page(page)
                }
            };
            pieces.push(layer.piece(lsn, content));
            if pieces.len().is_multiple_of(VERSIONS_PER_TURN) {
                yield_now().await;
            }
        }
        Ok(())
    }

    /// Makes `edit` remove all keys that the cursor has passed.
    pub fn remove_passed(&self, edit: &mut Edit) {
        edit.remove.extend(&self.files[..self.passed]);
        if let Some((entry, record)) = self.entry().zip(self.files.get(self.passed)) {
            edit.replace(LayerRecord { key_from: entry.key, ..*record });
        }
    }
}

impl<'a> Open<'a> {
    async fn new(layer: Layer<'a>) -> Result<Open<'a>, StoreError> {
        let resident = layer.resident().await?;
        let header = resident.header;
        let section = |what, end| Section { what, end, span: Span::default() };
        Ok(Open {
            layer,
            header,
            entries: VecDeque::new(),
            next_block: resident.fences().block_of(&layer.record.key_from.encode()).unwrap_or(0),
            index: section("index block", header.fences),
            runs: section("run", header.index),
            images: section("page image", header.runs),
        })
    }

    async fn read_block(&mut self) -> Result<(), StoreError> {
        let offset = self.header.index_block(self.next_block);
        let check = |block: &[u8]| IndexBlock::decode(self.header.salt(), offset, block).map(drop);
        let block = self.index.get(&self.layer, (offset, BLOCK_SIZE as u64), check).await?;
        check(block).map_err(|error| self.layer.damaged(error))?;
        self.entries = self.layer.entries(&self.header, self.next_block, block)?.into();
        self.next_block += 1;
        yield_now().await;
        Ok(())
    }
}

impl Section {
    /// See [`Layer::read`].
    async fn get(
        &mut self,
        layer: &Layer<'_>,
        (offset, length): (u64, u64),
        check: impl Fn(&[u8]) -> Result<(), LayerError>,
    ) -> Result<&[u8], StoreError> {
        let is_in_doubt = self.span.is_fetched || layer.context.is_damaged(layer.record);
        if length > 0 && self.span.get(offset, length).is_none_or(|bytes| is_in_doubt && check(bytes).is_err()) {
            let ahead = self.end.saturating_sub(offset).min(if self.span.is_fetched { REMOTE_AHEAD_BYTES } else { AHEAD_BYTES });
            let check = |bytes: &[u8]| check(bytes.get(..length as usize).unwrap_or_default());
            self.span = layer.read(self.what, (offset, ahead.max(length)), &check).await?;
        }
        Ok(self.span.get(offset, length).unwrap_or_default())
    }
}
