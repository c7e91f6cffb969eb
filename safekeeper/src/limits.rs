//! Every bound of the safekeeper, in one place. Those on connections and prefixes apply to all cores together.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Maximum number of connections of proposers and for administration. Any further one gets an error and is closed.
pub const CONNECTIONS_MAX: usize = 1024;
/// Maximum number of connections of WAL readers. A pageserver keeps one open for each branch that is in use, and for all
/// others just after its start. Any further one gets an error and is closed.
pub const READERS_MAX: usize = 16 << 10;
/// Open files that each WAL reader may need: its socket, the segment that it reads, the segment that is written, and the next
/// one. One more is for everything else. If the process may not open enough files, it accepts fewer readers.
pub const FILES_PER_READER: usize = 5;
/// Open files that each further core needs: its ring, and the descriptor that wakes it.
pub const FILES_PER_CORE: usize = 2;
/// Bytes of one timeline's WAL that may wait for the flush in progress. Beyond that, its proposer has to wait.
pub const PENDING_BYTES_MAX: usize = 8 << 20;
/// Bytes of the buffers that keep a timeline's newest WAL in memory, for readers that keep up. If the newest buffer alone is
/// larger, only that one is kept. These buffers are at least about half full.
pub const RECENT_BYTES_MAX: usize = 4 << 20;
/// Number of replies that may wait for one proposer's socket. Beyond that, the proposer's next message has to wait.
pub const REPLIES_MAX: usize = 16;
/// Maximum bytes of WAL in one `WalData` frame.
pub const WAL_DATA_BYTES_MAX: usize = 256 << 10;
/// Maximum bytes that are read from the disk, or overwritten with zeros, at once.
pub const DISK_CHUNK_BYTES: usize = 1 << 20;
/// Maximum bytes that the scrub reads and decodes at once. Commits on the same core wait for that.
pub const SCRUB_CHUNK_BYTES: u64 = 256 << 10;
/// A timeline that has written this many bytes since it was loaded is a busy one. Once it has filled this much of a segment, the
/// whole next segment is prepared.
pub const PREPARE_AHEAD_BYTES: u64 = 4 << 20;
/// Other timelines get disk space in steps. A step has between half and all of the bytes that they have written since they were
/// loaded, taken within these limits.
pub const STEP_BYTES: RangeInclusive<u64> = 256 << 10..=PREPARE_AHEAD_BYTES;
/// A timeline whose flushes have this many bytes on average gets no space in advance.
pub const BULK_FLUSH_BYTES: u64 = 256 << 10;
/// commit_lsn is persisted once it has moved this far, and every `TICK` if it moved at all.
pub const COMMIT_PERSIST_BYTES: u64 = 16 << 20;
/// A WAL reader gets a message at least this often.
pub const KEEPALIVE: Duration = Duration::from_secs(1);
/// A reader that has taken no WAL for this long no longer keeps it from being trimmed.
pub const READER_STALL: Duration = Duration::from_secs(30);
/// Time between two ticks, at which loaded timelines are looked after.
pub const TICK: Duration = Duration::from_secs(5);
/// A timeline that nobody has used for this many ticks is unloaded, and then needs no memory and no open file. It comes to rest
/// first, so the next load reads no WAL.
pub const UNLOAD_TICKS: u32 = REST_TICKS + 2;
// An unloaded timeline forgets its promises of read leases.
const _: () = assert!(TICK.as_millis() * (UNLOAD_TICKS as u128 - 1) > ironpage_consensus::lease::PROMISE_MS as u128);
/// After this many ticks without a write, the control file says that the timeline rests, so that a restart need not read its WAL.
pub const REST_TICKS: u32 = 6;
/// Maximum number of new timelines whose prefix of WAL is in memory at the same time. Each prefix has up to a segment.
pub const PREFIXES_MAX: usize = 8;
/// How long a client may take to send a prefix.
pub const PREFIX_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum number of timelines that are copied from peers at the same time, but each core may copy one. A copy has a prefix in
/// memory, or [`COPY_PENDING_BYTES_MAX`]. As many again may be copied for members, because commits may wait for these.
pub const COPIES_MAX: usize = 8;
/// Maximum number of one core's copies, including those that wait for their turn.
pub const COPIES_WAITING_MAX: usize = 1024;
/// Bytes that a copy which is no member yet may have unflushed. The commits of other timelines share the disk with its writes.
pub const COPY_PENDING_BYTES_MAX: u64 = 2 << 20;
/// An order to copy is answered after this long, even if the copy goes on.
pub const COPY_ANSWER: Duration = Duration::from_millis(500);
/// How often a long copy notes how much of its WAL is committed.
pub const COPY_COMMIT_PAUSE: Duration = Duration::from_millis(100);
/// A core logs a failed copy at most this often, because orders are repeated.
pub const COPY_COMPLAINT_PAUSE: Duration = Duration::from_secs(10);
/// Maximum number of addresses that a core keeps from announcements. Those of the lowest ids, which are the oldest, go first.
pub const LEARNED_ADDRESSES_MAX: usize = 64;
/// Pause before storage work that found no room on the disk is tried again.
pub const ROOM_PAUSE: Duration = Duration::from_millis(500);
/// Pause after all peers failed to give missing WAL.
pub const RECOVERY_PAUSE: Duration = Duration::from_millis(200);
/// A peer that sends nothing for this long is given up.
pub const RECOVERY_SILENCE: Duration = Duration::from_secs(5);
/// A leader sends something every 250 ms (`Config::heartbeat_ms`). If it is silent for this long, the peers are asked what is
/// committed.
pub const LEADER_SILENCE: Duration = Duration::from_millis(300);
/// How long a peer may take to answer that question.
pub const ANSWER_MAX: Duration = Duration::from_secs(1);
/// Pause after questions that led to no result, doubled up to the maximum. It ends early if a reader waits for the result.
pub const ASK_PAUSE_MIN: Duration = Duration::from_millis(50);
pub const ASK_PAUSE_MAX: Duration = Duration::from_secs(5);
/// How often the file `identity` is checked, and gets a new tick if anything was written.
pub const IDENTITY_TICK: Duration = Duration::from_secs(1);
/// How long a request may wait for a peer to confirm the disk after a start. One peer that hangs costs [`ANSWER_MAX`].
pub const ADMISSION_WAIT: Duration = Duration::from_millis(1500);
/// Pause after a witness has failed, doubled up to the maximum. That is lower while the disk is not confirmed.
pub const WITNESS_PAUSE_MIN: Duration = Duration::from_millis(10);
pub const WITNESS_PAUSE_UNADMITTED: Duration = Duration::from_millis(50);
pub const WITNESS_PAUSE_MAX: Duration = Duration::from_secs(1);
/// Pause after a connection could not be accepted, as when all file descriptors are in use.
pub const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// How long it may take to send the last frames on a connection that ends.
pub const CLOSE_TIMEOUT: Duration = Duration::from_secs(5);
