//! The fuzz targets: every decoder must return a value or an error for arbitrary bytes.
//!
//! `tests/fuzz/libfuzzer` runs these functions with libFuzzer (`./dev fuzz`), and `tests/corpus.rs` replays the inputs that it found.
//! The targets check more than the absence of panics: if a format has only one encoding, a decoded value must encode to the same
//! bytes again.

mod ingest;

pub use ingest::ingest;

use ironpage_layout::Major;
use ironpage_layout::crc::crc32c;
use ironpage_layout::layer::BLOCK_SIZE;
use ironpage_layout::layer::Fences;
use ironpage_layout::layer::Header as LayerHeader;
use ironpage_layout::layer::check;
use ironpage_layout::layer::filter::Filter;
use ironpage_layout::layer::index::IndexBlock;
use ironpage_layout::layer::manifest::Manifest;
use ironpage_layout::postgres::bytes::Reader;
use ironpage_layout::postgres::control::ControlFile;
use ironpage_layout::postgres::page::{init, set_lsn};
use ironpage_layout::postgres::wal::record::{Block, Blocks, Compression, DecodedRecord, Image};
use ironpage_layout::postgres::wal::stream::{Next, Verify, WalStream};
use ironpage_layout::postgres::xact::{Completion, CompletionKind, HasInfo, Prepare};
use ironpage_layout::rel::PAGE_SIZE;
use ironpage_layout::value::RelCuts;
use ironpage_layout::wire::{self, Kind, admin, append, basebackup, hello, pages, walstream};
use ironpage_layout::{BlockNumber, Fork, Lsn, RelTag, Value};
use ironpage_redo::{Encoded, HintBits, Place, Postgres};

/// A target: a function that processes one input.
pub type Target = fn(&[u8]);

/// The targets with their names.
pub const TARGETS: [(&str, Target); 6] =
    [("record", record), ("frame", frame), ("layer", layer), ("redo", redo), ("encode", encode), ("ingest", ingest)];

/// Reads WAL as a stream from an arbitrary position, and decodes each record. Then decodes the bytes as a single record.
pub fn record(data: &[u8]) {
    let Some((start, wal)) = data.split_first_chunk::<2>() else { return };
    // Choose positions near page and segment boundaries, which are the most interesting ones.
    let start = Lsn(0x0100_0000 + (u64::from(u16::from_le_bytes(*start)) & !7));
    for verify in [Verify::Headers, Verify::Crc] {
        let mut stream = WalStream::new(start, verify);
        let (first, second) = wal.split_at(wal.len() / 2);
        for (at, piece) in [(start, first), (start + first.len() as u64, second)] {
            if stream.feed(at, piece).is_err() {
                break;
            }
            while let Ok(Next::Record(record)) = stream.next_record() {
                assert!(record.end > record.start, "a record ends behind its start");
                bare_record(record.bytes);
            }
        }
    }
    bare_record(wal);
}

fn bare_record(bytes: &[u8]) {
    if let Ok(decoded) = DecodedRecord::decode(bytes) {
        for id in 0..=32 {
            if let Some(block) = decoded.block(id) {
                let _ = DecodedRecord::restore_image(block, Lsn(0x0200_0000));
            }
        }
        for kind in [CompletionKind::Commit, CompletionKind::Abort] {
            for major in Major::ALL {
                let _ = Completion::read(major, kind, HasInfo::of(decoded.info), decoded.main_data);
            }
        }
        let _ = Prepare::read(decoded.main_data);
        for block in &decoded.blocks {
            encoded(&decoded, block);
        }
    }
}

/// Encodes a record's delta for one of its blocks with the table of each version, and applies it to a page of each kind. If redo
/// only restores an image, both ways to do that must give the same page.
fn encoded(record: &DecodedRecord<'_>, block: &Block<'_>) {
    Major::ALL.into_iter().for_each(|major| encoded_for(Postgres::of(major), record, block));
}

