//! Three simulated safekeepers with one timeline, and their clients.

use crate::registry::tests::creation;
use crate::wal::segment;
use crate::{Config, serve};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, FrameError, FrameReader, FrameWriter};
use ironpage_io::driver::simulator::{Cluster, Disk, Machine};
use ironpage_io::fs::{self, File, Options};
use ironpage_io::time::sleep;
use ironpage_io::{IoBuf, IoError};
use ironpage_layout::lsn::WAL_SEGMENT_SIZE;
use ironpage_layout::members::Addresses;
use ironpage_layout::postgres::wal::build::{WalWriter, main_data_payload};
use ironpage_layout::wire::admin::{Status, StatusReply, TimelineCreate, TimelineDelete, TimelineTrim};
use ironpage_layout::wire::append::{Append, AppendReply, Elected, TermHistory, VoteRequest};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::wire::scrub::ScrubRequest;
use ironpage_layout::wire::walstream::{WalData, WalStart};
use ironpage_layout::wire::{Kind, MAX_WAL_CHUNK};
use ironpage_layout::{Lsn, Major, NodeId, TenantId, Term, TimelineId};
use ironpage_storage_api::scrub::Report;
use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

pub const SECOND: Duration = Duration::from_secs(1);
/// The end of segment 1. The timeline starts shortly before it, so that little WAL gives a closed and an open segment.
pub const BORDER: Lsn = Lsn(2 * WAL_SEGMENT_SIZE);
pub const START: Lsn = Lsn(BORDER.0 - 100_000);
/// The home of this timeline is not the first core.
pub const TENANT: TenantId = TenantId([7; 16]);
pub const TIMELINE: TimelineId = TimelineId([9; 16]);

pub fn dir() -> PathBuf {
    format!("/safekeeper/{TENANT}/{TIMELINE}").into()
}

pub fn path(number: u64) -> PathBuf {
    segment::path(&dir(), number)
}

/// Adds records with so many bytes of data.
pub fn add(wal: &mut WalWriter, lengths: &[usize]) {
    for length in lengths {
        wal.append(0, 0x20, 0, &main_data_payload(&vec![0x5a; *length]));
    }
}

/// The methods without an index are about the first safekeeper.
pub struct World {
    pub cluster: Cluster,
    pub machines: [Machine; 3],
    pub disk: Disk,
    pub wal: WalWriter,
    pub history: TermHistory,
}

impl World {
    /// All safekeepers have committed WAL in segments 1 and 2. One record is in both.
    pub fn new(seed: u64) -> World {
        let mut cluster = Cluster::new(seed);
        let disk = Disk::new();
        let machines = [disk.clone(), Disk::new(), Disk::new()].map(|disk| cluster.add_machine(disk));
        let wal = WalWriter::new(Major::OLDEST, START, creation().prev_record_lsn, creation().system_id);
        let mut world = World { cluster, machines, disk, wal, history: TermHistory(Vec::new()) };
        (0..3).for_each(|index| world.start(index));
        world.cluster.run_for(SECOND);
        for index in 0..3 {
            let create = TimelineCreate { tenant: TENANT, timeline: TIMELINE, start_lsn: START, ..creation() };
            world
                .on(index, ask(world.address(index), Kind::TimelineCreate, Kind::TimelineCreated, move |out| create.encode(out)));
        }
        world.commit(|wal| add(wal, &[30_000, 30_000, 80_000, 30_000, 100]));
        world
    }

    pub fn address(&self, index: usize) -> Address {
        SocketAddr::new(self.cluster.address(self.machines[index]), 5440).into()
    }

    pub fn start(&mut self, index: usize) {
        let node = |index| NodeId(index as u64 + 1);
        let addresses: Addresses = (0..3).filter(|it| *it != index).map(|it| (node(it), self.address(it).socket)).collect();
        let config = Config {
            node: node(index),
            listen: self.address(index),
            http_listen: None,
            dir: "/safekeeper".into(),
            peers: addresses.values().copied().map(Address::from).collect(),
            addresses,
            device_model: None,
            cores: 3 - index,
            scrub: Default::default(),
        };
        let main = async move || serve(config, std::future::pending::<Result<(), IoError>>()).await.unwrap();
        self.cluster.start(self.machines[index], main).unwrap();
    }

    pub fn lose_power(&mut self, seed: u64) {
        self.cluster.cut_power(self.machines[0], seed);
        self.cluster.power_on(self.machines[0]);
    }

