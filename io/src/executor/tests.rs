//! Tests of tasks, timers and the ends of cores. Tests that involve threads, or a panic through [`run`], use the real ring only.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use super::Core;
use crate::driver::both::on_both;
use crate::driver::simulator::{Cluster, Disk, Faults, Simulator};
use crate::fs::{File, Options, remove_file};
use crate::metrics::{Stall, TaskName};
use crate::net::{Listener, Stream};
use crate::sched::DeviceModel;
use crate::sync::{Notify, doorbell, oneshot};
use crate::time::{self, sleep, timeout};
use crate::{Aborted, Config, Error, IoBuf, random, run, spawn, yield_now};

#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn tasks_run_in_turns_and_give_their_results() {
    let order = Rc::new(RefCell::new(Vec::new()));
    let output = run(Config::default(), || async {
        let task = |name: &'static str| {
            let order = order.clone();
            async move {
                for step in 0..2 {
                    order.borrow_mut().push((name, step));
                    yield_now().await;
                }
                name.len()
            }
        };
        let (first, second) = (spawn(task("a")), spawn(task("bb")));
        (first.await, second.await)
    });
    assert_eq!(output.unwrap(), (Ok(1), Ok(2)));
    assert_eq!(*order.borrow(), [("a", 0), ("bb", 0), ("a", 1), ("bb", 1)]);
}

/// A chain of tasks, each of which passes a value on to the next. Returns how many turns that takes.
async fn chain(length: usize) -> u64 {
    let turns = || Core::current().metrics().turns;
    let (first, mut receiver) = oneshot::<u8>();
    for _ in 0..length {
        let (sender, next) = oneshot();
        drop(spawn(async move { sender.send(receiver.await.unwrap()).unwrap() }));
        receiver = next;
    }
    // All tasks are waiting now.
    yield_now().await;
    let before = turns();
    first.send(7).unwrap();
    assert_eq!(receiver.await, Some(7));
    turns() - before
}

#[test]
fn tasks_that_wake_one_another_share_a_turn() {
    on_both(|| async {
        assert_eq!(chain(2).await, 0);
        // Four tasks run per turn, and the reader of the last value comes after them.
        assert_eq!(chain(12).await, 3);
    });
}

#[test]
fn tasks_that_always_wake_one_another_do_not_starve_others() {
    on_both(|| async {
        let (one, other) = (Rc::new(Notify::new()), Rc::new(Notify::new()));
        let play = |mine: &Rc<Notify>, theirs: &Rc<Notify>| {
            let (mine, theirs) = (mine.clone(), theirs.clone());
            spawn(async move {
                loop {
                    mine.notified().await;
                    theirs.notify_one();
                }
            })
        };
        let players = [play(&one, &other), play(&other, &one)];
        one.notify_one();
        // A timer must still fire and an operation must still end.
        sleep(Duration::from_millis(1)).await;
        let path = crate::driver::both::temp_path();
        let file = File::open(&path, Options { write: true, create: true, ..Options::default() }).await.unwrap();
        file.write_all_at(IoBuf::zeroed(8), 0).await.0.unwrap();
        remove_file(&path).await.unwrap();
        players.iter().for_each(|player| player.abort());
    });
}

#[test]
fn the_disk_gets_work_before_all_tasks_had_their_turn() {
    // Simulated time only advances when the driver gets its turn.
    let moved_on_after = |reads: u64| {
        let simulator = Simulator::new(1, Disk::new(), Faults::default());
        crate::run_on(Box::new(simulator), || async move {
            let options = Options { read: true, write: true, create: true, ..Options::default() };
            let file = File::open("/f", options).await.unwrap();
            file.write_all_at(IoBuf::zeroed(4096 * 8), 0).await.0.unwrap();
            let begun = time::now();
            let read = |number| {
                let file = file.clone();
                spawn(async move { file.read_at(IoBuf::zeroed(4096), 4096 * number).await.0 })
            };
            let all: Vec<_> = (0..reads).map(read).collect();
            let last = spawn(async move { time::now() > begun });
            let moved_on = last.await.unwrap();
            for read in all {
                assert_eq!(read.await.unwrap().unwrap(), 4096);
            }
            moved_on
        })
        .unwrap()
    };
    assert_eq!([1, 2, 3, 4].map(moved_on_after), [false, false, true, true]);
}

