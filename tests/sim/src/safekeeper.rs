//! The safekeepers of a run.

use crate::log::{Beginning, SYSTEM_ID};
use crate::random;
use crate::world::{DIR, POSTGRES_VERSION, TENANT, hello};
use ironpage_daemon::cli::Address;
use ironpage_daemon::frames::{self, FrameError};
use ironpage_layout::members::{Addresses, Roster, Safekeeper};
use ironpage_layout::wire::Kind;
use ironpage_layout::wire::admin::{TimelineCreate, TimelinePrefix};
use ironpage_layout::wire::hello::{Hello, Role};
use ironpage_layout::{Lsn, NodeId, TimelineId};
use ironpage_safekeeper::error::Error;
use zerocopy::little_endian::U64;

const CORES: [usize; 4] = [1, 2, 3, 7];

/// Runs the safekeeper with this index among `all` for ever, or until it fails. Each start chooses its number of cores. `excused`
/// is asked if it finds its identity damaged.
pub async fn run(index: usize, mut all: Vec<Address>, excused: impl FnOnce() -> bool) {
    let (node, listen) = (NodeId(index as u64 + 1), all.remove(index));
    serve(node, listen, all, Addresses::new(), excused).await;
}

/// The same for a safekeeper of a roster.
pub async fn run_in(roster: Roster, own: Safekeeper) {
    let mut addresses = roster.addresses();
    addresses.remove(&own.id);
    serve(own.id, own.address.into(), addresses.values().copied().map(Address::from).collect(), addresses, || false).await;
}

async fn serve(node: NodeId, listen: Address, peers: Vec<Address>, addresses: Addresses, excused: impl FnOnce() -> bool) {
    let cores = random::on_this_core().pick(&CORES);
    let config = ironpage_safekeeper::Config {
        node,
        listen,
        http_listen: None,
        dir: DIR.into(),
        peers,
        addresses,
        device_model: None,
        scrub: Default::default(),
        cores,
    };
    let never = std::future::pending::<Result<(), ironpage_io::IoError>>();
    if let Err(error) = ironpage_safekeeper::serve(config, never).await {
        ironpage_daemon::warn!("a safekeeper ends: {error}");
        assert!(!matches!(error, Error::DamagedIdentity { .. }) || excused(), "{error}");
        assert!(!matches!(error, Error::Refused { .. }), "no disk is an outdated copy: {error}");
    }
}

/// Creates a timeline at one safekeeper.
pub async fn create(address: &Address, timeline: TimelineId, beginning: &Beginning) -> Result<(), FrameError> {
    let create = TimelineCreate {
        tenant: TENANT,
        timeline,
        start_lsn: beginning.start,
        prev_record_lsn: beginning.prev,
        system_id: SYSTEM_ID,
        postgres_version: POSTGRES_VERSION,
        name: "main".into(),
        readable_lsn: Lsn::INVALID,
        kind: 0,
        prefix_length: beginning.prefix.len() as u32,
    };
    let (mut reader, writer, _) = frames::connect(address, &Hello { timeline, ..hello(Role::Admin) }).await?;
    writer.send(Kind::TimelineCreate, 1, Default::default(), |out| create.encode(out)).await?;
    if !beginning.prefix.is_empty() {
        let begin = beginning.start.0 - beginning.prefix.len() as u64;
        let prefix = |out: &mut Vec<u8>| {
            TimelinePrefix { begin_lsn: U64::new(begin) }.encode(out);
            out.extend_from_slice(&beginning.prefix);
        };
        writer.send(Kind::TimelinePrefix, 1, Default::default(), prefix).await?;
    }
    reader.expect(&[Kind::TimelineCreated], "TimelineCreated").await?;
    Ok(())
}
