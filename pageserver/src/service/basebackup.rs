//! Sends everything that a data directory needs before Postgres can start, as items.

use super::admin::Refused;
use super::error::{Failure, refusal};
use super::reads::accept_term;
use crate::branches::Branches;
use crate::reconstruct::ReconstructError;
use crate::store::StoreError;
use crate::timeline::{At, Timeline, TimelineError};
use ironpage_daemon::frames::FrameWriter;
use ironpage_daemon::info;
use ironpage_io::time::timeout;
use ironpage_layout::file::{CHUNK_BYTES, FileHead, FilePath};
use ironpage_layout::key::SlruKind;
use ironpage_layout::postgres::xact::Prepare;
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::wire::basebackup::{ALL_PAGES, BaseBackup, BaseBackupEnd, CHUNKS_PER_ITEM, Item, LATEST};
use ironpage_layout::wire::{ErrorCode, Kind, MAX_PAYLOAD, encode_frame};
use ironpage_layout::{BlockNumber, Fork, Key, KeyKind, Lsn, RelTag, Term, Value};
use std::rc::Rc;
use std::time::Duration;

/// Pages in one item at most.
const PAGES_PER_ITEM: usize = 64;
/// Small items that share one write to the socket. There is one for every fork of every relation.
const ITEMS_PER_WRITE: usize = 1024;
/// Additional time for loading the head of a timeline that nobody has used yet.
const LOAD_MAX: Duration = Duration::from_secs(60);
/// A request waits no longer than this for its LSN.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// Sends the state at exactly the requested LSN. This must be the newest one, because the counters in pg_control are only known
/// for that. With [`LATEST`], any newer state will do that has all acknowledged commits.
///
/// A primary's backup is complete only after the safekeepers have confirmed that this pageserver still has the tenant. Otherwise the
/// branch's name may belong to another timeline by now, and the primary's commits would go to one that was replaced.
pub async fn send(
    branches: &Branches,
    timeline: &Rc<Timeline>,
    writer: &FrameWriter,
    id: u64,
    term: Term,
    request: BaseBackup,
) -> Result<(), Refused> {
    let (mut lsn, is_latest) = (Lsn(request.lsn.get()), request.flags.get() == LATEST);
    let term = if is_latest { Term(0) } else { term };
    if is_latest {
        let (tenant, id) = (timeline.tenant().to_string(), timeline.id().to_string());
        // Only a majority of the safekeepers knows every acknowledged commit. The timeline itself may be minutes behind, as after a crash.
        let point = Box::pin(branches.point(&tenant, &id, At::Head)).await;
        point.and(branches.refuse_if_outdated(timeline.tenant())).map_err(|error| Refused::Request(error.into()))?;
        lsn = lsn.max(timeline.record().readable_lsn);
    } else {
        accept_term(timeline, term).await.map_err(Refused::Request)?;
    }
    if request.flags.get() & !ALL_PAGES != 0 && !is_latest {
        let text = format!("BaseBackup with flags {:#x}, but only {ALL_PAGES:#x} and {LATEST:#x} are known", request.flags.get());
        return Err(Refused::Request(refusal(ErrorCode::Protocol, text)));
    }
    if lsn < timeline.record().readable_lsn {
        let text = format!("timeline {} is readable from {} on, not at {lsn}", timeline.id(), timeline.record().readable_lsn);
        return Err(Refused::Request(refusal(ErrorCode::OutOfRange, text)));
    }
    if term != Term(0) {
        let check = async || timeline.check_start(lsn, branches.read_by_others(timeline)).await;
        let mut checked = check().await;
        // The advice for outdated safekeepers would lose commits if a primary has written to them since.
        if checked.is_err() && branches.mirrors().finds_fork(branches, timeline, lsn).await {
            checked = check().await;
        }
        checked.map_err(|error| Refused::Request(refusal(ErrorCode::Exists, error.to_string())))?;
    }
    let (branches, tenant) = (branches.clone(), timeline.tenant());
    let confirmed = (term != Term(0)).then(|| ironpage_io::spawn(async move { branches.confirm_owner(tenant).await }));
    let wait = Duration::from_millis(request.wait_ms_max.get().into()).min(WAIT_MAX);
    let there = async {
        timeline.wait_for(lsn, wait).await?;
        timeline.load_head().await.map_err(TimelineError::from)
    };
    let late = || {
        Err(TimelineError::Unavailable {
            timeline: timeline.id(),
            why: format!("its tip state is not loaded after {} ms", wait.as_millis()),
        })
    };
    let loaded = timeout(wait + LOAD_MAX, there).await.unwrap_or_else(|_| late());
    loaded.map_err(|error| Refused::Request(error.into()))?;
    let last = timeline.store().last_record_lsn();
    if is_latest {
        lsn = last;
    } else if last != lsn {
        let text =
            format!("timeline {} is at {last}; a base backup at {lsn} is not possible, only one at {last} is", timeline.id());
        return Err(Refused::Request(refusal(ErrorCode::OutOfRange, text)));
    }
    let _pin = timeline.store().pin(lsn).map_err(failed)?;
    let Plan { items, keys, files, forks } = plan(timeline, lsn, request.flags.get()).map_err(Refused::Request)?;
    let prev_record_lsn = timeline.store().prev_record_lsn();
    let mut sender = Sender { writer, id, term: timeline.term(), items: 0 };
    for batch in items.chunks(ITEMS_PER_WRITE) {
        sender.send_all(batch).await?;
    }
    let mut keys = &keys[..];
    while let Some((&first, _)) = keys.split_first() {
        let (run, rest) = keys.split_at(run_length(keys));
        keys = rest;
        match first.kind {
            KeyKind::Page | KeyKind::Slru => sender.pages(timeline, run, lsn).await?,
            _ => sender.blob(timeline, first, lsn).await?,
        }
    }
    for (path, head) in files {
        sender.file(timeline, &path, head, lsn).await?;
    }
    for (rel, fork, blocks) in forks {
        sender.fork(timeline, rel, fork, blocks, lsn).await?;
    }
    if let Some(confirmed) = confirmed {
        let confirmed = confirmed.await.map_err(|_| refusal(ErrorCode::Unavailable, "the pageserver is going down".into()));
        confirmed.and_then(|confirmed| Ok(confirmed?)).map_err(Refused::Request)?;
    }
    let end = BaseBackupEnd { lsn: lsn.0.into(), prev_record_lsn: prev_record_lsn.0.into(), items: sender.items.into() };
    writer.send(Kind::BaseBackupEnd, id, timeline.term(), |out| end.encode(out)).await?;
    info!("timeline {}: base backup at {lsn} for term {term}, {} items", timeline.id(), sender.items);
    Ok(())
}

