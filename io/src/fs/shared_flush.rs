//! Lets one flush cover the writes of many files on a disk.
//!
//! Each fdatasync needs a worker thread of the kernel, and empties the disk's whole cache. So a direct write that only replaces
//! flushed bytes is durable after any flush that began after its end (docs/decisions/0049).

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;

use super::File;
use crate::error::{FLUSH, IoError};
use crate::executor::Core;
use crate::sync::Notify;
use crate::{IoBuf, cores};

/// Fewer writers link their own flushes to their writes, which saves each of them a trip to the kernel.
const WRITERS_MIN: usize = 4;

#[derive(Default)]
struct Disks(RefCell<BTreeMap<u64, Rc<Disk>>>);

/// The shared flushes of one disk, on one core. They run one at a time, and are numbered from 1 on.
#[derive(Default)]
pub(super) struct Disk {
    /// Calls of [`File::overwrite_durable_at`] in progress.
    writers: Cell<usize>,
    is_flushing: Cell<bool>,
    begun: Cell<u64>,
    succeeded: Cell<u64>,
    failures: Cell<u64>,
    ended: Notify,
}

impl File {
    /// Like [`write_durable_at`](Self::write_durable_at), for bytes that this process has written and flushed before, for example
    /// as zeros. It makes only its own bytes durable.
    pub async fn overwrite_durable_at(&self, buf: IoBuf, offset: u64) -> (Result<(), IoError>, IoBuf) {
        let Some(disk) = self.shared.disk.get_or_init(|| Disk::of(self)) else {
            return self.write_durable_at(buf, offset).await;
        };
        disk.writers.update(|writers| writers + 1);
        let _writer = Writer(disk);
        if disk.writers.get() < WRITERS_MIN {
            return self.write_durable_at(buf, offset).await;
        }
        let failures = disk.failures.get();
        let (written, buf) = self.write_all_at(buf, offset).await;
        if written.is_err() {
            return (written, buf);
        }
        match disk.flush(self, failures).await {
            Ok(Flushed::Yes) => (self.shared.check(FLUSH), buf),
            // The disk may have dropped its cache with the failure, so another flush alone would prove nothing.
            Ok(Flushed::Unknown) => self.write_durable_at(buf, offset).await,
            Err(error) => (Err(error), buf),
        }
    }
}

enum Flushed {
    Yes,
    /// The flush of another file has failed, or was dropped.
    Unknown,
}

impl Disk {
    fn of(file: &File) -> Option<Rc<Disk>> {
        let shared = Some(&file.shared).filter(|shared| shared.direct && !shared.dsync)?;
        let number = Core::current().names(|names| names.disk_of_shared_flushes(&shared.handle))?;
        Some(cores::local_or_default::<Disks>().0.borrow_mut().entry(number).or_default().clone())
    }

    /// Waits for a flush that begins after this call, and flushes `file` if none runs. `failures` is their number before the write.
    async fn flush(&self, file: &File, failures: u64) -> Result<Flushed, IoError> {
        let needed = self.begun.get() + 1;
        while self.failures.get() == failures {
            if self.succeeded.get() >= needed {
                return Ok(Flushed::Yes);
            }
            if self.is_flushing.replace(true) {
                self.ended.notified().await;
                continue;
            }
            self.begun.update(|begun| begun + 1);
            let _flushing = Flushing(self);
            file.sync_data().await?;
            self.succeeded.set(self.begun.get());
        }
        Ok(Flushed::Unknown)
    }
}

struct Flushing<'a>(&'a Disk);

impl Drop for Flushing<'_> {
    fn drop(&mut self) {
        let disk = self.0;
        disk.failures.update(|failures| failures + u64::from(disk.succeeded != disk.begun));
        disk.is_flushing.set(false);
        disk.ended.notify_all();
    }
}

struct Writer<'a>(&'a Disk);

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.0.writers.update(|writers| writers - 1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::simulator::{self, Faults, Simulator};
    use crate::fs::{Options, read, sync_dir};
    use crate::sched::Class;
    use crate::time::sleep;
    use crate::{metrics, run_on, spawn};
    use std::time::Duration;

    const FILES: usize = 16;
    const BLOCK: usize = 4096;
    const BLOCKS: usize = 64;

    async fn create(number: usize) -> File {
        let options = Options { write: true, create: true, direct: true, class: Class::Wal, ..Options::default() };
        let file = File::open(format!("/{number}"), options).await.unwrap();
        file.write_durable_at(IoBuf::zeroed(BLOCKS * BLOCK), 0).await.0.unwrap();
        sync_dir("/").await.unwrap();
        file
    }

    /// Fills blocks with ones until a write fails, and counts those that were acknowledged.
    async fn append(file: File, acknowledged: Rc<Cell<usize>>) {
        for block in 0..BLOCKS {
            if file.overwrite_durable_at(IoBuf::copy_of(&[1; BLOCK]), (block * BLOCK) as u64).await.0.is_err() {
                return assert!(file.is_poisoned());
            }
            acknowledged.set(block + 1);
        }
    }

    fn simulate<F: Future>(seed: u64, disk: &simulator::Disk, faults: Faults, main: impl FnOnce() -> F) -> F::Output {
        run_on(Box::new(Simulator::new(seed, disk.clone(), faults)), main).unwrap()
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes too long")]
    fn acknowledged_writes_survive_a_power_loss_beside_writers_that_fail_or_are_dropped() {
        let mut checked = 0;
        for seed in 0..100 {
            let disk = simulator::Disk::new();
            let acknowledged: [Rc<Cell<usize>>; FILES] = Default::default();
            simulate(seed, &disk, Faults::default(), || async {
                let mut files = Vec::new();
                for number in 0..FILES {
                    files.push(create(number).await);
                }
                files[0].shared.poison(&IoError::path(FLUSH, files[0].path(), crate::Errno(libc::EIO)));
                let writers = files.into_iter().zip(&acknowledged).map(|(file, count)| spawn(append(file, count.clone())));
                for writer in writers.collect::<Vec<_>>().into_iter().take(FILES / 2) {
                    sleep(Duration::from_micros(crate::random() % 2000)).await;
                    writer.abort();
                }
            });
            disk.crash(seed);
            simulate(seed, &disk, Faults::default(), || async {
                for (number, blocks) in acknowledged.iter().enumerate() {
                    let bytes = read(format!("/{number}")).await.unwrap();
                    assert!(bytes[..blocks.get() * BLOCK] == vec![1; blocks.get() * BLOCK], "seed {seed}, file {number}");
                }
            });
            checked += acknowledged.iter().map(|blocks| blocks.get()).sum::<usize>();
        }
        assert!(checked > 1000, "{checked} blocks");
    }

    #[test]
    #[cfg_attr(miri, ignore = "takes too long")]
    fn many_writers_need_far_fewer_flushes_than_writes() {
        simulate(1, &simulator::Disk::new(), Faults::default(), || async {
            let (mut files, last) = (Vec::new(), Rc::new(Cell::new(0)));
            for number in 0..FILES {
                files.push(create(number).await);
            }
            let operations = || metrics::snapshot().classes[Class::Wal.index()].operations as usize;
            let before = operations();
            for writer in files.iter().map(|file| spawn(append(file.clone(), last.clone()))).collect::<Vec<_>>() {
                writer.await.unwrap();
            }
            let flushes = Disk::of(&files[0]).unwrap().begun.get() as usize;
            assert!((1..FILES * BLOCKS / 4).contains(&flushes), "{flushes} flushes");
            assert_eq!(operations() - before, FILES * BLOCKS + flushes);
        });
    }
}
