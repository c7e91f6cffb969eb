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
#include "storage/fd.h"
#include "storage/ipc.h"
#include "tcop/tcopprot.h"
#include "tcop/utility.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/inval.h"
#include "utils/memutils.h"
#include "utils/ps_status.h"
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

/*
 * A login can read pg_shseclabel before it has a database (RelationCacheInitializePhase2, utils/cache/relcache.c). This label is
 * that of no role, so no dump has it.
 */
static const ObjectAddress mark = {AuthIdRelationId, InvalidOid, 0};

#define MARK_PROVIDER "ironpage"

static char *source_id;
static char *first_database;
static bool first_database_is_new;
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

	(void) execute(ironpage_adoption_owners_query);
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
		if (i > 0 && i % CHANGES_PER_TRANSACTION == 0)
		{
			commit();
			begin();
			set_ps_display(psprintf(UINT64_FORMAT " of " UINT64_FORMAT " objects have new owners", i, count));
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
	CommandCounterIncrement();
}

/*
 * A superuser's prepared transaction may create another superuser, or a function with its rights, and commit after the adoption.
 * Every change of the catalogs leaves invalidation messages in the transaction's file (StartPrepare, access/transam/twophase.c).
 */
static void
refuse_prepared_definitions(void)
{
	DIR		   *directory = AllocateDir("pg_twophase");
	struct dirent *entry;

	while ((entry = ReadDir(directory, "pg_twophase")) != NULL)
	{
		char	   *path = psprintf("pg_twophase/%s", entry->d_name);
		struct
		{
			xl_xact_prepare head;
			char		gid[GIDSIZE + 1];
		}			start = {0};
		FILE	   *file;

		if (entry->d_name[0] == '.')
			continue;
		file = AllocateFile(path, "r");
		if (file == NULL || fread(&start, 1, sizeof(start.head) + GIDSIZE, file) < sizeof(start.head))
			ereport(ERROR, (errcode_for_file_access(), errmsg("could not read file \"%s\": %m", path)));
		FreeFile(file);
		if (start.head.ninvalmsgs > 0 && ironpage_is_privileged(start.head.owner))
			ereport(ERROR,
					(errmsg("a superuser's prepared transaction \"%.60s\" changes roles or definitions. End it at the source, and "
							"then repeat the import, the reset or the creation of this branch", start.gid)));
	}
	FreeDir(directory);
}

/* The export of a project has the role of owners. Any other role of that name would make its members owners by chance. */
static void
refuse_other_owner_role(void)
{
	Oid			role = get_role_oid(IRONPAGE_OWNER_ROLE, true);

	if (OidIsValid(role) && !ironpage_is_owner_role_ours(role))
		ereport(ERROR,
				(errmsg("the source has a role \"%s\" that Ironpage has not made. Rename it at the source, and then repeat the import, "
						"the reset or the creation of this branch", IRONPAGE_OWNER_ROLE)));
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
	refuse_prepared_definitions();
	refuse_other_owner_role();
	run_script(ironpage_adoption_first_script);
	/* After pg_upgrade, that role lacks the privileges that only the new version has. */
	ironpage_set_up_owner_role();
	end_step();
}

void
ironpage_adoption_database_main(Datum database)
{
	begin_step(database);
	run_script(ironpage_adoption_database_script);
	change_owners();
	run_script(ironpage_adoption_privileges_script);
	ironpage_grant_to_former_superusers();
	end_step();
}

void
ironpage_adoption_last_main(Datum database)
{
	begin_step(database);
	/* All this is one transaction, because the renames cannot be repeated. */
	run_script(ironpage_adoption_renames_script);
	create_administration_database();
	run_script(ironpage_adoption_last_script);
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
	DefineCustomStringVariable("ironpage.first_database", "Database of the branch's connection strings.",
							   NULL, &first_database, "", PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomBoolVariable("ironpage.first_database_is_new", "Whether the source's database postgres becomes the first database.",
							 NULL, &first_database_is_new, false, PGC_POSTMASTER, 0, NULL, NULL, NULL);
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
