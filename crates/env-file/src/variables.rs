//! Decides which variables of a `.env` file follow a checkout, and which may still lead to another database.

use crate::error::{Error, Result};
use crate::file::can_hold;
use crate::url::{Own, is_connection_string};
use ironpage_control_api::Connection;
use ironpage_endpoint::escape::printable;
use std::path::Path;

/// The two connection strings that every checkout sets.
const MAIN: &str = "DATABASE_URL";
const MAIN_POOLED: &str = "DATABASE_URL_POOLED";
/// Other usual names for the two connection strings. They are only changed, never added.
const DIRECT: [&str; 5] =
    ["DIRECT_URL", "DIRECT_DATABASE_URL", "DATABASE_URL_UNPOOLED", "POSTGRES_URL_NON_POOLING", "POSTGRES_URL"];
const POOLED: [&str; 1] = ["POSTGRES_PRISMA_URL"];
/// Variables that choose a server without being a connection string.
const HOSTS: [&str; 7] = ["PGHOST", "PGHOST_UNPOOLED", "PGHOSTADDR", "PGSERVICE", "POSTGRES_HOST", "DATABASE_HOST", "DB_HOST"];
/// A name with a word of each list is likely to be that of a connection string.
const TELLING_WORDS: [&[&str]; 2] =
    [&["DATABASE", "DATASOURCE", "DB", "JDBC", "PG", "POSTGRES", "POSTGRESQL"], &["CONNECTION", "DSN", "URI", "URL"]];
/// References may double a value again and again. Beyond this length, they stay as they are.
const EXPANDED_BYTES_MAX: usize = 4096;

type Variables = [(String, String)];

/// The variables that a checkout sets in a file, and its warnings.
#[derive(Default)]
pub struct Changes {
    pub variables: Vec<(&'static str, String)>,
    pub warnings: Vec<String>,
}

/// The changes for a file that has the `present` variables. `ca_file` has the proxy's CA, if that is a private one.
pub fn wanted(api: &Connection, ca_file: Option<&Path>, present: &Variables) -> Result<Changes> {
    let mut changes = Changes::default();
    let before = expanded(present, &[]);
    let old = |name: &str| value_in(&before, name).unwrap_or_default();
    changes.point(MAIN, old(MAIN), &api.uri)?;
    // A new pooled string must lead to the same schema as the direct one.
    let model = if old(MAIN_POOLED).is_empty() && Own::of(old(MAIN)).is_some() { MAIN } else { MAIN_POOLED };
    changes.point(MAIN_POOLED, old(model), &api.pooled_uri)?;
    let aliases = DIRECT.iter().map(|name| (*name, &api.uri)).chain(POOLED.map(|name| (name, &api.pooled_uri)));
    let (literals, references): (Vec<_>, Vec<_>) =
        aliases.partition(|(name, _)| value_in(present, name).is_some_and(is_connection_string));
    for (name, uri) in literals {
        changes.point(name, old(name), uri)?;
    }
    // A reference to a variable that has changed follows by itself.
    let after = expanded(present, &changes.variables);
    for (name, uri) in references {
        if value_in(&after, name).is_some_and(|value| is_connection_string(value) && !value.contains(&api.endpoint_id)) {
            changes.point(name, old(name), uri)?;
        }
    }
    changes.variables.extend(of_libpq(api, ca_file, present));
    Ok(changes)
}

impl Changes {
    /// Sets a variable to `uri`, with the parts of its `old` value that belong to the application.
    fn point(&mut self, name: &'static str, old: &str, uri: &str) -> Result<()> {
        let own = Own::of(old);
        if let Some(parameter) = own.as_ref().and_then(Own::with_reference) {
            return Err(Error::Refused(printable(&format!(
                ".env is not changed: the parameter `{parameter}` of {name} refers to a variable that no earlier line sets. Write \
                 its value there, or %24 for a dollar sign"
            ))));
        }
        self.warnings.extend(match &own {
            Some(own) => own.unusual_driver().map(|driver| {
                format!("{name} has libpq's parameters, like sslmode, which {driver} does not take from a URL: pass them in its own way")
            }),
            None if is_connection_string(old) || old.contains('$') => Some(format!(
                "{name} is a plain URL now. Its old value was in another form, so add any parameters of that, like a schema"
            )),
            None => (!old.is_empty()).then(|| format!("{name} is replaced, although its old value was not a Postgres URL")),
        });
        self.variables.push((name, own.map_or(uri.into(), |own| own.at(uri))));
        Ok(())
    }
}

/// The host is of no use with the old port, role or endpoint, so libpq's variables change together or not at all.
fn of_libpq(api: &Connection, ca_file: Option<&Path>, present: &Variables) -> Vec<(&'static str, String)> {
    let value_of = |name: &str| value_in(present, name);
    let own_options = value_of("PGOPTIONS").unwrap_or_default().split(' ').filter(|word| !word.starts_with("endpoint="));
    let options = api.options.as_deref().into_iter().chain(own_options).collect::<Vec<_>>().join(" ");
    let authority = ca_file.map(|file| file.display().to_string());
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

    if value_of("PGHOST").is_some() && libpq.iter().all(|(_, value)| can_hold(value)) { libpq } else { Vec::new() }
}

/// The names of the variables that choose a Postgres server, or may do so, and do not name this endpoint. Their references are
/// expanded.
pub fn leading_elsewhere<'a>(variables: impl Iterator<Item = &'a (String, String)>, endpoint: &str) -> Vec<&'a str> {
    let is_telling = |name: &str| TELLING_WORDS.iter().all(|words| name.split('_').any(|word| words.contains(&word)));
    let chooses = |name: &str, value: &str| {
        let is_known = HOSTS.iter().chain(&DIRECT).chain(&POOLED).chain(&[MAIN, MAIN_POOLED]).any(|known| *known == name);
        is_connection_string(value) || is_known && !value.is_empty() || is_telling(name) && value.starts_with('$')
    };
    let elsewhere = variables.filter(|(name, value)| chooses(name, value) && !value.contains(endpoint));
    let mut names: Vec<_> = elsewhere.map(|(name, _)| name.as_str()).collect();
    names.sort_unstable();
    names.dedup();
    names
}

