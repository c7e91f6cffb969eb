//! `branch diff` for projects. A whole pg_dumpall needs a superuser, so this dumps the roles and each database by themselves,
//! through the SQL proxy.

use super::catalog::{databases, roles};
use super::connect::{Connection, Route, connection};
use super::endpoint;
use super::target::Scope;
use crate::arguments::connect::Account;
use crate::error::{Error, Result, unless};
use crate::output::text::quoted;
use crate::output::{Format, branch};
use crate::postgres_client;
use ironpage_cluster::branch::diff::{EXTENSION_VERSIONS, SYSTEM_DATABASES, compare};
use ironpage_control_api::{
    Branch, BranchCreated, Code, Data, Database, EndpointCreated, EndpointKind, MaskingRules, NewBranch, NewEndpoint, Origin,
    Role,
};
use ironpage_endpoint::dump::{TIME_ZONE, comparable};
use ironpage_endpoint::escape::printable;
use ironpage_endpoint::sys::Signals;
use ironpage_endpoint::{Error as EndpointError, interrupts, progress};
use std::process::{Command, ExitCode, Stdio};

/// The server deletes a temporary branch after this time, in case the command is killed.
const COPY_TTL_SECONDS: u32 = 3600;

pub fn diff(scope: &Scope<'_>, [a, b]: [&str; 2], user: Option<&str>, format: Format) -> Result<ExitCode> {
    // Look for both branches before anything is started.
    let branches = [scope.branch(a)?, scope.branch(b)?];
    let dumps = [schema(scope, &branches[0], user)?, schema(scope, &branches[1], user)?];
    branch::print_difference(&compare(&std::env::temp_dir(), [a, b], dumps)?, format)
}

fn schema(scope: &Scope<'_>, branch: &Branch, user: Option<&str>) -> Result<String> {
    let own =
        if branch.origin == Some(Origin::Follow) { None } else { unless(Code::Forbidden, own_schema(scope, branch, user))? };
    own.map_or_else(|| schema_of_copy(scope, branch, user), Ok)
}

/// A developer may not connect to a protected branch, and nobody to one that follows a server. Both can be copied.
fn schema_of_copy(scope: &Scope<'_>, branch: &Branch, user: Option<&str>) -> Result<String> {
    progress::line(&format!("you may not connect to {}: reading its schema from a temporary branch", scope.in_words(branch)));
    let name = format!("diff-{}-{}", jiff::Timestamp::now().as_microsecond(), std::process::id());
    // A server of an earlier release does not know this route.
    let masking = unless(Code::NotFound, scope.client().get::<MaskingRules>(&scope.branch_path(branch, "masking-rules")))?;
    let data = masking.is_some_and(|it| !it.rules.is_empty()).then_some(Data::None);
    let new =
        NewBranch { name, data, parent: Some(branch.id.clone()), ttl_seconds: Some(COPY_TTL_SECONDS), ..NewBranch::default() };
    let signals = interrupts::catch()?;
    let BranchCreated { branch: copy, warnings, .. } = scope.client().post(&scope.path("branches"), &new)?;
    super::branch::warn(&warnings);
    let text = own_schema(scope, &copy, user);
    clean_up(scope, &scope.branch_path(&copy, ""), &signals, text)
}

fn own_schema(scope: &Scope<'_>, branch: &Branch, user: Option<&str>) -> Result<String> {
    if let Some(endpoint) = &branch.endpoint_id {
        return dump_all(scope, branch, endpoint, user);
    }
    progress::line(&format!("{} has no endpoint: starting a read-only one to read its schema", scope.in_words(branch)));
    // Ctrl-C must not leave that endpoint behind.
    let signals = interrupts::catch()?;
    let new = NewEndpoint { kind: Some(EndpointKind::ReadOnly), ..NewEndpoint::default() };
    let temporary: EndpointCreated = scope.client().post(&scope.branch_path(branch, "endpoints"), &new)?;
    let text = dump_all(scope, branch, &temporary.endpoint.id, user);
    clean_up(scope, &endpoint::path(scope, &temporary.endpoint, ""), &signals, text)
}

