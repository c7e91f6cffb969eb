//! The last events of failover. The scheduler exchanges them with all machines, so each has the whole story in a file.

use super::settings::Machine;
use super::{secrets, service_files};
use crate::mutex::lock;
use ironpage_agent_wire::failover::Event;
use ironpage_endpoint::Result;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::log::{self, Level};
use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::SystemTime;

const FILE: &str = "events.json";
const KEPT: usize = 1000;

/// The oldest comes first.
pub fn read(machine: &Machine) -> Result<Vec<Event>> {
    Ok(files::read_json(&service_files::private(machine, FILE))?.unwrap_or_default())
}

pub(crate) struct Events {
    path: PathBuf,
    /// With their hash.
    all: Mutex<(BTreeSet<Event>, String)>,
    /// The hash of those in the file, and when that was written.
    saved: Mutex<(String, Option<SystemTime>)>,
}

impl Events {
    /// The other machines make up for a damaged file.
    pub fn open(machine: &Machine) -> Events {
        let events = Events { path: service_files::private(machine, FILE), all: Mutex::default(), saved: Mutex::default() };
        events.merge(read(machine).unwrap_or_default());
        events
    }

    pub fn record(&self, kind: &str, machine: &str, message: String) {
        log::write(Level::Warn, &message);
        let time_us = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64;
        // The last scheduler's clock may have been ahead.
        let time_us = lock(&self.all).0.last().map_or(time_us, |last| time_us.max(last.time_us.saturating_add(1)));
        self.merge(vec![Event { time_us, kind: kind.into(), machine: machine.into(), message }]);
    }

    pub fn merge(&self, more: Vec<Event>) {
        let (all, hash) = &mut *lock(&self.all);
        all.extend(more);
        while all.len() > KEPT {
            all.pop_first();
        }
        *hash = secrets::hash(&Vec::from_iter(all.iter().flat_map(|event| event.time_us.to_le_bytes())));
    }

    pub fn all(&self) -> Vec<Event> {
        lock(&self.all).0.iter().cloned().collect()
    }

    pub fn hash(&self) -> String {
        lock(&self.all).1.clone()
    }

    /// The kind of the last event that `counts`.
    pub fn last_kind(&self, counts: impl Fn(&Event) -> bool) -> Option<String> {
        lock(&self.all).0.iter().rev().find(|event| counts(event)).map(|event| event.kind.clone())
    }

    /// Also replaces a file that somebody else has changed. On a full disk, the next call tries again.
    pub fn save(&self) {
        let (mut saved, hash) = (lock(&self.saved), self.hash());
        let modified = || self.path.metadata().and_then(|file| file.modified()).ok();
        if (&saved.0, saved.1) != (&hash, modified()) && files::write_json(&self.path, &self.all(), Lasting::Durable).is_ok() {
            *saved = (hash, modified());
        }
    }
}
