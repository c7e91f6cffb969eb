/*
 * owner_setup.c: creates the role of owners, and gives it its privileges in each database.
 *
 * This happens at the first login to a database that lacks them. So it covers branches of earlier releases, and every point in
 * time that a branch is restored to. Nothing waits for a quorum, because a later login would repeat what a crash has lost.
 */
#include "owner.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "storage/ipc.h"
#include "storage/lmgr.h"
#include "tcop/tcopprot.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/snapmgr.h"

#define SETUP_LOCK_TIMEOUT "2s"

/* Each query returns the statements to run. Not every version has all these roles and settings. */
static const char role_statements[] =
	"SELECT 'CREATE ROLE " IRONPAGE_OWNER_ROLE " NOLOGIN' WHERE to_regrole('" IRONPAGE_OWNER_ROLE "') IS NULL "
	"UNION ALL SELECT format('GRANT %I TO " IRONPAGE_OWNER_ROLE "', rolname) FROM pg_authid "
	"  WHERE rolname IN ('pg_monitor', 'pg_signal_backend', 'pg_create_subscription') "
	"UNION ALL SELECT format('GRANT SET ON PARAMETER %s TO " IRONPAGE_OWNER_ROLE " WITH GRANT OPTION', name) "
	"  FROM unnest('{session_replication_role, event_triggers, deadlock_timeout, track_functions, track_io_timing, log_lock_waits, "
	"    log_min_duration_statement, log_statement, log_temp_files, pg_stat_statements.track}'::text[]) AS name "
	"  WHERE name IN (SELECT s.name FROM pg_settings s) "
	/* In the export of a project, a user may have revoked this. */
	"UNION ALL SELECT format('GRANT " IRONPAGE_OWNER_ROLE " TO %I', rolname) FROM pg_authid "
	"  WHERE rolname = current_setting('ironpage.first_role') AND to_regrole('" IRONPAGE_OWNER_ROLE "') IS NULL";

/*
 * $1 is an extension, or 0 for Postgres's own objects and all extensions. Besides a statement, each row has the object, and
 * whether its privileges are still the initial ones. Users also need the tables that extensions keep users' data in, such as
 * spatial_ref_sys, and their sequences.
 *
 * pg_cron's functions run SQL as a superuser with the caller's search path (AlterJob, job_metadata.c), so they get a fixed one.
 */
static const char grant_statements[] =
	"WITH members AS (SELECT classid, objid, extname, extconfig FROM pg_depend JOIN pg_extension e ON e.oid = refobjid "
	"  WHERE refclassid = 'pg_extension'::regclass AND deptype = 'e' AND $1 IN (0, e.oid) AND extname IN "
	"  ('dblink', 'postgres_fdw', 'pg_cron', 'pg_stat_statements', 'postgis', 'postgis_topology')), "
	"wanted (privilege, class, object, acl) AS ("
	"  SELECT 'EXECUTE ON FUNCTION ' || oid::regprocedure, tableoid, oid, proacl FROM pg_proc "
	"    WHERE $1 = 0 AND oid < 10000 AND proname >= 'pg_stat_reset' AND proname < 'pg_stat_reseu' "
	"  UNION ALL SELECT 'EXECUTE ON FUNCTION ' || oid::regprocedure, classid, oid, proacl FROM pg_proc "
	"    JOIN members ON (classid, objid) = (tableoid, oid) "
	"    WHERE proname IN ('pg_stat_statements_reset', 'alter_job', 'schedule_in_database') "
	"  UNION ALL SELECT format('USAGE ON SCHEMA %I', nspname), classid, oid, nspacl FROM pg_namespace "
	"    JOIN members ON (classid, objid) = (tableoid, oid) WHERE extname = 'pg_cron' "
	"  UNION ALL SELECT format('USAGE ON FOREIGN DATA WRAPPER %I', fdwname), classid, oid, fdwacl FROM pg_foreign_data_wrapper "
	"    JOIN members ON (classid, objid) = (tableoid, oid) "
	"  UNION ALL SELECT CASE relkind WHEN 'S' THEN 'ALL ON SEQUENCE ' ELSE 'SELECT, INSERT, UPDATE, DELETE ON ' END || oid::regclass, "
	"    classid, oid, relacl FROM pg_class JOIN members ON (classid, objid) = (tableoid, oid) "
	"    WHERE oid = ANY (extconfig) OR relkind = 'S') "
	"SELECT 'GRANT ' || privilege || ' TO " IRONPAGE_OWNER_ROLE " WITH GRANT OPTION', class, object, "
	"  acl IS NOT DISTINCT FROM (SELECT initprivs FROM pg_init_privs WHERE (classoid, objoid, objsubid) = (class, object, 0)) "
	"FROM wanted "
	"UNION ALL SELECT format('ALTER FUNCTION %s SET search_path = pg_catalog, pg_temp', objid::regprocedure), classid, objid, false "
	"  FROM members WHERE extname = 'pg_cron' AND classid = 'pg_proc'::regclass";

static Datum
column(SPITupleTable *rows, uint64 row, int number)
{
	bool		is_null;

	return SPI_getbinval(rows->vals[row], rows->tupdesc, number, &is_null);
}

