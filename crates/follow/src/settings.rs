//! The source's settings that give its data their meaning. No WAL has them, so the first copy writes them into the followed branch's
//! postgresql.conf, as an import does.

use crate::error::{Error, Result};
use crate::locale;
use crate::pq::{Connection, Purpose};
use ironpage_layout::postgres::settings::{self, Scope, Setting};
use std::path::Path;

/// SQLSTATE insufficient_privilege.
const NOT_ALLOWED: &str = "42501";
const TIME_ZONES: &str = "/usr/share/zoneinfo";

/// The extension is named for servers that are started by hand: without it, they would take missing pages for empty ones.
const HEADER: &str = "# Made by `ironpage follow`, with the source's settings that belong to the data. Edit it, or use ALTER SYSTEM: both\n\
    # belong to the branch, and every start has them again.\n\
    shared_preload_libraries = 'ironpage'\n\
    log_line_prefix = '%m [%p] '\n";
const ADVICE: &str = "On a branch, use ALTER SYSTEM, or `ironpage setting` in a project";

pub struct Taken {
    /// The text of postgresql.conf.
    pub file: String,
    /// A sentence for each kind of setting that stays behind.
    pub warnings: Vec<String>,
}

/// Asks over SQL, because the configuration files need not be in the data directory.
pub fn take(conninfo: &str) -> Result<Taken> {
    let (mut connection, purpose) = match Connection::any_database_for(conninfo, Purpose::Settings) {
        Ok(connection) => (connection, Purpose::Settings),
        // A proxy may need the options to find the server.
        Err(_) => (Connection::any_database(conninfo)?, Purpose::Any),
    };
    let mut warnings = Vec::new();
    // Only the files show an application's own settings, such as `app.region`.
    let in_files = "SELECT name, setting FROM pg_catalog.pg_file_settings WHERE applied ORDER BY seqno";
    let mut all = match ask(&mut connection, in_files) {
        Err(Error::SourceSays { sqlstate, .. }) if sqlstate == NOT_ALLOWED => {
            warnings.push(
                "the role may not read pg_file_settings, so branches get only those of the source's settings that pg_settings shows to it"
                    .into(),
            );
            Vec::new()
        }
        result => result?,
    };
    let in_force = "SELECT name, pg_catalog.current_setting(name) FROM pg_catalog.pg_settings
                    WHERE source IN ('environment variable', 'configuration file', 'command line')";
    all.extend(ask(&mut connection, in_force)?);
    // ALTER ROLE and ALTER DATABASE hide the server's value, but not from a replication connection (InitPostgres, postinit.c).
    let hidden = "SELECT name, '' FROM pg_catalog.pg_settings WHERE source IN ('global', 'database', 'user', 'database user')";
    let hidden = names_of_data(&mut connection, hidden)?;
    if !hidden.is_empty() {
        let mut replication = Connection::replication_for(conninfo, purpose)?;
        for name in hidden.iter().filter(|name| !name.contains('.')) {
            let value = replication.rows(&format!("SHOW {name}"))?.into_iter().flatten().next().flatten();
            all.push(Setting::new(name, value.ok_or_else(|| Error::Source(format!("SHOW {name} said nothing")))?));
        }
    }
    let of_client = names_of_data(&mut connection, "SELECT name, '' FROM pg_catalog.pg_settings WHERE source = 'client'")?;
    if !of_client.is_empty() {
        let names = of_client.join(", ");
        warnings.push(format!(
            "branches may lack the source's values of these settings, because the connection has its own: {names}. {ADVICE}"
        ));
    }

    let all = settings::last_of_each(all);
    let of = |scope| all.iter().filter(move |setting| Scope::of(&setting.name) == Some(scope));
    let (kept, unusable): (Vec<_>, Vec<_>) = of(Scope::Data).partition(|setting| works_here(setting));
    let libraries = of(Scope::Libraries).filter(|setting| !setting.value.is_empty()).collect();
    for (left, why) in [(unusable, "this machine lacks what they name"), (libraries, "a follower takes over no libraries")] {
        if !left.is_empty() {
            let listed = settings::render(left).trim_end().replace('\n', ", ");
            warnings.push(format!("branches do not get these settings, because {why}: {listed}. {ADVICE}"));
        }
    }
    Ok(Taken { file: format!("{HEADER}{}", settings::render(kept)), warnings })
}

/// The names in a query's result that are those of settings which belong to the data.
fn names_of_data(connection: &mut Connection, query: &str) -> Result<Vec<String>> {
    let names = ask(connection, query)?.into_iter().map(|setting| setting.name);
    Ok(names.filter(|name| Scope::of(name) == Some(Scope::Data)).collect())
}

fn ask(connection: &mut Connection, query: &str) -> Result<Vec<Setting>> {
    let setting = |row: Vec<Option<String>>| Some(Setting::new(row.first()?.clone()?, row.get(1)?.clone()?));
    Ok(connection.ask(query, &[])?.into_iter().filter_map(setting).collect())
}

/// Postgres does not start with a locale, a time zone or a file of abbreviations that its machine lacks.
fn works_here(Setting { name, value }: &Setting) -> bool {
    // The source's files had an unknown encoding.
    !value.contains('\u{FFFD}')
        && match name.to_ascii_lowercase().as_str() {
            "lc_messages" | "lc_monetary" | "lc_numeric" | "lc_time" => locale::is_here(value),
            // Offsets and POSIX rules have digits, and need no file.
            "timezone" => {
                ["UTC", "GMT"].contains(&value.as_str())
                    || value.contains(|c: char| c.is_ascii_digit())
                    || Path::new(TIME_ZONES).join(value).is_file()
            }
            "timezone_abbreviations" => ["Default", "Australia", "India"].contains(&value.as_str()),
            _ => true,
        }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn settings_that_would_keep_postgres_from_starting_stay_behind() {
        for (name, good, bad) in [
            ("lc_time", "C", "xx_XX.UTF-8"),
            ("TimeZone", "<+03>-03", "Mars/Olympus"),
            ("timezone_abbreviations", "India", "Ours"),
            ("search_path", "shop", "sh\u{FFFD}p"),
        ] {
            assert!(works_here(&Setting::new(name, good)) && !works_here(&Setting::new(name, bad)), "{name}");
        }
    }
}