/// The variables, with `$NAME`, `${NAME}` and `${NAME:-DEFAULT}` replaced. A value is that in `set`, or else that of an earlier
/// line. Other references stay as they are.
pub fn expanded(variables: &Variables, set: &[(&str, String)]) -> Vec<(String, String)> {
    let mut done: Vec<(String, String)> = Vec::new();
    for (name, value) in variables {
        let known = |name: &str| {
            set.iter().find(|(other, _)| *other == name).map(|(_, value)| value.as_str()).or_else(|| value_in(&done, name))
        };
        let mut pieces = value.split('$');
        let mut text = pieces.next().unwrap_or_default().to_string();
        for piece in pieces {
            let (reference, rest) = piece.strip_prefix('{').and_then(|inner| inner.split_once('}')).unwrap_or_else(|| {
                piece.split_at(piece.find(|it: char| !it.is_ascii_alphanumeric() && it != '_').unwrap_or(piece.len()))
            });
            let (other, default) = reference.split_once(":-").map_or((reference, None), |(name, default)| (name, Some(default)));
            match known(other).filter(|value| !value.is_empty() || default.is_none()).or(default) {
                Some(value) if text.len() + value.len() <= EXPANDED_BYTES_MAX => text.extend([value, rest]),
                _ => text.extend(["$", piece]),
            }
        }
        done.push((name.clone(), text));
    }
    done
}

fn value_in<'a>(variables: &'a Variables, name: &str) -> Option<&'a str> {
    variables.iter().rfind(|(other, _)| other == name).map(|(_, value)| value.as_str())
}

#[cfg(test)]
mod tests {
    use super::*;

    const NEW: &str = "postgresql://a@ep-n.db/d?sslmode=require";

    /// The changes, and the variables that still lead elsewhere.
    fn checkout(file: &str) -> Result<(Changes, String)> {
        let api = serde_json::json!({ "uri": NEW, "pooled_uri": NEW, "endpoint_id": "ep-n", "host": "ep-n.db",
            "pooled_host": "ep-n.db", "port": 5, "database": "d", "role": "a" });
        let connection: Connection = serde_json::from_value(api).unwrap();
        let present: Vec<_> = file.lines().filter_map(|line| line.split_once('=')).map(|(a, b)| (a.into(), b.into())).collect();
        let changes = wanted(&connection, None, &present)?;
        let after = expanded(&present, &changes.variables);
        let others = after.iter().filter(|(name, _)| changes.variables.iter().all(|(set, _)| set != name));
        let stale = leading_elsewhere(others, "ep-n").join(" ");
        Ok((changes, stale))
    }

    #[test]
    fn references_and_keyword_lists_follow_a_checkout_or_are_named() {
        let (changes, stale) = checkout(
            "S=shop\nPROD=postgresql://u:$SECRET@old/a?schema=${S}\nDATABASE_URL=${PROD}\nDIRECT_URL=$PROD\nPOSTGRES_URL=${DATABASE_URL}\n\
             DATABASE_URL_UNPOOLED=host=old port=1 schema=${UNSET:-shop}\nDIRECT_DATABASE_URL=${UNSET}\nOTHER=host=old port=1\n\
             COPY=${PROD}\nREPORTS_DB_URL=$UNSET\nAPI_URL=${UNSET}",
        )
        .unwrap();
        let set = [MAIN, MAIN_POOLED, "DATABASE_URL_UNPOOLED", "DIRECT_URL"].map(|name| (name, format!("{NEW}&schema=shop")));
        assert_eq!((changes.variables, changes.warnings.len()), (set.to_vec(), 0));
        assert_eq!(stale, "COPY DIRECT_DATABASE_URL OTHER PROD REPORTS_DB_URL");
    }

    #[test]
    fn parameters_that_cannot_be_kept_cause_a_warning_or_a_refusal() {
        for value in ["${UNSET}", "Host=old;Search Path=shop", "postgresql+asyncpg://old/a", "mysql://old/a", "file:./dev.db"] {
            assert!(checkout(&format!("DATABASE_URL={value}")).unwrap().0.warnings[0].starts_with("DATABASE_URL "), "{value}");
        }
        assert!(
            checkout("DATABASE_URL=postgres://old/a?schema=${UNSET}").is_err_and(|error| error.to_string().contains("`schema`"))
        );
    }
}