fn encoded_for(postgres: &Postgres, record: &DecodedRecord<'_>, block: &Block<'_>) {
    let mut delta = Vec::new();
    let (mut restored, end_lsn) = ([0xA5; PAGE_SIZE], Lsn(0x0200_0000));
    let restores = ironpage_redo::restore(postgres, record, block, end_lsn, &mut restored) == Ok(true);
    if restores {
        let encoded = ironpage_redo::encode(postgres, HintBits::Logged, record, block, &mut delta);
        let mut page = [0x5A; PAGE_SIZE];
        let applied = ironpage_redo::apply(&mut page, Place { block: block.block, end_lsn }, &delta);
        assert_eq!((encoded, applied), (Ok(Encoded::Native), Ok(())));
        assert!(page == restored, "an image restores one page at ingest and another as a delta");
        delta.clear();
    }
    if let Ok(Encoded::Native) = ironpage_redo::encode(postgres, HintBits::Logged, record, block, &mut delta) {
        assert!(!block.will_init || ironpage_redo::initialises(&delta), "what starts a page anew needs none before");
        for special in [0, 4, 16] {
            let mut page = [0; PAGE_SIZE];
            init(&mut page, special);
            let _ = ironpage_redo::apply(&mut page, Place { block: block.block, end_lsn }, &delta);
        }
    }
}

/// Starts with a page of zeros, and then follows the input, which applies deltas and damages bytes of the page. An error leaves a
/// half-changed page, which the next delta then gets.
///
/// Each step is a length of 16 bits and that many bytes of a delta; or a length of 0xFFFF, a position of 16 bits and a byte.
pub fn redo(data: &[u8]) {
    let mut page = [0; PAGE_SIZE];
    let mut data = Reader::new(data);
    // The seeds that clear bits of a visibility map are for its first page.
    let place = Place { block: BlockNumber(0), end_lsn: Lsn(u64::MAX) };
    while let Some(length) = data.u16() {
        if length == u16::MAX {
            let (Some(at), Some(byte)) = (data.u16(), data.u8()) else { return };
            page[usize::from(at) % PAGE_SIZE] = byte;
            continue;
        }
        let Some(delta) = data.take(usize::from(length).min(data.rest().len())) else { return };
        let _ = ironpage_redo::apply(&mut page, place, delta);
        // Otherwise the next delta would be skipped, because the page would seem to have its change already.
        set_lsn(&mut page, Lsn(0));
    }
}

/// Builds a record of any type with any blocks from separate parts, because the lengths in arbitrary bytes of a stored record
/// seldom agree. Then handles its deltas like [`record`] does.
///
/// The input has the resource manager, the info and the number of blocks. Each block has its id, flags, number, \[image\] and
/// data. The rest is the main data.
pub fn encode(data: &[u8]) {
    let Some(record) = assembled(data) else { return };
    record.blocks.iter().for_each(|block| encoded(&record, block));
}

/// Flags of a block in the input of [`encode`]. The two after `APPLY` select the compression of its image.
pub const WILL_INIT: u8 = 1;
pub const IMAGE: u8 = 2;
pub const APPLY: u8 = 4;
/// The block belongs to the visibility map.
pub const MAP: u8 = 32;

fn assembled(data: &[u8]) -> Option<DecodedRecord<'_>> {
    let mut reader = Reader::new(data);
    let (rmid, info, count) = (reader.u8()?, reader.u8()?, reader.u8()? % 8);
    let mut blocks = Blocks::new();
    for _ in 0..count {
        let (id, flags, number) = (reader.u8()? % 33, reader.u8()?, reader.u32()?);
        let image = if flags & IMAGE != 0 {
            let (hole_offset, hole_length, length) = (reader.u16()?, reader.u16()?, reader.u16()?);
            // A decoded record guarantees that the hole lies on the page.
            let fits = usize::from(hole_offset) + usize::from(hole_length) <= PAGE_SIZE;
            let compression = [None, Some(Compression::Pglz), Some(Compression::Lz4), Some(Compression::Zstd)];
            let compression = compression[usize::from(flags >> 3 & 3)];
            let bytes = reader.take(usize::from(length).min(reader.rest().len()))?;
            fits.then_some(Image { bytes, hole_offset, hole_length, compression, apply: flags & APPLY != 0 })
        } else {
            None
        };
        let length = usize::from(reader.u16()?).min(reader.rest().len());
        let (rel, block) = (RelTag { tablespace: 1663, database: 5, relation: 16384 }, BlockNumber(number));
        let data = reader.take(length)?;
        let fork = if flags & MAP != 0 { Fork::Vm } else { Fork::Main };
        blocks.push(Block { id, rel, fork, block, will_init: flags & WILL_INIT != 0, image, data });
    }
    let main_data = reader.rest();
    Some(DecodedRecord { bytes: data, xid: 700, prev: Lsn(8), info, rmid, blocks, main_data, origin: 0, toplevel_xid: 0 })
}

