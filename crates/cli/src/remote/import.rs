//! `ironpage import` and `ironpage follow` for projects. They send pages to the storage, so they only run on the server.

use super::target::{Scope, Target};
use crate::arguments::import::IntoProject;
use crate::arguments::{Arguments, Command};
use crate::error::{Error, Result, unless};
use crate::output::{self, text::quoted};
use ironpage_agent::machine::settings::Machine;
use ironpage_cluster::cluster::Cluster;
use ironpage_cluster::error::Error as ClusterError;
use ironpage_cluster::follow::follower::Follower;
use ironpage_cluster::follow::{self, Destination};
use ironpage_cluster::machines::session::{self, Session};
use ironpage_control_api::{
    Branch, BranchState, Code, Connection, Import, NewImport, Operation, OperationKind, Operations, Origin, Project, ProjectState,
};
use ironpage_control_client::login::variable;
use ironpage_control_client::{Method, member, with_query};
use ironpage_endpoint::api::{Api, Reach};
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::names::MAIN;
use ironpage_endpoint::progress;
use ironpage_import::{conninfo, import};
use ironpage_storage_api::BranchState as StoredState;
use std::any::Any;
use std::time::{Duration, Instant};

const LOOK_EVERY: Duration = Duration::from_millis(200);
const SETTLE_MAX: Duration = Duration::from_secs(60);
/// How often a long wait says what it waits for.
const TELL_EVERY: Duration = Duration::from_secs(15);
/// The API refuses these as the database of connection strings, but the address of a source often names them.
const ADMINISTRATION_DATABASES: [&str; 3] = ["postgres", "template0", "template1"];

/// Returns whether the command was for a project.
pub fn run(arguments: &Arguments) -> Result<bool> {
    match (&arguments.subcommand, arguments.project.as_deref()) {
        (Command::Follow { stop: Some(name), drop_slot, forget_slot, .. }, project) => {
            let Some(tenant) = followed_project(arguments, name, project)? else { return Ok(false) };
            follow::stop(arguments.dir(), &tenant, follow::Slot::of_flags(*drop_slot, *forget_slot))?;
        }
        (Command::Import { source, branch, scratch, config, into, .. }, Some(project)) => {
            let server = Server::of(arguments)?;
            let waiting = server.begin(new_import(project, branch, Origin::Import, source, into))?;
            let (tenant, shown) = (&waiting.scope.project.id, waiting.scope.in_words(&waiting.branch));
            let (branch, scratch, config) = (&waiting.storage_name, scratch.as_deref(), config.as_deref());
            let request = import::Request { source, tenant, branch, shown_as: Some(&shown), scratch, config };
            waiting.undo_if_failed(import::import(&server.machine.import_context(), request))?;
            server.finish(&waiting, into)?;
        }
        (Command::Follow { source, slot, foreground, branch, into, .. }, Some(project)) => {
            let (server, source, slot, foreground) = (Server::of(arguments)?, source.as_deref(), slot.as_deref(), *foreground);
            let start = |scope: &Scope<'_>, branch: &str| {
                let (tenant, destination) = (&scope.project.id, Destination::Project { branch });
                follow::follow(&server.machine.dir, follow::Request { source, tenant, slot, foreground, destination })
            };
            server.follow(project, branch.as_deref(), into, source, start)?;
        }
        _ => return Ok(false),
    }
    Ok(true)
}

/// The tenant of the project that `--stop` names. `None` if a tenant of that name has a follower, or if no project is meant.
fn followed_project(arguments: &Arguments, name: &str, project: Option<&str>) -> Result<Option<String>> {
    if project.is_some_and(|project| project != name) {
        return Err(Error::Refused("--stop names the project already: leave out --project".into()));
    }
    let cluster = Cluster::open(arguments.dir())?;
    let is_tenant = follow::follower::all(&cluster).iter().any(|follower| follower.tenant == name);
    if project.is_none() && (is_tenant || cluster.machine().control.is_none()) {
        return Ok(None);
    }
    let server = Server::of(arguments)?;
    match server.project(name, None)? {
        Some(found) if Follower::of(&cluster, &found.id).settings()?.is_some() => Ok(Some(found.id)),
        _ => Err(Error::Refused(format!("{} does not follow a server: `ironpage status` lists those that do", quoted(name)))),
    }
}

fn organisation(into: &IntoProject) -> Option<String> {
    into.organisation.clone().or_else(|| variable("IRONPAGE_ORGANISATION"))
}

fn new_import(project: &str, branch: &str, origin: Origin, source: &str, into: &IntoProject) -> NewImport {
    let of_source = || conninfo::database(source).filter(|name| !ADMINISTRATION_DATABASES.contains(&name.as_str()));
    let (role, database) = (into.role.clone(), into.database.clone().or_else(of_source));
    NewImport { project: project.into(), organisation: organisation(into), branch: branch.into(), origin, role, database }
}

