//! Tests of a core's metrics, on the ring and on the simulator.

use std::cell::RefCell;
use std::pin::pin;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use super::stall::REPORT_PAUSE;
use super::{Report, STALL, Stall, Stalls, TaskName, snapshot, snapshot_of_all};
use crate::cores::{self, CoreId};
use crate::driver::both::on_both;
use crate::driver::simulator::{Disk, Faults, Simulator};
use crate::fs::{File, Options};
use crate::sched::Class;
use crate::time::{Instant, now};
use crate::{Config, IoBuf, run, run_on, spawn, spawn_named, yield_now};

thread_local! {
    static REPORTED: RefCell<Vec<Stall>> = const { RefCell::new(Vec::new()) };
}

fn hold_the_core() {
    let begin = now();
    while begin.elapsed() <= STALL {
        std::hint::spin_loop();
    }
}

#[test]
#[cfg_attr(miri, ignore = "needs a ring")]
fn a_task_that_holds_its_core_is_named() {
    let on_stall = |stall: &Stall| REPORTED.with_borrow_mut(|reported| reported.push(*stall));
    run(Config { on_stall: Some(on_stall), ..Config::default() }, || async {
        let line = line!() + 1;
        spawn(async { hold_the_core() }).await.unwrap();
        spawn_named("greedy", async { hold_the_core() }).await.unwrap();
        let snapshot = snapshot();
        let counters = snapshot.counters();
        for name in [format!("io/src/metrics/tests.rs:{line}"), "greedy".into()] {
            let stalls = counters.iter().find(|(known, _)| *known == format!("io_stalls:{name}"));
            assert!(stalls.is_some_and(|(_, count)| *count >= 1), "{name} is not among {counters:?}");
            assert!(snapshot.stalls.iter().any(|stall| stall.task.to_string().ends_with(&name) && stall.held > STALL));
        }
        // The first stall is reported at once. It may be one of an earlier task, if the machine itself was slow.
        assert!(!REPORTED.take().is_empty());
    })
    .unwrap();
}

#[test]
fn reports_are_rare_and_name_each_task_with_its_longest_stall() {
    let mut stalls = Stalls::default();
    let [flush, ingest] = ["flush", "ingest"].map(TaskName::Named);
    let ms = Duration::from_millis;
    let at = |seconds: u64| Instant::from_nanos(seconds * 1_000_000_000);
    let text = |report: Vec<Stall>| report.iter().map(Stall::to_string).collect::<Vec<_>>();
    assert_eq!(stalls.add(at(1), flush, ms(2)), Report::Now);
    assert_eq!(text(stalls.report(at(1))), ["task flush held its core for 2ms"]);
    // The next report gets a time now, in case no other stall follows.
    assert_eq!(stalls.add(at(2), ingest, ms(7)), Report::At(at(1) + REPORT_PAUSE));
    assert_eq!(stalls.add(at(3), ingest, ms(3)), Report::Awaited);
    assert_eq!(stalls.add(at(4), flush, ms(4)), Report::Awaited);
    let report = ["task ingest held its core for 7ms, the longest of 2 times over 1ms", "task flush held its core for 4ms"];
    assert_eq!(text(stalls.report_awaited(at(61))), report);
    assert_eq!(text(stalls.report(at(61))), [""; 0]);
    // A stall that is much longer than the reported ones does not wait.
    assert_eq!(stalls.add(at(62), flush, ms(27)), Report::At(at(61) + REPORT_PAUSE));
    assert_eq!(stalls.add(at(63), ingest, ms(28)), Report::Now);
    assert_eq!(text(stalls.report(at(63))), ["task ingest held its core for 28ms", "task flush held its core for 27ms"]);
    // The caller that waits for the earlier report will still come, so no further one is needed.
    assert_eq!(stalls.add(at(64), flush, ms(2)), Report::Awaited);
    let all: Vec<_> = stalls.all().iter().map(|stall| (stall.task, stall.held, stall.count)).collect();
    assert_eq!(all, [(ingest, ms(28), 3), (flush, ms(27), 4)]);
}

