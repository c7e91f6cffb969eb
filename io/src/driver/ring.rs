//! The driver of real machines: one io_uring per thread.

use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use io_uring::{EnterFlags, IoUring, cqueue, opcode, squeue, types};

use super::posix::Posix;
use super::random::SplitMix;
use super::{Completion, Driver, Full, Names, Op, Sockets, Token, Wait};
use crate::error::{Errno, Error};
use crate::fs::DataDir;
use crate::time::Instant;

/// user_data of cancel requests, whose own completions are ignored. No token has this value, because `Token::slot` stays below
/// `u32::MAX`.
const CANCEL: u64 = u64::MAX;

/// From io_uring.h: wait for data with a poll first, instead of trying to receive at once.
const IORING_RECVSEND_POLL_FIRST: u16 = 1;

/// With this many entries, the completion queue reaches the kernel's limit of 65536.
const ENTRIES_MAX: u32 = 65536 / CQ_FACTOR;

/// Completion queue entries per submission queue entry.
const CQ_FACTOR: u32 = 4;

/// Most kernel threads that a ring may use for operations that block on the disk, above all fdatasyncs. The kernel's own limit is
/// 4 per CPU. On a small machine, flushes of many files would then wait for each other (docs/decisions/0015).
const WORKERS_MAX: u32 = 64;

pub struct Ring {
    /// Must be dropped before the ring.
    entrance: Entrance,
    ring: IoUring,
    /// The flags of an enter that asks for events.
    events: EnterFlags,
    links: Links,
    random: SplitMix,
    names: Posix,
}

impl Ring {
    /// Sets up the ring for the calling thread. No other thread may use it.
    pub fn new(sq_entries: u32, seed: Option<u64>) -> Result<Self, Error> {
        let entries = sq_entries.clamp(8, ENTRIES_MAX).next_power_of_two();
        let ring = build(entries).map_err(|errno| explain(errno, entries))?;
        // 0 leaves the limit for workers on sockets and pipes unchanged.
        let workers = ring.submitter().register_iowq_max_workers(&mut [WORKERS_MAX, 0]);
        workers.map_err(|error| Error::Ring { step: "bounding its workers", errno: error.into() })?;
        let seed = match seed {
            Some(seed) => seed,
            None => kernel_random()?,
        };
        let entrance = Entrance::new(ring.as_raw_fd());
        // A thread that waits with any request pending, even an accept, counts as iowait. Linux 6.15 has a flag against that.
        let mut events = EnterFlags::GETEVENTS;
        events.set(EnterFlags::NO_IOWAIT, ring.params().is_feature_no_iowait());
        Ok(Self { entrance, ring, events, links: Links::default(), random: SplitMix(seed), names: Posix::default() })
    }

    /// Guards the directory, and keeps its lock open as long as the ring exists in the kernel.
    pub fn work_in(&mut self, dir: Arc<DataDir>) -> Result<(), Error> {
        let registered = self.ring.submitter().register_files(&[dir.lock().as_raw_fd()]);
        self.names.data_dir = Some(dir);
        registered.map_err(|error| Error::Ring { step: "registering the lock file", errno: error.into() })
    }

    /// One io_uring_enter: hands over everything that was pushed, and waits for `want` completions.
    fn enter(&mut self, want: u32, timeout: Option<types::Timespec>) -> Result<(), Errno> {
        let sq = self.ring.submission();
        let (queued, must_run) = (sq.len() as u32, sq.taskrun() || sq.cq_overflow());
        drop(sq);
        // The kernel posts completions and refills an overflowed queue only in an enter that asks for events.
        let events = if want > 0 || must_run { self.events } else { EnterFlags::empty() };
        let args = timeout.as_ref().map(|timeout| types::SubmitArgs::new().timespec(timeout));
        self.hand_over(queued, want, events, args.as_ref())
    }

    /// Hands the first `queued` entries to the kernel, and notes which of them it took.
    fn hand_over(
        &mut self,
        queued: u32,
        want: u32,
        flags: EnterFlags,
        args: Option<&types::SubmitArgs<'_, '_>>,
    ) -> Result<(), Errno> {
        let taken = self.entrance.enter(queued, want, flags, args)?;
        self.links.taken(taken);
        Ok(())
    }

