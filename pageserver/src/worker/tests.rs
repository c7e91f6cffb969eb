//! Tests with the installed `postgres` and its redo library, which is built on demand.

#![allow(clippy::disallowed_methods)]

use super::*;
use ironpage_layout::Major;
use ironpage_layout::postgres::wal::build::{RecordHead, encode_record};
use ironpage_layout::{BlockNumber, Fork, Lsn, RelTag};
use std::path::{Path, PathBuf};
use std::process::Command;
use tempfile::TempDir;

const PAGE: PageTag =
    PageTag { rel: RelTag { tablespace: 1663, database: 5, relation: 16384 }, fork: Fork::Main, block: BlockNumber(3) };
const RM_XLOG: u8 = 0;
const RM_HEAP: u8 = 10;
const XLOG_FPI: u8 = 0xB0;
const XLOG_HEAP_INSERT: u8 = 0x00;
const XLOG_HEAP_INIT_PAGE: u8 = 0x80;

const RM_GENERIC: u8 = 20;
const RM_SPGIST: u8 = 16;
const XLOG_SPGIST_VACUUM_LEAF: u8 = 0x60;

/// A worker, and the directory its program lies in while the test runs.
struct Scratch {
    worker: Worker,
    program: Program,
    dir: PathBuf,
    _temp: TempDir,
}

impl Drop for Scratch {
    fn drop(&mut self) {
        self.worker.stop();
    }
}

impl std::ops::Deref for Scratch {
    type Target = Worker;
    fn deref(&self) -> &Worker {
        &self.worker
    }
}

/// A worker of the Postgres that PG_CONFIG names.
fn worker() -> Scratch {
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("worker");
    let pg_config = |what: &str| {
        let output = Command::new(std::env::var_os("PG_CONFIG").unwrap_or("pg_config".into())).arg(what).output().unwrap();
        String::from_utf8(output.stdout).unwrap().trim().to_string()
    };
    // "PostgreSQL 17.4 (Debian 17.4-1)"
    let major: Major = pg_config("--version").split([' ', '.']).nth(1).unwrap().parse().unwrap();
    let (source, library) = (Path::new(env!("CARGO_MANIFEST_DIR")).join("redo-worker"), major.library("redo"));
    static MADE: std::sync::Once = std::sync::Once::new();
    MADE.call_once(|| {
        let made = Command::new("make").arg("-s").arg("-C").arg(&source).arg(format!("SO={library}")).status().unwrap();
        assert!(made.success(), "make -C {} failed", source.display());
    });
    let (postgres, library) = (PathBuf::from(pg_config("--bindir")).join("postgres"), source.join(library));
    let program = pin(&postgres, &library, &dir).unwrap();
    assert_eq!(pin(&postgres, &library, &dir).unwrap(), program);
    Scratch { worker: Worker::new(WorkerConfig::new(major, program.clone())), program, dir, _temp: temp }
}

fn run<T>(test: impl Future<Output = T>) -> T {
    ironpage_io::run(ironpage_io::Config::default(), || test).unwrap()
}

/// A block reference to `block` of the test's relation: header, relation, block number (access/xlogrecord.h).
fn block_reference(block: u32, flags: u8, data_length: u16) -> Vec<u8> {
    let mut bytes = vec![0, flags];
    bytes.extend_from_slice(&data_length.to_le_bytes());
    for word in [PAGE.rel.tablespace, PAGE.rel.database, PAGE.rel.relation, block] {
        bytes.extend_from_slice(&word.to_le_bytes());
    }
    bytes
}

/// heap_insert of a tuple of four bytes at `offset` (access/heapam_xlog.h).
fn insert(end_lsn: u64, offset: u16, info: u8, data: [u8; 4]) -> RedoRecord {
    let will_init = if info & XLOG_HEAP_INIT_PAGE != 0 { 0x40 } else { 0 };
    // xl_heap_header: infomask2, infomask, hoff; a byte of padding up to hoff, then the data.
    let mut tuple = vec![1, 0, 0, 8, 24, 0];
    tuple.extend_from_slice(&data);
    let mut payload = block_reference(PAGE.block.0, 0x20 | will_init, tuple.len() as u16);
    payload.extend_from_slice(&[255, 3]);
    payload.extend_from_slice(&tuple);
    payload.extend_from_slice(&offset.to_le_bytes());
    payload.push(0);
    let head = RecordHead { xid: 700, prev: Lsn(8), info, rmid: RM_HEAP };
    RedoRecord { end_lsn: Lsn(end_lsn), bytes: encode_record(head, &payload) }
}

