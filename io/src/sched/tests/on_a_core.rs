//! Tests of the scheduler inside a core, turn by turn, on simulated machines.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use crate::cores::{self, CoreId};
use crate::driver::simulator::{Cluster, Disk, Faults, Simulator};
use crate::fs::{File, Options, SharedClass};
use crate::metrics::{snapshot, snapshot_of_all};
use crate::sched::{Class, DeviceModel, FLUSH_EVERY};
use crate::time::{now, sleep};
use crate::{IoBuf, run_with, spawn, yield_now};

const FILE: Options = Options {
    read: true,
    write: true,
    create: true,
    create_new: false,
    truncate: false,
    direct: true,
    dsync: false,
    class: Class::PageRead,
};

/// Runs `main` to its end on a core of a cluster, where a core really sleeps if it has no reason to wake up.
fn stepped<F: Future<Output = ()> + 'static>(main: impl FnOnce() -> F) {
    let mut cluster = Cluster::new(1);
    let machine = cluster.add_machine(Disk::new());
    cluster.start(machine, main).unwrap();
    let limit = cluster.now() + Duration::from_secs(60);
    while cluster.is_running(machine) {
        assert!(cluster.step(limit), "the core sleeps, and something waits for ever");
    }
}

/// The first background operation beside a page read has to wait for the end of a pause, and nothing else happens that could wake
/// the core.
#[test]
fn a_pause_ends_by_itself_on_a_core_that_does_nothing_else() {
    stepped(|| async {
        let file = File::open("/f", FILE).await.unwrap();
        file.read_at(IoBuf::zeroed(8192), 0).await.0.unwrap();
        let begin = now();
        file.with_class(Class::Flush).write_all_at(IoBuf::zeroed(8192), 0).await.0.unwrap();
        assert!(begin.elapsed() >= Duration::from_millis(25), "there was no pause");
    });
}

/// This must also work for operations that wait in the scheduler, or for room there, while background operations pause.
#[test]
fn work_that_somebody_comes_to_wait_for_hurries_at_once() {
    for ahead in [0, 200] {
        stepped(move || async move {
            let file = File::open("/f", FILE).await.unwrap();
            file.read_at(IoBuf::zeroed(8192), 0).await.0.unwrap();
            let write = |class: &SharedClass, block: u64| {
                let file = file.with_shared_class(class);
                spawn(async move { file.write_all_at(IoBuf::zeroed(8192), block * 8192).await.0.unwrap() })
            };
            let others = SharedClass::new(Class::Flush);
            let ahead: Vec<_> = (0..ahead).map(|block| write(&others, 1 + block)).collect();
            let class = SharedClass::new(Class::Flush);
            let wanted = write(&class, 0);
            yield_now().await;
            let (begin, before) = (now(), snapshot().classes[Class::Flush.index()]);
            assert!(before.queued as usize == (ahead.len() + 1).min(128) && before.operations == 0, "{before:?}");
            class.raise(Class::Wal);
            wanted.await.unwrap();
            assert!(begin.elapsed() < Duration::from_millis(5), "it waited for the end of the pause: {:?}", begin.elapsed());
            assert_eq!(snapshot().classes[Class::Wal.index()].operations, 1);
            for other in ahead {
                other.await.unwrap();
            }
        });
    }
}

#[test]
fn background_beside_others_goes_in_pieces() {
    stepped(|| async {
        let file = File::open("/f", FILE).await.unwrap();
        for class in [Class::Wal, Class::Flush] {
            file.with_class(class).write_all_at(IoBuf::zeroed(1 << 20), 0).await.0.unwrap();
        }
        let operations = |class: Class| snapshot().classes[class.index()].operations;
        // The built-in model has pieces of 128 KiB.
        assert_eq!((operations(Class::Wal), operations(Class::Flush)), (1, 8));
    });
}

