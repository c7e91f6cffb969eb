/*
 * owner_adoption.c: makes the superusers of an imported or followed server ordinary roles, before anybody can log in
 * (docs/decisions/0048).
 *
 * Postgres needs the superuser that initdb made, and so does the control plane. That role stays, as "postgres", and the branch's
 * first role gets its objects. Objects that only a superuser may own go the other way.
 *
 * Every step can be repeated. The last one stores the id of the source in the data. So a start repeats the work after a crash,
 * on each new branch of a followed server, and after a restore to an earlier point.
 */
#include "owner.h"

#include "access/heapam.h"
#include "access/table.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_class.h"
#include "catalog/pg_database.h"
#include "commands/seclabel.h"
#include "commands/tablecmds.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "monitor.h"
#include "postmaster/bgworker.h"
#include "storage/ipc.h"
#include "tcop/tcopprot.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/memutils.h"
#include "utils/snapmgr.h"
#include "utils/wait_event.h"

#define WORKER_NAME "ironpage adoption"
#define RETRY_SECONDS 10
#define NAP_MS 10
/* The agent gives up a login after 5 s, and Postgres after authentication_timeout. */
#define ADMINISTRATOR_WAIT_MS 3000
#define CLIENT_WAIT_MS 45000
/* Each change of an owner holds a few locks until the commit. */
#define CHANGES_PER_TRANSACTION 100

#define FIRST_ROLE "current_setting('ironpage.first_role')"
#define FIRST_ROLE_OID "(SELECT oid FROM pg_authid WHERE rolname = " FIRST_ROLE ")"
#define OWNER_ROLE_OID "'" IRONPAGE_OWNER_ROLE "'::regrole"
#define FIRST_DATABASE "current_setting('ironpage.first_database')"
#define THIS_DATABASE "(SELECT oid FROM pg_database WHERE datname = current_database())"
/* For a row of aclexplode(). */
#define GRANTEE "CASE grantee WHEN 0 THEN 'PUBLIC' ELSE grantee::regrole::text END"
#define IS_IN_EXTENSION(class, object) "EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (" class ", " object ", 'e'))"
#define HAS_NO_OWN_DATABASE \
	"NOT EXISTS (SELECT FROM pg_database WHERE datname NOT IN ('postgres', 'template0', 'template1') AND datconnlimit <> -2)"
#define FREE_NAME(start, column, catalog) \
	"(SELECT name FROM generate_series(0, 1000) n, concat(left(" start ", 12), '_source', nullif(n, 0)) name " \
	" WHERE name NOT IN (SELECT " column " FROM " catalog ") ORDER BY n LIMIT 1)"

/*
 * In each of these scripts, a SELECT returns further statements. The oid of initdb's superuser is 10, and objects below 16384 are
 * those of initdb (BOOTSTRAP_SUPERUSERID and FirstNormalObjectId).
 */

