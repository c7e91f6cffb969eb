/*
 * subscriptions.c: disables the subscriptions that a branch inherited.
 *
 * A branch has a copy of each subscription. If the copy worked, it would use the original's slot at the publisher, and
 * rows would reach the copy instead of the original. So the first primary of a branch disables the inherited
 * subscriptions and separates them from their slots, so that DROP SUBSCRIPTION does not drop the slots either. Until
 * this is committed, no subscription worker starts.
 *
 * Afterwards, the file MARKER contains the id of the branch for which this was done. The file belongs to the branch
 * (see files.c): later starts of the branch find it, and branches made from this one find another branch's id in it.
 * A copied cluster has the same ids as its original, so there the number of the copy follows the id.
 * Nobody can create, alter or drop a subscription until that file is in the WAL. Otherwise the start after a crash would
 * disable a subscription that a user has made or enabled.
 *
 * The same worker first does the work of followed.c, so the marker also says that this is done.
 */
#include "ironpage.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/heapam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_subscription.h"
#include "commit.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "pgstat.h"
#include "postmaster/bgworker.h"
#include "storage/fd.h"
#include "storage/ipc.h"
#include "storage/latch.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"
#include "utils/wait_event.h"

/* The supervisor reads it too: SUBSCRIPTIONS_MARKER in ../../crates/endpoint/src/ticket.rs. */
#define MARKER "ironpage-subscriptions"

#define NAP_MS 10

#define OF_THIS_DATABASE "subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())"

/*
 * Tables that were not synchronised yet have slots of their own at the publisher, named after this cluster and the
 * subscription. DROP SUBSCRIPTION would drop these slots, which the original needs (DropSubscription,
 * commands/subscriptioncmds.c). So tables whose copy has not begun or not ended are removed from the subscription, and ALTER
 * SUBSCRIPTION ... REFRESH PUBLICATION copies them anew. Those that have their rows ('f', 's') count as ready. The replication
 * origins of these copies would be in the way of new ones.
 */
static const char *const statements[] = {
	"DELETE FROM pg_subscription_rel WHERE srsubstate NOT IN ('r', 's', 'f')",
	"UPDATE pg_subscription_rel SET srsubstate = 'r' WHERE srsubstate <> 'r'",
	"SELECT pg_replication_origin_drop(roname) FROM pg_replication_origin, pg_subscription AS subscription"
	" WHERE roname ~ ('^pg_' || subscription.oid || '_[0-9]+$') AND " OF_THIS_DATABASE,
	"UPDATE pg_subscription SET subenabled = false, subslotname = NULL"
	" FROM (SELECT oid AS id, subslotname AS slot FROM pg_subscription) AS inherited WHERE oid = id AND " OF_THIS_DATABASE
	" RETURNING subname::text, coalesce(quote_literal(slot), 'NONE')",
};

static bool
is_settled(void)
{
	return pg_atomic_read_u32(&ironpage_shared->subscriptions_inherited) == 0;
}

static void
nap(void)
{
	(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, NAP_MS, PG_WAIT_EXTENSION);
	ResetLatch(MyLatch);
	CHECK_FOR_INTERRUPTS();
}

void
ironpage_subscriptions_wait(void)
{
	while (pg_atomic_read_u32(&ironpage_shared->subscriptions_marker_unsaved) != 0)
	{
		if (pg_atomic_read_u32(&ironpage_shared->files_given_up) != 0)
			ereport(ERROR,
					(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
					 errmsg("subscriptions cannot be changed, because this endpoint cannot save the files of its branch"),
					 errhint("Restart the endpoint with the ironpage command.")));
		nap();
	}
}

bool
ironpage_subscriptions_marker_waits(void)
{
	return is_settled() && pg_atomic_read_u32(&ironpage_shared->subscriptions_marker_unsaved) != 0;
}

void
ironpage_subscriptions_marker_saved(void)
{
	pg_atomic_write_u32(&ironpage_shared->subscriptions_marker_unsaved, 0);
}

