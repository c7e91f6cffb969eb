//! Page-aligned byte buffers. Direct I/O accepts no others.

mod budget;
mod slab;

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::fmt;
use std::ops::{Deref, DerefMut};
use std::ptr::NonNull;
use std::sync::Arc;

pub(crate) use budget::Budget;
pub use slab::huge_pages;
use slab::{SLAB_BYTES, Slab};

/// Alignment of every buffer in bytes. It is enough for direct I/O on any device that Linux supports.
pub const ALIGNMENT: usize = 4096;

/// Freed buffers of up to this size are kept for reuse.
const POOLED_BYTES_MAX: usize = 1 << 20;
/// Allocate and free every buffer on its own. Miri needs that because it does not know the flags of mappings. The
/// AddressSanitizer can then see accesses beyond a buffer's end and to freed buffers.
const PLAIN: bool = cfg!(any(miri, feature = "plain-buffers"));
/// Number of slabs that a core creates at its start, and never gives back.
const SLABS_AT_START: usize = 2;

/// An owned byte buffer, aligned to [`ALIGNMENT`]. An operation takes it by value and gives it back.
///
/// The whole capacity is always initialised, so [`set_len`](Self::set_len) is safe. After growing with it, the new bytes are not
/// zeros but whatever the buffer held before.
pub struct IoBuf {
    /// Valid until the buffer is dropped.
    piece: Piece,
    len: usize,
    capacity: usize,
}

/// The memory of a buffer, owned.
struct Piece {
    memory: NonNull<u8>,
    /// The slab that the memory is part of; `None` if it was allocated on its own.
    slab: Option<Arc<Slab>>,
}

// SAFETY: an IoBuf owns its memory like a Vec<u8>; nothing in it is tied to a thread.
unsafe impl Send for IoBuf {}
// SAFETY: shared access only reads.
unsafe impl Sync for IoBuf {}

impl IoBuf {
    /// An empty buffer for at least `capacity` bytes. The capacity is rounded up: to a power of two of pages up to 1 MiB, and to
    /// whole pages above.
    pub fn with_capacity(capacity: usize) -> Self {
        let capacity = rounded(capacity);
        let piece = take_pooled(capacity).unwrap_or_else(|| allocate(capacity));
        Self { piece, len: 0, capacity }
    }

    /// A buffer of `len` zero bytes.
    pub fn zeroed(len: usize) -> Self {
        let mut buf = Self::with_capacity(len);
        buf.len = len;
        buf.fill(0);
        buf
    }

    /// A buffer holding a copy of `bytes`.
    pub fn copy_of(bytes: &[u8]) -> Self {
        let mut buf = Self::with_capacity(bytes.len());
        buf.extend_from_slice(bytes);
        buf
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn capacity(&self) -> usize {
        self.capacity
    }

    /// Sets the length, up to the capacity. New bytes are initialised, but their values are unspecified.
    pub fn set_len(&mut self, len: usize) {
        assert!(len <= self.capacity, "length {len} beyond capacity {}", self.capacity);
        self.len = len;
    }

    /// Shortens the buffer to `len` bytes. Does nothing if it is shorter already.
    pub fn truncate(&mut self, len: usize) {
        self.len = self.len.min(len);
    }

    pub fn clear(&mut self) {
        self.len = 0;
    }

    /// Grows or shrinks to `len` bytes. New bytes get the value `value`.
    pub fn resize(&mut self, len: usize, value: u8) {
        let old = self.len;
        if len > old {
            self.reserve(len - old);
            self.len = len;
            self[old..].fill(value);
        } else {
            self.len = len;
        }
    }

    /// Makes room for `additional` more bytes. Moves the contents to a larger buffer if needed.
    pub fn reserve(&mut self, additional: usize) {
        let wanted = self.len.checked_add(additional).expect("buffer length overflow");
        if wanted > self.capacity {
            let mut larger = Self::with_capacity(wanted.max(self.capacity * 2));
            larger.len = self.len;
            larger.copy_from_slice(self);
            *self = larger;
        }
    }

    /// Appends `bytes`, growing if needed.
    pub fn extend_from_slice(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        let old = self.len;
        self.len += bytes.len();
        self[old..].copy_from_slice(bytes);
    }

    /// For the operation slab: the kernel reads or writes this memory while the slab owns the buffer.
    pub(crate) fn as_mut_ptr(&mut self) -> *mut u8 {
        self.piece.memory.as_ptr()
    }
}

impl Deref for IoBuf {
    type Target = [u8];
    fn deref(&self) -> &[u8] {
        // SAFETY: memory holds capacity >= len initialised bytes, owned by self.
        unsafe { std::slice::from_raw_parts(self.piece.memory.as_ptr(), self.len) }
    }
}

impl DerefMut for IoBuf {
    fn deref_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in deref, and &mut self makes the access exclusive.
        unsafe { std::slice::from_raw_parts_mut(self.piece.memory.as_ptr(), self.len) }
    }
}