    /// Starts a program on a safekeeper's machine. Returns the place of its result.
    pub fn begin<T: 'static>(&mut self, index: usize, work: impl Future<Output = T> + 'static) -> Rc<RefCell<Option<T>>> {
        let result = Rc::new(RefCell::new(None));
        let place = result.clone();
        self.cluster.start(self.machines[index], async move || drop(place.replace(Some(work.await)))).unwrap();
        result
    }

    pub fn end<T>(&mut self, result: &RefCell<Option<T>>) -> T {
        assert!(self.cluster.run_until(100 * SECOND, || result.borrow().is_some()));
        result.take().unwrap()
    }

    pub fn on<T: 'static>(&mut self, index: usize, work: impl Future<Output = T> + 'static) -> T {
        let result = self.begin(index, work);
        self.end(&result)
    }

    /// A new leader commits records on all safekeepers.
    pub fn commit(&mut self, write: impl FnOnce(&mut WalWriter)) {
        self.commit_on(&[0, 1, 2], write);
    }

    pub fn commit_on(&mut self, indexes: &[usize], write: impl FnOnce(&mut WalWriter)) {
        self.history.0.push((Term(self.history.0.len() as u64 + 1), self.wal.position()));
        write(&mut self.wal);
        let all = indexes.iter().map(|index| self.address(*index)).collect();
        self.on(2, lead(all, self.history.clone(), self.wal.clone(), self.wal.position()));
    }

    /// A new leader gives a record only to the first safekeeper. The next leader cuts it.
    pub fn append_uncommitted(&mut self) {
        self.history.0.push((Term(self.history.0.len() as u64 + 1), self.wal.position()));
        let mut wal = self.wal.clone();
        add(&mut wal, &[9000]);
        self.on(2, lead(vec![self.address(0)], self.history.clone(), wal, self.wal.position()));
    }

    /// Asks for a vote in a new term.
    pub fn vote(&mut self) -> Result<(), FrameError> {
        let (address, term) = (self.address(0), Term(self.history.0.len() as u64 + 1));
        self.on(2, async move {
            let (mut reader, writer) = connect(&address, Role::Proposer).await?;
            reader.expect(&[Kind::Greeting], "Greeting").await?;
            writer.send(Kind::VoteRequest, 1, term, |out| VoteRequest { flags: 0.into() }.encode(out)).await?;
            reader.expect(&[Kind::VoteReply], "VoteReply").await.map(drop)
        })
    }

    pub fn unload(&mut self) {
        self.cluster.run_for(90 * SECOND);
        assert!(!self.is_loaded());
    }

    pub fn status(&mut self) -> StatusReply {
        StatusReply::decode(&self.on(2, ask(self.address(0), Kind::Status, Kind::StatusReply, |out| Status::ALL.encode(out))))
            .unwrap()
    }

    pub fn is_loaded(&mut self) -> bool {
        self.status().counters.iter().any(|(name, count)| name.starts_with("core_") && name.ends_with("_timelines") && *count > 0)
    }

    pub fn trim(&mut self, index: usize, before: Lsn) {
        let trim = TimelineTrim { tenant: TENANT.0, timeline: TIMELINE.0, before: before.0.into() };
        self.on(2, ask(self.address(index), Kind::TimelineTrim, Kind::TimelineTrimmed, move |out| trim.encode(out)));
    }

    pub fn delete(&mut self) {
        let delete = TimelineDelete { tenant: TENANT.0, timeline: TIMELINE.0 };
        self.on(2, ask(self.address(0), Kind::TimelineDelete, Kind::TimelineDeleted, move |out| delete.encode(out)));
    }

    pub fn scrub(&mut self, request: ScrubRequest) -> Report {
        self.on(2, scrub(self.address(0), request))
    }

    pub fn pass(&mut self) -> Report {
        self.on(2, pass(self.address(0)))
    }

    pub fn segment(&mut self, index: usize, number: u64) -> Option<Vec<u8>> {
        self.on(index, fs::read(path(number))).ok()
    }

    /// Whether a segment has the WAL that was committed, and zeros around it.
    pub fn is_intact(&mut self, number: u64) -> bool {
        let first = START.max(Lsn(number * WAL_SEGMENT_SIZE));
        let mut expected = [&vec![0; first.segment_offset() as usize], &self.wal.bytes()[first.since(START) as usize..]].concat();
        expected.resize(WAL_SEGMENT_SIZE as usize, 0);
        self.segment(0, number) == Some(expected)
    }

    pub fn overwrite(&mut self, index: usize, at: Lsn, bytes: &[u8]) {
        let bytes = bytes.to_vec();
        self.on(index, async move {
            let file = File::open(path(at.segment()), Options { write: true, ..Options::default() }).await.unwrap();
            file.write_durable_at(IoBuf::copy_of(&bytes), at.segment_offset()).await.0.unwrap();
        });
    }

    pub fn cut(&mut self, path: PathBuf, length: u64) {
        self.on(0, async move { File::open(path, Options { write: true, ..Options::default() }).await?.set_len(length).await })
            .unwrap();
    }

    pub fn remove(&mut self, number: u64) {
        self.on(0, fs::remove_file(path(number))).unwrap();
    }
}