    /// Makes room for `count` entries that must go to the kernel together.
    fn make_room(&mut self, count: usize) -> Result<(), Full> {
        let sq = self.ring.submission();
        if sq.capacity() - sq.len() >= count {
            return Ok(());
        }
        drop(sq);
        // With SUBMIT_ALL, the kernel takes all entries, even if one of them fails. An error here (EBUSY, EAGAIN) means that it
        // has no memory, or that completions must be reaped first.
        let _ = self.enter(0, None);
        let sq = self.ring.submission();
        if sq.capacity() - sq.len() >= count { Ok(()) } else { Err(Full) }
    }
}

/// Tracks writes with a linked flush until the kernel has taken both entries.
///
/// If the kernel has no memory for an entry, it takes only the entries before it. If the last of these is such a write, the write
/// starts without its flush. The flush is then submitted later, as an operation of its own that waits for nothing, so it could
/// succeed before the write has reached the disk.
#[derive(Default)]
struct Links {
    /// Linked flushes in the submission queue: the number of entries before each, and its token.
    queued: Vec<(usize, Token)>,
    /// Tokens of writes that the kernel took without their flush.
    torn: Vec<Token>,
}

impl Links {
    /// The kernel has taken this many entries from the front of the submission queue.
    fn taken(&mut self, count: usize) {
        let torn = &mut self.torn;
        self.queued.retain_mut(|(before, token)| {
            if *before == count {
                torn.push(*token);
            }
            let stays = *before > count;
            *before = before.saturating_sub(count);
            stays
        });
    }

    /// Makes a torn operation fail, whatever the result of its write, so that the file gets poisoned. The result of its flush
    /// means nothing.
    fn judge(&mut self, completion: Completion) -> Completion {
        match self.torn.iter().position(|token| *token == completion.token) {
            Some(index) if completion.part == 0 => {
                self.torn.swap_remove(index);
                Completion { result: -libc::ENOMEM, ..completion }
            }
            _ => completion,
        }
    }
}

/// Enters the kernel. If possible, the ring's descriptor is registered with the thread, which saves a lookup at each enter. The
/// io-uring crate keeps such a registration per `Submitter`, which borrows the ring. This one lives as long as the ring, and must
/// end with it, or the kernel would keep both.
struct Entrance {
    fd: RawFd,
    registered: Option<u32>,
}

/// From io_uring.h.
const IORING_REGISTER_RING_FDS: libc::c_uint = 20;
const IORING_UNREGISTER_RING_FDS: libc::c_uint = 21;

/// struct io_uring_rsrc_update of io_uring.h.
#[repr(C)]
struct RingFd {
    offset: u32,
    reserved: u32,
    data: u64,
}

impl Entrance {
    fn new(fd: RawFd) -> Self {
        let mut ring_fd = RingFd { offset: u32::MAX, reserved: 0, data: fd as u64 };
        let registered = Self::register(fd, IORING_REGISTER_RING_FDS, &mut ring_fd).then_some(ring_fd.offset);
        Self { fd, registered }
    }

    fn register(fd: RawFd, opcode: libc::c_uint, ring_fd: &mut RingFd) -> bool {
        let place: *mut RingFd = ring_fd;
        // SAFETY: both opcodes take one struct io_uring_rsrc_update, valid for reading and writing.
        unsafe { libc::syscall(libc::SYS_io_uring_register, fd, opcode, place, 1) == 1 }
    }

    /// Number of queued entries that the kernel took: all of them, unless it ran out of memory. On an error it took none.
    fn enter(&self, queued: u32, want: u32, flags: EnterFlags, args: Option<&types::SubmitArgs<'_, '_>>) -> Result<usize, Errno> {
        let (fd, mut flags) = match self.registered {
            Some(index) => (index as RawFd, flags | EnterFlags::REGISTERED_RING),
            None => (self.fd, flags),
        };
        let (place, len) = match args {
            Some(args) => {
                flags |= EnterFlags::EXT_ARG;
                (std::ptr::from_ref(args).cast::<libc::c_void>(), size_of_val(args))
            }
            None => (std::ptr::null(), 0),
        };
        // SAFETY: the queued entries were pushed under the contract of Driver::submit; place is null or
        // points to a struct io_uring_getevents_arg (which SubmitArgs is) that lives through the call.
        let result = unsafe { libc::syscall(libc::SYS_io_uring_enter, fd, queued, want, flags.bits(), place, len) };
        if result < 0 { Err(Errno::last()) } else { Ok(result as usize) }
    }
}