#[test]
fn operations_are_counted_by_class_with_their_latencies() {
    run_on(Box::new(Simulator::new(1, Disk::new(), Faults::default())), || async {
        let options = Options { read: true, write: true, create: true, direct: true, class: Class::Wal, ..Options::default() };
        let file = File::open("/f", options).await.unwrap();
        for block in 0..10 {
            file.write_durable_at(IoBuf::zeroed(8192), block * 8192).await.0.unwrap();
        }
        let reads: Vec<_> = (0..10)
            .map(|block| {
                let file = file.with_class(Class::PageRead);
                spawn(async move { file.read_exact_at(IoBuf::zeroed(8192), block * 8192).await.0.unwrap() })
            })
            .collect();
        yield_now().await;
        let during = snapshot();
        assert_eq!(during.classes[Class::PageRead.index()].in_flight, 10);
        assert!(during.in_flight >= 10 && during.tasks >= 10);
        for read in reads {
            read.await.unwrap();
        }
        let after = snapshot();
        let wal = after.classes[Class::Wal.index()];
        assert_eq!((wal.operations, wal.bytes, wal.wait_p99), (10, 81920, Duration::ZERO));
        // The simulator takes at least 10 us for each of the two parts, the write and the flush.
        assert!(wal.device_p50 >= Duration::from_micros(20) && wal.device_p50 <= wal.device_p99, "{wal:?}");
        let counters = after.counters();
        let counter = |name: &str| counters.iter().find(|(known, _)| known == name).map(|(_, value)| *value);
        assert_eq!(counter("io_page_read_operations"), Some(10));
        assert_eq!(counter("io_page_read_in_flight"), Some(0));
        assert_eq!(counter("io_scrub_operations"), None);
        // Time stands still while tasks run.
        assert_eq!(counter("io_stalls"), Some(0));
    })
    .unwrap();
}

#[test]
fn the_snapshot_of_a_daemon_adds_up_its_cores() {
    run_on(Box::new(Simulator::new(1, Disk::new(), Faults::default())), || async {
        cores::start(3).await.unwrap();
        let work = async || {
            let number = cores::current().index() as u64;
            let options = Options { write: true, create: true, direct: true, class: Class::Wal, ..Options::default() };
            let file = File::open(format!("/f{number}"), options).await.unwrap();
            for block in 0..=number {
                file.write_durable_at(IoBuf::zeroed(8192), block * 8192).await.0.unwrap();
            }
            let held = Duration::from_millis(2 + number);
            crate::executor::Core::current().metrics().stalls.add(now(), TaskName::Named("greedy"), held);
            snapshot().classes[Class::Wal.index()].device_max
        };
        let longest = cores::call_each(cores::all(), work).await.into_iter().max();
        cores::post(CoreId::nth(2), 0, || {});
        let all = snapshot_of_all().await;
        let wal = all.classes[Class::Wal.index()];
        assert_eq!((wal.operations, wal.bytes, Some(wal.device_max), Some(wal.device_p99)), (6, 6 * 8192, longest, longest));
        let counters = all.counters();
        let counter = |name: &str| counters.iter().find(|(known, _)| known == name).map(|(_, value)| *value);
        let names = ["cores", "core_0_messages", "core_1_messages", "core_2_messages", "core_2_cpu_us", "io_stalls:greedy"];
        assert_eq!(names.map(counter), [3, 2, 2, 3, 0, 3].map(Some));
        assert_eq!(counter("io_stall_us_max"), Some(4000));
    })
    .unwrap();
}

#[test]
fn the_snapshot_of_a_daemon_with_one_core_is_ready_at_once() {
    on_both(|| async {
        let Poll::Ready(all) = pin!(snapshot_of_all()).poll(&mut Context::from_waker(Waker::noop())) else { panic!("it waits") };
        let (own, counters) = (snapshot().counters(), all.counters());
        assert_eq!(counters[..own.len()], own);
        assert_eq!(
            Vec::from_iter(counters[own.len()..].iter().map(|(name, _)| name)),
            ["cores", "cores_room_waits", "cores_reply_waits", "core_0_cpu_us", "core_0_messages"]
        );
        let is_simulated = crate::executor::Core::current().threads.config.borrow().is_none();
        assert_eq!(all.cores[0].cpu.is_zero(), is_simulated);
    });
}
