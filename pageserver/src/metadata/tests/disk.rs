//! The journal on disks that fail, and with a file that is cut short or damaged.

use super::super::{BranchRecord, BranchState, Journal, MetadataError, Record};
use super::{branch, tenant};
use ironpage_daemon::problems::Problems;
use ironpage_io::driver::simulator::{Disk, Faults, Simulator};
use ironpage_io::time::timeout;
use ironpage_io::{fs, random, run_on, spawn};
use ironpage_layout::metadata::JOURNAL_FILE;
use ironpage_layout::{TenantId, TimelineId};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

/// The journal is written anew when it has more bytes than this, so that the tests see it often.
const REWRITE_BYTES: u64 = 2000;

fn simulate<F: Future>(seed: u64, disk: &Disk, faults: Faults, main: impl FnOnce() -> F) -> F::Output {
    run_on(Box::new(Simulator::new(seed, disk.clone(), faults)), main).unwrap()
}

async fn open() -> Result<Journal, MetadataError> {
    fs::create_durable_dir("/data").await?;
    Journal::open_with(Path::new("/data"), Problems::default(), REWRITE_BYTES).await
}

/// The id with this number.
fn id(number: u64) -> [u8; 16] {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&number.to_le_bytes());
    id
}

fn numbered(number: u64) -> Record {
    Record::Branch(BranchRecord { timeline: TimelineId(id(number)), ..branch(0, &format!("b{number}"), BranchState::Active) })
}

/// Acknowledged changes survive a power loss, whatever failed before them. A failed change may survive too, but only until a
/// later change is acknowledged.
#[test]
fn what_was_acknowledged_survives_and_what_failed_before_it_does_not_come_back() {
    let (mut acknowledged_total, mut failed_total, mut rewritten) = (0, 0, 0);
    for seed in 0..400 {
        let disk = Disk::new();
        simulate(seed, &disk, Faults::default(), || async {
            open().await.unwrap().commit(&[Record::Tenant(tenant(1, "t"))]).await.unwrap();
        });
        let acknowledged: Rc<RefCell<BTreeSet<u64>>> = Rc::default();
        // Failed changes without and with an acknowledged change after them.
        let in_doubt: Rc<RefCell<BTreeSet<u64>>> = Rc::default();
        let undone: Rc<RefCell<BTreeSet<u64>>> = Rc::default();
        let attempted = Rc::new(Cell::new(0));
        for process in 0..4 {
            // If an append fails, the journal is written anew. So a change only fails if two writes fail.
            let faults = Faults {
                failed_writes: 30,
                failed_syncs: 60,
                failed_names: 60,
                short_transfers: 100,
                interrupted: 50,
                ..Faults::default()
            };
            let (acked, next) = (acknowledged.clone(), attempted.clone());
            let (in_doubt, undone) = (in_doubt.clone(), undone.clone());
            let outcome = simulate(seed * 10 + process, &disk, faults, || async move {
                let journal = match open().await {
                    Ok(journal) => Rc::new(journal),
                    Err(MetadataError::Io(_)) => return (0, 0),
                    Err(error) => panic!("seed {seed}: {error}"),
                };
                let there: BTreeSet<u64> = journal.state().branches().map(|branch| number(branch)).collect();
                assert!(there.is_superset(&acked.borrow()), "seed {seed}: {:?} lost", acked.borrow().difference(&there));
                assert!(there.is_disjoint(&undone.borrow()), "seed {seed}: what failed came back");
                // Changes that this start has found are there for good.
                in_doubt.borrow_mut().clear();
                let (failed, bytes) = (Rc::new(Cell::new(0)), journal.bytes());
                let tasks: Vec<_> = (0..3)
                    .map(|_| {
                        let (journal, acked, next, failed) = (journal.clone(), acked.clone(), next.clone(), failed.clone());
                        let (in_doubt, undone) = (in_doubt.clone(), undone.clone());
                        spawn(async move {
                            for _ in 0..12 {
                                let number = next.replace(next.get() + 1);
                                match journal.commit(&[numbered(number)]).await {
                                    Ok(state) => {
                                        undone.borrow_mut().append(&mut in_doubt.borrow_mut());
                                        assert!(state.branch(TenantId([1; 16]), TimelineId(id(number))).is_some());
                                        acked.borrow_mut().insert(number);
                                    }
                                    Err(error @ (MetadataError::Refused { .. } | MetadataError::InDoubt { .. })) => {
                                        failed.set(failed.get() + 1);
                                        match error {
                                            MetadataError::Refused { .. } => undone.borrow_mut().insert(number),
                                            _ => in_doubt.borrow_mut().insert(number),
                                        };
                                        assert!(journal.failure().is_some());
                                        let state = journal.state();
                                        assert!(state.branch(TenantId([1; 16]), TimelineId(id(number))).is_none());
                                    }
                                    Err(error) => panic!("seed {seed}: {error}"),
                                }
                            }
                        })
                    })
                    .collect();
                let all = async {
                    for task in tasks {
                        task.await.unwrap();
                    }
                };
                let _ = timeout(Duration::from_micros(random() % 60_000), all).await;
                (failed.get(), usize::from(journal.bytes() < bytes + REWRITE_BYTES / 2 && journal.bytes() > REWRITE_BYTES))
            });
            failed_total += outcome.0;
            rewritten += outcome.1;
            // Sometimes only the process ends, and the machine goes on.
            if seed % 3 != 0 || process == 3 {
                disk.crash(seed * 10 + process);
            }
        }
        acknowledged_total += acknowledged.borrow().len();
        simulate(seed, &disk, Faults::default(), || async move {
            let journal = open().await.unwrap_or_else(|error| panic!("seed {seed}: {error}"));
            let there: BTreeSet<u64> = journal.state().branches().map(|branch| number(branch)).collect();
            assert!(there.is_superset(&acknowledged.borrow()) && there.is_disjoint(&undone.borrow()), "seed {seed}");
            assert!(there.iter().all(|number| *number < attempted.get()), "seed {seed}");
        });
    }
    assert!(acknowledged_total > 3000 && failed_total > 300 && rewritten > 10, "{acknowledged_total} {failed_total} {rewritten}");
}