/// The contents of a base backup.
struct Plan {
    /// Items that the head knows, encoded.
    items: Vec<Vec<u8>>,
    /// Keys whose values are sent too.
    keys: Vec<Key>,
    /// Files that belong to the branch.
    files: Vec<(Vec<u8>, FileHead)>,
    /// Forks whose pages are sent too, because the client asked for them, and their numbers of blocks.
    forks: Vec<(RelTag, Fork, u32)>,
}

/// Collects everything without a pause, because the head changes with every record.
fn plan(timeline: &Timeline, lsn: Lsn, flags: u32) -> Result<Plan, Failure> {
    // While a record is being ingested, the head is ahead of the store.
    let head = timeline.head().filter(|head| head.last_record_lsn() == lsn).ok_or_else(|| {
        refusal(ErrorCode::Unavailable, format!("timeline {} is just going on from {lsn}; ask again", timeline.id()))
    })?;
    let control = head.control().map_err(|error| refusal(ErrorCode::Corrupt, error.to_string()))?.to_bytes();
    let encoded = |item: Item<'_>| {
        let mut bytes = Vec::new();
        item.encode(&mut bytes);
        bytes
    };
    let items = head.basebackup_items(&control).map(encoded).collect();
    let all_pages = flags & ALL_PAGES != 0;
    let forks = head.relation_forks().filter(|(_, fork, _)| all_pages && matches!(fork, Fork::Main | Fork::Vm));
    let files = head.files().map(|(_, path, head)| (path.to_vec(), head));
    Ok(Plan { items, keys: head.basebackup_keys().collect(), files: files.collect(), forks: forks.collect() })
}