/// Buffered reads of cached data end within the call that begins them.
#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn reads_that_end_at_once_do_not_keep_sockets_waiting() {
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("file");
    std::fs::write(&path, [7; 4096]).unwrap();
    let met = run(Config::default(), || async {
        let file = File::open(&path, Options { read: true, ..Options::default() }).await.unwrap();
        let reader = |_| {
            let file = file.clone();
            spawn(async move {
                loop {
                    file.read_at(IoBuf::zeroed(4096), 0).await.0.unwrap();
                }
            })
        };
        let readers: Vec<_> = (0..3).map(reader).collect();
        let mut listener = Listener::bind_tcp(std::net::SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let address = listener.local_addr().unwrap();
        let meet = async {
            let client = spawn(async move { Stream::connect_tcp(address, Duration::from_secs(5)).await.map(drop) });
            listener.accept().await.map(drop).unwrap();
            client.await.unwrap().unwrap();
        };
        let met = timeout(Duration::from_secs(5), meet).await;
        readers.iter().for_each(|reader| reader.abort());
        met
    });
    assert_eq!(met.unwrap(), Ok(()));
}

#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn a_thread_runs_one_core() {
    let nested = run(Config::default(), || async { run(Config::default(), || async {}) }).unwrap();
    assert!(matches!(nested, Err(Error::Nested)));
    run(Config::default(), || async {}).unwrap();
}

#[test]
fn an_aborted_task_drops_its_future() {
    struct SetOnDrop(Rc<Cell<bool>>);
    impl Drop for SetOnDrop {
        fn drop(&mut self) {
            self.0.set(true);
        }
    }
    on_both(|| async {
        let dropped = Rc::new(Cell::new(false));
        let guard = SetOnDrop(dropped.clone());
        let handle = spawn(async move {
            let _guard = guard;
            sleep(Duration::from_secs(1000)).await;
        });
        yield_now().await;
        assert!(!dropped.get() && !handle.is_finished());
        handle.abort();
        assert!(dropped.get());
        assert_eq!(handle.await, Err(Aborted));
        // A task that aborts itself ends at its next await.
        let (sender, receiver) = oneshot();
        let notify = Notify::new();
        let waiting = notify.clone();
        let handle = Rc::new(RefCell::new(None::<crate::JoinHandle<()>>));
        let inner = handle.clone();
        *handle.borrow_mut() = Some(spawn(async move {
            let _sender = sender;
            waiting.notified().await;
            inner.borrow().as_ref().unwrap().abort();
            yield_now().await;
            unreachable!("the task was aborted");
        }));
        notify.notify_one();
        assert_eq!(receiver.await, None::<()>);
    });
}

#[test]
fn a_detached_task_runs_on_and_ends_with_the_core() {
    let alive = Rc::new(());
    on_both(|| async {
        let (sender, receiver) = oneshot();
        drop(spawn(async move { sender.send(7) }));
        assert_eq!(receiver.await, Some(7));
        let held = alive.clone();
        drop(spawn(async move {
            sleep(Duration::from_secs(1000)).await;
            drop(held);
        }));
        yield_now().await;
        assert_eq!(Rc::strong_count(&alive), 2);
    });
    assert_eq!(Rc::strong_count(&alive), 1);
}

#[test]
fn timers_fire_in_order_and_timeouts_elapse() {
    on_both(|| async {
        let begin = time::now();
        let order = Rc::new(RefCell::new(Vec::new()));
        let handles: Vec<_> = [30u64, 10, 20]
            .into_iter()
            .map(|millis| {
                let order = order.clone();
                spawn(async move {
                    sleep(Duration::from_millis(millis)).await;
                    order.borrow_mut().push(millis);
                })
            })
            .collect();
        for handle in handles {
            handle.await.unwrap();
        }
        assert_eq!(*order.borrow(), [10, 20, 30]);
        assert!(begin.elapsed() >= Duration::from_millis(30));
        let short = Duration::from_millis(1);
        assert_eq!(timeout(short, sleep(Duration::from_secs(1000))).await, Err(time::Elapsed(short)));
        assert_eq!(timeout(Duration::from_secs(1000), async { 5 }).await, Ok(5));
    });
}

/// Only on the real ring: a simulated core does not sleep, so no thread has to wake it.
/// `cores_of_a_machine_ring_each_others_doorbells` tests doorbells between simulated cores.
#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn other_threads_reach_the_core_by_doorbell() {
    run(Config::default(), || async {
        let (sender, mut receiver) = doorbell::<u64>(4);
        const EACH: u64 = 2000;
        let threads: Vec<_> = (0..2)
            .map(|_| {
                let sender = sender.clone();
                std::thread::spawn(move || {
                    for value in 1..=EACH {
                        while sender.try_send(value).is_err() {
                            std::thread::yield_now();
                        }
                    }
                })
            })
            .collect();
        drop(sender);
        let (mut count, mut sum) = (0, 0);
        while let Some(value) = receiver.recv().await {
            (count, sum) = (count + 1, sum + value);
        }
        assert_eq!((count, sum), (2 * EACH, EACH * (EACH + 1)));
        threads.into_iter().for_each(|thread| thread.join().unwrap());
    })
    .unwrap();
}

