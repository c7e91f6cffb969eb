//! Makes the load compute indexes, generated columns, checks and materialized views as the sessions of the database's users would.
//!
//! The body of a function finds its names when it runs, so with another `search_path` it may silently treat `citext` as `text`. It may
//! also depend on the time zone, although it is declared immutable. A session's path is not enough, because from Postgres 17 on,
//! CREATE INDEX replaces it (`RestrictSearchPath` in guc.c). So the functions themselves have the users' settings during the load.

use crate::error::{Error, Result};
use crate::sql::Postgres;
use postgres_protocol::escape::{escape_identifier as name_of, escape_literal};
use serde::Deserialize;

const PATH: &str = "search_path";
const TIME_ZONE: &str = "timezone";
const DATE_STYLE: &str = "datestyle";

/// The settings that change results. The load's own sessions have other values than the default for some of them.
const DEFAULTS: &str =
    "SELECT jsonb_build_object('name', lower(name), 'value', reset_val, 'is_needed', setting <> reset_val)::text
    FROM pg_settings WHERE lower(name) = ANY ('{search_path,timezone,timezone_abbreviations,datestyle,intervalstyle,lc_monetary,
        lc_numeric,lc_time,default_text_search_config,bytea_output,extra_float_digits,xmlbinary,xmloption}')";
/// In the order in which they take precedence (`process_settings` in postinit.c).
const CHOICES: &str = "SELECT jsonb_build_object('name', lower(option_name), 'value', option_value, 'role', rolname)::text
    FROM pg_db_role_setting LEFT JOIN pg_roles r ON r.oid = setrole, pg_options_to_table(setconfig)
    WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database())) AND option_name !~ '[.]'
        AND rolname IS DISTINCT FROM current_user ORDER BY setrole = 0, setdatabase = 0, setrole";
const OWNER: &str = "SELECT pg_get_userbyid(datdba)::text FROM pg_database WHERE datname = current_database()";
/// Leaves out functions that only others call, because they must inherit the settings of their callers.
const FUNCTIONS: &str = "SELECT jsonb_build_object('signature', (pg_identify_object(p.tableoid, p.oid, 0)).identity,
        'own_settings', ARRAY(SELECT lower(option_name) FROM pg_options_to_table(proconfig)))::text
    FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_namespace n ON n.oid = pronamespace
    WHERE lanname NOT IN ('c', 'internal') AND nspname !~ '^pg_' AND nspname <> 'information_schema'
        AND p.oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = p.tableoid
            AND classid <> ALL ('{pg_proc,pg_rewrite,pg_policy,pg_trigger,pg_event_trigger}'::regclass[]))
        AND p.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e')";
/// Finds the immutable functions that read a setting with a dot, which the target does not get.
const READERS: &str = r"SELECT format('function %s reads the setting %s', p.oid::regprocedure, found[1])
    FROM pg_proc p, regexp_matches(CASE WHEN p.oid >= 16384 AND provolatile = 'i' AND prokind = 'f' THEN pg_get_functiondef(p.oid) END,
        'current_setting\s*\(\s*''([^'']+\.[^'']+)', 'gi') found
    WHERE lower(found[1]) NOT IN (SELECT lower(option_name) FROM pg_options_to_table(proconfig))
        AND (current_setting(found[1], true) <> '' OR lower(found[1]) IN (SELECT lower(option_name)
            FROM pg_db_role_setting, pg_options_to_table(setconfig)
            WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))))
        AND p.oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e')";
const OTHER_SUPERUSERS: &str = "SELECT rolname::text FROM pg_roles WHERE rolsuper AND rolname <> current_user";

#[derive(Deserialize)]
struct Setting {
    name: String,
    value: String,
    /// Whether some session of the load has another value.
    is_needed: bool,
}

/// A value from ALTER DATABASE or ALTER ROLE.
#[derive(Deserialize)]
struct Choice {
    name: String,
    value: String,
    role: Option<String>,
}

#[derive(Deserialize)]
struct Function {
    signature: String,
    own_settings: Vec<String>,
}

/// The settings of a new session of the database's owner, and the functions that need them.
pub struct Computing {
    settings: Vec<Setting>,
    functions: Vec<Function>,
    has_other_superusers: bool,
}

