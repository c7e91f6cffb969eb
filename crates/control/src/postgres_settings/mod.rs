//! Reads and changes the settings of Postgres on a branch. ALTER SYSTEM stores them, so they are part of the branch and its history.

pub mod allowed;

use crate::error::{Error, Result, quoted};
use crate::names;
use crate::sql::Postgres;
use ironpage_control_api::{Code, PostgresSetting, PostgresSettings, PostgresSettingsChange};
use ironpage_layout::postgres::settings::Scope;
use postgres_protocol::escape::{escape_identifier, escape_literal};
use std::collections::{BTreeMap, BTreeSet};

const LIBRARIES: &str = "shared_preload_libraries";
const WAL_LEVEL: &str = "wal_level";
const WAL_LEVEL_DEFAULT: &str = "replica";
const CRON_DATABASE: &str = "cron.database_name";
/// The prefixes of settings that have no effect without their library.
const LIBRARY_OF_PREFIX: [(&str, &str); 2] = [("auto_explain.", "auto_explain"), ("cron.", "pg_cron")];

/// Values by name, in small letters.
pub type Chosen = BTreeMap<String, String>;

/// The libraries of a list, without Ironpage's own, which is always loaded.
fn libraries(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(|name| name.trim().trim_matches('"')).filter(|name| !["", "ironpage"].contains(name))
}

/// Leaves out settings that only a superuser can have chosen, because they may contain secrets.
pub async fn chosen(postgres: &Postgres) -> Result<Chosen> {
    allowed_in(postgres, "postgresql.auto.conf").await.map(without_defaults)
}

/// The branch's defaults that give its data a meaning, as far as a project may choose them. An import keeps the source's there.
pub async fn defaults(postgres: &Postgres) -> Result<Chosen> {
    let mut defaults = allowed_in(postgres, "postgresql.conf").await?;
    defaults.retain(|name, _| Scope::of(name) == Some(Scope::Data));
    Ok(defaults)
}

async fn allowed_in(postgres: &Postgres, file: &str) -> Result<Chosen> {
    let query = "SELECT lower(name) || '=' || setting FROM pg_file_settings \
        WHERE sourcefile LIKE '%/' || $1 AND name IS NOT NULL ORDER BY seqno";
    let lines = postgres.texts(query, &[&file]).await?;
    let pairs = lines.iter().filter_map(|line| line.split_once('=')).filter(|(name, _)| allowed::is_allowed(name));
    Ok(pairs.map(|(name, value)| (name.into(), value.into())).collect())
}

/// Leaves out the values that [`write`] stores in place of a removal.
fn without_defaults(mut settings: Chosen) -> Chosen {
    settings.retain(|name, value| name != WAL_LEVEL || !value.eq_ignore_ascii_case(WAL_LEVEL_DEFAULT));
    let list = settings.remove(LIBRARIES).map(|list| libraries(&list).collect::<Vec<_>>().join(", "));
    settings.extend(list.filter(|list| !list.is_empty()).map(|list| (LIBRARIES.into(), list)));
    settings
}

pub async fn read(postgres: &Postgres) -> Result<PostgresSettings> {
    let settings = chosen(postgres).await?.into_iter().map(|(name, value)| PostgresSetting { name, value }).collect();
    // Reading pg_file_settings has set these flags in our session, even if a reload is still on its way (show_all_file_settings).
    let mut pending_restart = postgres.texts("SELECT lower(name) FROM pg_settings WHERE pending_restart ORDER BY 1", &[]).await?;
    let mut warnings = Vec::new();
    if pending_restart.iter().any(|name| name == WAL_LEVEL) {
        let query = "SELECT slot_name::text FROM pg_replication_slots WHERE slot_type = 'logical' AND NOT temporary ORDER BY 1";
        let slots = postgres.texts(query, &[]).await?.join(", ");
        if !slots.is_empty() {
            pending_restart.retain(|name| name != WAL_LEVEL);
            warnings.push(format!(
                "{WAL_LEVEL} stays logical while the branch has replication slots: {slots}. Drop them with \
                 pg_drop_replication_slot(), and then restart the endpoint"
            ));
        }
    }
    Ok(PostgresSettings { settings, pending_restart, warnings })
}

