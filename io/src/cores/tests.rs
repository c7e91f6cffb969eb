use super::*;
use crate::driver::both::on_both;
use crate::driver::simulator::{Cluster, Disk};
use crate::futures::try_join_all;
use crate::net::{Listener, Stream};
use crate::time::{sleep, timeout};
use crate::{Config, run, spawn};
use std::cell::Cell;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

/// The numbers that a core was sent, by sender.
#[derive(Default)]
struct Seen(RefCell<Vec<(CoreId, usize)>>);

#[test]
fn messages_and_replies_arrive_in_the_order_in_which_they_were_sent() {
    on_both(|| async {
        start(4).await.unwrap();
        let send = async || {
            let (from, to) = (current(), CoreId::nth(3));
            for number in 0..2000 {
                post(to, number % 5000, move || local_or_default::<Seen>().0.borrow_mut().push((from, number)));
                room(to).await;
            }
            call(to, async move || {
                post(from, 0, move || local_or_default::<Seen>().0.borrow_mut().push((to, 7)));
                local_or_default::<Seen>().0.borrow().iter().filter(|seen| seen.0 == from).map(|seen| seen.1).collect::<Vec<_>>()
            })
            .await
            .into_iter()
            .eq(0..2000)
                && *local_or_default::<Seen>().0.borrow() == [(to, 7)]
        };
        assert_eq!(call_each(all().take(3), send).await, [true; 3]);
        assert_eq!(call_each(all(), async || (current().index(), count())).await, [(0, 4), (1, 4), (2, 4), (3, 4)]);
    });
}

#[test]
fn a_daemon_with_one_core_calls_itself() {
    on_both(|| async {
        let work = async || {
            sleep(Duration::from_millis(1)).await;
            current()
        };
        let _space = reserve(CoreId::FIRST, usize::MAX).await;
        room(CoreId::nth(5)).await;
        assert_eq!(call_each(all(), work).await, [CoreId::FIRST]);
    });
}

/// Counts bytes from their sending until their drop.
struct Counted(Arc<AtomicUsize>, usize);

impl Counted {
    fn new(under_way: &Arc<AtomicUsize>, bytes: usize, most: usize) -> Counted {
        let before = under_way.fetch_add(bytes, Ordering::SeqCst);
        assert!(before + bytes <= most, "{before} bytes are under way already");
        Counted(under_way.clone(), bytes)
    }
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::SeqCst);
    }
}

#[test]
fn full_queues_in_a_cycle_drain_and_stay_within_their_bounds() {
    const BYTES: usize = 300 << 10;
    on_both(|| async {
        start(3).await.unwrap();
        let flood = async || {
            let (next, waits) = (CoreId::nth(current().index() + 1), &Cell::new(0));
            let (queued, replies) = (&Arc::new(AtomicUsize::new(0)), &Arc::new(AtomicUsize::new(0)));
            let one = async |_| {
                for _ in 0..20 {
                    waits.update(|waits| waits + usize::from(!Core::current().exchange.has_room(next)));
                    room(next).await;
                    let data = Counted::new(queued, BYTES, QUEUE_BYTES_MAX + BYTES);
                    post(next, BYTES, move || drop(data));
                    let (_space, replies) = (reserve(next, BYTES).await, replies.clone());
                    // The other core needs the third to answer, whose queues are full too.
                    let answer = async move || {
                        call(CoreId::nth(current().index() + 1), async || sleep(Duration::from_micros(200)).await).await;
                        Counted::new(&replies, BYTES, REPLY_BYTES_MAX)
                    };
                    drop(call(next, answer).await);
                }
                Ok::<_, Infallible>(())
            };
            let Ok(_) = try_join_all((0..100).map(one)).await;
            waits.get()
        };
        let waits = timeout(Duration::from_secs(60), call_each(all(), flood)).await.expect("the cores wait for each other");
        assert!(waits.iter().all(|waits| *waits > 0), "the queues were never full: {waits:?}");
    });
}

#[test]
fn a_large_reservation_is_not_overtaken_and_one_that_gives_up_blocks_nobody() {
    on_both(|| async {
        start(2).await.unwrap();
        let (other, moment) = (CoreId::nth(1), Duration::from_millis(5));
        let small = reserve(other, 1).await;
        let large = spawn(reserve(other, 2 * REPLY_BYTES_MAX));
        sleep(moment).await;
        assert!(timeout(moment, reserve(other, 1)).await.is_err());
        let last = spawn(reserve(other, 1));
        drop(small);
        drop(large.await.unwrap());
        drop(last.await.unwrap());
    });
}

#[test]
fn a_connection_continues_on_another_core() {
    on_both(|| async {
        start(2).await.unwrap();
        let mut listener = Listener::bind_tcp("127.0.0.1:0").unwrap();
        let mut client = Stream::connect_tcp(listener.local_addr().unwrap(), Duration::from_secs(5)).await.unwrap();
        let (mut reader, writer) = listener.accept().await.unwrap().split();
        client.write_all(b"ab".to_vec()).await.0.unwrap();
        assert_eq!(reader.read(Vec::new(), 1).await.1, b"a");
        let socket = Socket::detach(reader, writer);
        let echo = async move || {
            let mut stream = socket.attach();
            let rest = stream.read(Vec::new(), 10).await.1;
            stream.write_all(rest).await.0.unwrap();
        };
        call(CoreId::nth(1), echo).await;
        assert_eq!(client.read(Vec::new(), 10).await.1, b"b");
        assert_eq!(client.read(Vec::new(), 10).await.0.unwrap(), 0, "the other core has closed it");
    });
}