/// How many of the first keys go into one item: pages that follow one another.
fn run_length(keys: &[Key]) -> usize {
    let pages = |key: &Key| matches!(key.kind, KeyKind::Page | KeyKind::Slru);
    let follows = |pair: &[Key]| match pair {
        [one, next] => pages(one) && one.block.checked_add(1).is_some_and(|block| *next == Key { block, ..*one }),
        _ => false,
    };
    let follow = keys.windows(2).take(PAGES_PER_ITEM - 1).take_while(|pair| follows(pair)).count();
    (1 + follow).min(keys.len())
}

struct Sender<'a> {
    writer: &'a FrameWriter,
    id: u64,
    term: Term,
    items: u64,
}

impl Sender<'_> {
    async fn send(&mut self, payload: impl FnOnce(&mut Vec<u8>)) -> Result<(), Refused> {
        self.items += 1;
        Ok(self.writer.send(Kind::BaseBackupItem, self.id, self.term, payload).await?)
    }

    async fn send_all(&mut self, items: &[Vec<u8>]) -> Result<(), Refused> {
        self.items += items.len() as u64;
        let frames = |out: &mut Vec<u8>| {
            for item in items {
                encode_frame(out, Kind::BaseBackupItem, self.id, self.term, |out| out.extend_from_slice(item));
            }
        };
        Ok(self.writer.send_frame(frames).await?)
    }

    async fn pages(&mut self, timeline: &Timeline, run: &[Key], lsn: Lsn) -> Result<(), Refused> {
        let Some(&first) = run.first() else { return Ok(()) };
        let corrupt = |why| Refused::Request(Failure::from(ReconstructError::Corrupt { key: first, lsn, why }));
        let failed = |error: ReconstructError| Refused::Request(error.into());
        let mut pages = Vec::with_capacity(run.len() * PAGE_SIZE);
        if first.kind == KeyKind::Slru {
            let slru = u8::try_from(first.tablespace).ok().and_then(SlruKind::from_number).ok_or(corrupt("no such SLRU"))?;
            for &key in run {
                let page = timeline.slru_page(key, lsn).await.map_err(failed)?;
                pages.extend_from_slice(&page.ok_or(corrupt("the page is missing"))?[..]);
            }
            self.send(|out| Item::SlruPages { slru, page: first.block, pages: &pages }.encode(out)).await
        } else {
            let fork = Fork::from_number(first.fork).ok_or(corrupt("no such fork"))?;
            let state = timeline.fork(first.rel(), fork, lsn).await.map_err(failed)?;
            for key in run {
                let page = timeline.page(&state, BlockNumber(key.block)).await.map_err(failed)?;
                pages.extend_from_slice(&page[..]);
            }
            let (rel, block) = (first.rel(), BlockNumber(first.block));
            self.send(|out| Item::RelPages { rel, fork, block, pages: &pages }.encode(out)).await
        }
    }

    /// Sends all pages of a fork, `PAGES_PER_ITEM` at a time.
    async fn fork(&mut self, timeline: &Rc<Timeline>, rel: RelTag, fork: Fork, blocks: u32, lsn: Lsn) -> Result<(), Refused> {
        let failed = |error: ReconstructError| Refused::Request(error.into());
        let state = timeline.fork(rel, fork, lsn).await.map_err(failed)?;
        for first in (0..blocks).step_by(PAGES_PER_ITEM) {
            let read = timeline.pages(&state, first..blocks.min(first.saturating_add(PAGES_PER_ITEM as u32))).await;
            let pages = read.map_err(failed)?.iter().map(|page| &page[..]).collect::<Vec<_>>().concat();
            self.send(|out| Item::RelPages { rel, fork, block: BlockNumber(first), pages: &pages }.encode(out)).await?;
        }
        Ok(())
    }

    /// Sends a file, `CHUNKS_PER_ITEM` chunks at a time.
    async fn file(&mut self, timeline: &Timeline, path: &[u8], head: FileHead, lsn: Lsn) -> Result<(), Refused> {
        let corrupt = |key, why| Refused::Request(Failure::from(ReconstructError::Corrupt { key, lsn, why }));
        let path = FilePath::new(path).ok_or(corrupt(Key::file_heads().start().to_owned(), "its path is none of a branch"))?;
        let id = path.id();
        for first in (0..head.chunks().max(1)).step_by(CHUNKS_PER_ITEM as usize) {
            let numbers = first..head.chunks().min(first.saturating_add(CHUNKS_PER_ITEM));
            let keys = Key::file_chunk(id, numbers.start)..=Key::file_chunk(id, numbers.end.saturating_sub(1));
            let stored = if numbers.is_empty() { Vec::new() } else { timeline.store().scan(keys, lsn).await.map_err(failed)? };
            let mut stored = stored.into_iter();
            let mut bytes = Vec::with_capacity(numbers.len() * CHUNK_BYTES);
            for number in numbers {
                let key = Key::file_chunk(id, number);
                let (_, version) = stored.next().filter(|found| found.0 == key).ok_or(corrupt(key, "it is missing"))?;
                match Value::decode(&version.bytes) {
                    Ok(Value::Blob(chunk)) if chunk.len() == head.chunk_bytes(number) => bytes.extend_from_slice(&chunk),
                    _ => return Err(corrupt(key, "it is not as long as its file says")),
                }
            }
            self.send(|out| Item::File { path, head, first, bytes: &bytes }.encode(out)).await?;
        }
        Ok(())
    }

    async fn blob(&mut self, timeline: &Timeline, key: Key, lsn: Lsn) -> Result<(), Refused> {
        let corrupt = |why| Refused::Request(Failure::from(ReconstructError::Corrupt { key, lsn, why }));
        let values = timeline.store().values(key, lsn, Lsn::INVALID).await;
        let values = values.map_err(failed)?;
        let version = values.first().ok_or(corrupt("it is missing"))?;
        let Ok(Value::Blob(bytes)) = Value::decode(&version.bytes) else { return Err(corrupt("it is no blob")) };
        let item = match key.kind {
            KeyKind::RelMap => Item::RelMap { tablespace: key.tablespace, database: key.database, map: &bytes },
            KeyKind::TwoPhase => Item::TwoPhase { xid: key.relation, state: &bytes },
            _ => return Err(corrupt("it is not part of a base backup")),
        };
        let mut payload = Vec::new();
        item.encode(&mut payload);
        if payload.len() > MAX_PAYLOAD {
            return Err(Refused::Request(too_large(timeline, &item, payload.len(), version.lsn)));
        }
        self.send(|out| out.extend_from_slice(&payload)).await
    }
}

