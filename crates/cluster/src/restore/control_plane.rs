//! Tells the user how to start the control plane after a restore, which brings back only its data.

use crate::cluster::{CA_DIR, Cluster};
use crate::recover::is_project_id;
use ironpage_agent_wire::{METADATA, secret_keys};
use ironpage_endpoint::progress;
use ironpage_storage_api::bucket::Recovery;

/// Says nothing if the old cluster had no control plane. The bucket has no settings, so only the names of tenants show one.
pub fn tell_next_step(cluster: &Cluster, recovery: &Recovery) {
    let restored = recovery.restored.iter().map(|branch| &branch.tenant);
    let mut tenants = restored.chain(recovery.unrecovered.iter().map(|tenant| &tenant.name));
    let flags = if tenants.clone().any(|name| name == METADATA) {
        "its former flags"
    } else if tenants.any(|name| is_project_id(name)) {
        "its former flags, including --control-database"
    } else {
        return;
    };
    // In a drill, the default directory may be that of the original cluster.
    let ironpage = format!("ironpage --dir '{}'", cluster.dir.to_string_lossy().replace('\'', r"'\''"));
    // A control plane needs TLS, which `up` cannot turn on while the cluster runs.
    let has_to_stop = !cluster.settings.tls && cluster.installed().is_none();
    let stop = if has_to_stop { format!("`{ironpage} down`, and then ") } else { String::new() };
    progress::line(&format!(
        "note: the old cluster had a control plane, and its projects cannot be reached before that runs again. Run {stop}`{ironpage} \
         up --control` with {flags}"
    ));
    let ca_dir = if has_to_stop { cluster.dir.join(CA_DIR) } else { cluster.ca_dir() };
    progress::line(&format!(
        "note: its secret keys are not in the bucket. Copy their files from your backup into {}. Without them all logins to Postgres \
         work, but stored passwords cannot be shown, and single sign-on fails",
        ca_dir.join(secret_keys::DIR).display()
    ));
}