impl AsRef<[u8]> for IoBuf {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl Clone for IoBuf {
    fn clone(&self) -> Self {
        Self::copy_of(self)
    }
}

impl Default for IoBuf {
    fn default() -> Self {
        Self::with_capacity(0)
    }
}

impl fmt::Debug for IoBuf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("IoBuf").field("len", &self.len).field("capacity", &self.capacity).finish()
    }
}

impl Drop for IoBuf {
    fn drop(&mut self) {
        give_back(Piece { memory: self.piece.memory, slab: self.piece.slab.take() }, self.capacity);
    }
}

fn rounded(capacity: usize) -> usize {
    let capacity = capacity.max(ALIGNMENT);
    if capacity <= POOLED_BYTES_MAX { capacity.next_power_of_two() } else { capacity.next_multiple_of(ALIGNMENT) }
}

fn layout(capacity: usize) -> Layout {
    Layout::from_size_align(capacity, ALIGNMENT).expect("buffer larger than the address space")
}

fn allocate(capacity: usize) -> Piece {
    let layout = layout(capacity);
    // SAFETY: rounded() never gives a zero size.
    let memory = unsafe { alloc_zeroed(layout) };
    Piece { memory: NonNull::new(memory).unwrap_or_else(|| handle_alloc_error(layout)), slab: None }
}

/// Frees a piece of `capacity` bytes that nobody else refers to. A piece of a slab only releases its reference to the slab.
fn free(piece: Piece, capacity: usize) {
    if piece.slab.is_none() {
        // SAFETY: allocated by `allocate` with this very layout, freed once.
        unsafe { dealloc(piece.memory.as_ptr(), layout(capacity)) }
    }
}

const CLASSES: usize = (POOLED_BYTES_MAX / ALIGNMENT).ilog2() as usize + 1;

/// The free buffers of this thread, by size class. Class i holds buffers of ALIGNMENT << i bytes.
#[derive(Default)]
struct Pool {
    classes: [Vec<Piece>; CLASSES],
    budget: Arc<Budget>,
    /// The slabs that the core made at its start.
    first_slabs: Vec<Arc<Slab>>,
}

impl Pool {
    fn take(&mut self, class: usize) -> Option<Piece> {
        if let Some(piece) = self.classes[class].pop() {
            if piece.slab.is_none() {
                self.budget.remove_loose(ALIGNMENT << class);
            }
            return Some(piece);
        }
        // Halve the smallest larger slab piece until it fits. Halves are never merged again, because a daemon needs about the
        // same sizes for as long as it is busy.
        let larger = (class + 1..CLASSES).find_map(|from| Some((from, self.take_of_slab(from)?)));
        let (from, piece) = match larger {
            Some(larger) => larger,
            None => (CLASSES - 1, self.take_of_new_slab()?),
        };
        for (half, free) in (class..).zip(&mut self.classes[class..from]) {
            let slab = piece.slab.clone();
            // SAFETY: the second half of a piece of class half + 1, the first half of which goes on.
            let memory = unsafe { piece.memory.add(ALIGNMENT << half) };
            free.push(Piece { memory, slab });
        }
        Some(piece)
    }

    fn take_of_slab(&mut self, class: usize) -> Option<Piece> {
        let free = &mut self.classes[class];
        let place = free.iter().rposition(|piece| piece.slab.is_some())?;
        Some(free.swap_remove(place))
    }

    /// A piece of the largest class, from a new slab.
    fn take_of_new_slab(&mut self) -> Option<Piece> {
        let slab = Slab::new(&self.budget)?;
        for at in (POOLED_BYTES_MAX..SLAB_BYTES).step_by(POOLED_BYTES_MAX) {
            // SAFETY: within the slab.
            let memory = unsafe { slab.memory().add(at) };
            self.classes[CLASSES - 1].push(Piece { memory, slab: Some(slab.clone()) });
        }
        Some(Piece { memory: slab.memory(), slab: Some(slab) })
    }

    /// Frees all pieces of ordinary memory, and those of the slabs that `may_go` chooses.
    fn release(&mut self, may_go: impl Fn(&Arc<Slab>) -> bool) {
        for (class, pieces) in self.classes.iter_mut().enumerate() {
            for piece in pieces.extract_if(.., |piece| piece.slab.as_ref().is_none_or(&may_go)) {
                if piece.slab.is_none() {
                    self.budget.remove_loose(ALIGNMENT << class);
                }
                free(piece, ALIGNMENT << class);
            }
        }
    }
}

