//! Says which server a changing command acts on. The line goes to stderr, so scripts read the same output as without it.

use ironpage_endpoint::escape::printable;
use ironpage_endpoint::progress;
use std::path::Path;

pub fn control_plane(url: &str) {
    announce(&format!("the control plane at {url}"));
}

pub fn local_cluster(dir: &Path) {
    announce(&format!("the local cluster in {}", std::path::absolute(dir).as_deref().unwrap_or(dir).display()));
}

fn announce(target: &str) {
    progress::line(&format!("acting on {}", printable(target)));
}