/// The cluster on this machine, and its control plane.
struct Server {
    machine: Machine,
    target: Target,
}

/// A branch that waits for its data.
struct Waiting<'t> {
    scope: Scope<'t>,
    branch: Branch,
    storage_name: String,
    api: Api,
    /// Keeps a second command away from the branch.
    _lock: Box<dyn Any>,
}

impl Server {
    fn of(arguments: &Arguments) -> Result<Server> {
        let machine = session::machine_in(arguments.dir()).map_err(|error| match error {
            ClusterError::NoCluster(_) => Error::Refused(format!(
                "{} has no cluster. This command sends pages to the storage, so it only runs on the server. From another machine, \
                 load a dump as the project's owner",
                arguments.dir().display()
            )),
            other => other.into(),
        })?;
        if arguments.dir.is_none() && super::is_configured() {
            output::target::local_cluster(arguments.dir());
        }
        Ok(Server { target: Target::of_cluster(arguments.dir())?, machine })
    }

    fn project(&self, name: &str, organisation: Option<String>) -> Result<Option<Project>> {
        let Some(organisation) = organisation else {
            return unless(Code::NotFound, self.target.client.get(&member("/v1/projects", name)?));
        };
        let is_meant = |project: &Project| {
            [&project.organisation, &project.organisation_id].contains(&&organisation)
                && (project.name == name || project.id == name)
        };
        Ok(self.target.projects()?.into_iter().find(is_meant))
    }