static const char *const first_script[] = {
	/* A followed server may have created an ordinary role with the first role's name since that was chosen. */
	"SELECT format('ALTER ROLE %I RENAME TO %I', rolname, " FREE_NAME("r.rolname", "rolname", "pg_authid") ") "
	"  FROM pg_authid r WHERE oid <> 10 AND (rolname = 'postgres' "
	"    OR rolname = " FIRST_ROLE " AND NOT rolsuper AND current_setting('ironpage.first_role_is_new')::bool)",
	/* ALTER ROLE does not rename the role of its session. */
	"UPDATE pg_authid SET rolname = 'postgres', rolcanlogin = true, rolpassword = NULL, rolvaliduntil = NULL WHERE oid = 10",
	/* The last script treats a new first role like the other superusers. */
	"SELECT format('CREATE ROLE %I SUPERUSER', " FIRST_ROLE ") WHERE " FIRST_ROLE_OID " IS NULL",
	"SELECT format('ALTER ROLE %I LOGIN', " FIRST_ROLE ")",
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
static const char *const database_script[] = {
	"SELECT format('ALTER DATABASE postgres OWNER TO %I', CASE WHEN NOT is_used THEN 'postgres' "
	"    WHEN datdba = 10 THEN " FIRST_ROLE " ELSE pg_get_userbyid(datdba) END) "
	"  FROM pg_database, (SELECT " HAS_NO_OWN_DATABASE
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
static const char owners_query[] =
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
static const char *const privileges_script[] = {
	"SELECT DISTINCT format('REVOKE ALL ON ROUTINE %s FROM %s CASCADE', p.oid::regprocedure, " GRANTEE ") "
	"  FROM pg_proc p JOIN pg_language l ON l.oid = prolang JOIN pg_init_privs ON (classoid, objoid) = (p.tableoid, p.oid), "
	"    aclexplode(proacl) granted "
	"  WHERE NOT lanpltrusted AND proowner = 10 AND grantor = 10 AND grantee NOT IN (10, " OWNER_ROLE_OID ") "
	"    AND NOT EXISTS (SELECT FROM aclexplode(initprivs) initial WHERE initial.grantee IN (0, granted.grantee))",
	"SELECT format('REVOKE TRIGGER ON %s FROM %s CASCADE', oid::regclass, " GRANTEE ") FROM pg_class, aclexplode(relacl) "
	"  WHERE relowner = 10 AND relpersistence <> 't' AND grantor = 10 AND grantee <> 10 AND privilege_type = 'TRIGGER'",
	/* pg_cron's launcher is a superuser, and writes to its tables. */
	"SELECT format('ALTER TABLE %s DISABLE TRIGGER %I', tgrelid::regclass, tgname) FROM pg_trigger JOIN pg_proc p ON p.oid = tgfoid "
	"  WHERE NOT tgisinternal AND proowner <> 10 AND tgrelid IN (SELECT objid FROM pg_depend JOIN pg_extension e ON e.oid = refobjid "
	"    WHERE refclassid = e.tableoid AND extname = 'pg_cron')",
	"SELECT format('UPDATE cron.job SET username = %L WHERE username = ''postgres''', " FIRST_ROLE ") "
	"  FROM pg_extension WHERE extname = 'pg_cron'",
	NULL
};

/* ALTER DATABASE would refuse while the database has a prepared transaction, or the worker of a preloaded library. */
static const char *const administration_script[] = {
	"UPDATE pg_database SET datname = CASE WHEN " HAS_NO_OWN_DATABASE " THEN " FIRST_DATABASE
	"    ELSE " FREE_NAME("'postgres'", "datname", "pg_database") " END "
	"  WHERE datname = 'postgres' AND datdba <> 10",
	NULL
};

static const char *const last_script[] = {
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
	"  deputies AS (SELECT member AS oid FROM pg_auth_members WHERE roleid = 10 AND member >= 16384 EXCEPT SELECT oid FROM first), "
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
	"UNION ALL SELECT format('GRANT " IRONPAGE_OWNER_ROLE " TO %I', rolname), 3 FROM first "
	"UNION ALL SELECT format('GRANT %I TO %I', users.rolname, first.rolname), 4 "
	"  FROM users, first WHERE first.rolsuper AND users.oid NOT IN (TABLE with_first) "
	"ORDER BY 2",
	NULL
};

/*
 * A login can read pg_shseclabel before it has a database (RelationCacheInitializePhase2, utils/cache/relcache.c). This label is
 * that of no role, so no dump has it.
 */
static const ObjectAddress mark = {AuthIdRelationId, InvalidOid, 0};

#define MARK_PROVIDER "ironpage"

static char *source_id;
static char *first_database;
static bool first_role_is_new;
static emit_log_hook_type previous_emit_log;

bool		ironpage_is_adopting;

static bool
is_adopted(void)
{
	char	   *label = GetSecurityLabel(&mark, MARK_PROVIDER);

	return label != NULL && strcmp(label, source_id) == 0;
}

/* ---- the workers of single databases ---- */

static void
begin(void)
{
	StartTransactionCommand();
	XactReadOnly = false;
	PushActiveSnapshot(GetTransactionSnapshot());
	if (SPI_connect() != SPI_OK_CONNECT)
		elog(ERROR, "could not connect to SPI");
}

static void
commit(void)
{
	SPI_finish();
	PopActiveSnapshot();
	CommitTransactionCommand();
}

static int
execute(const char *statement)
{
	int			kind = SPI_execute(statement, false, 0);

	if (kind < 0)
		elog(ERROR, "could not run \"%s\"", statement);
	return kind;
}

static void
run_script(const char *const *script)
{
	for (; *script != NULL; script++)
	{
		SPITupleTable *rows = execute(*script) == SPI_OK_SELECT ? SPI_tuptable : NULL;

		for (uint64 row = 0; rows != NULL && row < rows->numvals; row++)
			(void) execute(SPI_getvalue(rows->vals[row], rows->tupdesc, 1));
	}
}

typedef struct Change
{
	ObjectAddress object;
	Oid			owner;
	char	   *statement;
} Change;

static Oid
oid_in(HeapTuple row, int column)
{
	bool		is_null;

	return DatumGetObjectId(SPI_getbinval(row, SPI_tuptable->tupdesc, column, &is_null));
}

static void
change_owners(void)
{
	Change	   *changes;
	uint64		count;

	(void) execute(owners_query);
	count = SPI_processed;
	changes = MemoryContextAllocHuge(TopMemoryContext, count * sizeof(Change));
	for (uint64 i = 0; i < count; i++)
	{
		HeapTuple	row = SPI_tuptable->vals[i];
		char	   *statement = SPI_getvalue(row, SPI_tuptable->tupdesc, 4);

		changes[i] = (Change) {{oid_in(row, 1), oid_in(row, 2), 0}, oid_in(row, 3),
			statement != NULL ? MemoryContextStrdup(TopMemoryContext, statement) : NULL};
	}
	for (uint64 i = 0; i < count; i++)
	{
		if (i % CHANGES_PER_TRANSACTION == 0)
		{
			commit();
			begin();
		}
		if (changes[i].statement != NULL)
			(void) execute(changes[i].statement);
		/* ALTER TABLE would wait for a prepared transaction that has used the table. Nobody else is connected. */
		else if (changes[i].object.classId == RelationRelationId)
			ATExecChangeOwner(changes[i].object.objectId, changes[i].owner, false, AccessShareLock);
		else
			ironpage_write_owner(changes[i].object, changes[i].owner);
		CommandCounterIncrement();
	}
}

/* SPI refuses CREATE DATABASE. */
static void
create_administration_database(void)
{
	const char *text = "CREATE DATABASE postgres TEMPLATE template0";
	PlannedStmt *planned = makeNode(PlannedStmt);

	if (execute("SELECT FROM pg_database WHERE datname = 'postgres'") == SPI_OK_SELECT && SPI_processed > 0)
		return;
	planned->commandType = CMD_UTILITY;
	planned->utilityStmt = linitial_node(RawStmt, pg_parse_query(text))->stmt;
	ProcessUtility(planned, text, false, PROCESS_UTILITY_TOPLEVEL, NULL, NULL, None_Receiver, NULL);
}

/* Logins report the error, because their users cannot read the log. The first one is the cause of the others. */
static void
note_error(ErrorData *error)
{
	if (error->elevel >= ERROR && error->message != NULL && pg_atomic_read_u32(&ironpage_shared->adoption_has_failed) == 0)
	{
		strlcpy(ironpage_shared->adoption_failure, error->message, sizeof(ironpage_shared->adoption_failure));
		pg_atomic_exchange_u32(&ironpage_shared->adoption_has_failed, 1);
	}
	if (previous_emit_log)
		previous_emit_log(error);
}

static void
begin_noting_errors(void)
{
	previous_emit_log = emit_log_hook;
	emit_log_hook = note_error;
}

static void
begin_step(Datum database)
{
	begin_noting_errors();
	ironpage_is_adopting = true;
	ironpage_connect_for_setup(DatumGetObjectId(database));
	SetConfigOption("search_path", "pg_catalog, pg_temp", PGC_SUSET, PGC_S_OVERRIDE);
	SetConfigOption("lock_timeout", "10s", PGC_SUSET, PGC_S_OVERRIDE);
	SetConfigOption("jit", "off", PGC_SUSET, PGC_S_OVERRIDE);
	begin();
}

static void
end_step(void)
{
	commit();
	pg_atomic_fetch_add_u32(&ironpage_shared->adoption_steps, 1);
	proc_exit(0);
}

void
ironpage_adoption_first_main(Datum database)
{
	begin_step(database);
	run_script(first_script);
	ironpage_create_owner_role();
	end_step();
}

void
ironpage_adoption_database_main(Datum database)
{
	begin_step(database);
	run_script(database_script);
	change_owners();
	run_script(privileges_script);
	end_step();
}

void
ironpage_adoption_last_main(Datum database)
{
	begin_step(database);
	run_script(administration_script);
	commit();
	begin();
	create_administration_database();
	commit();
	begin();
	run_script(last_script);
	CommandCounterIncrement();
	if (ironpage_is_privileged(get_role_oid(ironpage_first_role, false)))
		ereport(ERROR, (errmsg("role \"%s\" would have access to the server's files or programs", ironpage_first_role)));
	SetSecurityLabel(&mark, MARK_PROVIDER, source_id);
	end_step();
}

/* ---- the worker that leads ---- */

/* Returns the other databases. Nobody can change template0, so the steps for shared catalogs run there. */
static List *
list_databases(Oid *template)
{
	Relation	catalog = table_open(DatabaseRelationId, AccessShareLock);
	TableScanDesc scan = table_beginscan_catalog(catalog, 0, NULL);
	MemoryContext context = MemoryContextSwitchTo(TopMemoryContext);
	List	   *others = NIL;
	HeapTuple	row;

	*template = InvalidOid;
	while (HeapTupleIsValid(row = heap_getnext(scan, ForwardScanDirection)))
	{
		Form_pg_database database = (Form_pg_database) GETSTRUCT(row);

		if (strcmp(NameStr(database->datname), "template0") == 0)
			*template = database->oid;
		else if (!database_is_invalid_form(database))
			others = lappend_oid(others, database->oid);
	}
	MemoryContextSwitchTo(context);
	table_endscan(scan);
	table_close(catalog, AccessShareLock);
	if (!OidIsValid(*template))
		ereport(ERROR, (errcode(ERRCODE_UNDEFINED_DATABASE), errmsg("the source has no database template0")));
	return others;
}

static void
run_step(Oid database, const char *function)
{
	uint32		before = pg_atomic_read_u32(&ironpage_shared->adoption_steps);

	ironpage_run_in_database(database, function, WORKER_NAME);
	if (pg_atomic_read_u32(&ironpage_shared->adoption_steps) == before)
		ereport(ERROR, (errmsg("the adoption has failed in database %u, and is tried again in %d s", database, RETRY_SECONDS)));
}

void
ironpage_adoption_main(Datum argument)
{
	List	   *databases;
	ListCell   *cell;
	Oid			template;

	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnection(NULL, NULL, 0);
	begin_noting_errors();
	pg_atomic_write_u32(&ironpage_shared->adoption_has_failed, 0);
	StartTransactionCommand();
	(void) GetTransactionSnapshot();
	if (is_adopted())
		proc_exit(0);
	databases = list_databases(&template);
	CommitTransactionCommand();

	/* Their workers change some of the same rows. */
	ironpage_followed_wait();
	ironpage_subscriptions_wait();
	run_step(template, "ironpage_adoption_first_main");
	foreach(cell, databases)
		run_step(lfirst_oid(cell), "ironpage_adoption_database_main");
	run_step(template, "ironpage_adoption_last_main");
	ereport(LOG, (errmsg("the superusers of the source are ordinary roles now")));
	pg_atomic_write_u32(&ironpage_shared->is_adopted, 1);
	proc_exit(0);
}

/* ---- sessions ---- */

/* The source's first superuser may have left some, and only that role or a superuser could end them (LockGXact, twophase.c). */
bool
ironpage_may_finish_any_transaction(Node *statement)
{
	TransactionStmtKind kind = IsA(statement, TransactionStmt) ? ((TransactionStmt *) statement)->kind : TRANS_STMT_BEGIN;

	return source_id[0] != '\0' && (kind == TRANS_STMT_COMMIT_PREPARED || kind == TRANS_STMT_ROLLBACK_PREPARED) &&
		ironpage_is_owner(GetUserId());
}

/* Postgres looks up the role and the database afterwards (InitPostgres, utils/init/postinit.c). */
void
ironpage_adoption_wait(void)
{
	int			patience_ms = strcmp(ironpage_session_role(), ironpage_administrator) == 0 ? ADMINISTRATOR_WAIT_MS : CLIENT_WAIT_MS;
	uint64		deadline_us = ironpage_now_us() + patience_ms * UINT64CONST(1000);

	if (source_id[0] == '\0')
		return;
	if (pg_atomic_read_u32(&ironpage_shared->is_adopted) == 0 && is_adopted())
		pg_atomic_write_u32(&ironpage_shared->is_adopted, 1);
	while (pg_atomic_read_u32(&ironpage_shared->is_adopted) == 0)
	{
		if (RecoveryInProgress())
			ereport(FATAL,
					(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
					 errmsg("at this point in time, the branch still has the superusers of its source"),
					 errhint("Create a branch at that point instead of a read-only endpoint.")));
		if (pg_atomic_read_u32(&ironpage_shared->adoption_has_failed) != 0)
			ereport(FATAL,
					(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
					 errmsg("could not make the source's superusers ordinary roles: %s", ironpage_shared->adoption_failure)));
		if (ironpage_now_us() > deadline_us)
			ereport(FATAL,
					(errcode(ERRCODE_CANNOT_CONNECT_NOW), errmsg("the objects of the source's superusers are still getting new owners")));
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, NAP_MS, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
	AcceptInvalidationMessages();
	InvalidateCatalogSnapshot();
}

void
ironpage_adoption_define_settings(void)
{
	DefineCustomStringVariable("ironpage.source_id", "Id of the imported or followed branch that this one descends from.",
							   "It is only set on the endpoints of projects.", &source_id, "", PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("ironpage.first_database", "Name that the source's database postgres gets if it is the only one.",
							   NULL, &first_database, "", PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomBoolVariable("ironpage.first_role_is_new", "Whether an ordinary role of the source must give up the first role's name.",
							 NULL, &first_role_is_new, false, PGC_POSTMASTER, 0, NULL, NULL, NULL);
}

void
ironpage_adoption_register(void)
{
	BackgroundWorker worker = {
		.bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION,
		.bgw_start_time = BgWorkerStart_RecoveryFinished,
		.bgw_restart_time = RETRY_SECONDS,
		.bgw_library_name = "ironpage",
		.bgw_function_name = "ironpage_adoption_main",
		.bgw_name = WORKER_NAME,
		.bgw_type = WORKER_NAME,
	};

	if (source_id[0] != '\0')
		RegisterBackgroundWorker(&worker);
}
