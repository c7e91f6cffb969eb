//! Replaces the safekeeper of a machine that stays dead, if the cluster has a spare. Only the pageserver host can change the list.

use super::Fleet;
use crate::machine::registry::Registry;
use crate::machine::settings::Machine;
use crate::machine::storage::{Kind, orders};
use ironpage_agent_wire::machines::MachineId;
use ironpage_endpoint::Result;
use ironpage_failover::Cause;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Instant;

/// Since when each dead machine has been silent, as far as this process knows.
#[derive(Default)]
pub struct Absences(BTreeMap<MachineId, Instant>);

impl Fleet {
    pub(super) fn replace_safekeepers(&self, machine: &Machine, absences: &mut Absences) -> Result<()> {
        let view = self.view();
        let dead = view
            .verdicts
            .iter()
            .filter(|(id, it)| it.is_enforced && matches!(it.cause, Cause::Dead(_)) && self.watch.is_silent(**id));
        absences.0 = dead.map(|(id, _)| (*id, absences.0.get(id).copied().unwrap_or_else(Instant::now))).collect();
        let is_fine = |id: &MachineId| {
            let storage = view.survey(*id).and_then(|survey| survey.storage.as_ref());
            storage.is_some_and(|it| !it.down.contains(Kind::Safekeeper.name()))
                && !view.verdicts.contains_key(id)
                && !view.is_draining(*id)
        };
        let fine = BTreeSet::from_iter(view.ids().into_iter().filter(is_fine));
        let policy =
            view.registry.as_ref().map(|registry| registry.failover).filter(|it| !it.is_paused && self.watch.lease().is_some());
        let Some(seconds) = policy.and_then(|policy| policy.replace_after_seconds) else { return Ok(()) };
        // An operator who has drained a machine expects it back.
        let is_due = |(id, since): &(&MachineId, &Instant)| since.elapsed().as_secs() >= seconds && !view.is_draining(**id);
        let due = Vec::from_iter(absences.0.iter().filter(is_due).map(|(id, _)| *id));
        drop(view);
        for id in due {
            let replaced = Registry::change(machine, |registry| {
                let (zones, Some(plan)) = (registry.zones(), &mut registry.storage) else { return Ok(None) };
                Ok(orders::roster(machine, plan)?.and_then(|roster| plan.replace_absent(id, &roster, &fine, &zones)))
            })?;
            if let Some((old, spare)) = replaced {
                let (name, by) = (self.name(id), spare.map(|spare| format!("a new one on machine {}", self.name(spare))));
                let by = by.unwrap_or("the other safekeepers".into());
                let message =
                    format!("machine {name} has been dead for {seconds} s, so the branches of safekeeper-{old} move to {by}");
                self.watch.events.record("safekeeper_replaced", &name, message);
            }
        }
        Ok(())
    }
}