/// Deletes the temporary object at `path`, whether reading `text` from it has worked or not.
fn clean_up(scope: &Scope<'_>, path: &str, signals: &Signals, text: Result<String>) -> Result<String> {
    let deleted = unless(Code::NotFound, scope.client().delete(path));
    match signals.take() {
        Some(_) => Err(Error::Refused("interrupted".into())),
        None => text.and_then(|text| deleted.map(|_| text)),
    }
}

fn dump_all(scope: &Scope<'_>, branch: &Branch, endpoint: &str, user: Option<&str>) -> Result<String> {
    let (mut roles, mut schemas) = (None, String::new());
    for database in databases(scope, branch)? {
        let connection = connect(scope, branch, endpoint, &database, user)?;
        let dump = |program, arguments: &[&str]| dump(scope, branch, &connection, program, arguments);
        if roles.is_none() {
            // Without passwords, pg_dumpall reads pg_roles, which every role may read.
            let all = dump("pg_dumpall", &["--roles-only", "--no-role-passwords", "-l", &conninfo_of(&database.name)])?;
            roles = Some(all + &dump("psql", &SYSTEM_DATABASES)?);
        }
        schemas += &format!("\n-- Database {}, owned by {}\n", printable(&database.name), printable(&database.owner));
        // `--create` adds the settings and privileges of the database itself.
        schemas += &dump("pg_dump", &["--schema-only", "--create", "--no-tablespaces"])?;
        schemas += &dump("psql", &EXTENSION_VERSIONS)?;
    }
    Ok(roles.map_or_else(|| roles_without_login(scope, branch), Ok)? + &schemas)
}

/// Postgres's programs take a name with `=` for a connection string, which could name another host.
fn conninfo_of(database: &str) -> String {
    format!("dbname='{}'", database.replace('\\', r"\\").replace('\'', r"\'"))
}

fn roles_without_login(scope: &Scope<'_>, branch: &Branch) -> Result<String> {
    let branch_in_words = scope.in_words(branch);
    progress::line(&format!(
        "{branch_in_words} has no database to log in to: comparing only the names and main attributes of roles"
    ));
    let line = |Role { name, superuser, can_login, can_create_databases, .. }| {
        let flags = [(superuser, " SUPERUSER"), (can_login, " LOGIN"), (can_create_databases, " CREATEDB")];
        let flags: String = flags.iter().filter(|(has, _)| *has).map(|(_, flag)| *flag).collect();
        format!("-- Role {}{flags}\n", printable(&name))
    };
    Ok(roles(scope, branch)?.into_iter().map(line).collect())
}

/// Connects as `user`, or else as the database's owner if the server knows its password, or else as the project's first role.
fn connect(scope: &Scope<'_>, branch: &Branch, endpoint: &str, database: &Database, user: Option<&str>) -> Result<Connection> {
    let connect = |role: Option<&str>| {
        connection(
            scope,
            branch,
            &Account { role: role.map(String::from), database: Some(database.name.clone()) },
            Some(endpoint),
        )
    };
    let as_owner = || connect(Some(&database.owner)).ok().filter(|found| user.is_none() && found.api.password.is_some());
    as_owner().map_or_else(|| connect(user), Ok)
}

fn dump(scope: &Scope<'_>, branch: &Branch, connection: &Connection, name: &str, arguments: &[&str]) -> Result<String> {
    let program = postgres_client::find(name);
    let mut command = Command::new(&program);
    connection.apply(command.args(arguments).arg("-w").envs([TIME_ZONE]), Route::Direct);
    let output = command.stdin(Stdio::null()).output().map_err(|source| EndpointError::Program { program, source })?;
    let (api, said) = (&connection.api, String::from_utf8_lossy(&output.stderr));
    let place = format!("database {} on {}", quoted(&api.database), scope.in_words(branch));
    if !output.status.success() {
        let advice = match api.password {
            Some(_) => "--user names another",
            None => "the server gave no password for it: set PGPASSWORD, or name another role with --user",
        };
        let (role, status, said) = (quoted(&api.role), output.status, said.trim_end());
        return Err(Error::Refused(format!("{name} of {place} failed as role {role} ({advice}), {status}: {said}")));
    }
    // A warning names what the dump lacks, such as subscriptions.
    said.lines().for_each(|warning| progress::line(&format!("{place}: {}", printable(warning))));
    Ok(comparable(&String::from_utf8_lossy(&output.stdout)))
}
