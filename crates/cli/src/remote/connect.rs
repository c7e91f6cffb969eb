//! `connstr` and `psql`: how a client reaches a branch through the SQL proxy.

use super::endpoint_name;
use super::target::{Scope, Target};
use crate::arguments::connect::{Account, Choice};
use crate::error::{Error, Result, unless};
use crate::output::text::quoted;
use crate::{output, postgres_client};
use ironpage_control_api as api;
use ironpage_control_api::{Branch, Code, Server};
use ironpage_control_client::login::store_ca;
use ironpage_control_client::with_query;
use ironpage_endpoint::escape::{percent_encode, printable};
use ironpage_endpoint::{Error as EndpointError, progress};
use std::ffi::OsString;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::Command;

/// A connection of the API, completed for this machine.
pub struct Connection {
    pub api: api::Connection,
    /// The file with the proxy's CA, if that is a private one.
    pub authority: Option<PathBuf>,
}

impl Connection {
    /// Under `sslmode=require`, libpq accepts any certificate, and node-postgres only those of public authorities. Both understand
    /// `verify-full` with `sslrootcert`.
    pub fn of(target: &Target, mut api: api::Connection) -> Result<Connection> {
        let server: Server = target.client.get("/v1/server")?;
        let is_own = |file: &PathBuf, pem: &str| std::fs::read_to_string(file).is_ok_and(|own| own.trim() == pem.trim());
        let file = |pem: String| {
            let own = target.ca_file.as_ref().and_then(|file| file.canonicalize().ok()).filter(|file| is_own(file, &pem));
            own.map_or_else(|| store_ca(&pem), Ok)
        };
        let authority = server.certificate_authority.map(file).transpose()?;
        for uri in [&mut api.uri, &mut api.pooled_uri] {
            *uri = completed(uri, authority.as_ref());
        }
        Ok(Connection { api, authority })
    }

    pub fn warn_without_password(&self) {
        self.api.note.iter().for_each(|note| progress::line(&printable(note)));
    }

    /// Sets the environment of one of Postgres's programs. Other users cannot read it, unlike the arguments.
    pub fn apply(&self, command: &mut Command, route: Route) {
        let api = &self.api;
        let (host, options) =
            if route == Route::Pooled { (&api.pooled_host, &api.pooled_options) } else { (&api.host, &api.options) };
        // Both variables would override the address.
        command.env_remove("PGSERVICE").env_remove("PGHOSTADDR");
        command.env("PGHOST", host).env("PGPORT", api.port.to_string()).env("PGUSER", &api.role).env("PGDATABASE", &api.database);
        command.envs(api.password.as_ref().map(|password| ("PGPASSWORD", password)));
        if let Some(options) = options {
            command.env("PGOPTIONS", format!("{options} {}", std::env::var("PGOPTIONS").unwrap_or_default()).trim_end());
        }
        match &self.authority {
            Some(file) => command.env("PGSSLMODE", "verify-full").env("PGSSLROOTCERT", file),
            None if std::env::var("PGSSLMODE").is_ok_and(|mode| mode.starts_with("verify-")) => command,
            None => command.env("PGSSLMODE", "require"),
        };
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Direct,
    Pooled,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Proxies {
    One,
    All,
}

/// The result has no byte that means something within the quotes of a shell or a `.env` file.
fn completed(uri: &str, authority: Option<&PathBuf>) -> String {
    let uri = percent_encode(uri.as_bytes(), b"-._~:/?[]@&=%+,");
    let Some(file) = authority else { return uri };
    let (base, query) = uri.split_once('?').unwrap_or((&uri, ""));
    let others = query.split('&').filter(|part| !part.is_empty() && !part.starts_with("sslmode="));
    let file = percent_encode(file.as_os_str().as_encoded_bytes(), b"-._/");
    others.fold(format!("{base}?sslmode=verify-full&sslrootcert={file}"), |uri, part| uri + "&" + part)
}

/// The connection to this endpoint of the branch, or else to its read-write endpoint.
pub fn connection(scope: &Scope<'_>, branch: &Branch, account: &Account, endpoint: Option<&str>) -> Result<Connection> {
    through(scope, branch, account, (endpoint, Proxies::One))
}

fn through(
    scope: &Scope<'_>,
    branch: &Branch,
    account: &Account,
    (endpoint, proxies): (Option<&str>, Proxies),
) -> Result<Connection> {
    let all = (proxies == Proxies::All).then_some("true");
    let parameters = [
        ("role", account.role.as_deref()),
        ("database", account.database.as_deref()),
        ("endpoint", endpoint),
        ("all_proxies", all),
    ];
    let asked = scope.client().get(&with_query(&scope.branch_path(branch, "connection"), parameters));
    // A branch that follows a server cannot get an endpoint, and the server's error says so.
    let found = if branch.origin == Some(api::Origin::Follow) { Some(asked?) } else { unless(Code::NoEndpoint, asked)? };
    let (start, name) = (scope.command("endpoint start"), quoted(&branch.name));
    let none = || Error::Refused(format!("{} has no endpoint: `{start} {name}` makes one", scope.in_words(branch)));
    Connection::of(scope.target, found.ok_or_else(none)?)
}

/// An endpoint's id may stand for the branch, because that is the only way to name a read-only endpoint.
fn chosen(scope: &Scope<'_>, name: Option<&str>, choice: &Choice, proxies: Proxies) -> Result<Connection> {
    let connection = match name.filter(|name| endpoint_name::is_id(name)) {
        Some(id) => through(scope, &scope.branch(&endpoint_name::find(scope, id)?.branch_id)?, &choice.account, (name, proxies))?,
        None => through(scope, &scope.branch_or_current(name)?, &choice.account, (None, proxies))?,
    };
    connection.warn_without_password();
    Ok(connection)
}

pub fn connstr(scope: &Scope<'_>, branch: Option<&str>, choice: &Choice, proxies: Proxies) -> Result<()> {
    let connection = chosen(scope, branch, choice, proxies)?.api;
    output::line(if choice.pooled { &connection.pooled_uri } else { &connection.uri })
}

/// Returns only if it fails.
pub fn psql(scope: &Scope<'_>, branch: Option<&str>, choice: &Choice, arguments: &[OsString]) -> Result<()> {
    let program = postgres_client::find("psql");
    let mut command = Command::new(&program);
    chosen(scope, branch, choice, Proxies::One)?.apply(&mut command, if choice.pooled { Route::Pooled } else { Route::Direct });
    let source = command.args(arguments).exec();
    Err(EndpointError::Program { program, source }.into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_strings_verify_a_private_ca_and_are_safe_to_quote() {
        let uri = "postgresql://a:b'$(c)\n%40@[::1]:5/d?sslmode=require&options=endpoint%3Dep-x";
        let safe = "postgresql://a:b%27%24%28c%29%0A%40@[::1]:5/d?";
        assert_eq!(completed(uri, None), format!("{safe}sslmode=require&options=endpoint%3Dep-x"));
        assert_eq!(
            completed(uri, Some(&"/it's a&b/ca.crt".into())),
            format!("{safe}sslmode=verify-full&sslrootcert=/it%27s%20a%26b/ca.crt&options=endpoint%3Dep-x")
        );
    }
}
