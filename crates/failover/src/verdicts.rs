//! The scheduler's conclusions from the testimony of the voters.

use crate::message::Testimony;
use crate::{Group, MachineId, Time};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::time::Duration;

/// A machine is dead if this many voters miss it.
const WITNESSES_MIN: usize = 2;
/// A second witness of a death comes within this time of the first.
const LINK_DELAY: Duration = Duration::from_secs(1);
/// A machine is back after it has been heard for this long. Each recent failure doubles that, up to three times.
const PROBATION: Duration = Duration::from_secs(5);
const DOUBLINGS_MAX: u32 = 3;
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// These voters miss it.
    Dead(Vec<MachineId>),
    /// It does not reach this machine, while a third one hears both. Work needs all links, so one end must go.
    CutOffFrom(MachineId),
}

#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verdict {
    pub cause: Cause,
    /// Whether its work goes to other machines. That waits while failover is paused, or most machines seem to have failed.
    pub is_enforced: bool,
}

/// All machines get a copy, so that the next scheduler goes on from there.
#[derive(Clone, Default, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Findings {
    pub verdicts: BTreeMap<MachineId, Verdict>,
    recent_failures: BTreeMap<MachineId, u32>,
}

#[derive(Default)]
pub(crate) struct Judge {
    pub findings: Findings,
    heard_since: BTreeMap<MachineId, Time>,
    broken_since: BTreeMap<(MachineId, MachineId), Time>,
}

impl Judge {
    pub fn following(findings: Findings) -> Judge {
        Judge { findings, ..Judge::default() }
    }

    /// `witnesses` include the scheduler `own`, which never finds against itself.
    pub fn decide(&mut self, own: MachineId, group: &Group, witnesses: &[(MachineId, &Testimony)], now: Time) {
        self.findings.verdicts.retain(|id, _| group.machines.contains(id));
        self.findings.recent_failures.retain(|id, _| group.machines.contains(id));
        for id in group.machines.iter().copied().filter(|id| *id != own) {
            let accusers = Vec::from_iter(witnesses.iter().filter(|(_, it)| it.missed.contains(&id)).map(|(voter, _)| *voter));
            if accusers.len() >= WITNESSES_MIN {
                self.convict(id, Cause::Dead(accusers));
            }
        }
        self.judge_links(own, group, witnesses, now);
        self.end_probations(witnesses, now);
        // Machines that fall silent together are not missed at quite the same time.
        let seems_dead = |id: &&MachineId| witnesses.iter().filter(|(_, it)| it.unheard.contains(id)).count() >= WITNESSES_MIN;
        let failed = group.machines.iter().filter(|id| self.has_failed(**id) || seems_dead(id)).count();
        let may_act = !group.is_paused && 2 * failed <= group.machines.len();
        for (id, verdict) in &mut self.findings.verdicts {
            verdict.is_enforced |= may_act && !self.heard_since.contains_key(id);
        }
    }

    fn has_failed(&self, machine: MachineId) -> bool {
        self.findings.verdicts.contains_key(&machine)
    }

    fn convict(&mut self, machine: MachineId, cause: Cause) {
        match self.findings.verdicts.get_mut(&machine) {
            Some(Verdict { cause: Cause::Dead(_), .. }) => {}
            Some(verdict) => verdict.cause = cause,
            None => {
                self.findings.verdicts.insert(machine, Verdict { cause, is_enforced: false });
                let count = self.findings.recent_failures.entry(machine).or_default();
                *count = count.saturating_add(1);
            }
        }
    }

    fn judge_links(&mut self, own: MachineId, group: &Group, witnesses: &[(MachineId, &Testimony)], now: Time) {
        let hears_both = |ends: [MachineId; 2]| {
            witnesses.iter().any(|(voter, it)| ends.iter().all(|end| end != voter && !it.unheard.contains(end)))
        };
        let missed = witnesses.iter().flat_map(|(voter, it)| it.missed.iter().map(|other| (*voter, *other)));
        let broken = missed.filter(|&(voter, other)| group.machines.contains(&other) && hears_both([voter, other]));
        self.broken_since = broken.map(|link| (link, self.broken_since.get(&link).copied().unwrap_or(now))).collect();
        for ((one, other), since) in self.broken_since.clone() {
            let mut ends = [one, other];
            ends.sort_by_key(|end| (*end != own, group.rank(*end)));
            if now >= since + LINK_DELAY && !ends.iter().any(|end| self.has_failed(*end)) {
                self.convict(ends[1], Cause::CutOffFrom(ends[0]));
            }
        }
    }

    fn end_probations(&mut self, witnesses: &[(MachineId, &Testimony)], now: Time) {
        for (id, count) in self.findings.recent_failures.clone() {
            if witnesses.iter().any(|(voter, it)| it.unheard.contains(&id) && !self.has_failed(*voter)) {
                self.heard_since.remove(&id);
                continue;
            }
            let heard_for = now - *self.heard_since.entry(id).or_insert(now);
            if heard_for >= PROBATION * (1 << count.saturating_sub(1).min(DOUBLINGS_MAX)) {
                self.findings.verdicts.remove(&id);
            }
            if heard_for >= FORGOTTEN_AFTER {
                self.findings.recent_failures.remove(&id);
                self.heard_since.remove(&id);
            }
        }
    }
}
