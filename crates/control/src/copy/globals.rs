//! Copies what no dump of one database has: roles, memberships, the databases themselves, and the settings of both.

use crate::app::App;
use crate::error::Result;
use crate::names;
use crate::sql::{Login, Postgres};
use crate::store::rows;
use ironpage_agent_wire::OWNER_ROLE;
use postgres_protocol::escape::{escape_identifier as name_of, escape_literal};

/// The roles and databases that neither initdb nor the extension makes. See `names::is_reserved_role`.
const OWN: &str = r"WITH roles AS (SELECT * FROM pg_authid WHERE rolname !~ '^pg_' AND rolname NOT IN ('postgres', 'ironpage_owner')),
    all_databases AS (SELECT * FROM pg_database WHERE datname NOT IN ('postgres', 'template0', 'template1')),
    databases AS (SELECT * FROM all_databases WHERE datallowconn AND datconnlimit <> -2)";

// Each of the following queries returns statements. `to_jsonb` reads the columns that only some versions of Postgres have.

/// Without passwords, because their hashes would reveal those of the original.
const ROLES: &str = "SELECT concat_ws(' ', format('CREATE ROLE %I CONNECTION LIMIT %s', rolname, rolconnlimit),
        CASE WHEN NOT rolinherit THEN 'NOINHERIT' END, CASE WHEN rolcreaterole THEN 'CREATEROLE' END,
        CASE WHEN rolcreatedb THEN 'CREATEDB' END, CASE WHEN rolcanlogin THEN 'LOGIN' END,
        CASE WHEN rolreplication THEN 'REPLICATION' END, CASE WHEN rolbypassrls THEN 'BYPASSRLS' END,
        'VALID UNTIL ' || quote_literal(to_jsonb(rolvaliduntil) #>> '{}')) FROM roles ORDER BY oid";
/// `$1` chooses between the memberships that lead to a superuser's powers, and all others.
const MEMBERSHIPS: &str = "SELECT format('GRANT %s TO %s', roleid::regrole, member::regrole) || coalesce(
        ' WITH INHERIT ' || bool_or((to_jsonb(m) ->> 'inherit_option')::bool) || ', SET ' || bool_or((to_jsonb(m) ->> 'set_option')::bool)
            || ', ADMIN ' || bool_or(admin_option), CASE WHEN bool_or(admin_option) THEN ' WITH ADMIN OPTION' ELSE '' END)
    FROM pg_auth_members m WHERE member IN (SELECT oid FROM roles) AND $1 = (pg_get_userbyid(roleid) IN
        ('postgres', 'pg_read_server_files', 'pg_write_server_files', 'pg_execute_server_program')) GROUP BY roleid, member";
const SUPERUSERS: &str = "SELECT format('ALTER ROLE %I SUPERUSER', rolname) FROM roles WHERE rolsuper";
/// `$1` gets the databases of the administrator.
const DATABASES: &str = "SELECT concat_ws(' ', format('CREATE DATABASE %I TEMPLATE template0 OWNER %I ENCODING %L LC_COLLATE %L LC_CTYPE %L',
            datname, coalesce(nullif(pg_get_userbyid(datdba), 'postgres'), $1::text::name), pg_encoding_to_char(encoding), datcollate, datctype),
        CASE datlocprovider WHEN 'i' THEN 'LOCALE_PROVIDER icu ICU_LOCALE' WHEN 'b' THEN 'LOCALE_PROVIDER builtin BUILTIN_LOCALE'
            ELSE 'LOCALE_PROVIDER libc' END, quote_literal(coalesce(to_jsonb(d) ->> 'datlocale', to_jsonb(d) ->> 'daticulocale')),
        'ICU_RULES ' || quote_literal(to_jsonb(d) ->> 'daticurules')) FROM databases d ORDER BY oid";
const DATABASE_PROPERTIES: &str = "SELECT format('ALTER DATABASE %I CONNECTION LIMIT %s IS_TEMPLATE %s', datname, datconnlimit, datistemplate::text)
        || CASE WHEN datacl IS NULL THEN '' ELSE format('; REVOKE ALL ON DATABASE %I FROM PUBLIC', datname) END
        || coalesce((SELECT string_agg(format('; GRANT %s ON DATABASE %I TO %s %s', privilege_type, datname,
            CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END, CASE WHEN is_grantable THEN 'WITH GRANT OPTION' END), '')
            FROM aclexplode(datacl)), '') FROM databases";
/// Settings with a dot stay behind, because applications keep secrets in them. ALTER ROLE would need to know how each setting
/// quotes its list, and no other catalog refers to these rows.
const SETTINGS: &str = "SELECT format('INSERT INTO pg_db_role_setting SELECT coalesce((SELECT oid FROM pg_database WHERE datname = %L), 0),
            coalesce((SELECT oid FROM pg_authid WHERE rolname = %L), 0), %L', datname, rolname, array_agg(setting))
    FROM pg_db_role_setting LEFT JOIN databases d ON d.oid = setdatabase LEFT JOIN roles r ON r.oid = setrole, unnest(setconfig) setting
    WHERE (setdatabase = 0 OR d.oid IS NOT NULL) AND (setrole = 0 OR r.oid IS NOT NULL) AND setting ~ '^[^.=]+=' GROUP BY datname, rolname";
