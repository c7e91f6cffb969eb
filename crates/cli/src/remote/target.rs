//! Chooses the control plane that a command goes to, and the project and branch that it works on.

use crate::arguments::{Arguments, Command, branch, endpoint, tenant};
use crate::error::{Error, Result, unless};
use crate::output::text::quoted;
use ironpage_agent::machine::member::Member;
use ironpage_agent::machine::service::Service;
use ironpage_agent::machine::service_files::{LocalLogin, local_login};
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::error::Error as ClusterError;
use ironpage_cluster::machines::session;
use ironpage_cluster::{daemons, recover};
use ironpage_control_api::{Branch, Code, Me, Organisation, Project};
use ironpage_control_client::https::{ANSWER, Https, Trust, Url};
use ironpage_control_client::link::{Home, Link};
use ironpage_control_client::login::{Login, variable};
use ironpage_control_client::{Client, member};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::escape::printable;
use std::path::{Path, PathBuf};

pub struct Target {
    pub client: Client,
    pub home: Home,
    /// The file with the CA of a cluster on this machine.
    pub ca_file: Option<PathBuf>,
    /// The link of the current directory. It may be for another control plane.
    pub link: Option<Link>,
    /// The project that an option or the environment names.
    pub named: Option<String>,
}

impl Target {
    /// `None` if the command is for the tenants of a cluster on this machine.
    pub fn of(arguments: &Arguments, kind: Kind) -> Result<Option<Target>> {
        let is_asked = kind == Kind::ControlPlane || arguments.project.is_some();
        if arguments.dir.is_some() && !is_asked {
            return Ok(None);
        }
        let login = if arguments.dir.is_some() { None } else { Login::find()? };
        let is_for_tenants = arguments.tenant.is_some() || matches!(arguments.subcommand, Command::Tenant { .. });
        if login.is_none() && is_for_tenants && !is_asked {
            return Ok(None);
        }
        let named = arguments.project.clone().or(arguments.tenant.clone()).or_else(|| variable("IRONPAGE_PROJECT"));
        let link = Link::find()?;
        if let Some(login) = login {
            let client = login.client()?;
            return Ok(Some(Target { home: Home::Server(client.url.to_string()), client, ca_file: None, link, named }));
        }
        let dir = match link.as_ref().filter(|_| arguments.dir.is_none()).map(|link| (link.path(), &link.home)) {
            Some((_, Home::Cluster(dir))) => dir,
            Some((path, Home::Server(url))) => {
                return Err(Error::Refused(format!(
                    "{} names a project at a server, but you are not logged in. If you trust that server, run `ironpage login {}`. \
                     For a cluster on this machine, add `--dir DIR`",
                    path.display(),
                    quoted(url)
                )));
            }
            None if is_asked || named.is_some() => arguments.dir(),
            None => return Ok(None),
        };
        Ok(Some(Target { named, link: link.clone(), ..Target::of_cluster(dir)? }))
    }

    pub fn of_cluster(dir: &Path) -> Result<Target> {
        let none = |what: &str| {
            let ways = "run `ironpage login URL` for a server, or `ironpage up --control` for this machine";
            Error::Refused(format!("you are not logged in, and {} has {what}: {ways}", dir.display()))
        };
        let cluster = match Cluster::open(dir) {
            Err(ClusterError::NoCluster(_)) => return Err(none("no cluster")),
            Err(ClusterError::Joined) => return Target::of_login(dir, session::login(&Member::open(dir)?)?),
            cluster => cluster?,
        };
        let local = local_login(&cluster.machine()).transpose().ok_or_else(|| none("a cluster without a control plane"))?;
        if daemons::are_stopped(&cluster) {
            return Err(Error::Refused("the cluster is stopped: run `ironpage up` first".into()));
        }
        if local.is_err() || matches!(Service::Control.process(&cluster.machine()), Ok(None)) {
            recover::refuse_without_control_tenant(&cluster)?;
        }
        let local: LocalLogin = local.map_err(|error| match error.is_not_found() {
            true => Error::Refused(format!("the control plane has not started ({error}): run `ironpage up` first")),
            false => error.into(),
        })?;
        Target::of_login(dir, local)
    }

    fn of_login(dir: &Path, local: LocalLogin) -> Result<Target> {
        let url = Url::parse(&local.url)?;
        let https = Https::new(&url, Trust::Certificate(&local.identity), ANSWER)?;
        Ok(Target {
            client: Client::new(url, https, &local.token)?,
            home: Home::Cluster(dir.canonicalize().at("find", dir)?),
            ca_file: local.authority,
            link: None,
            named: None,
        })
    }

    /// The organisation that the option or IRONPAGE_ORGANISATION names, or else the caller's only one.
    pub fn organisation(&self, given: Option<&str>) -> Result<Organisation> {
        let name = match given.map(String::from).or_else(|| variable("IRONPAGE_ORGANISATION")) {
            Some(name) => name,
            None => match &self.client.get::<Me>("/v1/me")?.memberships[..] {
                [only] => only.organisation_id.clone(),
                _ => return Err(Error::Refused("say which organisation you mean: add `--organisation NAME`".into())),
            },
        };
        Ok(self.client.get(&member("/v1/organisations", &name)?)?)
    }

    pub fn projects(&self) -> Result<Vec<Project>> {
        Ok(self.client.list("/v1/projects", "projects")?)
    }

