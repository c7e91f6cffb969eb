//! The agent's periodic work for storage daemons: for those of its own machine, and on the pageserver host for the plan of all.

use super::Server;
use crate::fleet::Absences;
use crate::machine::settings::Machine;
use crate::machine::storage::Kind;
use crate::machine::storage::daemons::{self, Daemons};
use crate::mutex::lock;
use ironpage_agent_wire::storage::{StorageSettings, StorageState};
use ironpage_endpoint::Result;
use ironpage_endpoint::log::{self, Level};
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Daemons that work are checked less often, because that runs `systemctl`.
const CHECK_EVERY: Duration = Duration::from_secs(5);

impl Server {
    pub(super) fn keep_plan(&self) {
        let mut absences = Absences::default();
        loop {
            self.machine()
                .iter()
                .filter(|machine| machine.manages_storage())
                .for_each(|it| self.context.fleet.tend_storage(it, &mut absences));
            std::thread::sleep(LOOK_EVERY);
        }
    }

    pub(super) fn keep_daemons(&self) {
        let (mut applied, mut checked_at, mut last) = (None::<StorageSettings>, Instant::now(), StorageState::default());
        loop {
            if let Ok(machine) = self.machine()
                && let Some(found) = Daemons::of(&machine).transpose()
                && (found.as_ref().ok().map(|it| &it.settings) != applied.as_ref()
                    || !is_settled(&last, applied.as_ref())
                    || checked_at.elapsed() >= CHECK_EVERY)
            {
                let (done, mut state) = match found {
                    Ok(daemons) => (self.apply(&machine, &daemons, &mut applied), daemons.state()),
                    Err(error) => (Err(error), StorageState::default()),
                };
                let failure = done.err().map(|error| {
                    format!("cannot set up its storage daemons: {}", error.to_string().lines().next().unwrap_or_default())
                });
                failure
                    .iter()
                    .filter(|it| !last.problems.contains(it))
                    .for_each(|it| log::write(Level::Error, &format!("this machine {it}")));
                state.problems.extend(failure);
                (*lock(&self.context.fleet.gauge.daemons), last, checked_at) = (Some(state.clone()), state, Instant::now());
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    fn apply(&self, machine: &Machine, all: &Daemons<'_>, applied: &mut Option<StorageSettings>) -> Result<()> {
        let mut done = all.configure();
        for (kind, _) in all.wanted() {
            // systemd restarts an enabled unit, unless the operator has stopped it.
            if daemons::runner(machine, kind).unit.is_none_or(|unit| !unit.is_enabled()) {
                let started = all.start(kind, &self.context.provisioner.programs);
                started.iter().filter(|(_, is_new)| *is_new).for_each(|(process, _)| self.context.adopt(process));
                done = done.and(started.map(drop));
            }
        }
        // On a full disk, a log stays as it is.
        let _ = log::keep_short(&daemons::runner(machine, Kind::Etcd).log);
        if applied.as_ref().and_then(|it| it.pageserver.as_ref()) != all.settings.pageserver.as_ref()
            && !all.reload_pageserver()?
        {
            return done;
        }
        done.map(|()| *applied = Some(all.settings.clone()))
    }
}

fn is_settled(state: &StorageState, applied: Option<&StorageSettings>) -> bool {
    let safekeeper = applied.and_then(|it| it.safekeeper.as_ref()).filter(|it| !it.is_retired);
    state.problems.is_empty() && safekeeper.is_none_or(|it| state.safekeeper == Some(it.id))
}