/// Creates this thread's first slabs, as far as there is memory. The kernel takes a fraction of a millisecond to clear one, and
/// otherwise the first operations would have to wait for that.
pub(crate) fn prepare() {
    POOL.with_borrow_mut(|pool| {
        while pool.first_slabs.len() < SLABS_AT_START
            && let Some(piece) = pool.take_of_new_slab()
        {
            pool.first_slabs.extend(piece.slab.clone());
            pool.classes[CLASSES - 1].push(piece);
        }
    });
}

/// Returns this thread's budget, enlarged for a daemon of `cores` cores. The other cores [`join`] it.
pub(crate) fn share(cores: usize) -> Arc<Budget> {
    let budget = POOL.with_borrow(|pool| pool.budget.clone());
    budget.set_cores(cores);
    budget
}

/// Gives this thread a new pool, which counts against `budget`.
pub(crate) fn join(budget: Arc<Budget>) {
    POOL.set(Pool { classes: Default::default(), budget, first_slabs: Vec::new() });
}

/// Frees what this thread keeps for reuse, except its first slabs. A slab stays while a piece of it is in use or in another pool.
pub(crate) fn shrink() {
    POOL.with_borrow_mut(|pool| {
        let mut free_bytes = BTreeMap::new();
        for (class, pieces) in pool.classes.iter().enumerate() {
            for slab in pieces.iter().filter_map(|piece| piece.slab.as_ref()) {
                *free_bytes.entry(slab.memory()).or_insert(0) += ALIGNMENT << class;
            }
        }
        for slab in &pool.first_slabs {
            free_bytes.remove(&slab.memory());
        }
        pool.release(|slab| free_bytes.get(&slab.memory()) == Some(&SLAB_BYTES));
    });
}

impl Drop for Pool {
    fn drop(&mut self) {
        self.release(|_| true);
    }
}

thread_local! {
    static POOL: RefCell<Pool> = RefCell::default();
}

fn class_of(capacity: usize) -> Option<usize> {
    (capacity <= POOLED_BYTES_MAX).then(|| (capacity / ALIGNMENT).ilog2() as usize)
}

fn take_pooled(capacity: usize) -> Option<Piece> {
    let class = class_of(capacity)?;
    POOL.try_with(|pool| pool.borrow_mut().take(class)).ok()?
}

/// Keeps a piece for reuse, or frees it if the pools are full or this thread's is already gone. Pieces of slabs are always kept,
/// because their number is limited.
fn give_back(piece: Piece, capacity: usize) {
    let mut piece = Some(piece);
    if !PLAIN && let Some(class) = class_of(capacity) {
        let _ = POOL.try_with(|pool| {
            let mut pool = pool.borrow_mut();
            if let Some(piece) = piece.take_if(|piece| piece.slab.is_some() || pool.budget.add_loose(capacity)) {
                pool.classes[class].push(piece);
            }
        });
    }
    if let Some(piece) = piece {
        free(piece, capacity);
    }
}

#[cfg(test)]
mod tests {
    use super::budget::{LOOSE_BYTES_MAX, SLABS_MAX, SLABS_PER_CORE};
    use super::*;
    use crate::cores;
    use std::sync::atomic::Ordering::Relaxed;

    fn slabs() -> usize {
        POOL.with_borrow(|pool| pool.budget.slabs.load(Relaxed))
    }

    fn loose_bytes() -> usize {
        POOL.with_borrow(|pool| pool.budget.loose_bytes.load(Relaxed))
    }

    #[test]
    #[cfg_attr(any(miri, feature = "plain-buffers"), ignore = "nothing is reused")]
    fn memory_is_aligned_and_reused() {
        let mut buf = IoBuf::with_capacity(8192);
        let first = buf.as_mut_ptr();
        assert_eq!(first as usize % ALIGNMENT, 0);
        assert_eq!((buf.len(), buf.capacity()), (0, 8192));
        buf.extend_from_slice(&[7; 100]);
        drop(buf);
        let mut again = IoBuf::zeroed(8000);
        assert_eq!(again.as_mut_ptr(), first);
        assert!(again.iter().all(|byte| *byte == 0));
    }

    #[test]
    fn growing_keeps_the_content() {
        let mut buf = IoBuf::copy_of(b"abc");
        buf.extend_from_slice(&vec![1; 10_000]);
        assert_eq!((&buf[..3], buf.len(), buf[3]), (&b"abc"[..], 10_003, 1));
        buf.resize(20_000, 9);
        assert_eq!((buf[10_002], buf[10_003], buf[19_999]), (1, 9, 9));
        buf.truncate(2);
        assert_eq!(&buf[..], b"ab");
        let large = IoBuf::zeroed((2 << 20) + 1);
        assert_eq!(large.capacity(), (2 << 20) + ALIGNMENT);
    }

