//! Tests of files, on the real ring and, where possible, on simulated ones.

use std::cell::Cell;
use std::future::Future;
use std::path::PathBuf;
use std::rc::Rc;
use std::task::Poll;

use super::{File, Options, create_dir_all, exists, read, read_dir, remove_dir_all, remove_file, rename, stat, write_atomic};
use crate::buf::ALIGNMENT;
use crate::driver::both::{Place, on_both, places};
use crate::driver::simulator::Faults;
use crate::error::Errno;
use crate::sched::{Class, FLUSH_EVERY};
use crate::{Config, IoBuf, IoError, spawn, yield_now};

const READ_WRITE: Options = Options {
    read: true,
    write: true,
    create: true,
    create_new: false,
    truncate: false,
    direct: false,
    dsync: false,
    class: Class::PageRead,
};
const DIRECT: Options = Options { direct: true, ..READ_WRITE };

struct Dir(tempfile::TempDir);

impl Dir {
    fn new() -> Self {
        Self(tempfile::tempdir().unwrap())
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }
}

fn pattern(len: usize, seed: usize) -> IoBuf {
    let mut buf = IoBuf::zeroed(len);
    buf.iter_mut().enumerate().for_each(|(index, byte)| *byte = (index * 7 + index / 4096 + seed) as u8);
    buf
}

/// Polls once, so that the operation is submitted, and drops the future.
async fn poll_once_and_drop<F: Future>(future: F) {
    let mut future = Box::pin(future);
    std::future::poll_fn(|cx| {
        assert!(future.as_mut().poll(cx).is_pending());
        Poll::Ready(())
    })
    .await;
}

