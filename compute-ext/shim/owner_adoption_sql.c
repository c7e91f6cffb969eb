/*
 * owner_adoption_sql.c: the statements of owner_adoption.c, in the order in which they run.
 */
#include "owner.h"

/* No password fits it. PENDING_VERIFIER in ../../crates/control/src/imports.rs. */
#define PENDING_VERIFIER "SCRAM-SHA-256$4096:AAAAAAAAAAAAAAAAAAAAAA==$" ZERO_KEY ":" ZERO_KEY
#define ZERO_KEY "AAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="
#define FIRST_ROLE "current_setting('ironpage.first_role')"
#define FIRST_ROLE_OID "(SELECT oid FROM pg_authid WHERE rolname = " FIRST_ROLE ")"
#define OWNER_ROLE_OID "'" IRONPAGE_OWNER_ROLE "'::regrole"
#define FIRST_DATABASE "current_setting('ironpage.first_database')"
#define THIS_DATABASE "(SELECT oid FROM pg_database WHERE datname = current_database())"
/* For a row of aclexplode(). */
#define GRANTEE "CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END"
#define IS_IN_EXTENSION(class, object) "EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (" class ", " object ", 'e'))"
#define IS_FIRST_DATABASE_NEW "current_setting('ironpage.first_database_is_new')::bool"
#define FREE_NAME(start, column, catalog) \
	"(SELECT name FROM generate_series(0, 1000) n, concat(left(" start ", 12), '_source', nullif(n, 0)) name " \
	" WHERE name NOT IN (SELECT " column " FROM " catalog ") ORDER BY n LIMIT 1)"
/* The name that the database postgres gets if it has a user's data. */
#define NEW_DATABASE_NAME \
	"CASE WHEN " IS_FIRST_DATABASE_NEW " THEN " FIRST_DATABASE " ELSE " FREE_NAME("'postgres'", "datname", "pg_database") " END"

/*
 * In each of these scripts, a SELECT returns further statements. The oid of initdb's superuser is 10, and objects below 16384 are
 * those of initdb (BOOTSTRAP_SUPERUSERID and FirstNormalObjectId).
 */

const char *const ironpage_adoption_first_script[] = {
	/* A followed server may have created an ordinary role with the first role's name since that was chosen. */
	"SELECT format('ALTER ROLE %I RENAME TO %I', rolname, " FREE_NAME("r.rolname", "rolname", "pg_authid") ") "
	"  FROM pg_authid r WHERE oid <> 10 AND (rolname = 'postgres' "
	"    OR rolname = " FIRST_ROLE " AND NOT rolsuper AND current_setting('ironpage.first_role_is_new')::bool)",
	/* ALTER ROLE does not rename the role of its session. */
	"UPDATE pg_authid SET rolname = 'postgres', rolcanlogin = true, rolpassword = NULL, rolvaliduntil = NULL WHERE oid = 10",
	/* The last script treats a new first role like the other superusers. */
	"SELECT format('CREATE ROLE %I SUPERUSER', " FIRST_ROLE ") WHERE " FIRST_ROLE_OID " IS NULL",
	/* The ordinary roles of a project's export stay as they are. */
	"SELECT format('ALTER ROLE %I LOGIN', rolname) FROM pg_authid "
	"  WHERE rolname = " FIRST_ROLE " AND (rolsuper OR to_regrole('" IRONPAGE_OWNER_ROLE "') IS NULL)",
	"UPDATE pg_authid SET rolpassword = '" PENDING_VERIFIER "' WHERE rolname = " FIRST_ROLE " AND rolpassword IS NULL",
	"UPDATE pg_db_role_setting SET setrole = " FIRST_ROLE_OID " WHERE setrole = 10 "
	"  AND setdatabase NOT IN (SELECT setdatabase FROM pg_db_role_setting WHERE setrole = " FIRST_ROLE_OID ")",
	"DELETE FROM pg_db_role_setting WHERE setrole = 10",
	"SELECT format('ALTER DATABASE %I OWNER TO %I', datname, " FIRST_ROLE ") FROM pg_database "
	"  WHERE datdba = 10 AND datconnlimit <> -2 AND datname NOT IN ('postgres', 'template0', 'template1')",
	"SELECT format('ALTER TABLESPACE %1$I OWNER TO postgres; GRANT CREATE ON TABLESPACE %1$I TO %2$I', spcname, "
	"    CASE spcowner WHEN 10 THEN " FIRST_ROLE " ELSE rolname END) "
	"  FROM pg_tablespace s JOIN pg_authid r ON r.oid = spcowner WHERE s.oid >= 16384 AND rolsuper",
	NULL
};

