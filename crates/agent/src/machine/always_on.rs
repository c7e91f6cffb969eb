//! A voter's copy of the scheduler's list of endpoints that start without a client.
//!
//! The control plane's tables do not have it: scheduled jobs keep an endpoint awake too, and a stop lets an always-on one sleep.

use super::settings::Machine;
use super::{secrets, service_files};
use crate::mutex::lock;
use ironpage_agent_wire::failover::AlwaysOn;
use ironpage_endpoint::Result;
use ironpage_endpoint::files::{self, Lasting};
use std::sync::Mutex;

const FILE: &str = "always-on.json";

/// The scheduler replaces a damaged file.
pub fn read(machine: &Machine) -> Option<AlwaysOn> {
    files::read_json(&service_files::private(machine, FILE)).ok()?
}

/// Ignores a late list of an earlier scheduler.
pub fn write(machine: &Machine, list: &AlwaysOn) -> Result<()> {
    static WRITING: Mutex<()> = Mutex::new(());
    let _writing = lock(&WRITING);
    if read(machine).is_some_and(|there| there.tenure > list.tenure) {
        return Ok(());
    }
    files::write_json(&service_files::private(machine, FILE), list, Lasting::Durable)
}

pub fn hash(list: &AlwaysOn) -> String {
    secrets::hash(serde_json::json!(list).to_string().as_bytes())
}

/// Merges the copies of the latest tenure, because a needless start does less harm than a missing one.
pub fn latest(copies: Vec<AlwaysOn>) -> Option<AlwaysOn> {
    let tenure = copies.iter().map(|copy| copy.tenure).max()?;
    Some(AlwaysOn { tenure, ids: copies.into_iter().filter(|copy| copy.tenure == tenure).flat_map(|copy| copy.ids).collect() })
}
