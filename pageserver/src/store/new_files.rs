//! The layer files that one flush or one step of compaction writes, until a manifest names them.

use super::{Store, StoreError};
use crate::layers::{LayerWriter, SlotId, count};
use crate::planted::planted;
use ironpage_io::cores::CoreId;
use ironpage_io::fs::{self, File};
use ironpage_io::futures::{join, try_join_all};
use ironpage_io::sched::Class;
use ironpage_layout::layer::{Encoder, LayerId, LayerRecord, Role};
use ironpage_layout::{Key, Lsn};
use std::path::{Path, PathBuf};

/// Number of finished files that stay open, so that they can be flushed together.
const UNFLUSHED_MAX: usize = 16;

/// Files that no manifest names yet. If this is dropped before [`NewFiles::keep`], they become strays, which the store removes.
/// The store cannot be closed meanwhile.
pub(super) struct NewFiles {
    store: Store,
    class: Class,
    paths: Vec<PathBuf>,
    unflushed: Vec<File>,
    /// Whether a file got its name after the last flush of the directory.
    has_new_names: bool,
    /// The finished files.
    pub records: Vec<LayerRecord>,
}

/// The result of work on another core, with the files that it has left. Pass it to [`NewFiles::adopt`].
#[must_use]
pub(super) struct Written<T> {
    result: Result<T, StoreError>,
    paths: Vec<PathBuf>,
    records: Vec<LayerRecord>,
}

/// Takes keys of one slot in order. It begins a new file whenever one is full.
pub(super) struct Output {
    slot: SlotId,
    /// The role that the next finished file gets.
    pub role: Role,
    writer: Option<LayerWriter>,
}

impl Output {
    pub fn new(slot: SlotId, role: Role) -> Output {
        Output { slot, role, writer: None }
    }

    /// Bytes of the file that is being written.
    pub fn bytes(&self) -> u64 {
        self.writer.as_ref().map_or(0, LayerWriter::bytes)
    }
}

impl NewFiles {
    pub fn new(store: &Store, class: Class) -> NewFiles {
        store.inner.writers.update(|writers| writers + 1);
        NewFiles {
            store: store.clone(),
            class,
            paths: Vec::new(),
            unflushed: Vec::new(),
            has_new_names: false,
            records: Vec::new(),
        }
    }

    /// Lets the store's part on `core` write and flush some of these files. The work begins at once.
    pub fn write_on<T, W>(&self, core: CoreId, work: W) -> impl Future<Output = Written<T>> + use<T, W>
    where
        T: Send + 'static,
        W: AsyncFnOnce(&Store, &mut NewFiles) -> Result<T, StoreError> + Send + 'static,
    {
        let class = self.class;
        let written = self.store.ask(core, async move |part| {
            let mut files = NewFiles::new(&part, class);
            let result = match work(&part, &mut files).await {
                Ok(value) => files.make_durable().await.map(|()| value),
                error => error,
            };
            Ok(Written { result, paths: std::mem::take(&mut files.paths), records: std::mem::take(&mut files.records) })
        });
        async { written.await.unwrap_or_else(|error| Written { result: Err(error), paths: Vec::new(), records: Vec::new() }) }
    }

    /// Takes the files that another core has written. After an error they must not be published.
    pub fn adopt<T>(&mut self, written: Written<T>) -> Result<T, StoreError> {
        self.paths.extend(written.paths);
        self.has_new_names |= !written.records.is_empty();
        let value = written.result?;
        written
            .records
            .iter()
            .filter(|layer| layer.tier().is_some())
            .for_each(|layer| self.store.inner.context().note_use(layer));
        self.records.extend(written.records);
        Ok(value)
    }

    /// Adds a key with at least one version, newest first.
    pub async fn put(
        &mut self,
        output: &mut Output,
        key: Key,
        versions: impl Iterator<Item = (Lsn, &[u8])>,
    ) -> Result<(), StoreError> {
        self.store.check_open()?;
        // Compaction ends a step a few keys after its file is full. These keys should not get a file of their own.
        let bytes_max = self.store.inner.config.file_bytes;
        if output.bytes() >= bytes_max + bytes_max / 4 {
            self.finish(output).await?;
        }
        let writer = match &mut output.writer {
            Some(writer) => writer,
            none => none.insert(self.begin(output.slot).await?),
        };
        writer.put(key, versions).await
    }

    async fn begin(&mut self, SlotId { bits, slot }: SlotId) -> Result<LayerWriter, StoreError> {
        let sequence = match self.store.is_part() {
            true => self.store.ask(CoreId::FIRST, async |main| Ok(main.take_sequence())).await?,
            false => self.store.take_sequence(),
        };
        let timeline = self.store.timeline();
        let id = LayerId { tenant: timeline.tenant, timeline: timeline.timeline, slot, sequence };
        // The final name contains facts that are only known once the layer is written.
        let path = self.store.inner.layers_dir.join(format!("{:04x}-{sequence:08x}.tmp", slot.0));
        self.paths.push(path.clone());
        LayerWriter::create(&path, Encoder::new(id, bits), self.class).await
    }

    /// Finishes the file that `output` is writing, if there is one.
    pub async fn finish(&mut self, output: &mut Output) -> Result<(), StoreError> {
        let Some(writer) = output.writer.take() else { return Ok(()) };
        let inner = &*self.store.inner;
        let (file, record) = writer.finish(inner.context(), output.role).await?;
        count(&inner.counters.layer_bytes_written, record.file_length);
        let path = inner.context().path(&record);
        self.paths.push(path.clone());
        fs::rename(file.path(), path).await?;
        self.records.push(record);
        self.unflushed.push(file);
        self.has_new_names = true;
        if self.unflushed.len() >= UNFLUSHED_MAX {
            self.make_durable().await?;
        }
        Ok(())
    }

    /// Flushes the files, and all directory entries up to the timeline's own, at the same time. A journalling file system then
    /// makes a single commit of them, and a request for a new branch waits for every commit. The timeline's own directory is
    /// flushed together with the manifest. Only the first core flushes directories, because it remembers if that has failed.
    pub async fn make_durable(&mut self) -> Result<(), StoreError> {
        let (inner, files) = (&*self.store.inner, std::mem::take(&mut self.unflushed));
        if planted("layer-not-flushed") {
            return Ok(());
        }
        let is_new = !inner.state.borrow().published;
        let timelines = inner.manifest_path.parent().and_then(Path::parent).filter(|dir| is_new && !dir.as_os_str().is_empty());
        let dirs = std::mem::take(&mut self.has_new_names).then_some(&*inner.layers_dir).into_iter().chain(timelines);
        let dirs = dirs.filter(|_| !self.store.is_part());
        join(try_join_all(files.iter().map(File::sync_data)), try_join_all(dirs.map(fs::sync_dir))).await?;
        Ok(())
    }

    /// Leaves the files on disk, because a manifest may name them.
    pub fn keep(&mut self) {
        self.paths.clear();
    }
}

impl Drop for NewFiles {
    fn drop(&mut self) {
        let inner = &self.store.inner;
        inner.state.borrow_mut().strays.append(&mut self.paths);
        inner.writers.update(|writers| writers - 1);
        inner.changed.notify_all();
    }
}