/// Decodes a frame, and its payload as the message that the frame's kind names. Then decodes the bytes as the payload of every
/// kind.
pub fn frame(data: &[u8]) {
    if let Ok(Some((header, payload, taken))) = wire::split_frame(data) {
        assert!(taken <= data.len() && payload.len() == header.length);
        message(header.kind, payload);
    }
    let Some((number, payload)) = data.split_first() else { return };
    if let Some(kind) = Kind::from_number(u16::from(*number)) {
        message(kind, payload);
        // The same payload must survive encoding and decoding in a frame.
        if payload.len() <= wire::MAX_PAYLOAD {
            let mut bytes = Vec::new();
            wire::encode_frame(&mut bytes, kind, 1, Default::default(), |out| out.extend_from_slice(payload));
            assert_eq!(wire::split_frame(&bytes).map(|frame| frame.map(|(_, payload, _)| payload)), Ok(Some(payload)));
        }
    }
}

fn message(kind: Kind, payload: &[u8]) {
    let again = |encode: &dyn Fn(&mut Vec<u8>)| {
        let mut out = Vec::new();
        encode(&mut out);
        assert_eq!(out, payload, "{kind:?} has one encoding");
    };
    match kind {
        Kind::Hello => drop(hello::Hello::decode(payload)),
        Kind::HelloReply => drop(hello::HelloReply::decode(payload)),
        Kind::Error => drop(wire::RemoteError::decode(payload)),
        Kind::Greeting | Kind::VoteReply | Kind::Configured => drop(append::VoteReply::decode(payload)),
        Kind::VoteRequest => drop(append::VoteRequest::decode(payload)),
        Kind::Elected => drop(append::Elected::decode(payload)),
        Kind::Append => drop(append::Append::decode_prefix(payload)),
        Kind::AppendReply => drop(append::AppendReply::decode(payload)),
        Kind::Configure => drop(append::Configure::decode(payload)),
        Kind::MemberRequest => drop(wire::member::MemberRequest::decode(payload)),
        Kind::MemberReply => drop(wire::member::Report::decode(payload)),
        Kind::Describe => {}
        Kind::Description => drop(wire::description::Description::decode(payload)),
        Kind::WitnessRequest => drop(wire::witness::WitnessRequest::decode(payload)),
        Kind::ScrubRequest => drop(wire::scrub::ScrubRequest::decode(payload)),
        // JSON, which serde decodes.
        Kind::ScrubReply => {}
        Kind::WitnessReply => drop(wire::witness::Mark::decode(payload)),
        Kind::WalStart => drop(walstream::WalStart::decode(payload)),
        Kind::WalData => drop(walstream::WalData::decode_prefix(payload)),
        Kind::WalKeepalive => drop(walstream::WalKeepalive::decode(payload)),
        Kind::Standing | Kind::StandingReply => drop(walstream::Standing::decode(payload)),
        Kind::GetPages => drop(pages::GetPages::decode(payload)),
        Kind::Pages => drop(pages::Pages::decode_with(payload)),
        Kind::IngestStatus => drop(pages::IngestStatus::decode(payload)),
        Kind::IngestStatusReply => drop(pages::IngestStatusReply::decode_with(payload)),
        Kind::Feedback => drop(pages::Feedback::decode_prefix(payload)),
        Kind::GetWal => drop(pages::GetWal::decode(payload)),
        Kind::WalPart => drop(pages::WalPart::decode_prefix(payload)),
        Kind::BaseBackup => drop(basebackup::BaseBackup::decode(payload)),
        Kind::BaseBackupItem | Kind::ImportItem => drop(basebackup::Item::decode(payload)),
        Kind::BaseBackupEnd => drop(basebackup::BaseBackupEnd::decode(payload)),
        Kind::TimelineCreate => {
            if let Ok(create) = admin::TimelineCreate::decode(payload) {
                again(&|out| create.encode(out));
            }
        }
        Kind::TimelineCreated => drop(admin::TimelineCreated::decode(payload)),
        Kind::ImportEnd => drop(admin::ImportEnd::decode(payload)),
        Kind::Status => drop(admin::Status::decode(payload)),
        Kind::StatusReply => drop(admin::StatusReply::decode(payload)),
        Kind::TimelineDelete => drop(admin::TimelineDelete::decode(payload)),
        Kind::TimelineDeleted => drop(admin::TimelineDeleted::decode(payload)),
        Kind::CleanStopRead => drop(ironpage_layout::wire::clean_stop::CleanStopRead::decode(payload)),
        Kind::TimelineTrim => drop(admin::TimelineTrim::decode(payload)),
        Kind::TimelineTrimmed => drop(admin::TimelineTrimmed::decode(payload)),
        Kind::RegisterRequest => drop(wire::register::RegisterRequest::decode(payload)),
        Kind::RegisterReply => drop(wire::register::RegisterReply::decode(payload)),
        Kind::Part => drop(ironpage_layout::bucket::Inventory::decode(payload)),
        Kind::CleanStopWrite | Kind::CleanStopRemove | Kind::CleanStopReply => {}
        Kind::TimelinePrefix => drop(admin::TimelinePrefix::decode_prefix(payload)),
    }
}

