//! A deputy is a joined machine that can be the scheduler, and run the control plane, while the pageserver host is away.
//!
//! ```text
//! DIR/control/credentials/token.key   signs its tokens; the cluster trusts it only while the machine belongs to it
//! DIR/control/deputy/                 the records of its present tenure
//! DIR/run/scheduler.json              on every joined machine: where its services and commands find the scheduler
//! ```

use super::control::ControlSettings;
use super::member::{self, Member};
use super::settings::Machine;
use ironpage_agent_wire::failover::{DeputySettings, Readiness};
use ironpage_agent_wire::machines::{MachineId, Relay, Role};
use ironpage_auth::credentials::SIGNING_KEY;
use ironpage_auth::token::Signer;
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::files::{self, Lasting};
use ironpage_endpoint::{Error, Result, detour};
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

/// Has the host's public key at the time when the deputy has made its own. Both are replaced together.
const MADE_UNDER: &str = "token.key.host";

impl Member {
    pub(crate) fn has_roles_of_deputy(&self) -> bool {
        [Role::Pageserver, Role::Api].iter().all(|role| self.own.roles.contains(role))
    }

    pub(crate) fn deputy(&self) -> Option<&DeputySettings> {
        self.cluster.failover.as_ref()?.deputy.as_ref()
    }

    fn signer(&self) -> Option<Signer> {
        Signer::read(&self.credentials().join(SIGNING_KEY)).ok()
    }

    pub(crate) fn readiness(&self) -> Readiness {
        Readiness { token_key: self.signer().filter(|_| self.has_roles_of_deputy()).map(|signer| signer.public_line()) }
    }

    /// Whether the daemons have been told to accept its tokens.
    pub(crate) fn can_sign(&self) -> bool {
        self.readiness().token_key.is_some_and(|key| self.cluster.token_keys.contains(key.trim()))
    }

    pub(super) fn renew_signer(&self) -> Result<()> {
        let (dir, of_host) = (self.credentials(), self.cluster.token_keys.lines().next().unwrap_or_default());
        if !self.has_roles_of_deputy()
            || self.signer().is_some() && fs::read_to_string(dir.join(MADE_UNDER)).is_ok_and(|it| it == of_host)
        {
            return Ok(());
        }
        files::replace(&dir.join(SIGNING_KEY), Signer::generate()?.secret_line().as_bytes(), 0o600, Lasting::Durable)?;
        files::replace(&dir.join(MADE_UNDER), of_host.as_bytes(), 0o600, Lasting::Durable)
    }

    fn scheduler_file(&self) -> PathBuf {
        self.dir.join("run").join("scheduler.json")
    }

    /// Exists while the agent restarts the API server for another scheduler, so that the next agent can complete that.
    pub fn switching_file(&self) -> PathBuf {
        self.dir.join("run").join("switching")
    }

    /// The last scheduler that this machine's agent has heard from.
    pub fn scheduler(&self) -> Relay {
        self.relay_of(files::read_json_of_this_boot(&self.scheduler_file()).ok().flatten().unwrap_or(MachineId::HOST))
    }

    pub(crate) fn note_scheduler(&self, id: MachineId) -> Result<()> {
        match id {
            MachineId::HOST => files::remove_if_there(&self.scheduler_file()),
            _ => files::write_json(&self.scheduler_file(), &id, Lasting::ThisBoot),
        }
    }

    /// Adds to a complaint about a silent scheduler that no deputy is to be expected.
    pub fn with_pause(&self, complaint: String) -> String {
        let is_paused = self.cluster.failover.as_ref().is_some_and(|it| it.group.is_paused);
        if is_paused { format!("{complaint}; no other machine takes over, because failover is paused") } else { complaint }
    }

    /// The host's relay, unless `id` is another machine that takes part in failover.
    pub fn relay_of(&self, id: MachineId) -> Relay {
        let host = member::scheduler_at(self.cluster.scheduler, &self.cluster.authority);
        match self.cluster.failover.as_ref().and_then(|it| it.contacts.get(&id)).filter(|_| id != MachineId::HOST) {
            Some(contact) => Relay { machine: id, name: contact.name.clone(), address: contact.relay, ..host },
            None => host,
        }
    }

    /// The settings of its control plane: it asks this machine's pageserver, and names a proxy that is not the host's.
    pub(crate) fn as_control_plane(&self) -> Result<Machine> {
        let find = || {
            let (contacts, machine) = (&self.cluster.failover.as_ref()?.contacts, self.machine());
            let (own, api) = (contacts.get(&self.cluster.id)?, self.own.api?);
            let proxy = own.proxy.or(contacts.values().rev().find_map(|contact| contact.proxy))?;
            let control = ControlSettings { api, proxy, domain: self.deputy()?.domain.clone(), ..machine.control.clone()? };
            let [pageserver, pageserver_http] = detour::pageserver_at(own.pageserver?);
            Some(Machine { pageserver, pageserver_http, control: Some(control), ..machine })
        };
        find().ok_or_else(|| Error::Refused("this machine cannot take the place of the pageserver host".into()))
    }

    /// The settings of its scheduler. That has directories of its own, and treats this machine like any other joined one.
    pub(crate) fn as_scheduler(&self) -> Result<Machine> {
        let (machine, dir) = (self.as_control_plane()?, self.dir.join("control").join("deputy"));
        let (compute_dir, deputy) = (machine.compute_dir.join("deputy"), machine.member.clone());
        Ok(Machine { run: dir.clone(), logs: dir.clone(), dir, compute_dir, member: None, deputy, ..machine })
    }
}

/// Removes what an earlier tenure has left.
pub(crate) fn make_directories(scheduler: &Machine) -> Result<()> {
    files::remove_all_untrusted(&[scheduler.dir.clone(), scheduler.access_root()])?;
    let dirs = [(scheduler.records().0, 0o700), (scheduler.compute_dir.clone(), 0o755)];
    dirs.iter().try_for_each(|(dir, mode)| DirBuilder::new().recursive(true).mode(*mode).create(dir).at("create directory", dir))
}