void
ironpage_subscriptions_hold_launcher(void)
{
	if (!is_settled() && MyBgworkerEntry != NULL && strcmp(MyBgworkerEntry->bgw_function_name, "ApplyLauncherMain") == 0)
	{
		while (!is_settled())
			nap();
		/* The launcher's snapshot is older than what was done meanwhile: have it look again at once. */
		SetLatch(MyLatch);
	}
}

/*
 * Returns a database that has a subscription which is enabled or has a slot, or InvalidOid. Reads the shared catalog as
 * Postgres's launcher does (launcher.c).
 */
static Oid
next_database(void)
{
	Oid			database = InvalidOid;
	Relation	subscriptions;
	TableScanDesc scan;
	HeapTuple	tuple;

	StartTransactionCommand();
	(void) GetTransactionSnapshot();
	subscriptions = table_open(SubscriptionRelationId, AccessShareLock);
	scan = table_beginscan_catalog(subscriptions, 0, NULL);
	while (!OidIsValid(database) && HeapTupleIsValid(tuple = heap_getnext(scan, ForwardScanDirection)))
	{
		Form_pg_subscription subscription = (Form_pg_subscription) GETSTRUCT(tuple);
		bool		has_no_slot;

		(void) heap_getattr(tuple, Anum_pg_subscription_subslotname, RelationGetDescr(subscriptions), &has_no_slot);
		if (subscription->subenabled || !has_no_slot)
			database = subscription->subdbid;
	}
	table_endscan(scan);
	table_close(subscriptions, AccessShareLock);
	CommitTransactionCommand();
	return database;
}

bool
ironpage_try_in_database(Oid database, const char *function, const char *name)
{
	BackgroundWorker worker = {
		.bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION,
		.bgw_start_time = BgWorkerStart_RecoveryFinished,
		.bgw_restart_time = BGW_NEVER_RESTART,
		.bgw_library_name = "ironpage",
		.bgw_main_arg = ObjectIdGetDatum(database),
		.bgw_notify_pid = MyProcPid,
	};
	BackgroundWorkerHandle *handle;

	strlcpy(worker.bgw_function_name, function, sizeof(worker.bgw_function_name));
	strlcpy(worker.bgw_type, name, sizeof(worker.bgw_type));
	snprintf(worker.bgw_name, sizeof(worker.bgw_name), "%s of one database", name);
	if (!RegisterDynamicBackgroundWorker(&worker, &handle))
		return false;
	if (WaitForBackgroundWorkerShutdown(handle) == BGWH_POSTMASTER_DIED)
		proc_exit(1);
	return true;
}

void
ironpage_run_in_database(Oid database, const char *function, const char *name)
{
	if (!ironpage_try_in_database(database, function, name))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_RESOURCES),
				 errmsg("no background worker is free for \"%s of one database\"", name),
				 errhint("Increase max_worker_processes.")));
}