async fn connect(address: &Address, role: Role) -> Result<(FrameReader, FrameWriter), FrameError> {
    let hello = Hello { role, tenant: TENANT, timeline: TIMELINE, system_id: 0, postgres_version: 0, token: Vec::new() };
    frames::connect(address, &hello).await.map(|(reader, writer, _)| (reader, writer))
}

async fn ask(address: Address, kind: Kind, reply: Kind, payload: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let (mut reader, writer) = connect(&address, Role::Admin).await.unwrap();
    writer.send(kind, 1, Term(0), payload).await.unwrap();
    reader.expect(&[reply], "a reply").await.unwrap().payload.to_vec()
}

async fn scrub(address: Address, request: ScrubRequest) -> Report {
    serde_json::from_slice(&ask(address, Kind::ScrubRequest, Kind::ScrubReply, |out| request.encode(out)).await).unwrap()
}

/// Orders a pass, and waits for its end.
pub async fn pass(address: Address) -> Report {
    let mut report = scrub(address.clone(), ScrubRequest::Begin).await;
    while report.running.is_some() {
        sleep(SECOND / 200).await;
        report = scrub(address.clone(), ScrubRequest::Report).await;
    }
    report
}

/// Reads WAL in one stream, and stalls for `pause` at its beginning.
pub async fn read(address: Address, from: Lsn, until: Lsn, pause: Duration) -> Result<Vec<u8>, FrameError> {
    let ((mut reader, writer), mut wal) = (connect(&address, Role::WalReader).await?, Vec::new());
    let start = WalStart { from: from.0.into(), until: until.0.into(), uncommitted: 0.into(), reserved: 0.into() };
    writer.send(Kind::WalStart, 1, Term(0), |out| start.encode(out)).await?;
    sleep(pause).await;
    while wal.len() < until.since(from) as usize {
        wal.extend_from_slice(WalData::decode_prefix(reader.expect(&[Kind::WalData], "WAL").await?.payload).unwrap().1);
    }
    Ok(wal)
}

/// Leads the last term of `history`, and sends its part of `wal`.
async fn lead(addresses: Vec<Address>, history: TermHistory, wal: WalWriter, commit: Lsn) {
    let (term, start) = *history.0.last().unwrap();
    let lead_one = async |address| {
        let (mut reader, writer) = connect(address, Role::Proposer).await?;
        reader.expect(&[Kind::Greeting], "Greeting").await?;
        writer.send(Kind::VoteRequest, 1, term, |out| VoteRequest { flags: 0.into() }.encode(out)).await?;
        reader.expect(&[Kind::VoteReply], "VoteReply").await?;
        writer.send(Kind::Elected, 2, term, |out| Elected { history: history.clone() }.encode(out)).await?;
        let (mut at, mut flushed) = (start, start);
        for chunk in wal.bytes()[start.since(START) as usize..].chunks(MAX_WAL_CHUNK) {
            let append = |out: &mut Vec<u8>| {
                Append { begin_lsn: at.0.into(), commit_lsn: start.0.into() }.encode(out);
                out.extend_from_slice(chunk);
            };
            writer.send(Kind::Append, 3, term, append).await?;
            at = at + chunk.len() as u64;
            while flushed < at {
                let reply = AppendReply::decode(reader.expect(&[Kind::AppendReply], "AppendReply").await?.payload).unwrap();
                flushed = Lsn(reply.flush_lsn.get());
            }
        }
        writer
            .send(Kind::Append, 3, term, |out| Append { begin_lsn: at.0.into(), commit_lsn: commit.0.into() }.encode(out))
            .await?;
        sleep(SECOND / 50).await;
        Ok::<_, FrameError>(())
    };
    ironpage_io::futures::try_join_all(addresses.iter().map(&lead_one)).await.unwrap();
}
