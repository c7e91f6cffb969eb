//! Writes one layer file.

use super::{Access, Layer, LayerContext, VERSIONS_PER_TURN};
use crate::store::StoreError;
use ironpage_io::fs::{self, File};
use ironpage_io::sched::Class;
use ironpage_io::{IoBuf, IoError, yield_now};
use ironpage_layout::layer::{BLOCK_SIZE, Encoder, LayerRecord, Role};
use ironpage_layout::{Key, Lsn, Value};
use std::path::Path;
use std::rc::Rc;

/// Bytes of one write. Only one write is in flight at a time, so that reads stay fast meanwhile.
const WRITE_BYTES: usize = 256 << 10;
/// A value costs about as much time as another version for each so many bytes.
const BYTES_PER_VERSION: usize = 128;

/// A layer file that is being written.
pub struct LayerWriter {
    sink: Sink,
    encoder: Encoder,
    /// Blocks of the image section that are not written yet.
    images: Vec<u8>,
    /// Work since other tasks last had a turn, in versions.
    work: usize,
}

impl LayerWriter {
    pub async fn create(path: &Path, encoder: Encoder, class: Class) -> Result<LayerWriter, StoreError> {
        let sink = Sink::create(path, BLOCK_SIZE as u64, class).await?;
        Ok(LayerWriter { sink, encoder, images: Vec::new(), work: 0 })
    }

    /// About how long the file would be if it were finished now.
    pub fn bytes(&self) -> u64 {
        self.encoder.bytes()
    }

    /// Adds the next key with its versions, newest first. Leaves out those that no read can see, because a newer state has the
    /// same LSN.
    pub async fn put(&mut self, key: Key, versions: impl Iterator<Item = (Lsn, &[u8])>) -> Result<(), StoreError> {
        let mut state = None;
        for (lsn, value) in versions {
            if state == Some(lsn) {
                continue;
            }
            state = Value::encoded_is_state(value).then_some(lsn);
            self.encoder.version(key, lsn, value, &mut self.images);
            self.work += 1 + value.len() / BYTES_PER_VERSION;
            if self.work >= VERSIONS_PER_TURN {
                self.work = 0;
                yield_now().await;
            }
        }
        if self.images.len() >= WRITE_BYTES {
            self.sink.write(&self.images[..WRITE_BYTES]).await?;
            self.images.drain(..WRITE_BYTES);
        }
        Ok(())
    }

    /// Writes the rest. The caller must give the file the name in its record, and flush it and its directory.
    pub async fn finish(mut self, context: &Rc<LayerContext>, role: Role) -> Result<(File, LayerRecord), StoreError> {
        let (header, rest) = self.encoder.finish();
        self.sink.write(&self.images).await?;
        self.sink.write(&rest).await?;
        assert_eq!(self.sink.position, header.file_length, "all of the layer was written");
        self.sink.file.write_all_at(IoBuf::copy_of(&header.encode()), 0).await.0?;
        let record = LayerRecord::of(&header, role);
        // Otherwise each flush and compaction would double the device reads of the page reads after it.
        if record.tier().is_some() {
            let layer = Layer { context, record: &record, access: &Access::default() };
            layer.remember(header, &rest[(header.index - header.runs) as usize..])?;
            context.note_use(&record);
        }
        Ok((self.sink.file, record))
    }
}

/// Appends to a file.
pub(super) struct Sink {
    pub file: File,
    position: u64,
}

impl Sink {
    /// Creates a file whose first write goes to `position`.
    pub async fn create(path: &Path, position: u64, class: Class) -> Result<Sink, IoError> {
        let options = fs::Options { write: true, create_new: true, direct: true, class, ..fs::Options::default() };
        Ok(Sink { file: File::open(path, options).await?, position })
    }

    /// `bytes` must be a whole number of blocks.
    pub async fn write(&mut self, bytes: &[u8]) -> Result<(), IoError> {
        for piece in bytes.chunks(WRITE_BYTES) {
            self.file.write_all_at(IoBuf::copy_of(piece), self.position).await.0?;
            self.position += piece.len() as u64;
        }
        Ok(())
    }
}
