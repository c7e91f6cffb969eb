//! Destroys the clusters that tests share when the test program ends.

use crate::Cluster;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

/// Shells that each destroy a cluster once their standard input closes. That also happens if the test program is killed.
static REMOVERS: Mutex<Vec<Child>> = Mutex::new(Vec::new());

fn take_removers() -> Vec<Child> {
    std::mem::take(&mut REMOVERS.lock().unwrap_or_else(PoisonError::into_inner))
}

pub fn remove_at_exit(cluster: &Cluster) {
    extern "C" fn wait_for_removal() {
        // `wait` closes the child's standard input first.
        take_removers().into_iter().for_each(|mut remover| _ = remover.wait());
    }
    let mut shell = Command::new("sh");
    shell.args(["-c", r#"read -r line; said=$("$0" --dir "$1" destroy --yes 2>&1) || echo "$said" >&2"#]);
    // In its own process group, the shell survives a Ctrl-C.
    shell.arg(Cluster::program("ironpage")).arg(&cluster.dir).stdin(Stdio::piped()).process_group(0);
    REMOVERS.lock().unwrap_or_else(PoisonError::into_inner).push(shell.spawn().expect("starting sh"));
    // SAFETY: the function lives as long as the program, and does not unwind.
    assert_eq!(unsafe { libc::atexit(wait_for_removal) }, 0);
}

/// After a failure: with `IRONPAGE_KEEP`, the shared clusters stay.
pub fn keep_if_asked() {
    if std::env::var_os("IRONPAGE_KEEP").is_some() {
        take_removers().into_iter().for_each(|mut remover| _ = remover.kill().and_then(|()| remover.wait()));
    }
}
