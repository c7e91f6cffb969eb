//! Decides which variables of a `.env` file follow a checkout, and which may still lead to another database.

use super::connect::Connection;
use super::env_file::can_hold;

/// Other usual names for the two connection strings. They are only changed, never added.
const DIRECT: [&str; 5] =
    ["DIRECT_URL", "DIRECT_DATABASE_URL", "DATABASE_URL_UNPOOLED", "POSTGRES_URL_NON_POOLING", "POSTGRES_URL"];
const POOLED: [&str; 1] = ["POSTGRES_PRISMA_URL"];
/// Variables that choose a server without being a connection string.
const HOSTS: [&str; 7] = ["PGHOST", "PGHOST_UNPOOLED", "PGHOSTADDR", "PGSERVICE", "POSTGRES_HOST", "DATABASE_HOST", "DB_HOST"];

/// The variables to set in a file that has the `present` ones.
pub fn wanted(connection: &Connection, present: &[(String, String)]) -> Vec<(&'static str, String)> {
    let api = &connection.api;
    let value_of = |name: &str| present.iter().rfind(|(other, _)| other == name).map(|(_, value)| value.as_str());
    let mut variables = vec![("DATABASE_URL", api.uri.clone()), ("DATABASE_URL_POOLED", api.pooled_uri.clone())];
    let aliases = DIRECT.iter().map(|name| (*name, api.uri.clone())).chain(POOLED.map(|name| (name, api.pooled_uri.clone())));
    variables.extend(aliases.filter(|(name, _)| value_of(name).is_some_and(is_connection_string)));
    if value_of("PGHOST").is_some() {
        // The host is of no use with the old port, role or endpoint, so libpq's variables change together or not at all.
        let own_options = value_of("PGOPTIONS").unwrap_or_default().split(' ').filter(|word| !word.starts_with("endpoint="));
        let options = api.options.as_deref().into_iter().chain(own_options).collect::<Vec<_>>().join(" ");
        let authority = connection.authority.as_ref().map(|file| file.display().to_string());
        let mut libpq = vec![
            ("PGHOST", api.host.clone()),
            ("PGPORT", api.port.to_string()),
            ("PGUSER", api.role.clone()),
            ("PGDATABASE", api.database.clone()),
        ];
        libpq.extend(api.password.clone().map(|password| ("PGPASSWORD", password)));
        libpq.extend((api.options.is_some() || value_of("PGOPTIONS").is_some()).then(|| ("PGOPTIONS", options.trim().into())));
        libpq.extend(value_of("PGHOST_UNPOOLED").map(|_| ("PGHOST_UNPOOLED", api.host.clone())));
        match authority {
            Some(file) => libpq.extend([("PGSSLMODE", "verify-full".into()), ("PGSSLROOTCERT", file)]),
            None if value_of("PGSSLMODE").is_some_and(|mode| mode.starts_with("verify-")) => {}
            None => libpq.push(("PGSSLMODE", "require".into())),
        }
        if libpq.iter().all(|(_, value)| can_hold(value)) {
            variables.extend(libpq);
        }
    }
    variables
}

/// The names of the variables that choose a Postgres server, and do not name this endpoint.
pub fn leading_elsewhere<'a>(variables: &'a [(String, String)], endpoint: &str) -> Vec<&'a str> {
    let chooses = |name: &str, value: &str| is_connection_string(value) || HOSTS.contains(&name) && !value.is_empty();
    let elsewhere = variables.iter().filter(|(name, value)| chooses(name, value) && !value.contains(endpoint));
    let mut names: Vec<_> = elsewhere.map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// Also takes the forms of drivers, like `jdbc:postgresql://` and `postgresql+asyncpg://`. A reference like `${DATABASE_URL}` is none.
fn is_connection_string(value: &str) -> bool {
    let has_keyword = |keyword: &str| value.split([' ', ';']).any(|word| word.to_ascii_lowercase().starts_with(keyword));
    value.split_once("://").is_some_and(|(scheme, _)| scheme.contains("postg"))
        || has_keyword("host=") && (has_keyword("dbname=") || has_keyword("database="))
}
