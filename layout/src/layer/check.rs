//! Checks a whole layer file in memory, as far as that is possible without the manifest.

use super::filter::{Filter, hash};
use super::index::{Entry, IndexBlock};
use super::{BLOCK_SIZE, Body, Fences, Header, ImageRef, LayerError, run, unpack};
use crate::lsn::Lsn;
use crate::rel::PAGE_SIZE;

/// Checks every CRC, and that header, fences, filter, index, runs and images agree with each other. `file` is the whole file.
pub fn check(file: &[u8]) -> Result<Header, LayerError> {
    let mut check = Check::begin(file)?;
    loop {
        if let Some(header) = check.step()? {
            return Ok(header);
        }
    }
}

/// A [`check`] in small steps.
pub struct Check<'a> {
    file: &'a [u8],
    header: Header,
    pub(super) fences: Fences<'a>,
    filter: Filter<'a>,
    blocks: std::ops::Range<u32>,
    seen: Seen,
}

impl Check<'_> {
    pub fn begin(file: &[u8]) -> Result<Check<'_>, LayerError> {
        let header = Header::decode(file)?;
        if file.len() as u64 != header.file_length {
            let (needed, found) = (header.file_length, file.len() as u64);
            return Err(LayerError::Truncated { what: "layer", offset: 0, needed, found });
        }
        let fences_bytes = part(file, "fences", header.fences, header.fences_length())?;
        let fences = Fences::decode(fences_bytes, header.fences, header.fences_crc)?;
        let filter_bytes = part(file, "filter", header.filter, header.filter_length())?;
        let filter = Filter::decode(filter_bytes, header.filter, header.filter_crc)?;
        Ok(Check { file, blocks: 0..header.index_blocks, header, fences, filter, seen: Seen::default() })
    }

    /// Checks the keys of one index block. Returns the header once the whole file is checked.
    pub fn step(&mut self) -> Result<Option<Header>, LayerError> {
        let Check { file, header, fences, filter, blocks, seen } = self;
        if let Some(number) = blocks.next() {
            let offset = header.index_block(number);
            let block = IndexBlock::decode(header.salt(), offset, part(file, "index block", offset, BLOCK_SIZE as u64)?)?;
            for entry in block.entries() {
                let entry = entry?;
                let key = entry.key.encode();
                if fences.block_of(&key) != Some(number) || !filter.may_hold(hash(&key)) {
                    return Err(malformed("index block", offset, "fences or filter deny one of its keys"));
                }
                check_entry(file, header, &entry, seen)?;
            }
            return Ok(None);
        }
        if seen.last != Some(header.key_max) || (seen.keys, seen.versions) != (header.keys, header.versions) {
            return Err(malformed("layer header", 0, "its counts or last key are not those of the index"));
        }
        Ok(Some(*header))
    }
}

/// Running totals over the index entries checked so far.
#[derive(Default)]
pub(super) struct Seen {
    keys: u64,
    versions: u64,
    last: Option<crate::Key>,
}

pub(super) fn check_entry(file: &[u8], header: &Header, entry: &Entry, seen: &mut Seen) -> Result<(), LayerError> {
    let wrong = |why| Err(malformed("index entry", entry.run, why));
    if entry.key < header.key_min || seen.last.is_some_and(|last| last >= entry.key) {
        return wrong("its key is out of order");
    }
    let end = entry.run.checked_add(u64::from(entry.run_length));
    if entry.run < header.runs || end.is_none_or(|end| end > header.index) {
        return wrong("it points outside the runs");
    }
    let bytes = part(file, "run", entry.run, u64::from(entry.run_length))?;
    let head = bytes.get(..entry.head_length as usize).ok_or(malformed("run", entry.run, "cut short"))?;
    let decode = |bytes| run::decode(header.salt(), entry, bytes).collect::<Result<Vec<_>, _>>();
    let (head, versions) = (decode(head)?, decode(bytes)?);
    let state = head.last().filter(|(_, body)| body.is_state()).map_or(Lsn::INVALID, |version| version.0);
    if head.iter().rev().skip(1).any(|(_, body)| body.is_state()) || state != entry.state_lsn {
        return wrong("its head does not end with the newest state");
    }
    if versions.len() as u64 != u64::from(entry.versions) || versions.first().map(|version| version.0) != Some(entry.last_lsn) {
        return wrong("its count or newest LSN is not that of the run");
    }
    let in_range = |lsn| (header.lsn_min.max(entry.first_lsn)..=header.lsn_max).contains(&lsn);
    if !versions.iter().all(|version| in_range(version.0)) {
        return wrong("its versions are outside its LSNs, or the layer's");
    }
    for (_, body) in &versions {
        match body {
            Body::Inline(_) => {}
            Body::Packed(packed) => unpack(packed, entry.run, &mut [0; PAGE_SIZE])?,
            Body::Image(image) => check_image(file, header, image)?,
        }
    }
    seen.keys += 1;
    seen.versions += versions.len() as u64;
    seen.last = Some(entry.key);
    Ok(())
}

fn check_image(file: &[u8], header: &Header, image: &ImageRef) -> Result<(), LayerError> {
    if image.offset() < BLOCK_SIZE as u64 || image.offset() + image.length() > header.runs {
        return Err(malformed("image", image.offset(), "it lies outside the images"));
    }
    image.decode(part(file, "page image", image.offset(), image.length())?, &mut [0; PAGE_SIZE])
}

fn malformed(what: &'static str, offset: u64, why: &'static str) -> LayerError {
    LayerError::Malformed { what, offset, why }
}

pub(super) fn part<'a>(file: &'a [u8], what: &'static str, offset: u64, length: u64) -> Result<&'a [u8], LayerError> {
    let found = (file.len() as u64).saturating_sub(offset);
    let cut = LayerError::Truncated { what, offset, needed: length, found };
    let start = usize::try_from(offset).map_err(|_| cut.clone())?;
    file.get(start..).and_then(|rest| rest.get(..usize::try_from(length).ok()?)).ok_or(cut)
}