/* The control plane works in the database postgres. If that has a user's data, it gets an owner here, and another name later. */
const char *const ironpage_adoption_database_script[] = {
	/* Some administrators mark PL/Python as trusted by hand. Any user could then write a function that runs programs. */
	"UPDATE pg_language SET lanpltrusted = false, lanacl = NULL "
	"  WHERE lanpltrusted AND lanname ~ '^(c|internal|plr|plsh|pl(python[23]?|perl|tcl|java|lua)u)$'",

	"SELECT format('ALTER DATABASE postgres OWNER TO %I', CASE WHEN NOT is_used THEN 'postgres' "
	"    WHEN datdba = 10 THEN " FIRST_ROLE " ELSE pg_get_userbyid(datdba) END) "
	"  FROM pg_database, (SELECT " IS_FIRST_DATABASE_NEW
	"    OR EXISTS (SELECT FROM pg_class c WHERE oid >= 16384 AND relpersistence <> 't' "
	"      AND (relkind IN ('r', 'p') OR relkind IN ('v', 'm', 'f', 'S') AND NOT " IS_IN_EXTENSION("c.tableoid", "c.oid") ")) "
	"    OR EXISTS (SELECT FROM pg_proc p WHERE oid >= 16384 AND NOT " IS_IN_EXTENSION("p.tableoid", "p.oid") ") "
	"    OR EXISTS (SELECT FROM pg_largeobject_metadata) AS is_used) contents "
	"  WHERE datname = 'postgres' AND datname = current_database()",

	"WITH defaults AS (SELECT defaclnamespace, defaclacl, "
	"    format('ALTER DEFAULT PRIVILEGES FOR ROLE %I %s ', " FIRST_ROLE ", "
	"      'IN SCHEMA ' || nullif(defaclnamespace, 0)::regnamespace) AS head, "
	"    CASE defaclobjtype WHEN 'r' THEN 'TABLES' WHEN 'S' THEN 'SEQUENCES' WHEN 'f' THEN 'FUNCTIONS' WHEN 'T' THEN 'TYPES' "
	"      WHEN 'n' THEN 'SCHEMAS' WHEN 'L' THEN 'LARGE OBJECTS' END AS kind "
	"  FROM pg_default_acl WHERE defaclrole = 10) "
	"SELECT head || 'REVOKE ALL ON ' || kind || ' FROM PUBLIC', 1 FROM defaults WHERE defaclnamespace = 0 "
	"UNION ALL SELECT concat(head, 'GRANT ', privilege_type, ' ON ', kind, ' TO ', " GRANTEE ", "
	"    CASE WHEN is_grantable THEN ' WITH GRANT OPTION' END), 2 FROM defaults, aclexplode(defaclacl) WHERE grantee <> 10 "
	"ORDER BY 2",
	/* These would apply to the objects of extensions that an owner creates. */
	"WITH gone AS (DELETE FROM pg_default_acl WHERE defaclrole = 10 RETURNING tableoid, oid), "
	"  local AS (DELETE FROM pg_depend WHERE (classid, objid) IN (TABLE gone)) "
	"DELETE FROM pg_shdepend WHERE dbid = " THIS_DATABASE " AND (classid, objid) IN (TABLE gone)",

	/* ALTER POLICY would wait for a prepared transaction that has used the table. */
	"WITH moved AS (UPDATE pg_policy SET polroles = array_remove(polroles, 10::oid) || " FIRST_ROLE_OID " WHERE 10 = ANY (polroles) "
	"    RETURNING tableoid, oid) "
	"INSERT INTO pg_shdepend SELECT " THIS_DATABASE ", tableoid, oid, 0, 'pg_authid'::regclass, " FIRST_ROLE_OID ", 'r' FROM moved",

	/* CREATE USER MAPPING would need the wrapper's library, which this machine may lack. */
	"WITH moved AS (UPDATE pg_user_mapping SET umuser = " FIRST_ROLE_OID " WHERE umuser = 10 "
	"    AND umserver NOT IN (SELECT umserver FROM pg_user_mapping WHERE umuser = " FIRST_ROLE_OID ") RETURNING tableoid, oid, umuser) "
	"INSERT INTO pg_shdepend SELECT " THIS_DATABASE ", tableoid, oid, 0, 'pg_authid'::regclass, umuser, 'o' FROM moved",
	NULL
};