fn number(branch: &BranchRecord) -> u64 {
    u64::from_le_bytes(branch.timeline.0[..8].try_into().unwrap())
}

/// A change whose future was dropped may be half on disk. The next change goes to a new file, not behind it.
#[test]
fn a_change_that_is_given_up_is_not_in_the_way_of_the_next() {
    for seed in 0..50 {
        let disk = Disk::new();
        simulate(seed, &disk, Faults::default(), || async {
            let journal = open().await.unwrap();
            journal.commit(&[Record::Tenant(tenant(1, "t"))]).await.unwrap();
            let given_up = timeout(Duration::from_micros(5), journal.commit(&[numbered(1)])).await.is_err();
            assert!(given_up);
            assert!(matches!(journal.failure(), Some(MetadataError::InDoubt { .. })));
            journal.commit(&[numbered(2)]).await.unwrap();
            assert!(journal.failure().is_none());
        });
        disk.crash(seed);
        simulate(seed, &disk, Faults::default(), || async {
            let state = open().await.unwrap().state();
            assert_eq!(state.branches().map(|branch| number(branch)).collect::<Vec<_>>(), [2]);
        });
    }
}

#[test]
fn of_changes_at_once_each_sees_the_one_before() {
    let disk = Disk::new();
    simulate(1, &disk, Faults::default(), || async {
        let journal = Rc::new(open().await.unwrap());
        journal.commit(&[Record::Tenant(tenant(1, "t"))]).await.unwrap();
        let tasks: Vec<_> = (1..=20u8)
            .map(|number| {
                let journal = journal.clone();
                spawn(
                    async move { journal.commit(&[Record::Branch(branch(number, "main", BranchState::Creating))]).await.is_ok() },
                )
            })
            .collect();
        let mut won = 0;
        for task in tasks {
            won += usize::from(task.await.unwrap());
        }
        assert_eq!((won, journal.state().branches().count()), (1, 1), "exactly one has the name");
        assert!(journal.failure().is_none(), "a refusal is no error of the disk");
    });
}

