/*
 * owner_cron.c: makes pg_cron safe for owners, keeps its jobs on their own branch, and counts them for the agent.
 *
 * The agent makes pg_cron run jobs in background workers, and sets cron.host to the id of the branch. Such workers ignore the
 * host, but pg_cron still stores it with each new job (ScheduleCronJob, job_metadata.c). So a job with another host was scheduled
 * elsewhere, for example on the parent. The launcher deactivates it and gives it our host, in one transaction.
 *
 * pg_cron has no hooks, so all this happens at the commits of its processes. The first commit is that of their connection.
 */
#include "owner.h"

#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_class.h"
#include "commands/extension.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "postmaster/bgworker.h"
#include "utils/acl.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/lsyscache.h"
#include "utils/snapmgr.h"

#define IS_FOREIGN "nodename <> current_setting('cron.host')"
#define IS_ORPHAN "NOT EXISTS (SELECT FROM pg_authid WHERE rolname = username::name)"

/* The launcher is a superuser, and the owner of its database chooses that database's settings. */
static const char *const launcher_settings[][2] = {
	{"search_path", "pg_catalog, pg_temp"},
	{"role", "none"},
	{"default_transaction_isolation", "read committed"},
	{"default_transaction_read_only", "off"},
	{"lock_timeout", "0"},
	{"session_replication_role", "origin"},
};

static Oid	jobs_table;
static bool have_jobs_changed = true;

/* pg_cron invalidates its table after each change, which also makes the launcher read it in a new transaction. */
static void
relation_changed(Datum argument, Oid relation)
{
	have_jobs_changed |= !OidIsValid(relation) || !OidIsValid(jobs_table) || relation == jobs_table;
}

/* Without the extension, a user's view could have this name. The lock keeps the extension from being dropped. */
static Oid
lock_jobs_table(void)
{
	Oid			extension = get_extension_oid("pg_cron", true);
	Oid			table;

	if (!OidIsValid(extension))
		return InvalidOid;
	table = RangeVarGetRelid(makeRangeVar("cron", "job", -1), AccessShareLock, true);
	if (!OidIsValid(table) || getExtensionOfObject(RelationRelationId, table) != extension)
		return InvalidOid;
	return get_attnum(table, "jobname") != InvalidAttrNumber ? table : InvalidOid;
}

static uint64
rows_of(const char *statement)
{
	if (SPI_execute(statement, false, 0) < 0)
		elog(ERROR, "could not run \"%s\"", statement);
	return SPI_processed;
}

static uint64
deactivate(const char *changes, const char *condition)
{
	XactReadOnly = false;
	return rows_of(psprintf("UPDATE cron.job SET active = false, %s WHERE %s", changes, condition));
}

/*
 * A job of a dropped or renamed role, even an inactive one, would end the launcher at each of its starts (TupleToCronJob,
 * job_metadata.c). So it goes to a role that always exists, under a name that this role does not use yet.
 */
static void
deactivate_orphans(void)
{
	uint64		count = deactivate("username = '" IRONPAGE_OWNER_ROLE "', jobname = concat(jobid, ' of ', username, ': ', jobname)",
								   IS_ORPHAN);

	ereport(WARNING,
			(errmsg("deactivated " UINT64_FORMAT " of pg_cron's jobs, because their roles do not exist", count),
			 errhint("SET ROLE " IRONPAGE_OWNER_ROLE " shows them in cron.job.")));
}

static void
deactivate_foreign_jobs(void)
{
	uint64		count = deactivate("nodename = current_setting('cron.host')", IS_FOREIGN);

	ereport(LOG,
			(errmsg("deactivated " UINT64_FORMAT " of pg_cron's jobs, because they were not scheduled on this branch", count),
			 errhint("UPDATE cron.job SET active = true")));
}

/* Returns the number of active jobs. */
static uint64
check_jobs(void)
{
	uint64		active;

	PushActiveSnapshot(GetTransactionSnapshot());
	if (SPI_connect() != SPI_OK_CONNECT)
		elog(ERROR, "could not connect to SPI");
	/* Even an update of no rows would invalidate the table, and bring us here again. */
	if (rows_of("SELECT FROM cron.job WHERE " IS_FOREIGN) > 0)
		deactivate_foreign_jobs();
	if (OidIsValid(get_role_oid(IRONPAGE_OWNER_ROLE, true)) && rows_of("SELECT FROM cron.job WHERE " IS_ORPHAN) > 0)
		deactivate_orphans();
	active = rows_of("SELECT FROM cron.job WHERE active");
	SPI_finish();
	PopActiveSnapshot();
	return active;
}

static void
launcher_commits(bool is_first)
{
	if (is_first)
	{
		ironpage_shield_session();
		for (int i = 0; i < lengthof(launcher_settings); i++)
			SetConfigOption(launcher_settings[i][0], launcher_settings[i][1], PGC_SUSET, PGC_S_OVERRIDE);
		CacheRegisterRelcacheCallback(relation_changed, (Datum) 0);
	}
	if (!have_jobs_changed)
		return;
	have_jobs_changed = false;
	jobs_table = lock_jobs_table();
	pg_atomic_write_u32(&ironpage_shared->active_cron_jobs, OidIsValid(jobs_table) ? check_jobs() : 0);
}

/*
 * A role with BYPASSRLS can write any role's name into a job. cron.enable_superuser_jobs does not cover the roles that reach files,
 * and in pg_cron 1.6.5 such a job crashes the launcher (TupleToCronJob, job_metadata.c).
 */
static void
refuse_privileged_job(void)
{
	if (ironpage_is_privileged(GetAuthenticatedUserId()))
		ereport(FATAL,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("permission denied to run a job as role \"%s\"", GetUserNameFromId(GetAuthenticatedUserId(), false)),
				 errdetail("That role has access to the server's files or programs.")));
}

static void
transaction_event(XactEvent event, void *argument)
{
	static bool has_committed;
	bool		is_first = !has_committed;

	if (event != XACT_EVENT_PRE_COMMIT || MyBgworkerEntry == NULL || strcmp(MyBgworkerEntry->bgw_library_name, "pg_cron") != 0)
		return;
	has_committed = true;
	if (strcmp(MyBgworkerEntry->bgw_function_name, "PgCronLauncherMain") == 0)
		launcher_commits(is_first);
	else if (is_first)
		refuse_privileged_job();
}

static const char *
show_active_jobs(void)
{
	return psprintf("%u", ironpage_shared != NULL ? pg_atomic_read_u32(&ironpage_shared->active_cron_jobs) : 0);
}

void
ironpage_owner_cron_init(void)
{
	static int	unused;

	DefineCustomIntVariable("ironpage.active_cron_jobs", "Number of pg_cron's active jobs.", "They keep the endpoint awake.",
							&unused, 0, 0, 0, PGC_INTERNAL, GUC_NO_SHOW_ALL, NULL, NULL, show_active_jobs);
	RegisterXactCallback(transaction_event, NULL);
}