impl Drop for Entrance {
    fn drop(&mut self) {
        if let Some(offset) = self.registered {
            Self::register(self.fd, IORING_UNREGISTER_RING_FDS, &mut RingFd { offset, reserved: 0, data: 0 });
        }
    }
}

fn build(entries: u32) -> Result<IoUring, Errno> {
    let mut builder = IoUring::builder();
    builder.setup_single_issuer().setup_defer_taskrun().setup_taskrun_flag().setup_submit_all().setup_cqsize(entries * CQ_FACTOR);
    // NO_SQARRAY exists since Linux 6.6. It saves an indirection per entry, and nothing depends on it.
    match builder.clone().setup_no_sqarray().build(entries) {
        Err(error) if error.raw_os_error() == Some(libc::EINVAL) => Ok(builder.build(entries)?),
        other => Ok(other?),
    }
}

/// Turns the errno of io_uring_setup into an error that tells the operator what to do.
fn explain(errno: Errno, entries: u32) -> Error {
    let file = |path: &str| std::fs::read_to_string(path).map(|text| text.trim().to_owned());
    match errno.0 {
        libc::EPERM | libc::EACCES => {
            Error::Disabled { sysctl: file("/proc/sys/kernel/io_uring_disabled").unwrap_or_else(|_| "absent".into()) }
        }
        libc::ENOSYS | libc::EINVAL => {
            Error::Kernel { found: file("/proc/sys/kernel/osrelease").unwrap_or_else(|_| "of unknown version".into()), errno }
        }
        libc::ENOMEM => Error::LockedMemory { entries },
        _ => Error::Ring { step: "set-up", errno },
    }
}

fn kernel_random() -> Result<u64, Error> {
    let mut bytes = [0u8; 8];
    // SAFETY: bytes is writable for its length.
    let got = unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) };
    if got == bytes.len() as isize {
        Ok(u64::from_le_bytes(bytes))
    } else {
        Err(Error::Ring { step: "seeding", errno: Errno::last() })
    }
}

fn user_data(token: Token, part: u8) -> u64 {
    debug_assert!(token.slot != u32::MAX && token.generation >> 31 == 0 && part < 2);
    u64::from(token.slot) << 32 | u64::from(token.generation) << 1 | u64::from(part)
}

fn completion(entry: &cqueue::Entry) -> Option<Completion> {
    let data = entry.user_data();
    (data != CANCEL).then(|| Completion {
        token: Token { slot: (data >> 32) as u32, generation: (data as u32) >> 1 },
        part: (data & 1) as u8,
        result: entry.result(),
        more_ready: cqueue::sock_nonempty(entry.flags()),
    })
}