/// Main data of any length (XLogRecordDataHeaderLong).
fn main_data(data: &[u8]) -> Vec<u8> {
    [&[254][..], &(data.len() as u32).to_le_bytes(), data].concat()
}

/// A record that overruns buffers: spgPageIndexMultiDelete (spgdoinsert.c) copies as many offsets as the record says into an
/// array of 408.
fn overrun(end_lsn: u64) -> RedoRecord {
    let mut data = vec![0; 16 + 2 * 0xFFFF];
    data[..2].fill(0xFF);
    let payload = [block_reference(PAGE.block.0, 0, 0), main_data(&data)].concat();
    let head = RecordHead { xid: 700, prev: Lsn(8), info: XLOG_SPGIST_VACUUM_LEAF, rmid: RM_SPGIST };
    RedoRecord { end_lsn: Lsn(end_lsn), bytes: encode_record(head, &payload) }
}

/// A record of an extension (access/transam/generic_xlog.c): `data` is offset, length and bytes of each fragment.
fn generic(end_lsn: u64, data: &[u8]) -> RedoRecord {
    let payload = [&block_reference(PAGE.block.0, 0x20, data.len() as u16), data].concat();
    let head = RecordHead { xid: 700, prev: Lsn(8), info: 0, rmid: RM_GENERIC };
    RedoRecord { end_lsn: Lsn(end_lsn), bytes: encode_record(head, &payload) }
}

/// A record that initialises the page, and has `bytes` bytes that redo ignores.
fn long(end_lsn: u64, bytes: usize) -> RedoRecord {
    let tuple = [&[1, 0, 0, 8, 24, 0][..], b"long"].concat();
    let mut data = vec![0; bytes];
    data[0] = 1;
    let reference = block_reference(PAGE.block.0, 0x20 | 0x40, tuple.len() as u16);
    let main = main_data(&data);
    let (header, data) = main.split_at(5);
    let payload = [&reference, header, &tuple, data].concat();
    let head = RecordHead { xid: 700, prev: Lsn(8), info: XLOG_HEAP_INSERT | XLOG_HEAP_INIT_PAGE, rmid: RM_HEAP };
    RedoRecord { end_lsn: Lsn(end_lsn), bytes: encode_record(head, &payload) }
}