/// An import keeps these in the branch's files, where a project cannot set them. On the source, this turns them into settings of all
/// roles, which the load then finds.
const FROM_FILES: &str = "SELECT format('SELECT set_config(%L, %L, true); ALTER ROLE ALL SET %1$I FROM CURRENT', lower(name), setting)
    FROM pg_file_settings WHERE applied AND lower(name) = ANY ('{array_nulls,backslash_quote,search_path,standard_conforming_strings,
        timezone_abbreviations,transform_null_equals,xmlbinary}') AND lower(name) NOT IN (SELECT lower(option_name)
        FROM pg_db_role_setting, pg_options_to_table(setconfig) WHERE setdatabase = 0 AND setrole = 0)";

const LOADER_OPTIONS: &str =
    "-c ironpage.replace_superusers=on -c idle_session_timeout=0 -c client_connection_check_interval=1000";

pub struct Globals {
    pub databases: Vec<String>,
    /// Gets what the administrator owns in the source.
    pub heir: String,
    roles: Vec<String>,
    /// Statements for before the load, and for afterwards. The latter would give the loader too much power, or hinder it.
    before: Vec<String>,
    after: Vec<String>,
}

impl Globals {
    pub async fn read(source: &Postgres, first_role: &str) -> Result<Globals> {
        for statement in source.texts(FROM_FILES, &[]).await? {
            source.change(&statement).await?;
        }
        let query = |query: &str| format!("{OWN} {query}");
        let roles = source.texts(&query("SELECT rolname::text FROM roles"), &[]).await?;
        let heir = if roles.iter().any(|role| role == first_role) { first_role } else { OWNER_ROLE };
        let mut before = source.texts(&query(ROLES), &[]).await?;
        before.extend(source.texts(&query(MEMBERSHIPS), &[&false]).await?);
        before.extend(source.texts(&query(DATABASES), &[&heir]).await?);
        let mut after = source.texts(&query(MEMBERSHIPS), &[&true]).await?;
        for statements in [SUPERUSERS, DATABASE_PROPERTIES, SETTINGS] {
            after.extend(source.texts(&query(statements), &[]).await?);
        }
        let databases = source.texts(&query("SELECT datname::text FROM databases ORDER BY oid"), &[]).await?;
        Ok(Globals { databases, heir: heir.into(), roles, before, after })
    }

    /// Removes what an earlier attempt has left, and creates the roles, the empty databases and the loader.
    pub async fn begin(&self, app: &App, target: &rows::Branch, loader: &Loader) -> Result<()> {
        let postgres = Postgres::of(app, target).await?;
        for database in postgres.texts(&format!("{OWN} SELECT datname::text FROM all_databases"), &[]).await? {
            postgres.drop_database(app, target, &database).await?;
        }
        for role in postgres.texts(&format!("{OWN} SELECT rolname::text FROM roles"), &[]).await? {
            postgres.drop_role(&role).await?;
        }
        postgres.change("DELETE FROM pg_db_role_setting WHERE setdatabase = 0 AND setrole = 0").await?;
        for statement in &self.before {
            postgres.change(statement).await?;
        }
        let own = [OWNER_ROLE, "pg_read_all_data", "pg_write_all_data"];
        let roles = Vec::from_iter(own.into_iter().chain(self.roles.iter().map(String::as_str)).map(name_of)).join(", ");
        let verifier = escape_literal(&postgres_protocol::password::scram_sha_256(loader.password.as_bytes()));
        postgres.change(&format!("CREATE ROLE {} LOGIN BYPASSRLS PASSWORD {verifier} IN ROLE {roles}", loader.role)).await
    }

    pub async fn finish(&self, app: &App, target: &rows::Branch, loader: &Loader) -> Result<()> {
        let postgres = Postgres::of(app, target).await?;
        // Code that the load has run may have left a session behind.
        let end = format!("SELECT pg_terminate_backend(pid, 10000) FROM pg_stat_activity WHERE usename = '{}'", loader.role);
        postgres.change(&end).await?;
        postgres.drop_role(&loader.role).await?;
        postgres.change(&self.after.join(";")).await
    }
}

/// The role that loads the target.
pub struct Loader {
    /// It needs no quotes.
    role: String,
    password: String,
}

impl Loader {
    pub fn new() -> Result<Loader> {
        let random = |length| names::random_text(b"abcdefghijklmnopqrstuvwxyz", length);
        Ok(Loader { role: format!("ironpage_loader_{}", random(10)?), password: random(32)? })
    }

    pub fn login<'a>(&'a self, database: &'a str) -> Login<'a> {
        Login { role: &self.role, password: &self.password, database, options: LOADER_OPTIONS }
    }

    /// The loader has taken the administrator's place in the dump, and has created the extensions.
    pub async fn hand_over(&self, app: &App, target: &rows::Branch, database: &str, heir: &str) -> Result<()> {
        let (role, heir) = (&self.role, name_of(heir));
        let postgres = Postgres::with(app, target, Login::administrator(database)).await?;
        postgres.change(&format!("REASSIGN OWNED BY {role} TO {heir}; DROP OWNED BY {role}")).await
    }
}
