//! Scenarios with a doorbell, an inbox or a mailbox, and their expected results. If a wake-up gets lost, the scenario ends in a
//! deadlock: the core sleeps, and nobody is left to ring.

use super::{relaxed, sound, unchecked};

/// The scenarios. They use the `doorbell`, the `inbox` and the `mailbox` of the module in which the macro is expanded.
macro_rules! scenarios {
    () => {
        use super::primitives::{Bell, block_on};
        use loom::sync::atomic::{AtomicUsize, Ordering::Relaxed};
        use loom::thread;
        // Loom's Arc must not be used here: after a deadlock it cannot be dropped, and that panic would end the process.
        use std::sync::Arc;

        /// Two threads send a value each and leave. The receiver must get both values and then the end.
        pub(super) fn values_arrive_and_then_the_end() {
            let (sender, mut receiver) = doorbell::doorbell(4);
            let threads = [1, 2].map(|value| {
                let sender = sender.clone();
                thread::spawn(move || sender.try_send(value).expect("the receiver is there"))
            });
            drop(sender);
            let mut sum = 0;
            block_on(async {
                while let Some(value) = receiver.recv().await {
                    sum += value;
                }
            });
            assert_eq!(sum, 3, "a value was lost");
            threads.into_iter().for_each(|thread| thread.join().unwrap());
        }

        /// The receiver is dropped while a sender sends. Loom's Arc detects if the value is never dropped.
        pub(super) fn a_value_sent_to_nobody_is_dropped() {
            let (sender, receiver) = doorbell::doorbell(4);
            let value = loom::sync::Arc::new(());
            let sent = value.clone();
            let thread = thread::spawn(move || {
                let _ = sender.try_send(sent);
            });
            drop(receiver);
            thread.join().unwrap();
            assert_eq!(loom::sync::Arc::strong_count(&value), 1);
        }

        /// Two threads push items while the core empties its mailbox and sleeps in between.
        pub(super) fn a_core_sleeps_only_when_it_will_be_rung_for() {
            let core = Arc::new((mailbox::Mailbox::new(), Bell::new()));
            let threads = [1, 2].map(|item| {
                let core = core.clone();
                thread::spawn(move || {
                    if core.0.push(item) {
                        core.1.ring();
                    }
                })
            });
            let mut sum = 0;
            loop {
                while let Some(item) = core.0.pop() {
                    sum += item;
                }
                if sum == 3 {
                    break;
                }
                if core.0.prepare_sleep() {
                    core.1.wait();
                    core.0.awake();
                }
            }
            threads.into_iter().for_each(|thread| thread.join().unwrap());
        }

        /// Two cores send to a third while that one is starting.
        pub(super) fn an_inbox_misses_no_early_message() {
            let inbox = Arc::new(inbox::Inbox::new());
            let threads = [1, 2].map(|item| {
                let inbox = inbox.clone();
                thread::spawn(move || inbox.push(item))
            });
            assert_eq!(block_on(async { inbox.next().await + inbox.next().await }), 3);
            threads.into_iter().for_each(|thread| thread.join().unwrap());
        }

        /// A core ends while another thread pushes.
        pub(super) fn nothing_stays_in_a_closed_mailbox() {
            let mailbox = Arc::new(mailbox::Mailbox::new());
            let other = mailbox.clone();
            let thread = thread::spawn(move || {
                let _ = other.push(1);
            });
            mailbox.close();
            thread.join().unwrap();
            assert_eq!(mailbox.pop(), None, "an item stays for ever");
        }

        /// A task waits for data that another thread writes before it wakes the task.
        pub(super) fn a_woken_task_sees_why() {
            let event = Arc::new(AtomicUsize::new(0));
            let core = Arc::new((mailbox::Mailbox::new(), mailbox::Queued::new(), Bell::new()));
            let (theirs, other) = (event.clone(), core.clone());
            let thread = thread::spawn(move || {
                theirs.store(1, Relaxed);
                if other.1.mark() && other.0.push(()) {
                    other.2.ring();
                }
            });
            loop {
                core.1.unmark();
                if event.load(Relaxed) == 1 {
                    break;
                }
                while core.0.pop().is_none() {
                    if core.0.prepare_sleep() {
                        core.2.wait();
                        core.0.awake();
                    }
                }
            }
            thread.join().unwrap();
        }
    };
}
pub(super) use scenarios;

fn explore(scenario: fn()) {
    let mut model = loom::model::Builder::new();
    model.preemption_bound = Some(3);
    model.check(scenario);
}

#[test]
fn values_arrive_and_then_the_end() {
    explore(sound::values_arrive_and_then_the_end);
}

/// The receiver sees that the last sender is gone, but not the value that it sent.
#[test]
#[should_panic(expected = "a value was lost")]
fn a_value_is_lost_with_relaxed_orderings() {
    explore(relaxed::values_arrive_and_then_the_end);
}

#[test]
fn a_value_sent_to_nobody_is_dropped() {
    explore(sound::a_value_sent_to_nobody_is_dropped);
}

#[test]
fn a_core_sleeps_only_when_it_will_be_rung_for() {
    explore(sound::a_core_sleeps_only_when_it_will_be_rung_for);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_core_sleeps_too_long_with_relaxed_orderings() {
    explore(relaxed::a_core_sleeps_only_when_it_will_be_rung_for);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_core_sleeps_too_long_without_a_last_look() {
    explore(unchecked::a_core_sleeps_only_when_it_will_be_rung_for);
}

#[test]
fn nothing_stays_in_a_closed_mailbox() {
    explore(sound::nothing_stays_in_a_closed_mailbox);
}

#[test]
#[should_panic(expected = "an item stays for ever")]
fn an_item_stays_in_a_closed_mailbox_with_relaxed_orderings() {
    explore(relaxed::nothing_stays_in_a_closed_mailbox);
}

#[test]
fn a_woken_task_sees_why() {
    explore(sound::a_woken_task_sees_why);
}

#[test]
#[should_panic(expected = "deadlock")]
fn a_woken_task_sees_nothing_with_relaxed_orderings() {
    explore(relaxed::a_woken_task_sees_why);
}

#[test]
fn an_inbox_misses_no_early_message() {
    explore(sound::an_inbox_misses_no_early_message);
}

#[test]
#[should_panic(expected = "deadlock")]
fn an_inbox_misses_an_early_message_with_relaxed_orderings() {
    explore(relaxed::an_inbox_misses_no_early_message);
}
