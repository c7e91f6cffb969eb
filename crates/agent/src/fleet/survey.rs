//! Asks one machine for its state, and brings its settings and its events up to date. Asks the storage daemons for the outlook.

use super::{Fleet, SURVEY_PATIENCE, problem, settings};
use crate::machine::registry::{Entry, Registry};
use crate::machine::scheduler::{PATIENCE, Scheduler};
use crate::machine::settings::Machine;
use crate::machine::{always_on, copies, deposed, failover, launch, member, software};
use crate::mutex::lock;
use ironpage_agent_wire::Answer;
use ironpage_agent_wire::failover::Readiness;
use ironpage_agent_wire::machines::{ClusterSettings, MachineId, Message, Role, Survey};
use ironpage_auth::token::Verifier;
use ironpage_endpoint::api::Api;

impl Fleet {
    pub fn survey_storage(&self, machine: &Machine) {
        if self.watch.settings().group.voters.len() <= 1 {
            return;
        }
        let api = Api::with_patience(machine.pageserver_http.clone(), SURVEY_PATIENCE);
        let rows = api.pageservers().ok().flatten().unwrap_or_default().pageservers;
        let answers = !rows.is_empty() && rows.iter().all(|row| row.load.is_some() || row.tenants == 0);
        let lacks_copies = answers && api.moves().ok().flatten().is_some_and(|moves| !moves.branches.is_empty());
        let faults = self.faulty_safekeepers(machine);
        let mut view = self.view();
        (view.pageservers, view.lacks_copies, view.faults) = (rows, lacks_copies, faults);
    }

    /// A silent machine is not asked, because it counts as away anyway.
    fn faulty_safekeepers(&self, machine: &Machine) -> copies::Faults {
        let (view, mut asked) = (self.view(), machine.roster.safekeepers.clone());
        asked.retain(|line| {
            view.plan().and_then(|plan| view.survey(plan.site_of(Role::Safekeeper, line.id.0)?.machine)).is_some()
        });
        drop(view);
        copies::faulty_safekeepers(machine, &asked)
    }

    pub(super) fn survey_of(
        &self,
        machine: &Machine,
        registry: &Registry,
        scheduler: &Scheduler,
        entry: &Entry,
    ) -> Result<Survey, String> {
        let (events, is_gone) = (&self.watch.events, || self.watch.is_gone(entry.id));
        let call =
            |message, patience| scheduler.call_unless(entry, message, patience, &is_gone).map_err(|error| problem(entry, &error));
        // A machine that was away may lack the settings that it needs for its heartbeats, so it is still asked, briefly.
        let began = std::time::Instant::now();
        let asked = scheduler
            .call_unless(entry, Message::Survey, SURVEY_PATIENCE, &|| is_gone() && began.elapsed() > SURVEY_PATIENCE / 8);
        let Answer::Survey(survey) = asked.map_err(|error| problem(entry, &error))? else {
            return Err("gives a wrong answer".into());
        };
        if survey.events.as_ref().is_some_and(|theirs| *theirs != events.hash())
            && let Ok(Answer::Events(theirs)) = call(Message::Events(events.all()), SURVEY_PATIENCE)
        {
            events.merge(theirs);
        }
        let list = lock(&self.always_on).clone().filter(|_| self.watch.settings().group.voters.contains(&entry.id));
        if let Some(list) = list.filter(|list| self.watch.lease().is_some() && survey.always_on != Some(always_on::hash(list))) {
            // The machine reports a full disk itself, and the next survey tries again.
            let _ = call(Message::AlwaysOn(list), SURVEY_PATIENCE);
        }
        if machine.deputy.is_some() {
            return Ok(*survey);
        }
        let outdated = |error| format!("gets no settings: {error}");
        note_readiness(machine, entry, survey.readiness.clone()).map_err(outdated)?;
        let baseline = self.view().survey(MachineId::HOST).map(software::baseline);
        let failover = failover::for_machine(machine, registry, entry.id, baseline);
        let settings = ClusterSettings { failover, ..settings::of(machine, registry, entry).map_err(outdated)? };
        if survey.settings != member::hash_of(&settings) {
            launch::refuse_if_replaced(machine).map_err(outdated)?;
            // Another survey may have sent later settings meanwhile.
            let is_overtaken = || Registry::read(machine).is_ok_and(|now| now.edition() > registry.edition());
            if let Some(error) =
                scheduler.call(entry, Message::Configure(settings.into()), PATIENCE).err().filter(|_| !is_overtaken())
            {
                let why = problem(entry, &error);
                why.ends_with(deposed::ANSWER).then(|| deposed::note(machine)).transpose().map_err(outdated)?;
                return Err(why);
            }
        }
        Ok(*survey)
    }
}

/// Only a pageserver's machine gets to sign tokens, because its certificate has all rights anyway.
fn note_readiness(machine: &Machine, entry: &Entry, mut readiness: Option<Readiness>) -> ironpage_endpoint::Result<()> {
    let is_allowed = |key: &str| entry.roles.contains(&Role::Pageserver) && Verifier::parse(key).is_some();
    readiness.iter_mut().for_each(|it| _ = it.token_key.take_if(|key| !is_allowed(key)));
    if readiness == entry.readiness || !machine.manages_storage() {
        return Ok(());
    }
    Registry::change(machine, |registry| {
        registry.machines.iter_mut().filter(|it| it.id == entry.id).for_each(|it| it.readiness.clone_from(&readiness));
        Ok(())
    })
}