// SAFETY: the kernel completes an operation when it is done with its memory, and counts what it moved.
unsafe impl Driver for Ring {
    unsafe fn submit(&mut self, token: Token, op: &Op) -> Result<(), Full> {
        self.make_room(op.parts().into())?;
        let fd = types::Fd;
        let mut sync = None;
        let entry = match *op {
            Op::Read { fd: raw, buf, len, offset } => opcode::Read::new(fd(raw), buf, len).offset(offset).build(),
            Op::Write { fd: raw, buf, len, offset } => opcode::Write::new(fd(raw), buf, len).offset(offset).build(),
            Op::WriteSync { fd: raw, buf, len, offset } => {
                // IO_LINK cancels the sync if the write fails or is short. IO_HARDLINK would run it anyway, and report success
                // for data that was never written.
                sync = Some(fdatasync(raw));
                opcode::Write::new(fd(raw), buf, len).offset(offset).build().flags(squeue::Flags::IO_LINK)
            }
            Op::Sync { fd: raw } => fdatasync(raw),
            Op::Recv { fd: raw, buf, len, ready } => {
                let hint = if ready { 0 } else { IORING_RECVSEND_POLL_FIRST };
                opcode::Recv::new(fd(raw), buf, len).ioprio(hint).build()
            }
            Op::Send { fd: raw, buf, len } => {
                opcode::Send::new(fd(raw), buf, len).flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL).build()
            }
            Op::Accept { fd: raw } => {
                opcode::Accept::new(fd(raw), std::ptr::null_mut(), std::ptr::null_mut()).flags(libc::SOCK_CLOEXEC).build()
            }
            Op::Connect { fd: raw, address, len } => opcode::Connect::new(fd(raw), address, len).build(),
            Op::Poll { fd: raw, events } => opcode::PollAdd::new(fd(raw), events).build(),
        };
        let mut sq = self.ring.submission();
        // SAFETY: the caller keeps memory and descriptors alive until the completions are reaped;
        // make_room saw to it that both entries of a link fit.
        unsafe {
            sq.push(&entry.user_data(user_data(token, 0))).map_err(|_| Full)?;
            if let Some(sync) = sync {
                self.links.queued.push((sq.len(), token));
                sq.push(&sync.user_data(user_data(token, 1))).map_err(|_| Full)?;
            }
        }
        Ok(())
    }

    fn cancel(&mut self, token: Token) -> Result<(), Full> {
        self.make_room(1)?;
        let entry = opcode::AsyncCancel::new(user_data(token, 0)).build().user_data(CANCEL);
        // SAFETY: a cancel request refers to no memory.
        unsafe { self.ring.submission().push(&entry).map_err(|_| Full) }
    }

    fn turn(&mut self, wait: Wait) -> Result<(), Errno> {
        let sq = self.ring.submission();
        let (empty, must_run) = (sq.is_empty(), sq.taskrun() || sq.cq_overflow());
        drop(sq);
        // If the kernel still has completions to post, enter it even though others are waiting already.
        if empty && (wait == Wait::Submit || !must_run && !self.ring.completion().is_empty()) {
            return Ok(());
        }
        let want = u32::from(self.ring.completion().is_empty());
        let result = match wait {
            Wait::Submit => {
                let queued = self.ring.submission().len() as u32;
                self.hand_over(queued, 0, EnterFlags::empty(), None)
            }
            Wait::Poll if empty && !must_run => return Ok(()),
            Wait::Poll => self.enter(0, None),
            Wait::Completion => self.enter(want, None),
            Wait::Until(deadline) => {
                let left = deadline.saturating_duration_since(self.now()).min(WAIT_MAX);
                self.enter(want, Some(types::Timespec::from(left)))
            }
        };
        match result {
            // ETIME: the deadline. EINTR: a signal. EBUSY, EAGAIN: completions must be reaped first.
            Err(Errno(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN)) => Ok(()),
            other => other,
        }
    }

    fn reap(&mut self, into: &mut Vec<Completion>) {
        let links = &mut self.links;
        into.extend(self.ring.completion().filter_map(|entry| completion(&entry)).map(|completion| links.judge(completion)));
    }

    fn capacity(&self) -> usize {
        // Each operation may take two entries: its own and that of its cancel request, or the two of a link.
        self.ring.params().cq_entries() as usize / 2
    }

    fn now(&self) -> Instant {
        Instant::monotonic()
    }

    fn wall_clock(&self) -> SystemTime {
        SystemTime::now()
    }

    fn random(&mut self) -> u64 {
        self.random.next()
    }

    fn names(&mut self) -> &mut dyn Names {
        &mut self.names
    }

    fn sockets(&mut self) -> &mut dyn Sockets {
        &mut self.names
    }
}

fn fdatasync(fd: i32) -> squeue::Entry {
    opcode::Fsync::new(types::Fd(fd)).flags(types::FsyncFlags::DATASYNC).build()
}