    fn begin(&self, new: NewImport) -> Result<Waiting<'_>> {
        let (project, name) = (quoted(&new.project), quoted(&new.branch));
        let what = format!("branch {name} of project {project}");
        let lock: Box<dyn Any> = match &self.machine.member {
            Some(member) => Box::new(Session::open(member)?.lock_import(&what)?),
            None => Box::new(Cluster::open(&self.machine.dir)?.lock_import(&what)?),
        };
        let taken =
            || Error::Refused(format!("project {project} has a branch {name} already: choose another name with --branch"));
        let asked = self.target.client.send(Method::POST, "/v1/imports", &new);
        let Import { project, branch, storage_name } = unless(Code::BranchExists, asked)?.ok_or_else(taken)?;
        // The storage may still be completing or removing what a killed command has sent.
        let (api, begun) = (self.machine.import_context().api(), Instant::now());
        while let Some(stored) = api.find_branch(&project.id, &storage_name)? {
            if stored.state == StoredState::Active || begun.elapsed() > SETTLE_MAX {
                return Err(taken());
            }
            std::thread::sleep(LOOK_EVERY);
        }
        if project.state == ProjectState::Creating {
            let Project { name, id, organisation, .. } = &project;
            progress::line(&format!("project {} ({id}) is new in organisation {}", quoted(name), quoted(organisation)));
        }
        Ok(Waiting { scope: Scope { target: &self.target, project }, api, branch, storage_name, _lock: lock })
    }

    /// Waits until the control plane has made the imported branch ready.
    fn finish(&self, waiting: &Waiting<'_>, into: &IntoProject) -> Result<()> {
        let (scope, place, mut told) = (&waiting.scope, waiting.scope.in_words(&waiting.branch), Instant::now());
        loop {
            match unless(Code::NotFound, scope.branch(&waiting.branch.id))? {
                Some(Branch { state: BranchState::Creating, .. }) => {}
                None | Some(Branch { state: BranchState::Deleting, .. }) => return Err(Server::discard(waiting)),
                Some(ready) => return self.report(waiting, &ready, into),
            }
            let operation = waiting.operation()?;
            if let Some(problem) = operation.clone().filter(|it| it.state.has_ended()).and_then(|it| it.error) {
                return Err(Error::Refused(format!(
                    "the data is imported, but {place} is not ready: {}. The control plane tries again every minute. To import it \
                     again, first delete the branch, or the project if it is new",
                    printable(&problem.message)
                )));
            }
            if told.elapsed() >= TELL_EVERY {
                let step = operation.and_then(|it| it.step).unwrap_or("waiting for the upload to the bucket".into());
                progress::line(&format!("{place}: {step}. This goes on even after Ctrl-C"));
                told = Instant::now();
            }
            std::thread::sleep(LOOK_EVERY);
        }
    }

    /// Deletes data that arrived after its branch or project was deleted.
    fn discard(Waiting { scope, branch, storage_name, api, .. }: &Waiting<'_>) -> Error {
        let _ = api.delete_branch(&scope.project.id, storage_name, Reach::Alone);
        // This only succeeds if the tenant has no branch.
        let _ = api.delete_tenant(&scope.project.id, Reach::Alone);
        Error::Refused(format!("{} was deleted during the import", scope.in_words(branch)))
    }

    fn report(&self, Waiting { scope, storage_name, .. }: &Waiting<'_>, branch: &Branch, into: &IntoProject) -> Result<()> {
        // In a project's export, the first role may be unable to log in.
        let connection = unless(Code::Conflict, scope.client().get(&scope.branch_path(branch, "connection")))?;
        let Some(Connection { role, database, .. }) = connection else {
            let (psql, name) = (scope.command("psql"), quoted(&branch.name));
            return output::line(&format!("{} is ready. `{psql} {name} --role ROLE` connects to it", scope.in_words(branch)));
        };
        if let Some(wanted) = into.database.as_ref().filter(|wanted| **wanted != database) {
            progress::line(&format!("warning: the source has no database {}", quoted(wanted)));
        }
        let roles = self.machine.import_context().api().catalog(&scope.project.id, storage_name, None)?.roles;
        let with_md5 = roles.iter().filter(|role| role.verifier.as_ref().is_some_and(|verifier| verifier.0.starts_with("md5")));
        let with_md5 = with_md5.map(|role| quoted(&role.name)).collect::<Vec<_>>().join(", ");
        if !with_md5.is_empty() {
            progress::line(&format!("warning: these roles cannot log in until their md5 passwords are set again: {with_md5}"));
        }
        if branch.protected {
            progress::line("note: the branch is protected, because it has passwords of a protected branch");
        }
        output::line(&format!(
            "{} is ready. The source's superusers are ordinary roles, and role {} has the objects of its first one\n\
             `{} {}` connects to database {} as that role",
            scope.in_words(branch),
            quoted(&role),
            scope.command("psql"),
            quoted(&branch.name),
            quoted(&database)
        ))
    }

    /// `start` starts the follower. It gets the project, and the storage's name of the branch.
    fn follow(
        &self,
        name: &str,
        branch: Option<&str>,
        into: &IntoProject,
        source: Option<&str>,
        start: impl Fn(&Scope<'_>, &str) -> std::result::Result<(), ClusterError>,
    ) -> Result<()> {
        let project = self.project(name, organisation(into))?;
        let cluster = Cluster::open(&self.machine.dir)?;
        let known = project.as_ref().map(|project| Follower::of(&cluster, &project.id).settings()).transpose()?.flatten();
        if let Some((project, known)) = project.zip(known) {
            let scope = Scope { target: &self.target, project };
            let is_followed = |it: &Branch| it.origin == Some(Origin::Follow) && (it.id == known.branch || known.branch == MAIN);
            let followed = scope.branches()?.into_iter().find(is_followed).map(|it| it.name).unwrap_or_default();
            if branch.is_some_and(|branch| branch != followed) || into.role.is_some() || into.database.is_some() {
                return Err(Error::Refused(format!(
                    "branch {} of project {} follows a server already, and a project can follow only one. To continue with it, leave \
                     out --branch, --role and --database",
                    quoted(&followed),
                    quoted(name)
                )));
            }
            return Ok(start(&scope, &known.branch)?);
        }
        let missing =
            || format!("project {} has no follower: name the server to follow, like postgres://user@host", quoted(name));
        let source = source.ok_or_else(|| Error::Refused(missing()))?;
        let waiting = self.begin(new_import(name, branch.unwrap_or(MAIN), Origin::Follow, source, into))?;
        waiting.undo_if_failed(start(&waiting.scope, &waiting.storage_name))?;
        let (create, branch) = (waiting.scope.command("branch create NAME"), quoted(&waiting.branch.name));
        progress::line(&format!(
            "`ironpage status` shows how far it is. After the first copy, `{create} --from {branch}` makes a branch"
        ));
        Ok(())
    }
}

impl Waiting<'_> {
    /// Deletes the branch, or a new project, after a failure that has left no complete copy. The control plane refuses that while
    /// the branch has a follower.
    fn undo_if_failed<E: Into<Error>>(&self, outcome: std::result::Result<(), E>) -> Result<()> {
        let stored = || self.api.find_branch(&self.scope.project.id, &self.storage_name);
        if outcome.is_err() && stored().is_ok_and(|stored| stored.is_none_or(|it| it.state != StoredState::Active)) {
            let project = format!("/v1/projects/{}", self.scope.project.id);
            let path = if self.branch.default { project } else { self.scope.branch_path(&self.branch, "") };
            let _ = self.scope.client().delete(&path);
        }
        outcome.map_err(Into::into)
    }

    /// The last attempt to make the branch ready.
    fn operation(&self) -> Result<Option<Operation>> {
        let Operations { operations, .. } =
            self.scope.client().get(&with_query("/v1/operations", [("project", Some(self.scope.project.id.as_str()))]))?;
        let is_attempt =
            |it: &Operation| it.kind == OperationKind::CreateBranch && it.branch_id.as_ref() == Some(&self.branch.id);
        Ok(operations.into_iter().find(is_attempt))
    }
}
