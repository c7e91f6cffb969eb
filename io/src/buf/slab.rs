//! Memory for buffers, in huge pages.
//!
//! If a buffer lies in one huge page, a transfer has one segment for the device, and the kernel looks up one page. In ordinary
//! pages, 256 KiB may take 64 of each (docs/decisions/0015 has the cost).

use std::ptr::NonNull;
use std::sync::Arc;

use super::{Budget, PLAIN};

/// Size and alignment: one huge page on x86-64, and on aarch64 with 4 KiB pages.
pub(super) const SLAB_BYTES: usize = 2 << 20;

/// One mapping. It is unmapped when its last piece is dropped.
pub(super) struct Slab {
    memory: NonNull<u8>,
    budget: Arc<Budget>,
}

// SAFETY: a mapping belongs to no thread, and this gives no access to it.
unsafe impl Send for Slab {}
// SAFETY: as above.
unsafe impl Sync for Slab {}

impl Slab {
    /// A new slab, filled with zeros and present in memory; `None` if there is no budget or no memory for it.
    pub(super) fn new(budget: &Arc<Budget>) -> Option<Arc<Self>> {
        if PLAIN || !budget.add_slab() {
            return None;
        }
        let Some(memory) = explicit().or_else(transparent) else {
            budget.remove_slab();
            return None;
        };
        Some(Arc::new(Self { memory, budget: budget.clone() }))
    }

    pub(super) fn memory(&self) -> NonNull<u8> {
        self.memory
    }
}

impl Drop for Slab {
    fn drop(&mut self) {
        // SAFETY: the mapping is ours alone, and no piece of it is left.
        unsafe { libc::munmap(self.memory.as_ptr().cast(), SLAB_BYTES) };
        self.budget.remove_slab();
    }
}

/// Whether buffers can lie in huge pages. Everything works without them, but large transfers then cost about twice the CPU.
pub fn huge_pages() -> bool {
    let setting = |path: &str| std::fs::read_to_string(path).unwrap_or_default();
    can_be_huge(
        &setting("/sys/kernel/mm/transparent_hugepage/enabled"),
        &setting("/sys/kernel/mm/hugepages/hugepages-2048kB/free_hugepages"),
    )
}

fn can_be_huge(transparent: &str, free: &str) -> bool {
    transparent.contains("[madvise]") || transparent.contains("[always]") || free.trim().parse().is_ok_and(|free: u64| free > 0)
}

/// One of the huge pages that the administrator has reserved, if one is free.
fn explicit() -> Option<NonNull<u8>> {
    let memory = map(SLAB_BYTES, libc::MAP_HUGETLB | libc::MAP_HUGE_2MB)?;
    // Populate it now. At its first use, exceeding a limit of the control group would be a signal instead of an error.
    // SAFETY: just mapped, and ours.
    if unsafe { libc::madvise(memory.as_ptr().cast(), SLAB_BYTES, libc::MADV_POPULATE_WRITE) } == 0 {
        return Some(memory);
    }
    // SAFETY: as above; nobody has seen it.
    unsafe { libc::munmap(memory.as_ptr().cast(), SLAB_BYTES) };
    None
}

/// Aligned memory that the kernel is asked to back with a huge page. It may refuse and use ordinary pages.
fn transparent() -> Option<NonNull<u8>> {
    let memory = map(2 * SLAB_BYTES, 0)?;
    let before = memory.as_ptr().align_offset(SLAB_BYTES);
    // SAFETY: both the aligned half and the unmapped parts before and after it lie within the mapping, which nobody else knows
    // yet.
    unsafe {
        let slab = memory.as_ptr().add(before);
        if before > 0 {
            libc::munmap(memory.as_ptr().cast(), before);
        }
        libc::munmap(slab.add(SLAB_BYTES).cast(), SLAB_BYTES - before);
        libc::madvise(slab.cast(), SLAB_BYTES, libc::MADV_HUGEPAGE);
        // Populate it now, or the first operation that uses the memory would have to wait.
        libc::madvise(slab.cast(), SLAB_BYTES, libc::MADV_POPULATE_WRITE);
        NonNull::new(slab)
    }
}

fn map(len: usize, flags: libc::c_int) -> Option<NonNull<u8>> {
    let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | flags);
    // SAFETY: a new mapping at a place of the kernel's choice touches no other memory.
    let memory = unsafe { libc::mmap(std::ptr::null_mut(), len, protection, flags, -1, 0) };
    (memory != libc::MAP_FAILED).then(|| NonNull::new(memory.cast()))?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn either_kind_of_huge_page_will_do() {
        for (transparent, free, will_do) in [
            ("always [madvise] never\n", "0\n", true),
            ("[always] madvise never\n", "", true),
            ("always madvise [never]\n", "0\n", false),
            ("always madvise [never]\n", "12\n", true),
            ("", "", false),
        ] {
            assert_eq!(can_be_huge(transparent, free), will_do, "{transparent:?} {free:?}");
        }
    }

    #[test]
    #[cfg_attr(any(miri, feature = "plain-buffers"), ignore = "there are no slabs")]
    fn a_slab_is_aligned_zeroed_and_there_as_long_as_a_piece_of_it() {
        let mapped = |address: usize| {
            let mut present = 0u8;
            // SAFETY: one page, one byte for the answer.
            unsafe { libc::mincore(address as *mut libc::c_void, 4096, &mut present) == 0 }
        };
        let slab = Slab::new(&Arc::default()).unwrap();
        let address = slab.memory().as_ptr() as usize;
        assert_eq!(address % SLAB_BYTES, 0);
        // SAFETY: the slab's own memory, which nobody else uses.
        let bytes = unsafe { std::slice::from_raw_parts_mut(slab.memory().as_ptr(), SLAB_BYTES) };
        assert!(bytes.iter().all(|byte| *byte == 0));
        bytes.fill(1);
        let piece = slab.clone();
        drop(slab);
        assert!(mapped(address) && mapped(address + SLAB_BYTES - 4096));
        drop(piece);
    }
}