/// Makes the whole change, or goes back to `before`: what the branch had before the first attempt.
pub async fn change(postgres: &Postgres, before: &Chosen, change: &PostgresSettingsChange, first_database: &str) -> Result<()> {
    let mut after = before.clone();
    after.retain(|name, _| !change.reset.contains(name));
    after.extend(change.set.iter().map(|setting| (setting.name.clone(), setting.value.clone())));
    let mut after = without_defaults(after);
    // pg_cron's own default is the administration database, where no owner can create it.
    if preloads(&after, "pg_cron") {
        after.entry(CRON_DATABASE.into()).or_insert_with(|| first_database.into());
    }
    let outcome = async {
        for (name, value) in after.iter().filter(|(name, value)| before.get(*name) != Some(value)) {
            check(postgres, &after, name, value).await?;
        }
        write(postgres, &after).await
    };
    match outcome.await {
        Err(error) if error.code != Code::Unavailable => {
            write(postgres, before).await?;
            Err(if error.code == Code::Internal { error } else { Error::invalid(error.message) })
        }
        outcome => outcome,
    }
}

fn preloads(settings: &Chosen, library: &str) -> bool {
    settings.get(LIBRARIES).is_some_and(|list| libraries(list).any(|name| name == library))
}

/// Makes the checks that ALTER SYSTEM leaves out.
async fn check(postgres: &Postgres, after: &Chosen, name: &str, value: &str) -> Result<()> {
    let refuse = |why: String| Err(Error::invalid(why));
    if let Some((_, library)) =
        LIBRARY_OF_PREFIX.iter().find(|(prefix, library)| name.starts_with(prefix) && !preloads(after, library))
    {
        return refuse(format!("{name} has no effect unless {LIBRARIES} has {library}. Set both"));
    }
    match name {
        LIBRARIES => {
            let query = "SELECT name FROM pg_config WHERE name = 'PKGLIBDIR' \
                AND (pg_stat_file(setting || '/' || $1 || '.so', true)).size IS NOT NULL";
            for library in libraries(value) {
                if postgres.texts(query, &[&library]).await?.is_empty() {
                    return refuse(format!(
                        "the library {} is not installed on the server for this version of Postgres",
                        quoted(library)
                    ));
                }
            }
        }
        CRON_DATABASE if names::is_reserved_database(value) || postgres.database_oid(value).await?.is_none() => {
            return refuse(format!(
                "the branch has no database {} for pg_cron. Set {CRON_DATABASE} to one that it has",
                quoted(value)
            ));
        }
        CRON_DATABASE => {}
        _ if !is_known(postgres, name).await? => {
            let hint =
                if name.starts_with("cron.") { " If you have just preloaded pg_cron, restart the endpoint first" } else { "" };
            return refuse(format!("the endpoint's Postgres has no setting {name}.{hint}"));
        }
        _ => {}
    }
    Ok(())
}

/// Postgres cannot check the settings of a library that is not loaded. pg_cron can only be loaded at a start.
async fn is_known(postgres: &Postgres, name: &str) -> Result<bool> {
    if name.starts_with("auto_explain.") {
        postgres.change("LOAD 'auto_explain'").await?;
    }
    Ok(!postgres.texts("SELECT name FROM pg_settings WHERE lower(name) = $1", &[&name]).await?.is_empty())
}

/// The extension makes our ALTER SYSTEM wait until a quorum has the file.
pub async fn write(postgres: &Postgres, wanted: &Chosen) -> Result<()> {
    let present = chosen(postgres).await?;
    for name in present.keys().chain(wanted.keys()).collect::<BTreeSet<_>>() {
        let (value, identifier) = (wanted.get(name), escape_identifier(name));
        if value == present.get(name) {
            continue;
        }
        // Postgres 15 refuses a name that the session has never seen (AlterSystemSetConfigFile).
        if !is_known(postgres, name).await? {
            postgres.change(&format!("SET {identifier} = ''")).await?;
        }
        let statement = match (name.as_str(), value) {
            // The supervisor puts these two on the command line, so Postgres would not report their removal as pending.
            (LIBRARIES, _) => {
                let all = ["ironpage"].into_iter().chain(libraries(value.map_or("", String::as_str)));
                format!("SET {identifier} = {}", all.map(escape_literal).collect::<Vec<_>>().join(", "))
            }
            (WAL_LEVEL, None) => format!("SET {identifier} = {WAL_LEVEL_DEFAULT}"),
            (_, Some(value)) => format!("SET {identifier} = {}", escape_literal(value)),
            (_, None) => format!("RESET {identifier}"),
        };
        postgres.change(&format!("ALTER SYSTEM {statement}")).await?;
    }
    postgres.change("SELECT pg_reload_conf()").await
}
