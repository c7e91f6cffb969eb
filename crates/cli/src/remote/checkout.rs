//! `ironpage link` and `checkout`: tie a directory to a project and a branch, and write their connection strings to `.env`.

use super::connect::connection;
use super::target::{Scope, Target};
use crate::arguments::checkout::{CheckoutRequest, LinkRequest};
use crate::arguments::connect::Account;
use crate::error::{Result, unless};
use crate::output;
use ironpage_control_api::{Branch, BranchCreated, Code, NewBranch, Origin};
use ironpage_control_client::link::{Link, Named};
use ironpage_endpoint::error::AtPath;
use ironpage_endpoint::progress;
use ironpage_env_file::{self as env_file, variables};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Links the current directory. If it has that project already, it keeps its branch.
pub fn link(target: &Target, request: &LinkRequest) -> Result<()> {
    let scope = target.scope(request.project.as_deref())?;
    let kept = scope.link().map(|link| unless(Code::NotFound, scope.branch(&link.branch.id))).transpose()?.flatten();
    if scope.link().is_some() && kept.is_none() {
        progress::line(
            "warning: the checked-out branch does not exist any more, so this directory goes back to the default branch",
        );
    }
    let branch = kept.map_or_else(|| scope.branch(&scope.project.default_branch_id), Ok)?;
    let follows = branch.origin == Some(Origin::Follow);
    if follows || unless(Code::Forbidden, write(&scope, &branch, &request.account, here()?))?.is_none() {
        let why = if follows { "It follows another server" } else { "You may not connect to it" };
        save_link(&scope, &branch, account_of(&scope, &request.account), here()?)?;
        output::line(&format!(
            "linked to {}. {why}, so .env is unchanged: `ironpage checkout -b NAME` makes a branch of your own",
            scope.in_words(&branch)
        ))?;
    }
    Ok(())
}

pub fn checkout(target: &Target, request: &CheckoutRequest) -> Result<()> {
    let scope = target.scope(None)?;
    let branch = if request.create {
        let parent = scope.branch_or_current(request.from.as_deref())?;
        let new = NewBranch { name: request.branch.clone(), parent: Some(parent.id), ..NewBranch::default() };
        let created: BranchCreated = target.client.post(&scope.path("branches"), &new)?;
        progress::line(&format!("made {} from '{}'", scope.in_words(&created.branch), parent.name));
        super::branch::warn(&created.warnings);
        created.branch
    } else {
        scope.branch(&request.branch)?
    };
    let written = write(&scope, &branch, &request.account, target.link.as_ref().map_or_else(here, |link| Ok(link.dir.clone()))?);
    if written.is_err() && request.create {
        progress::line("the branch exists now, so leave out -b when you repeat the command");
    }
    written
}

/// The role and the database that are given, or else those of the present link.
fn account_of(scope: &Scope<'_>, given: &Account) -> Account {
    Account {
        role: given.role.clone().or_else(|| scope.link()?.role.clone()),
        database: given.database.clone().or_else(|| scope.link()?.database.clone()),
    }
}

fn save_link(scope: &Scope<'_>, branch: &Branch, Account { role, database }: Account, dir: PathBuf) -> Result<()> {
    let named = |id: &str, name: &str| Named { id: id.into(), name: name.into() };
    let (project, branch) = (named(&scope.project.id, &scope.project.name), named(&branch.id, &branch.name));
    Ok(Link { dir, home: scope.target.home.clone(), project, branch, role, database }.save()?)
}

fn write(scope: &Scope<'_>, branch: &Branch, account: &Account, dir: PathBuf) -> Result<()> {
    let account = account_of(scope, account);
    let connection = connection(scope, branch, &account, None)?;
    connection.warn_without_password();
    let present = env_file::read(&dir.join(".env"))?;
    let variables::Changes { variables, warnings } =
        variables::wanted(&connection.api, connection.authority.as_deref(), &present)?;
    let names: Vec<_> = variables.iter().map(|(name, _)| *name).collect();
    // The link comes last, so that it never names a branch that `.env` does not have.
    let written = env_file::set(&dir.join(".env"), &variables)?;
    warnings.iter().for_each(|warning| progress::line(&format!("warning: {warning}")));
    let warn = |file: &Path, variables: &[(String, String)], changed: &[&str]| {
        let unchanged = variables.iter().filter(|(name, _)| !changed.contains(&name.as_str()));
        let stale = variables::leading_elsewhere(unchanged, &connection.api.endpoint_id).join(", ");
        if !stale.is_empty() {
            progress::line(&format!("warning: not changed in {}, and may lead to another database: {stale}", file.display()));
        }
    };
    warn(&written, &variables::expanded(&present, &variables), &names);
    for file in preferred_files(&dir)? {
        // Its values may refer to those of `.env`.
        let both = variables::expanded(&[present.clone(), env_file::read(&file).unwrap_or_default()].concat(), &variables);
        warn(&file, &both[present.len()..], &[]);
    }
    save_link(scope, branch, account, dir)?;
    if git_would_commit(&written) {
        progress::line(&format!(
            "warning: {} has a password, and git does not ignore it: add it to .gitignore",
            written.display()
        ));
    }
    let (last, first) = names.split_last().expect("two variables are always set");
    output::line(&format!("on {}: {} and {last} are in {}", scope.in_words(branch), first.join(", "), written.display()))
}

/// The files that an application in development may prefer to the `.env` in the linked directory.
fn preferred_files(linked: &Path) -> Result<Vec<PathBuf>> {
    let (here, names) = (here()?, [".env", ".env.local", ".env.development", ".env.development.local"]);
    let dirs = here.ancestors().take_while(|dir| dir.starts_with(linked));
    Ok(dirs.flat_map(|dir| names.map(|name| dir.join(name))).filter(|file| *file != linked.join(".env")).collect())
}

fn here() -> Result<PathBuf> {
    Ok(std::env::current_dir().at("find", Path::new("."))?)
}

/// `git check-ignore` exits with 1 for a file that is tracked or not ignored, and with 128 outside a repository.
fn git_would_commit(file: &Path) -> bool {
    let (Some(dir), Some(name)) = (file.parent(), file.file_name()) else { return false };
    let mut git = Command::new("git");
    git.current_dir(dir).args(["check-ignore", "--quiet", "--"]).arg(name);
    git.stdin(Stdio::null()).stderr(Stdio::null()).status().is_ok_and(|status| status.code() == Some(1))
}