/// Decodes every part of a layer file, a manifest, the values inside, and a pg_control.
pub fn layer(data: &[u8]) {
    let _ = LayerHeader::decode(data);
    let _ = Manifest::decode(data);
    // Try again with the right CRC. Otherwise the code after the CRC check would never run.
    let _ = LayerHeader::decode(&with_crc(&data[..data.len().min(BLOCK_SIZE)]));
    if let Ok(manifest) = Manifest::decode(&with_crc(data)) {
        let again = Manifest::decode(&manifest.encode());
        assert_eq!(again.as_ref(), Ok(&manifest), "a manifest comes back as it went out");
    }
    let (head, rest) = data.split_at(data.len().min(BLOCK_SIZE));
    let _ = check(&[with_crc(head).as_slice(), rest].concat());
    let _ = Fences::decode(data, 0, crc32c(data));
    let _ = Filter::decode(data, 0, crc32c(data));
    if let Ok(block) = IndexBlock::trusted(0, data) {
        let _ = block.find(&[0; 18]);
        for entry in block.entries().take(10_000) {
            if entry.is_err() {
                break;
            }
        }
    }
    if let Ok(value) = Value::decode(data) {
        let mut out = Vec::new();
        value.encode(&mut out);
        assert_eq!(out, data, "a value has one encoding");
    }
    if let Some(cuts) = RelCuts::decode(data) {
        assert_eq!(cuts.encode(), data, "cuts have one encoding");
    }
    let _ = ControlFile::read(data);
}

/// `data` with the right CRC at byte 12, where layer headers and manifests have it. It covers all other bytes.
fn with_crc(data: &[u8]) -> Vec<u8> {
    let mut bytes = data.to_vec();
    if bytes.len() >= 16 {
        bytes[12..16].fill(0);
        let crc = crc32c(&bytes);
        bytes[12..16].copy_from_slice(&crc.to_le_bytes());
    }
    bytes
}