/* A process cannot change its database, so each database gets its own worker. */
void
ironpage_subscriptions_database_main(Datum database)
{
	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnectionByOid(DatumGetObjectId(database), InvalidOid, BGWORKER_BYPASS_ALLOWCONN);

	/* The database's own setting could put other functions and operators in front of Postgres's. */
	SetConfigOption("search_path", "", PGC_SUSET, PGC_S_OVERRIDE);
	ironpage_shield_session();

	StartTransactionCommand();
	/* The branch's configuration may make transactions read-only by default. */
	XactReadOnly = false;
	PushActiveSnapshot(GetTransactionSnapshot());
	if (SPI_connect() != SPI_OK_CONNECT)
		ereport(ERROR, (errcode(ERRCODE_INTERNAL_ERROR), errmsg("could not connect to SPI")));
	for (int i = 0; i < (int) lengthof(statements); i++)
	{
		if (SPI_execute(statements[i], false, 0) < 0)
			ereport(ERROR, (errcode(ERRCODE_INTERNAL_ERROR), errmsg("could not disable inherited subscriptions")));
		/* The last statement returns the names of the subscriptions and of their former slots. */
		for (uint64 row = 0; i == (int) lengthof(statements) - 1 && row < SPI_processed; row++)
			ereport(LOG,
					(errmsg("subscription \"%s\" is disabled in this branch",
							SPI_getvalue(SPI_tuptable->vals[row], SPI_tuptable->tupdesc, 1)),
					 errdetail("It was inherited, and would receive the publisher's changes in place of the original. Its "
							   "slot_name was %s. If the original is gone, that slot keeps WAL at the publisher until you drop it.",
							   SPI_getvalue(SPI_tuptable->vals[row], SPI_tuptable->tupdesc, 2)),
					 errhint("To subscribe here too, create another slot at the publisher, and set it with ALTER SUBSCRIPTION "
							 "... SET (slot_name = ...) before you enable the subscription. A new slot sends no earlier "
							 "changes. To get all rows, drop the subscription, empty its tables, and create it again.")));
	}
	SPI_finish();
	PopActiveSnapshot();
	CommitTransactionCommand();
	proc_exit(0);
}

/* Writes the marker as a whole or not at all. A start that found half an id would disable the subscriptions again. */
static void
write_marker(void)
{
	StringInfoData text;
	int			fd;

	initStringInfo(&text);
	for (int i = 0; i < IRONPAGE_ID_SIZE; i++)
		appendStringInfo(&text, "%02x", ironpage_ticket.timeline[i]);
	if (ironpage_ticket.copy >= 0)
		appendStringInfo(&text, " " INT64_FORMAT, ironpage_ticket.copy);
	appendStringInfoChar(&text, '\n');
	fd = open(MARKER ".tmp", O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);
	if (fd < 0 || write(fd, text.data, text.len) != text.len || close(fd) != 0 ||
		rename(MARKER ".tmp", MARKER) != 0)
		ereport(ERROR, (errcode_for_file_access(), errmsg("could not write \"%s\": %m", MARKER)));
}

void
ironpage_subscriptions_main(Datum argument)
{
	Oid			last = InvalidOid,
				database;

	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	if (is_settled() && !ironpage_ticket.followed)
		proc_exit(0);

	/* Connect without a database, which is enough to read shared catalogs. */
	BackgroundWorkerInitializeConnection(NULL, NULL, 0);
	ironpage_followed_complete();
	if (ironpage_ticket.read_only || is_settled())
		proc_exit(0);
	while (OidIsValid(database = next_database()))
	{
		/* The error ends this worker, and Postgres starts it again a second later. */
		if (database == last)
			ereport(ERROR,
					(errcode(ERRCODE_INTERNAL_ERROR),
					 errmsg("the subscriptions of database %u are still enabled", database),
					 errhint("The log says why. No subscription works until they are disabled.")));
		ironpage_run_in_database(database, "ironpage_subscriptions_database_main", "ironpage subscriptions");
		last = database;
	}
	/* The marker must not outlive the commits that it stands for, whatever synchronous_commit is. */
	XLogFlush(ironpage_insert_record_end());
	ironpage_commit_wait(ironpage_insert_record_end());
	CHECK_FOR_INTERRUPTS();
	write_marker();
	pg_atomic_write_u32(&ironpage_shared->subscriptions_inherited, 0);
	proc_exit(0);
}

void
ironpage_subscriptions_register(void)
{
	BackgroundWorker worker = {
		.bgw_flags = BGWORKER_SHMEM_ACCESS | BGWORKER_BACKEND_DATABASE_CONNECTION,
		/* On a primary, this is the end of recovery. */
		.bgw_start_time = BgWorkerStart_ConsistentState,
		.bgw_restart_time = 1,
		.bgw_library_name = "ironpage",
		.bgw_function_name = "ironpage_subscriptions_main",
		.bgw_name = "ironpage subscriptions",
		.bgw_type = "ironpage subscriptions",
	};

	RegisterBackgroundWorker(&worker);
}