/*
 * Returns the objects of superusers that need another owner: catalog, object, new owner, and the statement, if there is one.
 * Objects that are part of another one follow that, and so do the sequences of columns.
 */
const char ironpage_adoption_owners_query[] =
	"WITH owned (class, object, owner, keyword, needs_superuser) AS ("
	"  SELECT tableoid, oid, relowner, NULL, false FROM pg_class c WHERE relkind IN ('r', 'p', 'v', 'm', 'f') OR relkind = 'S' "
	"    AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'a')) "
	"  UNION ALL SELECT tableoid, oid, evtowner, NULL, false FROM pg_event_trigger "
	"  UNION ALL SELECT tableoid, oid, pubowner, NULL, false FROM pg_publication "
	"  UNION ALL SELECT tableoid, oid, subowner, NULL, false FROM pg_subscription WHERE subdbid = " THIS_DATABASE
	"  UNION ALL SELECT tableoid, oid, extowner, NULL, true FROM pg_extension "
	"  UNION ALL SELECT tableoid, oid, nspowner, 'SCHEMA', false FROM pg_namespace WHERE nspname !~ '^pg_' "
	"  UNION ALL SELECT tableoid, oid, typowner, 'TYPE', typtype IN ('b', 'p') FROM pg_type "
	"  UNION ALL SELECT p.tableoid, p.oid, proowner, 'ROUTINE', NOT lanpltrusted AND prokind <> 'a' "
	"    FROM pg_proc p JOIN pg_language l ON l.oid = prolang "
	"  UNION ALL SELECT tableoid, oid, oprowner, 'OPERATOR', false FROM pg_operator "
	"  UNION ALL SELECT tableoid, oid, opcowner, 'OPERATOR CLASS', false FROM pg_opclass "
	"  UNION ALL SELECT tableoid, oid, opfowner, 'OPERATOR FAMILY', false FROM pg_opfamily "
	"  UNION ALL SELECT tableoid, oid, collowner, 'COLLATION', false FROM pg_collation "
	"  UNION ALL SELECT tableoid, oid, conowner, 'CONVERSION', false FROM pg_conversion "
	"  UNION ALL SELECT tableoid, oid, stxowner, 'STATISTICS', false FROM pg_statistic_ext "
	"  UNION ALL SELECT tableoid, oid, dictowner, 'TEXT SEARCH DICTIONARY', false FROM pg_ts_dict "
	"  UNION ALL SELECT tableoid, oid, cfgowner, 'TEXT SEARCH CONFIGURATION', false FROM pg_ts_config "
	"  UNION ALL SELECT tableoid, oid, srvowner, 'SERVER', false FROM pg_foreign_server "
	"  UNION ALL SELECT tableoid, oid, fdwowner, 'FOREIGN DATA WRAPPER', true FROM pg_foreign_data_wrapper "
	"  UNION ALL SELECT tableoid, oid, lanowner, 'LANGUAGE', true FROM pg_language "
	"  UNION ALL SELECT 'pg_largeobject'::regclass, oid, lomowner, 'LARGE OBJECT', false FROM pg_largeobject_metadata), "
	"chosen AS MATERIALIZED (SELECT * FROM owned WHERE owner IN (SELECT oid FROM pg_authid WHERE rolsuper) "
	"  AND (object >= 16384 OR keyword = 'LARGE OBJECT' "
	/* Before Postgres 15, initdb gave the schema public to its superuser. */
	"    OR object = 2200 AND (SELECT datdba <> 10 FROM pg_database WHERE datname = current_database())) "
	"  AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, objsubid, deptype) = (class, object, 0, 'i'))), "
	"wanted AS (SELECT *, CASE WHEN needs_superuser OR schema = 'pg_catalog' OR " IS_IN_EXTENSION("class", "object") " THEN 10 "
	"    WHEN owner = 10 THEN " FIRST_ROLE_OID " ELSE owner END AS new_owner "
	"  FROM chosen, pg_identify_object(class, object, 0) WHERE schema IS NULL OR schema !~ '^pg_temp') "
	"SELECT class, object, new_owner, 'ALTER ' || keyword || ' ' || identity || ' OWNER TO ' || new_owner::regrole "
	"FROM wanted WHERE new_owner <> owner";

