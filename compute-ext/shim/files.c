/*
 * files.c: the background worker that saves changed files in the branch.
 *
 * Configuration, logs and files that extensions keep beside their tables belong to the branch, like its tables. Once a
 * second, this worker looks for files that changed (../../files decides which and how), and writes the changes to WAL
 * as logical messages. Recovery in a stock Postgres ignores these messages; the pageserver stores the files.
 *
 * The pageserver accepts such messages only from a process without a database, because SQL never runs in one. So this
 * worker must not connect to a database.
 *
 * The same worker looks after logical replication slots, which are files of the branch too (slots.c).
 */
#include "ironpage.h"

#include "access/xlog.h"
#include "commit.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "postmaster/interrupt.h"
#include "proposer.h"
#include "replication.h"
#include "replication/message.h"
#include "storage/ipc.h"
#include "utils/guc.h"
#include "utils/wait_event.h"

#define NAP_MS 1000
#define NAP_AT_END_MS 10
#define NAP_OF_WAITER_MS 5
/* A look may leave a file that is newer than this to the next look: QUIET in ../../crates/branch-files/src/watch.rs. */
#define NAP_FOR_MARKER_MS 100
/* The worker sleeps at least REST times as long as it worked, because it reads large logs completely to find what changed. */
#define REST 20

/* Rust: ../src/files.rs. */
typedef struct BranchFiles BranchFiles;
extern BranchFiles *ironpage_rs_files_new(uint8 *text, size_t size);
extern int	ironpage_rs_files_look(BranchFiles *files, uint32 last);
extern int	ironpage_rs_files_next(BranchFiles *files, const uint8 **message, size_t *length);
extern int	ironpage_rs_files_warning(BranchFiles *files, uint8 *text, size_t size);

/* An error ends the worker. Postgres starts a new one, which sends again the files that this one has sent. */
static int
check(int status)
{
	if (status < 0)
		ereport(ERROR, (errcode(ERRCODE_INTERNAL_ERROR), errmsg("looking for changed files failed with status %d", status)));
	return status;
}

static void
tell_branch(BranchFiles *files, bool last)
{
	XLogRecPtr	end = InvalidXLogRecPtr;
	const uint8 *message;
	size_t		length;
	uint8		warning[2048];

	check(ironpage_rs_files_look(files, last));
	while (check(ironpage_rs_files_next(files, &message, &length)) > 0)
		end = ironpage_log_message(IRONPAGE_FILE_PREFIX, (const char *) message, length);
	/* This worker commits nothing. Without this flush, the message would wait for another process's commit. */
	if (end != InvalidXLogRecPtr)
		XLogFlush(end);
	while (check(ironpage_rs_files_warning(files, warning, sizeof(warning))) > 0)
		ereport(WARNING, (errmsg("%s", (char *) warning)));
}

static void
watch_slots(void)
{
	if (ConfigReloadPending)
	{
		ConfigReloadPending = false;
		ProcessConfigFile(PGC_SIGHUP);
	}
	ironpage_slots_watch();
	ironpage_old_wal_trim();
}

void
ironpage_files_main(Datum argument)
{
	BranchFiles *files;
	uint8		why[512] = "";
	int			looks_at_marker = 0;

	pqsignal(SIGHUP, SignalHandlerForConfigReload);
	pqsignal(SIGTERM, SignalHandlerForShutdownRequest);
	BackgroundWorkerUnblockSignals();

	/*
	 * Workers like this one start when recovery ends. On a read-only endpoint that is a promotion, and the walproposer
	 * stops the server.
	 */
	if (ironpage_ticket.read_only)
		proc_exit(0);
	Assert(MyDatabaseId == InvalidOid);

	files = ironpage_rs_files_new(why, sizeof(why));
	if (files == NULL)
	{
		ereport(WARNING,
				(errmsg("could not read \"ironpage.files\": %s", (char *) why),
				 errdetail("Changes to configuration, logs and other files are not kept in the branch."),
				 errhint("Restart the endpoint with the ironpage command.")));
		pg_atomic_write_u32(&ironpage_shared->files_given_up, 1);
		/* Exit with status 0, so that Postgres does not start the worker again: nothing would create the file. */
		proc_exit(0);
	}

	ironpage_shared->files_latch = MyLatch;
	for (;;)
	{
		uint64		began_us = ironpage_now_us();
		/* Other processes may write files until they end, so look once more after that. The walproposer waits for us. */
		bool		is_last = ShutdownRequestPending && ironpage_postmaster_stops() && ironpage_others_ended();
		bool		marker_waits = ironpage_subscriptions_marker_waits();
		uint64		nap_ms;

		/* While the server stops, others still write. One look after they have ended takes it all. */
		if (is_last || !ShutdownRequestPending)
		{
			tell_branch(files, is_last);
			pg_atomic_fetch_add_u32(&ironpage_shared->files_looks, 1);
			if (marker_waits && ++looks_at_marker == 2)
				ironpage_subscriptions_marker_saved();
		}
		if (wal_level == WAL_LEVEL_LOGICAL && !ShutdownRequestPending)
			watch_slots();
		if (is_last)
		{
			ironpage_slots_save();
			ironpage_sequences_log();
			proc_exit(0);
		}
		/* Only this worker was told to end, not the server. With exit status 1, Postgres starts it again (bgworker.c). */
		if (ShutdownRequestPending && !ironpage_postmaster_stops())
			proc_exit(1);
		nap_ms = Max(NAP_MS, (ironpage_now_us() - began_us) / 1000 * REST);
		if (ironpage_subscriptions_marker_waits())
			nap_ms = NAP_FOR_MARKER_MS;
		if (ShutdownRequestPending)
			nap_ms = NAP_AT_END_MS;
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, nap_ms, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
	}
}

void
ironpage_files_wait(void)
{
	uint32		first = pg_atomic_read_u32(&ironpage_shared->files_looks);
	XLogRecPtr	end;

	/* One look may have begun before the change, and the next may leave a new file to the third. */
	while (pg_atomic_read_u32(&ironpage_shared->files_looks) - first < 3)
	{
		if (pg_atomic_read_u32(&ironpage_shared->files_given_up) != 0)
			ereport(ERROR,
					(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
					 errmsg("this endpoint cannot save the files of its branch"),
					 errhint("Restart the endpoint with the ironpage command.")));
		if (ironpage_shared->files_latch != NULL)
			SetLatch(ironpage_shared->files_latch);
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, NAP_OF_WAITER_MS, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
	end = ironpage_insert_record_end();
	XLogFlush(end);
	ironpage_commit_wait(end);
}

void
ironpage_files_register(void)
{
	BackgroundWorker worker = {
		.bgw_flags = BGWORKER_SHMEM_ACCESS,
		.bgw_start_time = BgWorkerStart_RecoveryFinished,
		.bgw_restart_time = 1,
		.bgw_library_name = "ironpage",
		.bgw_function_name = "ironpage_files_main",
		.bgw_name = "ironpage files",
		.bgw_type = "ironpage files",
	};

	RegisterBackgroundWorker(&worker);
}