fn failed(error: StoreError) -> Refused {
    Refused::Request(Failure::from(ReconstructError::from(error)))
}

/// The error for an item that does not fit a frame. This only happens to prepared transactions with about a million
/// subtransactions.
fn too_large(timeline: &Timeline, item: &Item<'_>, bytes: usize, since: Lsn) -> Failure {
    let what = match item {
        Item::TwoPhase { xid, state } => {
            let gid = Prepare::read(state).map(|prepare| prepare.gid).unwrap_or_default();
            format!("prepared transaction {xid} ('{}')", String::from_utf8_lossy(&gid))
        }
        _ => "an item".into(),
    };
    let text = format!(
        "{what} of timeline {} takes {bytes} bytes, and no base backup has more than {MAX_PAYLOAD} for one: nothing can start from \
         here while it is prepared. Where an endpoint still runs, end it with COMMIT PREPARED or ROLLBACK PREPARED; else go back to \
         before it was prepared, below {since}, with `ironpage branch restore` or a new branch",
        timeline.id()
    );
    refusal(ErrorCode::Refused, text)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::branches::tests::{main_request, simulate};
    use crate::service::tests::{hello, serve};
    use ironpage_daemon::frames::{FrameError, connect};
    use ironpage_io::driver::simulator::{Disk, Faults};
    use ironpage_layout::wire::hello::Role;

    /// The transaction's state does not fit a frame. This used to end the whole pageserver, and again after each restart.
    #[test]
    fn a_prepared_transaction_of_a_million_subtransactions_is_refused_by_name() {
        const SUBTRANSACTIONS: u32 = 1_100_000;
        // TwoPhaseFileHeader (access/transam/twophase.c).
        let length = 72 + 8 + 4 * SUBTRANSACTIONS;
        let mut state = [0x57F9_4534, length + 4, 700, 5, 0, 0, 10, SUBTRANSACTIONS].map(u32::to_le_bytes).concat();
        state.resize(54, 0);
        state.extend(5u16.to_le_bytes());
        state.resize(72, 0);
        state.extend(b"huge\0\0\0\0");
        (0..SUBTRANSACTIONS).for_each(|number| state.extend((701 + number).to_le_bytes()));
        simulate(1, &Disk::new(), Faults::default(), || async {
            let (_service, address) = serve(&[Item::TwoPhase { xid: 700, state: &state }]).await;
            let (mut reader, writer, _) = connect(&address, &hello(Role::Admin)).await.unwrap();
            let request = BaseBackup { lsn: main_request().start_lsn.0.into(), wait_ms_max: 1000.into(), flags: 0.into() };
            writer.send(Kind::BaseBackup, 1, Term(0), |out| request.encode(out)).await.unwrap();
            let error = loop {
                match reader.expect(&[Kind::BaseBackupItem], "an item").await {
                    Ok(_) => {}
                    Err(FrameError::Remote { error, .. }) => break error,
                    Err(error) => panic!("{error}"),
                }
            };
            assert_eq!(error.code, ErrorCode::Refused);
            assert!(error.message.contains("transaction 700 ('huge')") && error.message.contains("ROLLBACK PREPARED"), "{error}");
        });
    }

    #[test]
    fn a_base_backup_brings_the_files_of_the_branch() {
        let text: Vec<u8> = (0..3u32 << 19).map(|at| (at / 7) as u8).collect();
        let files = [("log/audit.log", &text[..]), ("empty.conf", &[])];
        simulate(1, &Disk::new(), Faults::default(), || async {
            let of_file = |(path, bytes): (&'static str, _)| Item::of_file(FilePath::new(path.as_bytes()).unwrap(), 0o640, bytes);
            let items: Vec<_> = files.into_iter().flat_map(|file| of_file(file).unwrap()).collect();
            let (_service, address) = serve(&items).await;
            let (mut reader, writer, _) = connect(&address, &hello(Role::Admin)).await.unwrap();
            let request = BaseBackup { lsn: main_request().start_lsn.0.into(), wait_ms_max: 1000.into(), flags: 0.into() };
            writer.send(Kind::BaseBackup, 1, Term(0), |out| request.encode(out)).await.unwrap();
            let mut found = std::collections::BTreeMap::<String, Vec<u8>>::new();
            loop {
                let frame = reader.expect(&[Kind::BaseBackupItem, Kind::BaseBackupEnd], "an item").await.unwrap();
                if frame.header.kind == Kind::BaseBackupEnd {
                    break;
                }
                if let Item::File { path, bytes, .. } = Item::decode(frame.payload).unwrap() {
                    found.entry(path.to_string()).or_default().extend_from_slice(bytes);
                }
            }
            assert!(found.into_iter().eq([("empty.conf".into(), Vec::new()), ("log/audit.log".into(), text.clone())]));
        });
    }

    #[test]
    fn items_hold_pages_that_follow_one_another() {
        let slru = |page| Key::slru(SlruKind::Clog, page);
        let keys = [slru(0), slru(1), slru(3), Key::slru(SlruKind::MultiOffsets, 4), Key::two_phase(4), Key::two_phase(5)];
        let runs: Vec<_> = (0..keys.len()).map(|from| run_length(&keys[from..])).collect();
        assert_eq!(runs, [2, 1, 1, 1, 1, 1]);
        let rel = RelTag { tablespace: 1, database: 2, relation: 3 };
        let long: Vec<_> = (0..200).map(|block| Key::page(rel, Fork::Init, BlockNumber(block))).collect();
        assert_eq!((run_length(&long), run_length(&long[150..])), (64, 50));
    }
}