/* Takes back the grants with which an ordinary role could reach files, or make a superuser run its code. */
const char *const ironpage_adoption_privileges_script[] = {
	"SELECT DISTINCT format('REVOKE ALL ON ROUTINE %s FROM %s CASCADE', p.oid::regprocedure, " GRANTEE ") "
	"  FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_init_privs ON (classoid, objoid) = (p.tableoid, p.oid), "
	"    aclexplode(proacl) granted "
	"  WHERE NOT lanpltrusted AND proowner = 10 AND grantor = 10 AND grantee NOT IN (10, " OWNER_ROLE_OID ") "
	/* An owner may grant these (owner_setup.c). A grant to PUBLIC would look as if the database were set up already. */
	"    AND (grantee = 0 OR proname !~ '^(pg_stat_reset.*|pg_stat_statements_reset|alter_job|schedule_in_database)$') "
	"    AND NOT EXISTS (SELECT FROM aclexplode(initprivs) initial WHERE initial.grantee IN (0, granted.grantee))",
	"SELECT format('REVOKE TRIGGER ON %s FROM %s CASCADE', oid::regclass, " GRANTEE ") FROM pg_class, aclexplode(relacl) "
	"  WHERE relowner = 10 AND relpersistence <> 't' AND grantor = 10 AND grantee <> 10 AND privilege_type = 'TRIGGER'",
	"SELECT format('REVOKE CREATE ON SCHEMA pg_catalog FROM %s CASCADE', " GRANTEE ") FROM pg_namespace, aclexplode(nspacl) "
	"  WHERE nspname = 'pg_catalog' AND grantor = 10 AND grantee <> 10 AND privilege_type = 'CREATE'",
	/* pg_cron's launcher is a superuser, and writes to its tables. */
	"SELECT format('ALTER TABLE %s DISABLE TRIGGER %I', tgrelid::regclass, tgname) FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid "
	"  WHERE NOT tgisinternal AND proowner <> 10 AND tgrelid IN (SELECT objid FROM pg_depend JOIN pg_extension e ON e.oid = refobjid "
	"    WHERE refclassid = e.tableoid AND extname = 'pg_cron')",
	"SELECT format('UPDATE cron.job SET username = %L WHERE username = ''postgres''', " FIRST_ROLE ") "
	"  FROM pg_extension WHERE extname = 'pg_cron'",
	"SELECT format('UPDATE cron.job SET database = %L WHERE database = current_database()', " NEW_DATABASE_NAME ") "
	"  FROM pg_extension WHERE extname = 'pg_cron' AND current_database() = 'postgres'",
	/* With this option, postgres_fdw lets the role use what the server itself may use, such as trust at another server. */
	"UPDATE pg_user_mapping SET umoptions = (SELECT array_agg(item) FROM unnest(umoptions) item WHERE item !~ '^password_required=') "
	"  WHERE EXISTS (SELECT FROM unnest(umoptions) item WHERE item ~ '^password_required=')",
	/* Its tables would read the files and run the programs of this machine, in place of the source's. */
	"SELECT format('ALTER FOREIGN DATA WRAPPER %I NO HANDLER', fdwname) FROM pg_foreign_data_wrapper JOIN pg_proc p ON p.oid = fdwhandler "
	"  WHERE prosrc = 'file_fdw_handler'",
	NULL
};

/* ALTER DATABASE would refuse while the database has a prepared transaction, or the worker of a preloaded library. */
const char *const ironpage_adoption_renames_script[] = {
	/* A followed server may have created a database with the first one's name since that was chosen. */
	"UPDATE pg_database d SET datname = " FREE_NAME("d.datname", "datname", "pg_database")
	"  WHERE datname = " FIRST_DATABASE " AND " IS_FIRST_DATABASE_NEW " AND 'postgres' IN (SELECT datname FROM pg_database)",
	"UPDATE pg_database SET datname = " NEW_DATABASE_NAME " WHERE datname = 'postgres' AND datdba <> 10",
	NULL
};