#[test]
fn buffers_go_back_with_the_next_message_or_once_they_fill_a_batch() {
    on_both(|| async {
        start(2).await.unwrap();
        let (other, buffer) = (CoreId::of(1), Arc::new(()));
        // The start itself sends a message, which asks for each core's CPU time.
        call(other, async || ()).await;
        drop_on(other, 8192, buffer.clone());
        sleep(Duration::from_millis(20)).await;
        assert_eq!(Arc::strong_count(&buffer), 2, "one buffer is no reason to wake a core");
        call(other, async || ()).await;
        assert_eq!(Arc::strong_count(&buffer), 1);
        (0..8).for_each(|_| drop_on(other, 8192, buffer.clone()));
        while Arc::strong_count(&buffer) > 1 {
            sleep(Duration::from_millis(1)).await;
        }
    });
}

#[test]
fn a_kept_value_stays_on_its_core_until_its_owner_is_dropped() {
    on_both(|| async {
        start(2).await.unwrap();
        let value = Rc::new(7);
        let kept = Kept::new(value.clone());
        let ask = async move || kept.call(async |value| (current(), **value, Rc::strong_count(&*value))).await;
        assert_eq!(call(CoreId::of(1), ask).await, (CoreId::FIRST, 7, 2));
        assert_eq!(Rc::strong_count(&value), 1);
    });
}

/// Starts three cores, each of which holds a reference to `held` in a task.
async fn hold_on_all_cores(held: Arc<()>) {
    start(3).await.unwrap();
    let hold = async move || {
        drop(spawn(async move {
            let _held = held;
            std::future::pending::<()>().await
        }))
    };
    call_each(all(), hold).await;
}

#[test]
fn all_cores_end_with_the_first() {
    let held = Arc::new(());
    on_both(|| hold_on_all_cores(held.clone()));
    assert_eq!(Arc::strong_count(&held), 1);
    let mut cluster = Cluster::new(1);
    let machine = cluster.add_machine(Disk::new());
    cluster.start(machine, || hold_on_all_cores(held.clone())).unwrap();
    cluster.run_for(Duration::from_secs(1));
    assert_eq!((cluster.is_running(machine), Arc::strong_count(&held)), (false, 1));
}

#[test]
#[cfg_attr(miri, ignore)]
#[should_panic(expected = "core 1 has ended: it panicked")]
fn a_panic_on_one_core_ends_the_daemon() {
    let main = || async {
        start(2).await.unwrap();
        call(CoreId::nth(1), async || panic!("a bug")).await
    };
    run(Config::default(), main).unwrap()
}

/// Runs a function when it is dropped.
struct OnDrop<F: FnMut()>(F);

impl<F: FnMut()> Drop for OnDrop<F> {
    fn drop(&mut self) {
        (self.0)()
    }
}

#[test]
#[cfg_attr(miri, ignore)]
#[should_panic(expected = "core 1 has ended: it panicked")]
fn a_panic_while_the_daemon_ends_is_not_lost() {
    let main = || async {
        start(2).await.unwrap();
        call(CoreId::nth(1), async || set_local(Rc::new(OnDrop(|| panic!("a bug"))))).await
    };
    run(Config::default(), main).unwrap()
}

#[test]
fn a_core_that_is_ending_sends_nothing() {
    on_both(|| async {
        start(2).await.unwrap();
        set_local(Rc::new(OnDrop(|| {
            let held = Arc::new(());
            let sent = held.clone();
            post(CoreId::nth(1), QUEUE_BYTES_MAX, move || drop(sent));
            assert_eq!(Arc::strong_count(&held), 1);
        })));
    });
}

#[test]
fn a_reply_of_a_core_to_itself_does_not_overtake_its_messages() {
    on_both(|| async {
        let mut reply = call(current(), async || post(current(), 0, || set_local(Rc::new(Seen::default()))));
        // A task that has other reasons to run sees the reply as soon as it is there.
        std::future::poll_fn(|cx| {
            cx.waker().wake_by_ref();
            std::pin::Pin::new(&mut reply).poll(cx)
        })
        .await;
        assert!(local::<Seen>().is_some());
    });
}

#[test]
fn a_reservation_of_any_size_may_be_dropped_on_another_core() {
    on_both(|| async {
        start(2).await.unwrap();
        let other = CoreId::nth(1);
        let space = reserve(other, usize::MAX).await;
        assert!(timeout(Duration::from_millis(1), reserve(other, 1)).await.is_err());
        post(other, 0, move || drop(space));
        drop(timeout(Duration::from_secs(60), reserve(other, 1)).await.expect("the space was not given back"));
    });
}

#[test]
fn helpers_take_turns_and_keep_the_work_that_arises_on_them() {
    for (cores, expected) in [(1, [0; 4]), (2, [0; 4]), (4, [1, 2, 3, 1])] {
        on_both(move || async move {
            start(cores).await.unwrap();
            for core in expected {
                assert_eq!(on_helper(async || on_helper(async || current().index()).await).await, core);
            }
        });
    }
}

#[test]
fn a_helper_drops_work_that_its_caller_has_given_up() {
    on_both(|| async {
        start(3).await.unwrap();
        let under_way = Arc::new(AtomicUsize::new(0));
        let held = Counted::new(&under_way, 1, 1);
        let endless = async move || {
            let _held = held;
            std::future::pending::<()>().await
        };
        assert!(timeout(Duration::from_millis(5), on_helper(endless)).await.is_err());
        let dropped = async {
            while under_way.load(Ordering::SeqCst) > 0 {
                sleep(Duration::from_millis(1)).await;
            }
        };
        timeout(Duration::from_secs(60), dropped).await.expect("the work goes on");
    });
}
