//! Makes an idle daemon give its free memory back to the kernel.
//!
//! glibc gives each thread an arena of its own, and by itself returns only the free end of an arena. So one small allocation
//! there keeps all that the core once needed, and the daemon would stay at the sum of its cores' peaks.

use crate::executor::{Core, spawn_named};
use crate::time::sleep;
use crate::{buf, cores};
use std::time::Duration;

/// Time between two checks whether the daemon is idle.
const PERIOD: Duration = Duration::from_secs(5);
/// A core is idle if it has used less CPU time than this in a period.
const IDLE_CPU_MAX: Duration = Duration::from_millis(250);
/// A trim holds up the cores, and visits every free block even if it was returned before. So the pause after one is this many
/// times as long as the trim itself.
const PAUSE_FACTOR: u32 = 1000;

/// Only for the first core, once the others run.
pub(crate) fn give_back_when_idle() {
    allocator::limit_free_ends();
    drop(spawn_named("memory", async {
        let cpu_times = || cores::call_each(cores::all(), async || cpu_time());
        loop {
            let before = cpu_times().await;
            sleep(PERIOD).await;
            if cpu_times().await.into_iter().zip(before).all(|(after, before)| after - before < IDLE_CPU_MAX) {
                cores::call_each(cores::all(), async || buf::shrink()).await;
                let begin = cpu_time();
                allocator::trim();
                sleep(((cpu_time() - begin) * PAUSE_FACTOR).saturating_sub(PERIOD)).await;
            }
        }
    }));
}

fn cpu_time() -> Duration {
    Core::current().threads.cpu_time()
}

#[cfg(target_env = "gnu")]
mod allocator {
    /// Larger than the chunks of memory layers and than pooled buffers, so that those are reused without a system call.
    const THRESHOLD_BYTES: libc::c_int = 4 << 20;

    /// `malloc_trim` leaves the free end of a thread's arena alone. `free` returns it above a threshold, but glibc raises that up
    /// to 64 MiB unless it is set. Setting it also stops the threshold for mappings from adapting, so that needs a value too. See
    /// mallopt(3).
    pub fn limit_free_ends() {
        for parameter in [libc::M_TRIM_THRESHOLD, libc::M_MMAP_THRESHOLD] {
            // SAFETY: this only changes a number by which the allocator decides when to call the kernel.
            unsafe { libc::mallopt(parameter, THRESHOLD_BYTES) };
        }
    }

    /// Returns the free pages within all arenas.
    pub fn trim() {
        // SAFETY: the call locks each arena, and touches only free memory.
        unsafe { libc::malloc_trim(0) };
    }
}

/// Other C libraries have neither call.
#[cfg(not(target_env = "gnu"))]
mod allocator {
    pub fn limit_free_ends() {}

    pub fn trim() {}
}