const char *const ironpage_adoption_last_script[] = {
	"ALTER DATABASE postgres RESET ALL",
	"ALTER DATABASE postgres ALLOW_CONNECTIONS true",
	"SELECT format('ALTER DATABASE %I OWNER TO postgres', datname) FROM pg_database "
	"  WHERE datname IN ('template0', 'template1') AND datdba <> 10",
	"SELECT format('REVOKE CREATE ON DATABASE postgres FROM %s CASCADE', " GRANTEE ") FROM pg_database, aclexplode(datacl) "
	"  WHERE datname = 'postgres' AND grantor = 10 AND grantee <> 10 AND privilege_type = 'CREATE'",
	"SELECT DISTINCT format('REVOKE ALL ON PARAMETER %s FROM %s CASCADE', regexp_replace(parname, '[^.]+', E'\"\\\\&\"', 'g'), " GRANTEE ") "
	"  FROM pg_parameter_acl, aclexplode(paracl) WHERE grantor = 10 AND grantee NOT IN (10, " OWNER_ROLE_OID ")",

	/* A superuser could read and write everything, whatever the policies of row security. Its queries keep their results. */
	"WITH RECURSIVE first AS (SELECT oid, rolname, rolsuper FROM pg_authid WHERE rolname = " FIRST_ROLE "), "
	/* Since Postgres 16, a membership can be without any effect. */
	"  deputies AS (SELECT member AS oid FROM pg_auth_members m WHERE roleid = 10 AND member >= 16384 "
	"    AND NOT to_jsonb(m) @> '{\"admin_option\": false, \"inherit_option\": false, \"set_option\": false}' EXCEPT SELECT oid FROM first), "
	"  with_first AS (SELECT oid FROM first UNION TABLE deputies "
	"    UNION SELECT member FROM pg_auth_members JOIN with_first w ON w.oid = roleid), "
	"  users AS (SELECT * FROM pg_authid WHERE oid >= 16384 AND oid <> " OWNER_ROLE_OID ") "
	"SELECT format('REVOKE %I FROM %s GRANTED BY %I CASCADE', r.rolname, member::regrole, coalesce(g.rolname, 'postgres')), 1 "
	"  FROM pg_auth_members JOIN pg_authid r ON r.oid = roleid LEFT JOIN pg_authid g ON g.oid = grantor "
	"  WHERE r.rolname IN ('postgres', 'pg_read_server_files', 'pg_write_server_files', 'pg_execute_server_program') "
	"UNION ALL SELECT format('ALTER ROLE %I NOSUPERUSER NOREPLICATION %s', rolname, "
	"    CASE WHEN rolsuper THEN 'BYPASSRLS CREATEDB INHERIT' END), 2 "
	"  FROM pg_authid WHERE oid <> 10 AND (rolsuper OR rolreplication) "
	"UNION ALL SELECT format('GRANT " IRONPAGE_OWNER_ROLE ", pg_read_all_data, pg_write_all_data TO %I', rolname), 3 "
	"  FROM users WHERE rolsuper "
	"UNION ALL SELECT format('GRANT CONNECT, TEMPORARY ON DATABASE %I TO %I', datname, rolname), 3 FROM users, pg_database "
	"  WHERE rolsuper AND datconnlimit <> -2 AND datdba <> 10 AND NOT has_database_privilege('public', pg_database.oid, 'CONNECT') "
	/* They had the rights of the tables' owner, to whom row security does not apply. */
	"UNION ALL SELECT format('GRANT %I TO %s', rolname, deputies.oid::regrole), 3 FROM first, deputies "
	"  WHERE deputies.oid NOT IN (SELECT roleid FROM pg_auth_members WHERE member = first.oid) "
	"UNION ALL SELECT format('GRANT %I TO %I', users.rolname, first.rolname), 4 "
	"  FROM users, first WHERE first.rolsuper AND users.oid NOT IN (TABLE with_first) "
	"ORDER BY 2",
	NULL
};
