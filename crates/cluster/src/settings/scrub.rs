//! How often and how fast the daemons of a cluster scrub their data.

use crate::daemon_kind::Kind;
use ironpage_endpoint::process::Process;
use serde::{Deserialize, Serialize};

/// The user's settings for the scrub. `None` leaves a setting to the daemons.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Schedule {
    pub days: Option<u16>,
    pub bucket_days: Option<u16>,
    pub mib_per_second: Option<u32>,
}

impl Schedule {
    pub(crate) fn is_default(&self) -> bool {
        *self == Schedule::default()
    }

    pub(crate) fn or(self, before: Schedule) -> Schedule {
        Schedule {
            days: self.days.or(before.days),
            bucket_days: self.bucket_days.or(before.bucket_days),
            mib_per_second: self.mib_per_second.or(before.mib_per_second),
        }
    }

    /// The daemon's options.
    pub(crate) fn arguments(&self, kind: Kind) -> Vec<String> {
        let options = [
            ("--scrub-days", self.days.map(u32::from)),
            ("--bucket-scrub-days", self.bucket_days.map(u32::from).filter(|_| kind == Kind::Pageserver)),
            ("--scrub-mib-per-second", self.mib_per_second),
        ];
        options.into_iter().filter_map(|(name, value)| Some(format!("{name}={}", value?))).collect()
    }

    /// A note for the user if a running daemon lacks options that a restart would give it.
    pub(crate) fn restart_note(&self, name: &str, kind: Kind, process: &Process) -> Option<String> {
        let line = std::fs::read_to_string(format!("/proc/{}/cmdline", process.pid)).ok().filter(|line| !line.is_empty())?;
        let mut new = self.arguments(kind);
        new.retain(|option| !line.split('\0').any(|word| word == option));
        (!new.is_empty())
            .then(|| format!("note: {name} gets {} when it is restarted: `ironpage down`, then `ironpage up`", new.join(" ")))
    }
}