/// Longest single wait, so that a time far in the future fits the kernel's types.
const WAIT_MAX: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg_attr(miri, ignore = "needs a ring")]
    fn a_rings_registration_ends_with_it() {
        // The kernel allows 16 registrations per thread.
        for _ in 0..40 {
            assert!(Ring::new(8, None).unwrap().entrance.registered.is_some());
        }
    }

    #[test]
    #[cfg_attr(miri, ignore = "needs a ring")]
    fn idle_rings_do_not_count_as_iowait() {
        const RINGS: usize = 48;
        if !Ring::new(8, None).unwrap().ring.params().is_feature_no_iowait() {
            return println!("skipped: needs a kernel with IORING_FEAT_NO_IOWAIT");
        }
        let (reader, writer) = std::io::pipe().unwrap();
        let (fd, submitted) = (reader.as_raw_fd(), std::sync::Barrier::new(RINGS + 1));
        let wait_for_pipe = || {
            let mut ring = Ring::new(8, None).unwrap();
            let poll = opcode::PollAdd::new(types::Fd(fd), libc::POLLIN as u32).build();
            // SAFETY: a poll has no buffer, and the pipe outlives the ring.
            unsafe { ring.ring.submission().push(&poll) }.unwrap();
            submitted.wait();
            ring.enter(1, None).unwrap();
        };
        // The kernel only tells how many threads of the whole machine are in iowait.
        let blocked = || {
            std::thread::sleep(Duration::from_millis(50));
            let stat = std::fs::read_to_string("/proc/stat").unwrap();
            stat.lines().find_map(|line| line.strip_prefix("procs_blocked ")?.parse::<usize>().ok()).unwrap()
        };
        std::thread::scope(|scope| {
            (0..RINGS).for_each(|_| drop(scope.spawn(wait_for_pipe)));
            submitted.wait();
            let mut samples: Vec<_> = (0..9).map(|_| blocked()).collect();
            drop(writer);
            samples.sort_unstable();
            assert!(samples[4] < RINGS, "{samples:?}");
        });
    }

    #[test]
    #[cfg_attr(miri, ignore = "needs a ring")]
    fn many_files_may_be_flushed_at_once_on_a_small_machine() {
        let ring = Ring::new(8, None).unwrap();
        // Zeros leave the limits unchanged, and the kernel returns their current values.
        let mut bounds = [0, 0];
        ring.ring.submitter().register_iowq_max_workers(&mut bounds).unwrap();
        assert_eq!(bounds[0], WORKERS_MAX);
    }

    #[test]
    #[cfg_attr(miri, ignore = "needs a ring")]
    fn a_write_that_the_kernel_took_without_its_flush_has_failed() {
        let mut ring = Ring::new(16, None).unwrap();
        let file = tempfile::tempfile().unwrap();
        let (fd, bytes) = (file.as_raw_fd(), [7u8; 512]);
        let submit = |ring: &mut Ring, slot, op| {
            // SAFETY: file and bytes live until all has been reaped.
            unsafe { ring.submit(Token { slot, generation: 0 }, &op) }.unwrap();
        };
        submit(&mut ring, 0, Op::Sync { fd });
        for slot in 1..=3 {
            submit(&mut ring, slot, Op::WriteSync { fd, buf: bytes.as_ptr(), len: 512, offset: 512 * u64::from(slot) });
        }
        // Act like a kernel that runs out of memory: take entries up to the second write, then none, then up to the third write.
        for (count, torn) in [(4, 1), (0, 1), (2, 2)] {
            ring.hand_over(count, 0, EnterFlags::empty(), None).unwrap();
            assert_eq!(ring.links.torn.len(), torn);
        }
        let mut completions = Vec::new();
        while completions.len() < 7 {
            ring.turn(Wait::Completion).unwrap();
            ring.reap(&mut completions);
        }
        completions.sort_by_key(|completion| (completion.token, completion.part));
        let results: Vec<_> = completions.iter().map(|completion| completion.result).collect();
        assert_eq!(results, [0, 512, 0, -libc::ENOMEM, 0, -libc::ENOMEM, 0]);
        assert!(ring.links.queued.is_empty() && ring.links.torn.is_empty());
    }

    #[test]
    #[cfg_attr(miri, ignore = "needs a ring")]
    fn ring_setup_errors_name_the_fix() {
        let text = |errno| explain(Errno(errno), 512).to_string();
        assert!(text(libc::EPERM).contains("sysctl -w kernel.io_uring_disabled=0"));
        assert!(text(libc::ENOSYS).starts_with("Linux 6.1 or newer with io_uring is needed, this is Linux "));
        assert!(text(libc::ENOMEM).contains("ulimit -l"));
    }

    #[test]
    #[cfg_attr(miri, ignore = "needs a ring")]
    fn tokens_pass_through_user_data() {
        let token = Token { slot: u32::MAX - 1, generation: u32::MAX >> 1 };
        for part in 0..2 {
            let data = user_data(token, part);
            assert_ne!(data, CANCEL);
            assert_eq!((data >> 32, data as u32 >> 1, data & 1), (token.slot.into(), token.generation, part.into()));
        }
    }
}
