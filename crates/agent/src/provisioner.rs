//! Gives the agent's endpoints their specifications, tokens and supervisors, and creates tenants.

use crate::machine::endpoint::Endpoint;
use crate::machine::launch::{self, Launcher};
use crate::machine::settings::Machine;
use crate::machine::{access, shutdown};
use crate::record::Record;
use ironpage_agent_wire::Following;
use ironpage_agent_wire::machines::Secret;
use ironpage_auth::credentials::TOKEN;
use ironpage_endpoint::commands::{self, Launch};
use ironpage_endpoint::process::Process;
use ironpage_endpoint::programs::Programs;
use ironpage_endpoint::supervisor::Begin;
use ironpage_endpoint::user::Owner;
use ironpage_endpoint::{Error, Result, Specification, files, log};
use ironpage_import::context::Context;
use ironpage_import::new_tenant;
use ironpage_import::template::Template;
use ironpage_layout::Major;
use std::sync::Arc;

/// Returns the machine's present settings. Fails once the cluster is gone.
pub type Source = Arc<dyn Fn() -> Result<Machine> + Send + Sync>;

/// Describes the follower of a tenant, if it has one.
pub type Followers = Box<dyn Fn(&str) -> Result<Option<Following>> + Send + Sync>;

pub struct Provisioner {
    pub source: Source,
    pub followers: Followers,
    pub programs: Programs,
}

impl Provisioner {
    /// Reads the settings anew, because the safekeepers may have changed.
    fn with<T>(&self, record: &Record, work: impl FnOnce(&Machine, &Endpoint) -> Result<T>) -> Result<T> {
        work(&(self.source)()?, &Endpoint::hosted(record.clone()))
    }

    /// It always has a confinement.
    pub fn specification(&self, record: &Record) -> Result<Specification> {
        self.with(record, |machine, endpoint| Ok(machine.specification(endpoint)))
    }

    pub fn log_file(&self, record: &Record) -> Result<std::path::PathBuf> {
        self.with(record, |machine, endpoint| Ok(machine.paths(endpoint).log))
    }

    /// Gives the endpoint a token, and starts its supervisor as a child of this process. Returns at once.
    pub fn spawn(&self, record: &Record, begin: Begin) -> Result<Process> {
        self.with(record, |machine, endpoint| {
            launch::refuse_if_replaced(machine)?;
            Launcher { machine, endpoint, programs: &self.programs, begin }.spawn()
        })
    }

    /// Renews the token of a running endpoint if that is due.
    pub fn renew(&self, record: &Record) -> Result<()> {
        self.with(record, |machine, endpoint| access::refresh(machine, endpoint, access::Renew::IfDue))
    }

    /// Makes sure that an endpoint on another machine has a valid token.
    pub fn prepare_token(&self, record: &Record) -> Result<()> {
        self.with(record, access::prepare)
    }

    pub fn token(&self, record: &Record) -> Result<Secret> {
        self.with(record, |machine, endpoint| {
            let token = std::fs::read_to_string(machine.access_dir(endpoint).join(TOKEN));
            token.map(Secret).map_err(|_| Error::BranchGone(endpoint.branch.clone()))
        })
    }

    pub fn remove_token(&self, record: &Record) -> Result<()> {
        self.with(record, |machine, endpoint| files::remove_if_there(&machine.access_dir(endpoint).join(TOKEN)))
    }

    pub fn refuse_if_replaced(&self) -> Result<()> {
        launch::refuse_if_replaced(&(self.source)()?)
    }

    /// Stores the token that the scheduler has sent.
    pub fn put_token(&self, record: &Record, token: &Secret) -> Result<()> {
        self.with(record, |machine, endpoint| access::Access::open(machine, endpoint)?.put(TOKEN, token.0.as_bytes()).map(drop))
    }

    pub fn write_allowed_extensions(&self, record: &Record) -> Result<()> {
        self.with(record, access::write_allowed_extensions)
    }

    /// Removes all files of a stopped endpoint.
    pub fn remove_files(&self, record: &Record) -> Result<()> {
        self.with(record, |machine, endpoint| {
            if machine.runs(endpoint) {
                shutdown::stop_endpoint(machine, endpoint, commands::Stop::Fast)?;
            }
            shutdown::remove_files(machine, endpoint)?;
            let paths = machine.paths(endpoint);
            files::remove_if_there(&paths.lock)?;
            log::remove(&paths.log)
        })
    }

    /// Creates a tenant with a branch main, or completes it.
    pub fn create_tenant(&self, name: &str, postgres: Option<Major>) -> Result<()> {
        let create = |context: Context| {
            let (api, programs) = (context.api(), new_tenant::programs_of_new(&context, postgres)?);
            let tenant = api.find_tenant(name)?.map_or_else(|| api.create_tenant(name, None), Ok)?;
            if new_tenant::is_complete(&tenant) {
                return Ok(());
            }
            new_tenant::complete(&context, &tenant, Template::of(&context, &programs, &Owner::of_postgres()?)?)
        };
        create((self.source)()?.import_context()).map_err(ironpage_import::error::Error::into_endpoint)
    }

    /// Creates a branch without a parent, unless the tenant has it.
    pub fn create_empty_branch(&self, tenant: &str, name: &str, major: Major) -> Result<()> {
        let create = |context: Context| new_tenant::add_empty_branch(&context, tenant, name, major);
        create((self.source)()?.import_context()).map_err(ironpage_import::error::Error::into_endpoint)
    }
}