#[test]
fn what_was_written_is_read_and_ends_short_at_eof() {
    let dir = Dir::new();
    on_both(|| async {
        create_dir_all(dir.0.path()).await.unwrap();
        for (name, options) in [("buffered", READ_WRITE), ("direct", DIRECT)] {
            let file = File::open(dir.path(name), options).await.unwrap();
            let data = pattern(5 * ALIGNMENT, 1);
            let (result, data) = file.write_all_at(data, 0).await;
            result.unwrap();
            file.sync_data().await.unwrap();
            let (result, buf) = file.read_exact_at(IoBuf::zeroed(2 * ALIGNMENT), ALIGNMENT as u64).await;
            result.unwrap();
            assert_eq!(buf[..], data[ALIGNMENT..3 * ALIGNMENT]);
            // The file now ends inside a block. Direct reads must handle that too.
            file.set_len(5 * ALIGNMENT as u64 - 100).await.unwrap();
            assert_eq!(file.size().await.unwrap(), 5 * ALIGNMENT as u64 - 100);
            let (result, buf) = file.read_at(buf, 4 * ALIGNMENT as u64).await;
            assert_eq!((result.unwrap(), buf.len()), (ALIGNMENT - 100, 2 * ALIGNMENT));
            assert_eq!(buf[..ALIGNMENT - 100], data[4 * ALIGNMENT..5 * ALIGNMENT - 100]);
            let (result, buf) = file.read_exact_at(buf, 4 * ALIGNMENT as u64).await;
            assert!(matches!(result, Err(IoError::UnexpectedEof { wanted: 8192, got: 3996, .. })), "{result:?}");
            let (result, _) = file.read_at(buf, 1 << 30).await;
            assert_eq!(result.unwrap(), 0);
        }
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn durable_writes_and_zeros() {
    let dir = Dir::new();
    on_both(|| async {
        create_dir_all(dir.0.path()).await.unwrap();
        for (name, options) in [("linked", DIRECT), ("dsync", Options { dsync: true, ..DIRECT })] {
            let file = File::open(dir.path(name), options).await.unwrap();
            file.fill_zeros(0, (3 << 20) + 8192).await.unwrap();
            assert_eq!(file.size().await.unwrap(), (3 << 20) + 8192);
            let (result, data) = file.write_durable_at(pattern(8192, 2), 1 << 20).await;
            result.unwrap();
            let whole = read(dir.path(name)).await.unwrap();
            assert_eq!(whole[1 << 20..(1 << 20) + 8192], data[..]);
            assert!(whole[..1 << 20].iter().chain(&whole[(1 << 20) + 8192..]).all(|byte| *byte == 0));
        }
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn many_operations_beyond_the_queue() {
    let dir = Dir::new();
    for place in places() {
        place.run_with(Config { sq_entries: 8, ..Config::default() }, || async {
            create_dir_all(dir.0.path()).await.unwrap();
            let file = File::open(dir.path("f"), DIRECT).await.unwrap();
            const BLOCKS: usize = 256;
            let (result, _) = file.write_all_at(pattern(BLOCKS * ALIGNMENT, 0), 0).await;
            result.unwrap();
            let whole = pattern(BLOCKS * ALIGNMENT, 0);
            let count = Rc::new(Cell::new(0));
            let tasks: Vec<_> = (0..3000)
                .map(|number| {
                    let (file, count) = (file.clone(), count.clone());
                    spawn(async move {
                        let block = number * 31 % BLOCKS;
                        let (result, buf) = file.read_exact_at(IoBuf::zeroed(ALIGNMENT), (block * ALIGNMENT) as u64).await;
                        result.unwrap();
                        count.set(count.get() + 1);
                        (block, buf)
                    })
                })
                .collect();
            for task in tasks {
                let (block, buf) = task.await.unwrap();
                assert_eq!(buf[..], whole[block * ALIGNMENT..(block + 1) * ALIGNMENT]);
            }
            assert_eq!(count.get(), 3000);
        });
    }
}

/// Runs `main` in all places. In each, /dev/full accepts no bytes and cannot be flushed.
fn with_a_full_device<F: Future>(main: impl Fn() -> F) {
    for mut place in places() {
        if let Place::Simulated { .. } = place {
            place.run(|| async {
                create_dir_all("/dev").await.unwrap();
                File::open("/dev/full", READ_WRITE).await.unwrap();
            });
        }
        place.set_faults(Faults { disk_full: true, failed_syncs: 1000, ..Faults::default() });
        place.run(&main);
    }
}

#[test]
#[cfg_attr(miri, ignore = "its libc has other words for errors")]
fn a_failed_write_poisons_the_file() {
    with_a_full_device(|| async {
        let full = |dsync| File::open("/dev/full", Options { write: true, dsync, ..Options::default() });
        for (durable, dsync) in [(false, false), (true, false), (true, true)] {
            let file = full(dsync).await.unwrap();
            let other = file.clone();
            let (result, buf) = match durable {
                false => file.write_all_at(pattern(4096, 0), 8192).await,
                true => file.write_durable_at(pattern(4096, 0), 8192).await,
            };
            let error = result.unwrap_err();
            assert_eq!(error.errno(), Some(Errno(libc::ENOSPC)));
            let text = error.to_string();
            assert!(text.contains("/dev/full at offset 8192, 4096 bytes"), "{text}");
            assert_eq!(buf.len(), 4096);
            assert!(other.is_poisoned());
            let (result, _) = other.write_all_at(buf, 0).await;
            let again = result.unwrap_err();
            assert!(matches!(again, IoError::Poisoned { .. }));
            assert!(again.to_string().contains(&text), "{again}");
            assert!(matches!(other.sync_data().await, Err(IoError::Poisoned { .. })));
            assert!(matches!(other.set_len(0).await, Err(IoError::Poisoned { .. })));
            assert!(matches!(other.fill_zeros(0, 1).await, Err(IoError::Poisoned { .. })));
        }
        let file = full(false).await.unwrap();
        // The real /dev/full cannot be flushed at all and returns EINVAL.
        let errno = file.sync_data().await.unwrap_err().errno();
        assert!(matches!(errno, Some(Errno(libc::EINVAL | libc::EIO))), "{errno:?}");
        assert!(matches!(file.sync_data().await, Err(IoError::Poisoned { .. })));
    });
}

/// Uses simulated disks whose flushes fail, so that the test can see when there is one.
#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn background_is_flushed_as_it_is_written() {
    let dir = Dir::new();
    for mut place in places().into_iter().filter(|place| matches!(place, Place::Simulated { .. })) {
        place.set_faults(Faults { failed_syncs: 1000, ..Faults::default() });
        place.run(|| async {
            create_dir_all(dir.0.path()).await.unwrap();
            const PIECE: u64 = FLUSH_EVERY / 4;
            for (class, flushed) in
                [(Class::Wal, false), (Class::PageRead, false), (Class::Flush, true), (Class::Compaction, true)]
            {
                let mut results = Vec::new();
                for number in 0..4 {
                    // The bytes count together, whichever files they go to.
                    let file = File::open(dir.path(&number.to_string()), Options { class, ..DIRECT }).await.unwrap();
                    results.push(file.write_all_at(pattern(PIECE as usize, 0), 0).await.0);
                }
                let last = results.pop().unwrap();
                assert!(results.iter().all(Result::is_ok), "{results:?}");
                assert_eq!(last.is_err(), flushed, "{class}: {last:?}");
            }
        });
    }
}

#[test]
fn the_failure_of_a_dropped_write_poisons() {
    with_a_full_device(|| async {
        let full = File::open("/dev/full", Options { write: true, ..Options::default() }).await.unwrap();
        poll_once_and_drop(full.write_all_at(pattern(4096, 0), 0)).await;
        assert!(matches!(full.sync_data().await, Err(IoError::Poisoned { .. })));
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn a_dropped_write_ends_and_is_waited_for() {
    let dir = Dir::new();
    on_both(|| async {
        create_dir_all(dir.0.path()).await.unwrap();
        let file = File::open(dir.path("f"), DIRECT).await.unwrap();
        poll_once_and_drop(file.write_durable_at(pattern(1 << 20, 4), 1 << 20)).await;
        poll_once_and_drop(file.write_all_at(pattern(1 << 20, 3), 0)).await;
        poll_once_and_drop(file.sync_data()).await;
        let (result, buf) = file.read_exact_at(IoBuf::zeroed(2 << 20), 0).await;
        result.unwrap();
        assert_eq!(buf[..1 << 20], pattern(1 << 20, 3)[..]);
        assert_eq!(buf[1 << 20..], pattern(1 << 20, 4)[..]);
        file.sync_data().await.unwrap();
        // The kernel may still be writing to the buffer of a dropped read, so the buffer must not be reused yet.
        for _ in 0..100 {
            poll_once_and_drop(file.read_at(IoBuf::zeroed(1 << 20), 0)).await;
            let other = IoBuf::zeroed(1 << 20);
            yield_now().await;
            assert!(other.iter().all(|byte| *byte == 0));
        }
    });
}

#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn a_core_that_ends_waits_for_its_operations() {
    let dir = Dir::new();
    for (round, mut place) in (0..10).flat_map(|round| places().into_iter().map(move |place| (round, place))) {
        // No interrupted writes here, because a dropped future cannot resume one.
        place.set_faults(Faults::default());
        place.run(|| async {
            create_dir_all(dir.0.path()).await.unwrap();
            let file = File::open(dir.path("f"), DIRECT).await.unwrap();
            for index in 0..16 {
                let file = file.clone();
                drop(spawn(async move {
                    let (result, _) = file.write_all_at(pattern(1 << 18, round), index << 18).await;
                    result.unwrap();
                }));
            }
            yield_now().await;
        });
        let written = place.run(|| async { read(dir.path("f")).await.unwrap() });
        assert_eq!(written.len(), 16 << 18);
        assert!(written.chunks(1 << 18).all(|chunk| *chunk == pattern(1 << 18, round)[..]));
    }
}

#[test]
#[cfg_attr(miri, ignore = "its libc has other words for errors")]
fn errors_name_path_operation_and_reason() {
    let dir = Dir::new();
    on_both(|| async {
        create_dir_all(dir.0.path()).await.unwrap();
        let missing = File::open(dir.path("missing"), Options { read: true, ..Options::default() }).await.unwrap_err();
        assert!(missing.is_not_found());
        assert!(missing.to_string().starts_with("open of ") && missing.to_string().contains("missing failed: No such file"));
        let file = File::open(dir.path("f"), DIRECT).await.unwrap();
        let new = Options { create_new: true, ..READ_WRITE };
        assert!(File::open(dir.path("f"), new).await.unwrap_err().is_already_exists());
        file.fill_zeros(0, 8192).await.unwrap();
        let (result, _) = file.read_at(IoBuf::zeroed(4096), 100).await;
        assert!(matches!(result, Err(IoError::Misaligned { offset: 100, .. })), "{result:?}");
        let file = File::open(dir.path("f"), Options { read: true, ..Options::default() }).await.unwrap();
        let (result, _) = file.write_all_at(pattern(1, 0), 0).await;
        assert_eq!(result.unwrap_err().errno(), Some(Errno(libc::EBADF)));
    });
}

/// Only on the real ring, because every simulated disk supports direct I/O.
#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn where_there_is_no_direct_io_the_error_names_the_file_system() {
    Place::Ring.run(|| async {
        let error = File::open("/proc/version", Options { read: true, direct: true, ..Options::default() }).await.unwrap_err();
        assert!(error.to_string().contains("/proc/version lies on"), "{error}");
    });
}

#[test]
fn names() {
    let dir = Dir::new();
    on_both(|| async {
        let sub = dir.path("a/b");
        create_dir_all(&sub).await.unwrap();
        create_dir_all(&sub).await.unwrap();
        for content in [&b"one"[..], b"", &pattern((1 << 20) + 5, 9)] {
            write_atomic(sub.join("x"), content).await.unwrap();
            assert_eq!(read(sub.join("x")).await.unwrap(), content);
        }
        write_atomic(sub.join("y"), b"two").await.unwrap();
        assert_eq!(read_dir(&sub).await.unwrap(), ["x", "y"]);
        rename(sub.join("y"), sub.join("x")).await.unwrap();
        assert_eq!(read(sub.join("x")).await.unwrap(), b"two");
        assert!(!exists(sub.join("y")).await.unwrap() && exists(&sub).await.unwrap());
        remove_file(sub.join("x")).await.unwrap();
        assert!(remove_file(sub.join("x")).await.unwrap_err().is_not_found());
        remove_dir_all(dir.path("a")).await.unwrap();
        assert!(!exists(dir.path("a")).await.unwrap());
    });
}

#[test]
#[cfg_attr(miri, ignore = "no such system call")]
fn stat_tells_an_open_file_from_its_replacement() {
    let dir = Dir::new();
    on_both(|| async {
        create_dir_all(dir.0.path()).await.unwrap();
        let path = dir.path("f");
        write_atomic(&path, b"one").await.unwrap();
        let (_open, first) = (File::open(&path, READ_WRITE).await.unwrap(), stat(&path).await.unwrap());
        assert_eq!((first.length, stat(&path).await.unwrap()), (3, first));
        write_atomic(&path, b"one").await.unwrap();
        assert_ne!(stat(&path).await.unwrap(), first);
        remove_file(&path).await.unwrap();
        assert!(stat(&path).await.unwrap_err().is_not_found());
    });
}

#[test]
#[cfg_attr(miri, ignore = "no such system call")]
fn bytes_that_are_punched_are_zeros_and_give_their_room_to_others() {
    let dir = Dir::new();
    on_both(|| async {
        create_dir_all(dir.0.path()).await.unwrap();
        let file = File::open(dir.path("f"), DIRECT).await.unwrap();
        file.write_all_at(pattern(3 * ALIGNMENT, 1), 0).await.0.unwrap();
        let page = ALIGNMENT as u64;
        file.punch(page..4 * page).await.unwrap();
        assert_eq!(file.size().await.unwrap(), 3 * page);
        let (result, all) = file.read_exact_at(IoBuf::zeroed(3 * ALIGNMENT), 0).await;
        result.unwrap();
        assert!(all[..ALIGNMENT] == pattern(ALIGNMENT, 1)[..] && all[ALIGNMENT..].iter().all(|byte| *byte == 0));
    });
    // Space that was given back has to be found again.
    for mut place in places().into_iter().filter(|place| matches!(place, Place::Simulated { .. })) {
        place.run(|| async {
            create_dir_all(dir.0.path()).await.unwrap();
            let file = File::open(dir.path("f"), READ_WRITE).await.unwrap();
            file.write_all_at(pattern(8192, 1), 0).await.0.unwrap();
        });
        place.set_faults(Faults { disk_full: true, ..Faults::default() });
        place.run(|| async {
            let file = File::open(dir.path("f"), READ_WRITE).await.unwrap();
            file.write_all_at(pattern(8192, 2), 0).await.0.unwrap();
            file.punch(4096..8192).await.unwrap();
            assert!(file.write_all_at(pattern(8192, 3), 0).await.0.unwrap_err().is_refused_for_space());
        });
    }
}