impl Computing {
    pub async fn read(source: &Postgres, target: &Postgres) -> Result<Computing> {
        let (mut settings, choices) = (target.objects::<Setting>(DEFAULTS).await?, source.objects(CHOICES).await?);
        let owner = source.texts(OWNER, &[]).await?.concat();
        for setting in &mut settings {
            let value = users_value(setting, &choices, &owner);
            // pg_restore has a path and a time zone of its own.
            setting.is_needed |= value != setting.value || [PATH, TIME_ZONE].contains(&setting.name.as_str());
            setting.value = value;
        }
        settings.retain(|setting| setting.is_needed);
        let has_other_superusers = !source.texts(OTHER_SUPERUSERS, &[]).await?.is_empty();
        Ok(Computing { settings, functions: source.objects(FUNCTIONS).await?, has_other_superusers })
    }

    /// pg_dump postpones a function that depends on a constraint, so this leaves out those that do not exist yet.
    pub async fn give_to_functions(&mut self, target: &Postgres) -> Result<()> {
        let signatures = Vec::from_iter(self.functions.iter().map(|function| function.signature.as_str()));
        let missing =
            target.texts("SELECT it FROM unnest($1::text[]) it WHERE to_regprocedure(it) IS NULL", &[&signatures]).await?;
        self.functions.retain(|function| !missing.contains(&function.signature));
        target.change(&(self.set(|_| true) + &self.alter(|name| format!("SET {name} FROM CURRENT")))).await
    }

    pub async fn take_from_functions(&self, target: &Postgres) -> Result<()> {
        target.change(&self.alter(|name| format!("RESET {name}"))).await
    }

    /// The values of rules need these settings. The source's rows read the same with any of them.
    pub fn for_rows(&self) -> String {
        self.set(|name| [TIME_ZONE, DATE_STYLE].contains(&name))
    }

    /// Superusers get their attribute after the load. Policies would hide rows from their views until then, so those must fail instead.
    pub fn for_views(&self) -> String {
        format!("SET row_security = {};{}", !self.has_other_superusers, self.set(|_| true))
    }

    fn set(&self, is_wanted: impl Fn(&str) -> bool) -> String {
        let set = |it: &Setting| format!("SELECT pg_catalog.set_config('{}', {}, false);", it.name, escape_literal(&it.value));
        self.settings.iter().filter(|setting| is_wanted(&setting.name)).map(set).collect()
    }

    fn alter(&self, action: impl Fn(&str) -> String) -> String {
        let alter = |Function { signature, own_settings }: &Function| {
            let lacking = self.settings.iter().filter(|setting| !own_settings.contains(&setting.name));
            let actions = Vec::from_iter(lacking.map(|setting| action(&setting.name))).join(" ");
            (!actions.is_empty()).then(|| format!("ALTER FUNCTION {signature} {actions};"))
        };
        self.functions.iter().filter_map(alter).collect()
    }
}

pub async fn refuse_readers_of_lost_settings(source: &Postgres) -> Result<()> {
    let Some(reader) = source.texts(READERS, &[]).await?.pop() else { return Ok(()) };
    Err(Error::conflict(format!(
        "the immutable {reader}, so indexes and generated columns would get other values. Settings with a dot are not copied, because \
         they may be secrets. On the parent, put the value into the function, or declare it STABLE if nothing stores its results"
    )))
}

/// The application may have another role than the owner, so the paths of the other roles follow the owner's.
fn users_value(default: &Setting, choices: &[Choice], owner: &str) -> String {
    let choices = choices.iter().filter(|choice| choice.name == default.name);
    let (own, others): (Vec<_>, Vec<_>) = choices.partition(|choice| choice.role.as_ref().is_none_or(|role| role == owner));
    let value = own.first().map_or(&default.value, |choice| &choice.value);
    if default.name != PATH {
        return value.clone();
    }
    let others = others.into_iter().filter_map(|choice| Some((&choice.value, choice.role.as_deref()?)));
    let paths = [(value, owner)].into_iter().chain(others).filter(|(path, _)| !path.trim().is_empty());
    Vec::from_iter(paths.map(|(path, role)| path.replace("\"$user\"", &name_of(role)))).join(", ")
}