/// There are far more page reads than the driver has room for.
#[test]
fn wal_is_the_next_that_the_driver_gets() {
    let mut model = DeviceModel::default();
    model.caps.page_reads_in_flight = 1024;
    run_with(Box::new(Simulator::new(1, Disk::new(), Faults::default())), model, || async {
        let file = File::open("/f", FILE).await.unwrap();
        file.write_all_at(IoBuf::zeroed(8192), 0).await.0.unwrap();
        let ended = Rc::new(Cell::new(0));
        let reads: Vec<_> = (0..1024)
            .map(|_| {
                let (file, ended) = (file.clone(), ended.clone());
                spawn(async move {
                    file.read_exact_at(IoBuf::zeroed(8192), 0).await.0.unwrap();
                    ended.set(ended.get() + 1);
                })
            })
            .collect();
        yield_now().await;
        assert!(snapshot().backlog > 512, "{}", snapshot().backlog);
        file.with_class(Class::Wal).write_all_at(IoBuf::zeroed(8192), 8192).await.0.unwrap();
        // Only those reads may come first that the driver had already, or took before the write was submitted.
        assert!(ended.get() < 512, "{} page reads went before", ended.get());
        for read in reads {
            read.await.unwrap();
        }
    })
    .unwrap();
}

#[test]
fn a_read_on_one_core_makes_background_on_another_pause_and_go_in_pieces() {
    stepped(|| async {
        cores::start(3).await.unwrap();
        let file = File::open("/f", FILE).await.unwrap();
        file.read_at(IoBuf::zeroed(8192), 0).await.0.unwrap();
        sleep(Duration::from_millis(6)).await;
        let turns = async || cores::call(CoreId::nth(2), async || snapshot().turns).await;
        let before = turns().await;
        let write = async || {
            let (file, begin) = (File::open("/g", FILE).await.unwrap(), now());
            file.with_class(Class::Flush).write_all_at(IoBuf::zeroed(1 << 20), 0).await.0.unwrap();
            (begin.elapsed() >= Duration::from_millis(25), snapshot().classes[Class::Flush.index()].operations)
        };
        assert_eq!(cores::call(CoreId::nth(1), write).await, (true, 8));
        assert!(turns().await <= before + 3, "the idle core was woken");
    });
}

/// No core writes enough for a flush of its own.
#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn cores_count_their_background_writes_together_and_share_the_bandwidth() {
    stepped(|| async {
        cores::start(7).await.unwrap();
        let write = async || {
            let file = File::open(format!("/{}", cores::current()), Options { class: Class::Flush, ..FILE }).await.unwrap();
            file.write_all_at(IoBuf::zeroed(FLUSH_EVERY as usize / 2), 0).await.0.unwrap();
        };
        let begin = now();
        cores::call_each(cores::all(), write).await;
        // 28 MiB take 70 ms in the built-in model. The burst and the last piece make up 10 ms of that.
        assert!(begin.elapsed() >= Duration::from_millis(59), "{:?}", begin.elapsed());
        let flush = snapshot_of_all().await.classes[Class::Flush.index()];
        assert_eq!(flush.operations, 14 + 3, "pieces of 2 MiB, and a flush after every fourth");
    });
}

/// Four cores write 16 MiB in the background and read it back, while the first one also reads pages.
async fn write_and_read_on_four_cores() {
    cores::start(4).await.unwrap();
    let work = async || {
        let path = crate::driver::both::temp_path();
        let file = File::open(&path, Options { direct: false, ..FILE }).await.unwrap();
        crate::fs::remove_file(&path).await.unwrap();
        for piece in 0..16 {
            file.with_class(Class::Flush).write_all_at(IoBuf::zeroed(256 << 10), piece << 18).await.0.unwrap();
            if cores::current() == CoreId::FIRST {
                file.read_exact_at(IoBuf::zeroed(8192), piece << 18).await.0.unwrap();
            }
            file.with_class(Class::Scrub).read_exact_at(IoBuf::zeroed(256 << 10), piece << 18).await.0.unwrap();
        }
    };
    let begin = now();
    cores::call_each(cores::all(), work).await;
    // That is 60 ms of the built-in model's device time, and one core has only 15 ms of it.
    assert!(begin.elapsed() >= Duration::from_millis(54), "{:?}", begin.elapsed());
}

#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn threads_share_the_disk_like_simulated_cores() {
    crate::driver::both::on_both(write_and_read_on_four_cores);
}

#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn cores_that_share_a_disk_repeat_their_trace() {
    let trace = |seed| {
        let simulator = Simulator::new(seed, Disk::with_dir(&std::env::temp_dir()), Faults::default());
        let trace = simulator.trace();
        crate::run_on(Box::new(simulator), write_and_read_on_four_cores).unwrap();
        trace.hash()
    };
    assert!(trace(1) == trace(1) && trace(1) != trace(2));
}