/// A write in progress is no failure, but a write that is given up is one.
#[test]
fn a_write_that_is_under_way_is_no_failure() {
    let disk = Disk::new();
    simulate(1, &disk, Faults::default(), || async {
        let journal = open().await.unwrap();
        journal.commit(&[Record::Tenant(tenant(1, "t"))]).await.unwrap();
        let records = [numbered(1)];
        let mut write = Box::pin(journal.commit(&records));
        std::future::poll_fn(|cx| {
            assert!(write.as_mut().poll(cx).is_pending());
            std::task::Poll::Ready(())
        })
        .await;
        assert!(journal.failure().is_none());
        drop(write);
        assert!(journal.failure().is_some());
        journal.commit(&[numbered(2)]).await.unwrap();
        assert!(journal.failure().is_none());
    });
}

/// If the journal is cut anywhere, it continues after the last complete change. A flipped bit is an error that names the place.
#[test]
fn a_torn_tail_is_cut_and_damage_is_named() {
    let disk = Disk::new();
    let bytes = simulate(1, &disk, Faults::default(), || async {
        let journal = open().await.unwrap();
        journal.commit(&[Record::Tenant(tenant(1, "t"))]).await.unwrap();
        for number in 0..5 {
            journal.commit(&[numbered(number)]).await.unwrap();
        }
        fs::read(Path::new("/data").join(JOURNAL_FILE)).await.unwrap()
    });
    let put = |bytes: Vec<u8>| {
        let disk = Disk::new();
        simulate(1, &disk, Faults::default(), || async move {
            fs::create_durable_dir("/data").await.unwrap();
            fs::write_atomic(Path::new("/data").join(JOURNAL_FILE), &bytes).await.unwrap();
        });
        disk
    };
    let mut counts = BTreeSet::new();
    for length in 32..bytes.len() {
        let disk = put(bytes[..length].to_vec());
        let count = simulate(1, &disk, Faults::default(), || async {
            let journal = open().await.unwrap();
            let count = journal.state().branches().count();
            if journal.state().tenants().next().is_none() {
                journal.commit(&[Record::Tenant(tenant(1, "t"))]).await.unwrap();
            }
            journal.commit(&[numbered(99)]).await.unwrap();
            count
        });
        // The journal is intact again, and has the change that was made after the cut.
        let again = simulate(1, &disk, Faults::default(), || async { open().await.unwrap().state().branches().count() });
        assert_eq!(again, count + 1, "cut at {length}");
        counts.insert(count);
    }
    assert_eq!(counts, (0..5).collect());
    for at in (0..bytes.len()).step_by(7) {
        let mut damaged = bytes.clone();
        damaged[at] ^= 0x10;
        let error = simulate(1, &put(damaged), Faults::default(), || async { open().await.map(drop).unwrap_err() });
        // The daemon adds the advice to errors of this kind, because it depends on whether there is a bucket.
        assert!(matches!(error, MetadataError::Format { .. }), "{error}");
        let error = error.to_string();
        assert!(error.contains("/data/metadata.journal"), "{error}");
        assert!(at < 8 || error.contains("offset"), "{error}");
    }
}

#[test]
fn a_journal_that_has_lost_acknowledged_changes_is_refused_and_left_as_it_is() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let path = Path::new("/data").join(JOURNAL_FILE);
        let journal = open().await.unwrap();
        journal.commit(&[Record::Tenant(tenant(1, "t"))]).await.unwrap();
        journal.commit(&[numbered(1)]).await.unwrap();
        // The second round has the file that a start has written.
        for _ in 0..2 {
            let whole = fs::read(&path).await.unwrap();
            for length in (32..whole.len()).filter(|length| whole[*length..].iter().any(|byte| *byte != 0)) {
                let zeroed = [&whole[..length], &vec![0; whole.len() - length]].concat();
                for damaged in [&whole[..length], &zeroed] {
                    fs::write_atomic(&path, damaged).await.unwrap();
                    let error = open().await.map(drop).unwrap_err().to_string();
                    assert!(error.contains("damage at offset"), "{length}: {error}");
                    assert_eq!(fs::read(&path).await.unwrap(), damaged);
                }
            }
            fs::write_atomic(&path, &whole).await.unwrap();
            assert_eq!(open().await.unwrap().state().branches().count(), 1);
        }
    });
}