    /// Allocates more buffers, of all sizes, than fit the slabs. Each must keep what was written to it, and freed ones must be
    /// reused before new ones are allocated.
    #[test]
    #[cfg_attr(any(miri, feature = "plain-buffers"), ignore = "there are no slabs")]
    fn slabs_are_shared_by_all_sizes_and_bounded() {
        let fresh_thread = || {
            let mut bufs: Vec<IoBuf> = Vec::new();
            for class in 0..CLASSES {
                bufs.push(IoBuf::zeroed(ALIGNMENT << class));
            }
            // Use up the slabs, so that nothing of any size is left.
            for class in (0..CLASSES).rev() {
                while bufs.last().is_some_and(|last| last.piece.slab.is_some()) {
                    bufs.push(IoBuf::zeroed(ALIGNMENT << class));
                }
                bufs.push(IoBuf::zeroed(ALIGNMENT));
            }
            bufs.iter_mut().enumerate().for_each(|(index, buf)| buf.fill(index as u8));
            let in_slabs: usize = bufs.iter().filter(|buf| buf.piece.slab.is_some()).map(IoBuf::capacity).sum();
            assert_eq!(in_slabs, SLABS_MAX * SLAB_BYTES);
            for (index, buf) in bufs.iter().enumerate() {
                assert_eq!(buf.piece.memory.as_ptr() as usize % ALIGNMENT, 0);
                assert!(buf.iter().all(|byte| *byte == index as u8), "buffer {index} was written to by another");
            }
            let kept = IoBuf::copy_of(b"outlives the thread");
            let (len, sizes) = (bufs.len(), bufs.iter().map(IoBuf::capacity).collect::<Vec<_>>());
            drop(bufs);
            assert!(loose_bytes() <= LOOSE_BYTES_MAX);
            let again: Vec<IoBuf> = sizes.into_iter().map(IoBuf::with_capacity).collect();
            assert_eq!((again.len(), slabs()), (len, SLABS_MAX));
            kept
        };
        let kept = std::thread::spawn(fresh_thread).join().unwrap();
        assert_eq!(&kept[..], b"outlives the thread");
    }

    #[test]
    #[cfg_attr(any(miri, feature = "plain-buffers"), ignore = "there are no slabs")]
    fn the_first_buffers_of_a_core_find_their_memory_made() {
        let on_a_core = move || {
            let before = slabs();
            let bufs: Vec<IoBuf> = (0..SLABS_AT_START * SLAB_BYTES / 8192).map(|_| IoBuf::with_capacity(8192)).collect();
            assert!(bufs.iter().all(|buf| buf.piece.slab.is_some()));
            (before, slabs())
        };
        let fresh_thread = move || crate::run(crate::Config::default(), || async move { on_a_core() }).unwrap();
        assert_eq!(std::thread::spawn(fresh_thread).join().unwrap(), (SLABS_AT_START, SLABS_AT_START));
    }

    #[test]
    #[cfg_attr(any(miri, feature = "plain-buffers"), ignore = "there are no slabs")]
    fn cores_share_the_limits_and_shrink_to_their_first_slabs() {
        let daemon = || async {
            cores::start(3).await.unwrap();
            let fill = async || drop((0..80).map(|_| IoBuf::with_capacity(POOLED_BYTES_MAX)).collect::<Vec<_>>());
            cores::call_each(cores::all(), fill).await;
            assert_eq!((slabs(), loose_bytes()), (SLABS_MAX + 2 * SLABS_PER_CORE, LOOSE_BYTES_MAX));
            cores::call_each(cores::all(), async || shrink()).await;
            assert_eq!((slabs(), loose_bytes()), (3 * SLABS_AT_START, 0));

            // The budget is free again, and a slab with one buffer in use stays.
            let mut bufs: Vec<_> = (0..=SLABS_AT_START * SLAB_BYTES / 8192).map(|_| IoBuf::copy_of(&[7; 8192])).collect();
            let last = bufs.pop().unwrap();
            drop(bufs);
            shrink();
            assert_eq!((slabs(), &last[..]), (3 * SLABS_AT_START + 1, &[7; 8192][..]));
            drop(last);
            shrink();
            assert_eq!(slabs(), 3 * SLABS_AT_START);
        };
        std::thread::spawn(move || crate::run(crate::Config::default(), daemon).unwrap()).join().unwrap();
    }

    #[test]
    #[should_panic(expected = "beyond capacity")]
    fn length_stays_within_capacity() {
        IoBuf::with_capacity(4096).set_len(4097);
    }
}