/// A worker whose program is a shell script. In the script, `$postgres` stands for the command that starts the real worker.
fn scripted(scratch: &Scratch, script: &str, timeout: Duration) -> Worker {
    let name = |path: &Path| format!("./{}", path.file_name().unwrap().to_str().unwrap());
    let start = format!("LD_PRELOAD={} exec {}", name(&scratch.program.library), name(&scratch.program.postgres));
    let program = scratch.program.library.with_file_name("scripted.sh");
    // Another process writes the script. If this one did, a process that another test starts at the same moment could inherit the
    // open file, and a file that is open for writing cannot be run.
    let draft = program.with_extension("draft");
    std::fs::write(&draft, format!("#!/bin/sh\n{}\n", script.replace("$postgres", &start))).unwrap();
    assert!(std::process::Command::new("cp").args([&draft, &program]).status().unwrap().success());
    std::fs::set_permissions(&program, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    // The shell cannot run with the library preloaded.
    let program = Program { library: program.with_file_name("none"), postgres: program };
    Worker::new(WorkerConfig { timeout, ..WorkerConfig::new(scratch.major(), program) })
}

/// Asks the worker for a page, in a task of its own.
fn ask(worker: &Worker, records: Vec<RedoRecord>) -> ironpage_io::JoinHandle<Result<Page, WorkerError>> {
    let worker = worker.clone();
    ironpage_io::spawn(async move { worker.redo(PAGE, None, records).await })
}

/// The processes that run a program in `dir`.
fn children(dir: &Path) -> Vec<PathBuf> {
    let processes = std::fs::read_dir("/proc").unwrap().map(|entry| entry.unwrap().path());
    let from = |process: &PathBuf| std::fs::read_link(process.join("exe")).is_ok_and(|program| program.starts_with(dir));
    processes.filter(|process| process.join("exe").exists() && from(process)).collect()
}

fn init(end_lsn: u64) -> RedoRecord {
    insert(end_lsn, 1, XLOG_HEAP_INSERT | XLOG_HEAP_INIT_PAGE, *b"one!")
}

fn lower(page: &Page) -> u16 {
    u16::from_le_bytes([page[12], page[13]])
}

#[test]
fn records_are_applied_in_order_and_the_lsn_is_the_last_ones() {
    run(async {
        let worker = worker();
        worker.check().await.unwrap();
        let page = worker.redo(PAGE, None, vec![init(100), insert(200, 2, XLOG_HEAP_INSERT, *b"two!")]).await.unwrap();
        assert_eq!((lower(&page), page[4]), (24 + 2 * 4, 200));
        let page = worker.redo(PAGE, Some(page), vec![insert(300, 3, XLOG_HEAP_INSERT, *b"last")]).await.unwrap();
        assert_eq!(lower(&page), 24 + 3 * 4);
        assert!(page.windows(4).any(|four| four == b"two!") && page.windows(4).any(|four| four == b"last"));
        assert_eq!(worker.counters(), WorkerCounters { batches: 2, records: 3, failures: 0, starts: 1 });
    });
}

#[test]
fn many_pages_are_redone_at_once_and_long_chains_in_parts() {
    run(async {
        let worker = worker();
        let tasks: Vec<_> = (0..300).map(|_| ask(&worker, vec![init(100)])).collect();
        for task in tasks {
            assert_eq!(lower(&task.await.unwrap().unwrap()), 28);
        }
        // Each record initialises the page. Together they are too long for one batch.
        let long: Vec<_> = (1..=20_000).map(|count| init(count * 8)).collect();
        let page = worker.redo(PAGE, None, long).await.unwrap();
        assert_eq!((lower(&page), page[4..8].to_vec()), (28, 160_000u32.to_le_bytes().to_vec()));
        assert!(worker.counters().batches > 301);
    });
}

/// The server may keep statistics for each database whose pages it reads, and its shared memory cannot grow in the sandbox.
#[test]
fn one_process_serves_any_number_of_databases() {
    run(async {
        let worker = worker();
        let of_database = |database: u32| {
            // With XLH_INSERT_ALL_VISIBLE_CLEARED, redo reads a page of the visibility map. A record's CRC is not checked.
            let mut record = init(100);
            record.bytes[32..36].copy_from_slice(&database.to_le_bytes());
            record.bytes[36..40].copy_from_slice(&database.to_le_bytes());
            *record.bytes.last_mut().unwrap() = 1;
            vec![record]
        };
        let page = |database| PageTag { rel: RelTag { database, relation: database, ..PAGE.rel }, ..PAGE };
        for database in 1..6_000 {
            assert_eq!(lower(&worker.redo(page(database), None, of_database(database)).await.unwrap()), 28);
        }
        let elsewhere = PageTag { rel: RelTag { database: 1, ..page(2).rel }, ..PAGE };
        let error = worker.redo(elsewhere, None, of_database(2)).await.unwrap_err();
        assert!(error.to_string().contains("does not reference the page"), "{error}");
        assert_eq!(worker.counters().starts, 1);
    });
}

#[test]
fn a_bad_record_costs_its_page_an_error_that_names_it() {
    run(async {
        let worker = worker();
        let missing = worker.redo(PAGE, None, vec![insert(100, 2, XLOG_HEAP_INSERT, *b"two!")]).await.unwrap_err();
        assert!(matches!(missing, WorkerError::Invalid { .. }), "{missing}");
        // The error names the right one of several records.
        let far = worker.redo(PAGE, None, vec![insert(0x100, 2, XLOG_HEAP_INSERT, *b"two!"), init(0x200)]).await.unwrap_err();
        assert!(far.to_string().contains("info 0x00, that ends at 0/100 found the page uninitialised"), "{far}");

        let mut image = block_reference(9, 0x40, 0);
        image.extend_from_slice(&[255, 0]);
        let head = RecordHead { xid: 0, prev: Lsn(8), info: XLOG_FPI, rmid: RM_XLOG };
        let other_page = RedoRecord { end_lsn: Lsn(0x1234), bytes: encode_record(head, &image) };
        let error = worker.redo(PAGE, None, vec![init(100), other_page]).await.unwrap_err();
        assert_eq!(
            error.to_string(),
            "block 3 of 1663/5/16384: redo of the record of rmgr 0 (XLOG), info 0xb0, that ends at 0/1234 failed: \
             the record does not reference the page"
        );
        let mut cut = init(100);
        cut.bytes.truncate(30);
        assert!(worker.redo(PAGE, None, vec![cut]).await.is_err());
        assert_eq!(lower(&worker.redo(PAGE, None, vec![init(100)]).await.unwrap()), 28);
        assert_eq!((worker.counters().starts, worker.counters().failures), (1, 4));
    });
}

#[test]
fn a_record_that_kills_the_worker_costs_only_its_page() {
    run(async {
        let worker = worker();
        worker.check().await.unwrap();
        // heap_xlog_insert: "invalid max offset number" is a PANIC.
        let deadly = insert(0x900, 2, XLOG_HEAP_INSERT | XLOG_HEAP_INIT_PAGE, *b"dead");
        let good = || ask(&worker, vec![init(100)]);
        let mut innocent = vec![good(), good()];
        let guilty = ask(&worker, vec![init(100), deadly]);
        innocent.extend([good(), good()]);
        for task in innocent {
            assert_eq!(lower(&task.await.unwrap().unwrap()), 28);
        }
        let error = guilty.await.unwrap().unwrap_err();
        assert!(matches!(error, WorkerError::Died { .. }), "{error}");
        let text = error.to_string();
        assert!(
            text.starts_with("block 3 of 1663/5/16384: the record of rmgr 10 (Heap), info 0x80, that ends at 0/900 ended"),
            "{text}"
        );
        assert_eq!(worker.counters().starts, 4, "twice for the batch, the second chance included, and once more for the record");
    });
}

#[test]
fn a_record_that_crashes_the_worker_costs_only_its_page() {
    run(async {
        let worker = worker();
        worker.check().await.unwrap();
        let (before, guilty, after) =
            (ask(&worker, vec![init(100)]), ask(&worker, vec![init(100), overrun(0x900)]), ask(&worker, vec![init(100)]));
        let error = guilty.await.unwrap().unwrap_err();
        let text = error.to_string();
        assert!(text.contains("rmgr 16 (SPGist), info 0x60, that ends at 0/900") && text.contains("signal"), "{text}");
        for other in [before, after] {
            assert_eq!(lower(&other.await.unwrap().unwrap()), 28);
        }
    });
}

/// Such a record would change other pages, in a process that continues to run.
#[test]
fn a_generic_record_changes_nothing_beyond_its_page() {
    run(async {
        let worker = worker();
        let redo = |data: &[u8]| worker.redo(PAGE, None, vec![init(100), generic(200, data)]);
        let end = 8188u16.to_le_bytes();
        let page = redo(&[end[0], end[1], 4, 0, 1, 2, 3, 4]).await.unwrap();
        assert_eq!((&page[8188..], page[4]), (&[1, 2, 3, 4][..], 200));
        let beyond = 60_000u16.to_le_bytes();
        let bad: [(&[u8], &str); 5] = [
            (&[beyond[0], beyond[1], 4, 0, 1, 2, 3, 4], "does not lie on the page"),
            (&[end[0], end[1], 5, 0, 1, 2, 3, 4, 5], "does not lie on the page"),
            (&[end[0], end[1], 4, 0, 1, 2, 3], "does not lie on the page"),
            (&[end[0], end[1], 4], "cut short"),
            // pd_lower is 8192 and pd_upper 65535.
            (&[12, 0, 4, 0, 0, 0x20, 0xFF, 0xFF], "free space would not lie on it"),
        ];
        for (data, why) in bad {
            let error = redo(data).await.unwrap_err().to_string();
            assert!(error.contains("rmgr 20 (Generic)") && error.contains(why), "{error}");
        }
        assert_eq!(worker.counters().starts, 1);
    });
}

#[test]
fn a_start_waits_until_the_new_copy_of_the_program_is_closed() {
    run(async {
        let worker = worker();
        let open = std::fs::File::options().append(true).open(&worker.program.postgres).unwrap();
        let _closing = ironpage_io::spawn(async move {
            ironpage_io::time::sleep(Duration::from_millis(50)).await;
            drop(open);
        });
        worker.check().await.unwrap();
    });
}

#[test]
fn damaged_records_harm_no_page_but_their_own() {
    run(async {
        let worker = worker();
        worker.check().await.unwrap();
        let mut seed = 1u64;
        let mut random = |below: usize| {
            // Knuth's linear congruential generator: the same damage in every run.
            seed = seed.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (seed >> 33) as usize % below
        };
        for _ in 0..120 {
            let mut record = insert(200, 2, XLOG_HEAP_INSERT, *b"two!");
            for _ in 0..1 + random(3) {
                // The record's length stays intact, because the request is built with it.
                let at = 4 + random(record.bytes.len() - 4);
                record.bytes[at] ^= 1 << random(8);
            }
            let damaged = worker.redo(PAGE, None, vec![init(100), record]);
            let good = worker.redo(PAGE, None, vec![init(100)]);
            let (damaged, good) = (damaged.await, good.await);
            assert_eq!(lower(&good.unwrap()), 28);
            assert!(!matches!(damaged, Err(WorkerError::BadReply | WorkerError::Timeout { .. })), "{damaged:?}");
        }
    });
}

#[test]
fn a_worker_that_hangs_is_killed_and_the_next_one_goes_on() {
    run(async {
        let scratch = worker();
        // The first process reads and never answers.
        let worker = scripted(&scratch, "mkdir hung 2>/dev/null && exec sleep 1000\n$postgres", Duration::from_secs(2));
        let (first, second, third) =
            (ask(&worker, vec![init(100)]), ask(&worker, vec![init(100)]), ask(&worker, vec![init(100)]));
        let error = first.await.unwrap().unwrap_err();
        assert!(matches!(error, WorkerError::Timeout { .. }) && error.to_string().contains("ends at 0/64"), "{error}");
        for other in [second, third] {
            assert_eq!(lower(&other.await.unwrap().unwrap()), 28);
        }
        assert_eq!(worker.counters().starts, 2);
        worker.stop();
    });
}

#[test]
fn memory_is_bounded_and_a_record_that_wants_more_costs_only_its_page() {
    run(async {
        let scratch = worker();
        // Well above any record of Postgres's own, and within the bound.
        let page = scratch.redo(PAGE, None, vec![long(100, 30 << 20)]).await.unwrap();
        assert_eq!(lower(&page), 28);
        // A low limit on memory, in KiB, stands in for a record that needs more and more.
        let worker = scripted(&scratch, "ulimit -v 140000\n$postgres", Duration::from_secs(10));
        worker.check().await.unwrap();
        let (greedy, modest) = (ask(&worker, vec![long(0x900, 60 << 20)]), ask(&worker, vec![init(100)]));
        let error = greedy.await.unwrap().unwrap_err();
        let is_of_record = matches!(error, WorkerError::Died { .. } | WorkerError::Redo { .. });
        assert!(is_of_record && error.to_string().contains("ends at 0/900"), "{error}");
        assert_eq!(lower(&modest.await.unwrap().unwrap()), 28);
        worker.stop();
    });
}

/// The first process answers and dies. When the next request cannot be written, that answer is still in the pipe.
#[test]
fn an_answer_sent_before_the_worker_exits_is_not_lost() {
    run(async {
        let scratch = worker();
        let gate = scratch.dir.join("gate");
        assert!(Command::new("mkfifo").arg(&gate).status().unwrap().success());
        let mut request = Vec::new();
        protocol::encode_redo(&mut request, PAGE, HintBits::Unlogged, None, &[init(100)]);
        // The first process takes one request, waits at the gate, answers with zeros and ends.
        let script = format!(
            "mkdir answered 2>/dev/null && head -c {} >/dev/null && exec 3<gate && exec head -c {} /dev/zero\n$postgres",
            request.len(),
            protocol::REPLY_SIZE
        );
        let worker = scripted(&scratch, &script, Duration::from_secs(60));
        // The second request is more than the pipe takes: its write waits for the process.
        let (answered, waiting) = (ask(&worker, vec![init(100)]), ask(&worker, vec![long(200, 1 << 20)]));
        while !worker.shared.queue.borrow().is_empty() {
            ironpage_io::time::sleep(Duration::from_millis(1)).await;
        }
        // After one turn of the core, which enters the ring, the write is in progress.
        ironpage_io::yield_now().await;
        let mut open = std::fs::OpenOptions::new();
        std::os::unix::fs::OpenOptionsExt::custom_flags(open.write(true), rustix::fs::OFlags::NONBLOCK.bits() as i32);
        // The gate can only be opened once the process has read the first request, and waits there.
        let mut passed = loop {
            match open.open(&gate) {
                Ok(gate) => break gate,
                Err(_) => ironpage_io::time::sleep(Duration::from_millis(1)).await,
            }
        };
        // This thread does not notice anything before the process is gone.
        while !matches!(std::io::Write::write(&mut passed, b"."), Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe) {
            std::thread::yield_now();
        }
        assert_eq!(lower(&answered.await.unwrap().unwrap()), 0, "the answer of the first process");
        assert_eq!(lower(&waiting.await.unwrap().unwrap()), 28);
        assert_eq!(worker.counters().starts, 2);
        worker.stop();
    });
}

/// Checks what the kernel says about a process that was sent nothing yet.
#[test]
fn the_worker_is_confined_before_it_reads_and_runs_from_its_own_copy() {
    run(async {
        let worker = worker();
        assert!(!worker.has_process() && children(&worker.dir).is_empty(), "nobody needed it yet");
        let mut child = session::start(&worker.shared).await.unwrap();
        let field = |status: &str, name: &str| {
            status.lines().find_map(|line| line.strip_prefix(name)).map(|value| value.trim().to_string())
        };
        let (process, status) = loop {
            assert!(child.stdin.is_some() && child.stdout.is_some(), "its pipes are open, and empty");
            if let [process] = &children(&worker.dir)[..]
                && let Ok(status) = std::fs::read_to_string(process.join("status"))
                // SECCOMP_MODE_FILTER.
                && field(&status, "Seccomp:").as_deref() == Some("2")
            {
                break (process.clone(), status);
            }
            ironpage_io::time::sleep(Duration::from_millis(5)).await;
        };
        assert_eq!(std::fs::read_link(process.join("exe")).unwrap(), worker.program.postgres);
        let field = |name| field(&status, name).unwrap();
        assert_eq!(field("NoNewPrivs:"), "1", "{status}");
        assert!(!field("Uid:").split_whitespace().any(|uid| uid == "0"), "{status}");
        assert_eq!(u64::from_str_radix(&field("CapEff:"), 16), Ok(0));
        let limits = std::fs::read_to_string(process.join("limits")).unwrap();
        let limit = |name: &str| limits.lines().find_map(|line| line.strip_prefix(name)).unwrap().to_string();
        let numbers = |name: &str| limit(name).split_whitespace().take(2).map(str::to_string).collect::<Vec<_>>();
        assert_eq!(numbers("Max address space"), ["536870912", "536870912"]);
        assert_eq!(numbers("Max core file size"), ["0", "0"]);
        let files: Vec<_> = std::fs::read_dir(process.join("fd")).unwrap().map(|fd| fd.unwrap().file_name()).collect();
        assert!(files.iter().all(|fd| ["0", "1", "2"].iter().any(|standard| fd == *standard)), "{files:?}");
        child.kill();
        child.wait().await.unwrap();
    });
}

#[test]
fn an_idle_worker_is_stopped_and_restarted_on_demand() {
    run(async {
        let scratch = worker();
        let worker = Worker::new(WorkerConfig { idle_max: Duration::from_millis(50), ..scratch.shared.config.clone() });
        for round in 1..=3 {
            assert_eq!(lower(&worker.redo(PAGE, None, vec![init(100)]).await.unwrap()), 28);
            assert_eq!(worker.counters().starts, round);
            while worker.has_process() {
                ironpage_io::time::sleep(Duration::from_millis(5)).await;
            }
            assert!(children(&scratch.dir).is_empty(), "no process is left");
        }
        assert_eq!(worker.counters().failures, 0);
        worker.stop();
    });
}

#[test]
fn a_wrong_program_is_not_reported_as_a_bad_record() {
    run(async {
        let scratch = worker();
        let with = |postgres: &str| {
            Worker::new(WorkerConfig::new(scratch.major(), Program { postgres: postgres.into(), ..scratch.program.clone() }))
        };
        let error = with("/bin/false").check().await.unwrap_err();
        assert!(matches!(error, WorkerError::Unusable { .. }), "{error}");
        let error = with("/nowhere/postgres").check().await.unwrap_err();
        assert!(matches!(error, WorkerError::Start { .. }), "{error}");
    });
}