#[test]
fn a_journal_that_contradicts_itself_names_the_place() {
    use ironpage_layout::metadata::{FileHead, encode_batch};
    let mut bytes = FileHead { first_sequence: 1 }.encode().to_vec();
    encode_batch(1, &[Record::Tenant(tenant(1, "t"))], &mut bytes);
    let second = bytes.len();
    encode_batch(2, &[Record::Tenant(tenant(2, "t"))], &mut bytes);
    let error = simulate(1, &Disk::new(), Faults::default(), || async move {
        fs::create_durable_dir("/data").await.unwrap();
        fs::write_atomic(Path::new("/data").join(JOURNAL_FILE), &bytes).await.unwrap();
        open().await.map(drop).unwrap_err().to_string()
    });
    assert!(error.contains(&format!("offset {second}")) && error.contains("already is a tenant 't'"), "{error}");
}

/// If a long journal cannot be replaced by a shorter one, it still accepts changes. It is written anew as soon as that is
/// possible.
#[test]
fn a_journal_that_cannot_be_shortened_takes_changes() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let journal = open().await.unwrap();
        journal.commit(&[Record::Tenant(tenant(1, "t"))]).await.unwrap();
        let in_the_way = Path::new("/data").join(JOURNAL_FILE).with_extension("journal.tmp");
        fs::create_dir_all(&in_the_way).await.unwrap();
        while journal.bytes() < 4 * REWRITE_BYTES {
            journal.commit(&[numbered(1)]).await.unwrap();
        }
        fs::remove_dir_all(&in_the_way).await.unwrap();
        let long = journal.bytes();
        while journal.bytes() >= long {
            journal.commit(&[numbered(1)]).await.unwrap();
            assert!(journal.bytes() < long + 2 * REWRITE_BYTES, "it was not tried again");
        }
        journal.commit(&[numbered(2)]).await.unwrap();
        assert_eq!(open().await.unwrap().state(), journal.state());
    });
}

/// A start writes the journal anew with the present state alone, so that the next start does not read old changes again.
#[test]
fn a_start_leaves_a_journal_of_the_present_alone() {
    simulate(1, &Disk::new(), Faults::default(), || async {
        let journal = open().await.unwrap();
        journal.commit(&[Record::Tenant(tenant(1, "t")), numbered(1)]).await.unwrap();
        let short = journal.bytes();
        for _ in 0..5 {
            journal.commit(&[numbered(1)]).await.unwrap();
        }
        let again = open().await.unwrap();
        assert_eq!((again.bytes(), again.state()), (short, journal.state()));
        again.commit(&[numbered(2)]).await.unwrap();
        assert_eq!(open().await.unwrap().state(), again.state());
    });
}

/// A journal that is written anew leads to the same state, and is much shorter.
#[test]
fn a_long_journal_is_written_anew() {
    let disk = Disk::new();
    let (before, bytes) = simulate(1, &disk, Faults::default(), || async {
        let journal = open().await.unwrap();
        journal.commit(&[Record::Tenant(tenant(1, "t")), numbered(1)]).await.unwrap();
        let ancestor = TimelineId(id(1));
        for number in 2..8 {
            let Record::Branch(branch) = numbered(number) else { unreachable!("it is a branch") };
            let state = [BranchState::Active, BranchState::Deleting][number as usize % 2];
            journal.commit(&[Record::Branch(BranchRecord { ancestor: Some(ancestor), state, ..branch })]).await.unwrap();
        }
        for time in 0..500 {
            let Record::Branch(branch) = numbered(1) else { unreachable!("it is a branch") };
            journal.commit(&[Record::Branch(BranchRecord { expires_at_us: Some(time), ..branch })]).await.unwrap();
        }
        (journal.state(), journal.bytes())
    });
    assert!(bytes < 20 * REWRITE_BYTES, "{bytes} bytes");
    let after = simulate(1, &disk, Faults::default(), || async { open().await.unwrap().state() });
    assert_eq!(*before, *after);
}