/* Runs the statements that `query` returns. The caller is a superuser. */
void
ironpage_run_statements(const char *query, Oid argument)
{
	int			level = NewGUCNestLevel();
	Oid			type = OIDOID;
	Datum		value = ObjectIdGetDatum(argument);
	SPITupleTable *rows;

	(void) set_config_option("search_path", "pg_catalog, pg_temp", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	if (SPI_connect() != SPI_OK_CONNECT || SPI_execute_with_args(query, 1, &type, &value, NULL, false, 0) != SPI_OK_SELECT)
		elog(ERROR, "could not find the privileges to change");
	rows = SPI_tuptable;
	for (uint64 row = 0; row < rows->numvals; row++)
	{
		if (SPI_execute(TextDatumGetCString(column(rows, row, 1)), false, 0) != SPI_OK_UTILITY)
			elog(ERROR, "could not change a privilege");
		/*
		 * Record our grant as an initial privilege. pg_dump omits those, so a dump also loads on a server without our role. Skip
		 * objects whose privileges a user has changed, because pg_dump would then omit the user's grants too.
		 */
		if (rows->tupdesc->natts > 1 && DatumGetBool(column(rows, row, 4)))
			recordExtObjInitPriv(DatumGetObjectId(column(rows, row, 3)), DatumGetObjectId(column(rows, row, 2)));
	}
	SPI_finish();
	AtEOXact_GUC(true, level);
}

void
ironpage_grant_to_owners(Oid extension)
{
	ironpage_run_statements(grant_statements, extension);
}

static bool
is_set_up(void)
{
	Oid			owners = get_role_oid(IRONPAGE_OWNER_ROLE, true);

	return OidIsValid(owners) && ironpage_may_execute(F_PG_STAT_RESET, owners);
}

/* The caller is a superuser. */
void
ironpage_set_up_owner_role(void)
{
	ironpage_run_statements(role_statements, InvalidOid);
}

/* Recognises the role by a grant of role_statements, which no owner can revoke. */
bool
ironpage_is_owner_role_ours(Oid role)
{
	return !superuser_arg(role) && pg_parameter_aclcheck("session_replication_role", role, ACL_GRANT_OPTION_FOR(ACL_SET)) == ACLCHECK_OK;
}

/* Connects a new background worker as a superuser. The database's own settings must not disturb its work. */
void
ironpage_connect_for_setup(Oid database)
{
	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnectionByOid(database, InvalidOid, BGWORKER_BYPASS_ALLOWCONN);
	ironpage_shield_session();
	SetConfigOption("synchronous_commit", "off", PGC_SUSET, PGC_S_OVERRIDE);
	SetConfigOption("default_transaction_isolation", "read committed", PGC_SUSET, PGC_S_OVERRIDE);
	SetConfigOption("lock_timeout", SETUP_LOCK_TIMEOUT, PGC_SUSET, PGC_S_OVERRIDE);
	SetConfigOption("role", "none", PGC_SUSET, PGC_S_OVERRIDE);
	/* Postgres 15 and 16 have no other way to skip event triggers, and the library of one may be missing. */
	SetConfigOption("session_replication_role", "replica", PGC_SUSET, PGC_S_OVERRIDE);
}

void
ironpage_owner_setup_main(Datum database)
{
	ironpage_connect_for_setup(DatumGetObjectId(database));
	StartTransactionCommand();
	XactReadOnly = false;
	/* Several logins may have come at once. None may go on without the role only because the first one's work is slow. */
	if (!OidIsValid(get_role_oid(IRONPAGE_OWNER_ROLE, true)))
		SetConfigOption("lock_timeout", "1min", PGC_SUSET, PGC_S_OVERRIDE);
	LockSharedObject(AuthIdRelationId, InvalidOid, 0, AccessExclusiveLock);
	SetConfigOption("lock_timeout", SETUP_LOCK_TIMEOUT, PGC_SUSET, PGC_S_OVERRIDE);
	PushActiveSnapshot(GetTransactionSnapshot());
	if (!OidIsValid(get_role_oid(IRONPAGE_OWNER_ROLE, true)))
		ironpage_set_up_owner_role();
	if (!is_set_up())
		ironpage_grant_to_owners(InvalidOid);
	PopActiveSnapshot();
	CommitTransactionCommand();
	proc_exit(0);
}

/* The first transaction of a session is that of its login (InitPostgres, utils/init/postinit.c). */
static void
transaction_event(XactEvent event, void *argument)
{
	static bool has_looked;

	if (has_looked || event != XACT_EVENT_PRE_COMMIT || MyBackendType != B_BACKEND || !OidIsValid(MyDatabaseId))
		return;
	has_looked = true;
	/* Superusers only need the role. So the agent's visits change no database, and fetch no more of its pages. */
	if (RecoveryInProgress() || (superuser() ? OidIsValid(get_role_oid(IRONPAGE_OWNER_ROLE, true)) :
								 is_set_up() || (OidIsValid(get_role_oid(IRONPAGE_OWNER_ROLE, true)) && !ironpage_is_owner(GetUserId()))))
		return;
	if (ironpage_try_in_database(MyDatabaseId, "ironpage_owner_setup_main", "ironpage owner"))
		AcceptInvalidationMessages();
}

void
ironpage_owner_setup_init(void)
{
	RegisterXactCallback(transaction_event, NULL);
}