#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn a_seed_fixes_the_random_numbers() {
    let draw = |seed| run(Config { seed, ..Config::default() }, || async { (random(), random()) }).unwrap();
    assert_eq!(draw(Some(1)), draw(Some(1)));
    assert_ne!(draw(Some(1)), draw(Some(2)));
    assert_ne!(draw(None), draw(None));
}

#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn a_panic_in_a_task_unwinds_through_run_and_ends_the_core() {
    let alive = Rc::new(());
    let held = alive.clone();
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        run(Config::default(), || async {
            drop(spawn(async move {
                let _held = held;
                sleep(Duration::from_secs(1000)).await;
            }));
            spawn(async { panic!("a wrong sum") }).await
        })
    }));
    assert!(result.is_err());
    assert_eq!(Rc::strong_count(&alive), 1);
    run(Config::default(), || async {}).unwrap();
}

#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn a_task_that_panics_when_dropped_does_not_keep_the_core_from_ending() {
    struct PanicOnDrop;
    impl Drop for PanicOnDrop {
        fn drop(&mut self) {
            panic!("dropped");
        }
    }
    let temp = tempfile::tempdir().unwrap();
    let path = temp.path().join("file");
    let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| {
        run(Config::default(), || async {
            let options = Options { read: true, write: true, create: true, ..Options::default() };
            let file = File::open(&path, options).await.unwrap();
            drop(spawn(async move { file.write_all_at(IoBuf::zeroed(1 << 20), 0).await.0.unwrap() }));
            drop(spawn(async {
                let _guard = PanicOnDrop;
                std::future::pending::<()>().await;
            }));
            yield_now().await;
        })
    }));
    assert!(result.is_err());
    assert_eq!(std::fs::metadata(&path).unwrap().len(), 1 << 20);
    run(Config::default(), || async {}).unwrap();
}

#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn a_wake_after_the_end_of_a_core_does_nothing() {
    let (waker, remote) = run(Config::default(), || async {
        let (sender, receiver) = oneshot();
        let mut sender = Some(sender);
        drop(spawn(std::future::poll_fn(move |cx| {
            if let Some(sender) = sender.take() {
                let _ = sender.send(cx.waker().clone());
            }
            std::task::Poll::<()>::Pending
        })));
        (receiver.await.unwrap(), std::rc::Rc::downgrade(&Core::current()))
    })
    .unwrap();
    assert!(remote.upgrade().is_none());
    waker.wake_by_ref();
    std::thread::spawn(move || waker.wake()).join().unwrap();
}

/// Time stands still while tasks run on a simulated core, so this test reports stalls to it directly.
#[test]
fn a_stall_is_reported_though_no_other_follows() {
    thread_local!(static REPORTED: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) });
    let on_stall = |stall: &Stall| REPORTED.with_borrow_mut(|reported| reported.push(stall.task.to_string()));
    let simulator = Box::new(Simulator::new(1, Disk::new(), Faults::default()));
    let main = || async {
        let core = Core::current();
        for task in ["first", "second", "third"] {
            core.ran(TaskName::Named(task), core.now(), core.now() + Duration::from_millis(2));
        }
        assert_eq!(REPORTED.take(), ["task first"]);
        sleep(Duration::from_secs(100)).await;
        assert_eq!(REPORTED.take(), ["task second", "task third"]);
    };
    Core::enter(simulator, DeviceModel::default(), Some(on_stall)).unwrap().run(main).unwrap();
}

#[test]
#[cfg_attr(miri, ignore = "takes too long")]
fn two_cores_wake_each_other() {
    const ROUNDS: u32 = 3000;
    let cores = || {
        let (to_first, mut from_second) = doorbell::<u32>(1);
        let (to_second, mut from_first) = doorbell::<u32>(1);
        let first = async move {
            for round in 0..ROUNDS {
                to_second.try_send(round).unwrap();
                assert_eq!(from_second.recv().await, Some(round));
            }
        };
        let second = async move {
            while let Some(value) = from_first.recv().await {
                to_first.try_send(value).unwrap();
            }
        };
        (first, second)
    };
    let (first, second) = cores();
    let thread = std::thread::spawn(move || run(Config::default(), || second).unwrap());
    run(Config::default(), || first).unwrap();
    thread.join().unwrap();

    let (first, second) = cores();
    let mut cluster = Cluster::new(1);
    let machine = cluster.add_machine(Disk::new());
    cluster.start(machine, || first).unwrap();
    cluster.start(machine, || second).unwrap();
    cluster.run_for(Duration::from_secs(10));
    assert!(!cluster.is_running(machine));
}
