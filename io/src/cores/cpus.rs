//! The CPUs on which a core's thread runs. Threads and processes inherit them from the thread that starts them.

use super::CoreId;
use std::cell::RefCell;

/// On a machine with at most this many CPUs, the cores share them with everything else, and the kernel places them better.
const UNPINNED_CPUS_MAX: usize = 2;

thread_local! {
    /// The CPUs that this thread had before it was pinned. Empty if it is not pinned.
    static UNPINNED: RefCell<Vec<usize>> = const { RefCell::new(Vec::new()) };
}

/// The CPUs of core `id` of `count`. Empty if it may use all.
pub(super) fn share_of(cpus: &[usize], id: CoreId, count: usize) -> &[usize] {
    if cpus.len() <= UNPINNED_CPUS_MAX || cpus.len() < count {
        return &[];
    }
    &cpus[id.index() * cpus.len() / count..(id.index() + 1) * cpus.len() / count]
}

/// Lets the calling thread run only on `cpus`, unless there are none.
pub(super) fn pin(cpus: &[usize]) {
    if !cpus.is_empty() {
        unpin();
        UNPINNED.set(own_cpus());
        confine_to(cpus);
    }
}

/// Gives the calling thread back the CPUs that it had before it was pinned.
pub(super) fn unpin() {
    confine_to(&UNPINNED.try_with(RefCell::take).unwrap_or_default());
}

/// Calls `start` with the CPUs that the thread had before it was pinned. Otherwise a new thread or process would have to compete
/// with the core for its one CPU, even if all others are idle.
pub(crate) fn unpinned<T>(start: impl FnOnce() -> T) -> T {
    if UNPINNED.with_borrow(Vec::is_empty) {
        return start();
    }
    let pinned = own_cpus();
    unpin();
    let started = start();
    pin(&pinned);
    started
}

/// The CPUs on which the calling thread may run. Empty if the machine has more than a `cpu_set_t` holds.
pub(super) fn own_cpus() -> Vec<usize> {
    // SAFETY: all zeros are an empty set, the call writes at most its size, and the numbers are below that size.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        libc::sched_getaffinity(0, size_of_val(&set), &mut set);
        (0..libc::CPU_SETSIZE as usize).filter(|cpu| libc::CPU_ISSET(*cpu, &set)).collect()
    }
}

/// Does nothing if there are no `cpus`. If the kernel refuses, the thread is only slower.
fn confine_to(cpus: &[usize]) {
    if cpus.is_empty() {
        return;
    }
    // SAFETY: all zeros are an empty set, the numbers come from such a set, and the call only reads it.
    unsafe {
        let mut set: libc::cpu_set_t = std::mem::zeroed();
        cpus.iter().for_each(|cpu| libc::CPU_SET(*cpu, &mut set));
        libc::sched_setaffinity(0, size_of_val(&set), &set);
    }
}

#[cfg(all(test, not(miri)))]
mod tests {
    use super::*;
    use crate::cores::available;
    use crate::process::Child;
    use crate::{Config, run, signal};

    #[test]
    fn cores_get_separate_cpus_unless_the_machine_is_small() {
        let shares =
            |cpus: &[usize], count| (0..count).map(|id| share_of(cpus, CoreId(id), count.into()).to_vec()).collect::<Vec<_>>();
        assert_eq!(shares(&[2, 3, 6, 7], 4), [[2], [3], [6], [7]]);
        assert_eq!(shares(&[0, 1, 2, 3, 4], 2), [vec![0, 1], vec![2, 3, 4]]);
        assert!(shares(&[0, 1], 2).iter().chain(&shares(&[0, 1, 2], 4)).all(Vec::is_empty));
    }

    /// The CPUs of a new child process, as the kernel lists them.
    async fn cpus_of_a_child() -> String {
        let mut child = Child::spawn("grep", ["Cpus_allowed_list", "/proc/self/status"], [("", ""); 0]).unwrap();
        let (mut stdout, mut line) = (child.stdout.take().unwrap(), Vec::new());
        while stdout.read_into(&mut line, 4096).await.unwrap() > 0 {}
        assert!(child.wait().await.unwrap().success());
        String::from_utf8(line).unwrap()
    }

    #[test]
    fn children_and_threads_of_a_pinned_core_get_all_cpus() {
        let (all, count) = (own_cpus(), available());
        let last = &all[all.len() - 1..];
        run(Config::default(), || async {
            let before = cpus_of_a_child().await;
            pin(last);
            assert_eq!(own_cpus(), last);
            assert_eq!(cpus_of_a_child().await, before);
            assert_eq!(signal::blocked(|| std::thread::spawn(own_cpus)).join().unwrap(), all);
            assert_eq!(available(), count);
            assert_eq!(own_cpus(), last, "the core is pinned again");
        })
        .unwrap();
        assert_eq!(own_cpus(), all, "the thread runs no core any more");
    }
}