    /// The project that the command, an option, the environment or the link names.
    pub fn chosen_project(&self, given: Option<&str>) -> Result<Option<Project>> {
        let get = |name| self.client.get(&member("/v1/projects", name)?);
        if let Some(name) = given.or(self.named.as_deref()) {
            return Ok(Some(get(name)?));
        }
        let Some(link) = &self.link else { return Ok(None) };
        let stale = |why: String| {
            let (path, name) = (link.path(), printable(&link.project.name));
            let ways = "run `ironpage link PROJECT`, or add `--project PROJECT`";
            Error::Refused(format!("{} names project '{name}' of {}, {why}: {ways}", path.display(), link.home))
        };
        if link.home != self.home {
            return Err(stale(format!("but this command goes to {}", self.home)));
        }
        unless(Code::NotFound, get(&link.project.id))?.ok_or_else(|| stale("which does not exist any more".into())).map(Some)
    }

    /// The chosen project, or else the only one.
    pub fn scope(&self, given: Option<&str>) -> Result<Scope<'_>> {
        if let Some(project) = self.chosen_project(given)? {
            return Ok(Scope { target: self, project });
        }
        let why = match <[Project; 1]>::try_from(self.projects()?) {
            Ok([project]) => return Ok(Scope { target: self, project }),
            Err(none) if none.is_empty() => "no project yet: `ironpage project create NAME` makes one".into(),
            Err(all) => {
                let names: Vec<_> = all.iter().take(10).map(|project| quoted(&project.name)).collect();
                let more = if all.len() > names.len() { ", ..." } else { "" };
                format!("several projects ({}{more}): add `--project PROJECT`, or run `ironpage link PROJECT`", names.join(", "))
            }
        };
        Err(Error::Refused(format!("{} has {why}", self.home)))
    }
}

/// A project of a control plane.
pub struct Scope<'t> {
    pub target: &'t Target,
    pub project: Project,
}

impl Scope<'_> {
    pub fn client(&self) -> &Client {
        &self.target.client
    }

    pub fn path(&self, below: &str) -> String {
        format!("/v1/projects/{}/{below}", self.project.id)
    }

    pub fn branch_path(&self, branch: &Branch, below: &str) -> String {
        self.path(format!("branches/{}/{below}", branch.id).trim_end_matches('/'))
    }

    /// The link of the current directory, if it is for this project.
    pub fn link(&self) -> Option<&Link> {
        self.target.link.as_ref().filter(|link| link.home == self.target.home && link.project.id == self.project.id)
    }

    pub fn is_checked_out(&self, branch: &Branch) -> bool {
        self.link().is_some_and(|link| link.branch.id == branch.id)
    }

    pub fn branches(&self) -> Result<Vec<Branch>> {
        Ok(self.client().list(&self.path("branches"), "branches")?)
    }

    pub fn branch(&self, name_or_id: &str) -> Result<Branch> {
        Ok(self.client().get(&member(&self.path("branches"), name_or_id)?)?)
    }

    /// The given branch, or else the checked-out one, or else the project's default.
    pub fn branch_or_current(&self, given: Option<&str>) -> Result<Branch> {
        let namesake = self.target.link.as_ref().filter(|link| link.project.name == self.project.name && self.link().is_none());
        if let Some(link) = namesake.filter(|_| given.is_none()) {
            let path = link.path();
            let why = format!("{} is for another project of this name: name the branch, or run `ironpage link`", path.display());
            return Err(Error::Refused(why));
        }
        let Some(link) = self.link().filter(|_| given.is_none()) else {
            return self.branch(given.unwrap_or(&self.project.default_branch_id));
        };
        // Falling back to the default branch would run commands on production that were meant for a copy.
        let name = printable(&link.branch.name);
        let gone = format!("the branch that was checked out as '{name}' does not exist any more: run `ironpage checkout BRANCH`");
        unless(Code::NotFound, self.branch(&link.branch.id))?.ok_or(Error::Refused(gone))
    }

    pub fn in_words(&self, branch: &Branch) -> String {
        printable(&format!("branch '{}' of project '{}'", branch.name, self.project.name))
    }

    /// The start of a command for this project, for hints.
    pub fn command(&self, subcommand: &str) -> String {
        let option = if self.link().is_some() { String::new() } else { format!(" --project {}", quoted(&self.project.name)) };
        format!("ironpage {subcommand}{option}")
    }
}

/// What a subcommand can work on.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// Only a cluster on this machine.
    Machine,
    /// A project of a control plane, or a tenant of a cluster on this machine.
    Either,
    ControlPlane,
}

impl Kind {
    pub fn of(subcommand: &Command) -> Kind {
        match subcommand {
            Command::Endpoint { subcommand: endpoint::Command::Supervise { .. } } | Command::Status { local: true, .. } => {
                Kind::Machine
            }
            Command::Tenant { subcommand: tenant::Command::Recover { .. } | tenant::Command::Move { .. } } => Kind::Machine,
            Command::Branch { subcommand: branch::Command::Set { .. } } => Kind::ControlPlane,
            Command::Project { .. } | Command::Role(_) | Command::Database(_) | Command::Link(_) | Command::Checkout(_) => {
                Kind::ControlPlane
            }
            Command::Accounts(_) | Command::Metering(_) | Command::Setting(_) | Command::Mask(_) | Command::Extension(_) => {
                Kind::ControlPlane
            }
            Command::Branch { .. } | Command::Endpoint { .. } | Command::Tenant { .. } | Command::Status { .. } => Kind::Either,
            Command::Psql { .. } | Command::Connstr { .. } | Command::Lsn { .. } | Command::Timestamp { .. } => Kind::Either,
            Command::Export { .. } => Kind::Either,
            _ => Kind::Machine,
        }
    }
}
