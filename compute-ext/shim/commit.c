/*
 * commit.c: reports no commit as successful before a quorum has it.
 *
 * Stock synchronous replication alone is not enough. A cancel ends its wait, and the client gets a success with a
 * warning (SyncRepWaitForLSN, replication/syncrep.c). A session may also set synchronous_commit = local. Here, only a
 * quorum or the end of the connection ends the wait of a session that asked for durability. synchronous_commit = off
 * keeps its meaning. Commits that stock Postgres flushes at once even with that setting also wait here: two-phase
 * commands, and commits that remove files or create and drop databases and tablespaces (RecordTransactionCommit,
 * access/transam/xact.c).
 *
 * Cancels must not end the stock wait either: while a transaction commits, our handler gets SIGINT. Other sessions see
 * a transaction's changes only after the stock wait, so they never read changes that could still be lost. For the same
 * reason, `local` commits wait there too. Only terminating a waiting session ends the wait early, as in stock Postgres.
 *
 * A subscription's workers tell its publisher how far WAL is flushed here, whatever synchronous_commit is
 * (get_flush_position, replication/logical/worker.c), and the publisher does not send that part again. So each of their
 * commits waits for the quorum to the end, even while the server stops. Their messages wait too (publisher.c).
 *
 * In the extended protocol, the client's CommandComplete is already in the output buffer while a transaction without
 * BEGIN commits, and any message to the client sends it too (send_message_to_frontend, utils/error/elog.c). So whatever
 * ends the process during a commit first shuts off its output.
 *
 * After RecordTransactionCommit nothing may raise an error: the transaction is committed, and aborting it would PANIC.
 */
#include "ironpage.h"

#include <signal.h>
#include <unistd.h>

#include "access/transam.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/storage.h"
#include "commit.h"
#include "executor/executor.h"
#include "miscadmin.h"
#include "monitor.h"
#include "proposer.h"
#include "replication/logicalworker.h"
#include "replication/syncrep.h"
#include "replication/walsender.h"
#include "storage/latch.h"
#include "tcop/dest.h"
#include "tcop/pquery.h"
#include "tcop/tcopprot.h"
#include "utils/wait_event.h"

static ExecutorRun_hook_type previous_executor_run;

static volatile sig_atomic_t cancel_came;
static bool cancels_held;
static int	asked_synchronous_commit;
static struct sigaction stock_cancel_handler;
static struct sigaction stock_terminate_handler;
static struct sigaction stock_quit_handler;

/* Stock Postgres flushes this transaction's commit whatever synchronous_commit is. */
static bool commit_forced;

static uint64 commit_began_us;

static void
remember_cancel(SIGNAL_ARGS)
{
	int			saved_errno = errno;

	cancel_came = true;
	SetLatch(MyLatch);
	errno = saved_errno;
}

static void
terminate_silently(SIGNAL_ARGS)
{
	whereToSendOutput = DestNone;
	stock_terminate_handler.sa_handler(postgres_signal_arg);
}

static void
quit_silently(SIGNAL_ARGS)
{
	whereToSendOutput = DestNone;
	stock_quit_handler.sa_handler(postgres_signal_arg);
}

/*
 * Saves the signal's action in `stock`, and installs `replacement` if that action is a handler. pqsignal() would not do:
 * from Postgres 18 on, it does not return the old handler (port/pqsignal.c).
 */
static void
replace_handler(int signo, void (*replacement) (int), struct sigaction *stock)
{
	struct sigaction ours;

	sigaction(signo, NULL, stock);
	if (stock->sa_handler == SIG_IGN || stock->sa_handler == SIG_DFL)
		return;
	ours = *stock;
	ours.sa_handler = replacement;
	sigaction(signo, &ours, NULL);
}

/* Also calls the setting's assign hook, because SyncRepWaitForLSN reads another variable, which the hook sets. */
static void
set_synchronous_commit(int value)
{
	synchronous_commit = value;
	assign_synchronous_commit(value, NULL);
}

void
ironpage_commit_hold_cancels(void)
{
	if (cancels_held)
		return;
	cancel_came = false;
	replace_handler(SIGINT, remember_cancel, &stock_cancel_handler);
	replace_handler(SIGTERM, terminate_silently, &stock_terminate_handler);
	replace_handler(SIGQUIT, quit_silently, &stock_quit_handler);
	cancels_held = true;
	asked_synchronous_commit = synchronous_commit;
	if (synchronous_commit == SYNCHRONOUS_COMMIT_LOCAL_FLUSH)
		set_synchronous_commit(SYNCHRONOUS_COMMIT_REMOTE_FLUSH);

	/* A cancel that came before this point can still abort the transaction. */
	CHECK_FOR_INTERRUPTS();
}

/* A cancel came during a commit inside a command that then went on. */
static bool cancel_kept;

/* Puts the stock handlers back. Returns true if a cancel came meanwhile. */
static bool
restore_cancels(void)
{
	bool		came;

	if (!cancels_held)
		return false;
	cancels_held = false;
	set_synchronous_commit(asked_synchronous_commit);
	sigaction(SIGINT, &stock_cancel_handler, NULL);
	sigaction(SIGTERM, &stock_terminate_handler, NULL);
	sigaction(SIGQUIT, &stock_quit_handler, NULL);
	came = cancel_came;
	cancel_came = false;
	return came;
}

void
ironpage_commit_release_cancels(void)
{
	if (restore_cancels() && whereToSendOutput == DestRemote)
		ereport(WARNING, (errmsg("the cancel request came too late: the transaction was already committed")));
}

/*
 * Commands that commit and then go on, such as procedures and VACUUM, do so inside their portal: the cancel is in time
 * for the rest of the command. All others commit after their portal has ended (finish_xact_command, tcop/postgres.c).
 */
static void
release_cancels_after_commit(void)
{
	if (ActivePortal == NULL)
		ironpage_commit_release_cancels();
	else if (restore_cancels())
	{
		QueryCancelPending = true;
		InterruptPending = true;
		cancel_kept = true;
	}
}

/* Called at the end of a command. A cancel that was kept for the rest of it must not reach the next one. */
void
ironpage_commit_end_command(void)
{
	if (!cancel_kept)
		return;
	cancel_kept = false;
	CHECK_FOR_INTERRUPTS();
}

void
ironpage_commit_wait(XLogRecPtr record)
{
	if (record == InvalidXLogRecPtr || RecoveryInProgress() || pg_atomic_read_u64(&ironpage_shared->commit_lsn) >= record)
		return;

	HOLD_INTERRUPTS();
	for (;;)
	{
		int			events;

		ConditionVariablePrepareToSleep(&ironpage_shared->commit_moved);
		ResetLatch(MyLatch);
		if (pg_atomic_read_u64(&ironpage_shared->commit_lsn) >= record)
			break;

		/* The session is being terminated. The client gets no answer, and the connection ends after the commit's clean-up. */
		if (ProcDiePending && !IsLogicalWorker())
		{
			whereToSendOutput = DestNone;
			ereport(WARNING,
					(errcode(ERRCODE_ADMIN_SHUTDOWN),
					 errmsg("terminating connection while a commit waits for a quorum of safekeepers"),
					 errdetail("The transaction is committed locally, but may be lost.")));
			break;
		}
		/* A postmaster that shuts down starts no new walproposer, but waits for this process, which would wait forever. */
		if (ProcDiePending && !ironpage_walproposer_is_there() && ironpage_postmaster_stops())
		{
			ereport(LOG, (errmsg("this endpoint stops at once: a subscription's commit waits, and there is no walproposer")));
			kill(PostmasterPid, SIGQUIT);
			_exit(2);
		}
		if (QueryCancelPending)
			QueryCancelPending = false;

		events = WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_POSTMASTER_DEATH, 1000, WAIT_EVENT_SYNC_REP);
		if (events & WL_POSTMASTER_DEATH)
		{
			if (IsLogicalWorker())
				_exit(1);
			ProcDiePending = true;
			InterruptPending = true;
			whereToSendOutput = DestNone;
			break;
		}
	}
	ConditionVariableCancelSleep();
	RESUME_INTERRUPTS();
}

void
ironpage_quorum_wait(XLogRecPtr lsn)
{
	if (pg_atomic_read_u64(&ironpage_shared->commit_lsn) >= lsn)
		return;
	while (pg_atomic_read_u64(&ironpage_shared->commit_lsn) < lsn)
		/* A walsender does not look at its socket meanwhile, and would keep its slot from the client's next connection. */
		if (ConditionVariableTimedSleep(&ironpage_shared->commit_moved, 1000, WAIT_EVENT_SYNC_REP) && am_walsender)
			ironpage_check_contact();
	ConditionVariableCancelSleep();
}

void
ironpage_quorum_wait_for_all(void)
{
	XLogRecPtr	end = ironpage_insert_record_end();

	XLogFlush(end);
	ironpage_quorum_wait(end);
}

void
ironpage_commit_force(void)
{
	commit_forced = true;
}

/* Returns whether the transaction removes files. RecordTransactionCommit then flushes its commit at once. */
static bool
removes_files(void)
{
	RelFileLocator *files = NULL;
	int			count = smgrGetPendingDeletes(true, &files);

	if (files != NULL)
		pfree(files);
	return count > 0;
}

static void
transaction_event(XactEvent event, void *arg)
{
	bool		wrote = TransactionIdIsValid(GetTopTransactionIdIfAny());

	switch (event)
	{
		case XACT_EVENT_PRE_COMMIT:
		case XACT_EVENT_PRE_PREPARE:
			/* A worker reads its subscription in a transaction before it connects to the publisher (ApplyWorkerMain). */
			if (IsLogicalWorker())
				ironpage_publisher_gate();
			if (!wrote)
				break;
			if (event == XACT_EVENT_PRE_COMMIT && ironpage_ticket.read_only)
				ironpage_readonly_promoted();
			/* Commands that force their commit have changed files by now. process_utility() checked before they began. */
			if (!commit_forced)
				ironpage_check_ingest();
			if (event == XACT_EVENT_PRE_COMMIT && synchronous_commit == SYNCHRONOUS_COMMIT_OFF && removes_files())
				commit_forced = true;
			ironpage_ingest_throttle();
			ironpage_limit_writes();
			if (MyBackendType == B_BACKEND)
			{
				ironpage_wal_throttle();
				ironpage_commit_hold_cancels();
			}
			commit_began_us = ironpage_now_us();
			break;
		case XACT_EVENT_COMMIT:
			if (wrote && (synchronous_commit > SYNCHRONOUS_COMMIT_OFF || commit_forced))
			{
				/* Stock Postgres leaves the flush to the walwriter if only the commit was written, as with temporary tables. */
				XLogFlush(XactLastCommitEnd);
				ironpage_commit_wait(XactLastCommitEnd);
				ironpage_observe(&ironpage_shared->commit_times, commit_began_us);
			}
			if (wrote)
				ironpage_count(IPC_COMMITS);
			/* Wait even if the transaction wrote nothing itself: it may have finished a prepared one. */
			if (IsLogicalWorker())
			{
				XLogFlush(XactLastCommitEnd);
				ironpage_commit_wait_last();
			}
			commit_forced = false;
			release_cancels_after_commit();
			break;
		case XACT_EVENT_PREPARE:
			ironpage_commit_wait_last();
			commit_forced = false;
			ironpage_commit_release_cancels();
			break;
		case XACT_EVENT_ABORT:
			commit_forced = false;
			cancel_came = false;
			ironpage_commit_release_cancels();
			break;
		default:
			break;
	}
}

/*
 * Waits for the last record that this process inserted. Only the record's start is known (PrepareTransaction resets
 * XactLastRecEnd). But commit_lsn only ever stands at the end of a record, so once it is past the start, it is past the
 * end too.
 */
void
ironpage_commit_wait_last(void)
{
	if (ProcLastRecPtr != InvalidXLogRecPtr)
		ironpage_commit_wait(ProcLastRecPtr + 1);
}

static void
executor_run(IRONPAGE_EXECUTOR_RUN_PARAMETERS)
{
	ironpage_statement_trace();
	ironpage_check_contact();
	if (query->operation != CMD_SELECT)
	{
		ironpage_check_ingest();
		ironpage_wal_throttle();
		ironpage_ingest_throttle();
		ironpage_limit_writes();
	}
	if (previous_executor_run)
		previous_executor_run(IRONPAGE_EXECUTOR_RUN_ARGUMENTS);
	else
		standard_ExecutorRun(IRONPAGE_EXECUTOR_RUN_ARGUMENTS);
}

void
ironpage_commit_init(void)
{
	RegisterXactCallback(transaction_event, NULL);
	previous_executor_run = ExecutorRun_hook;
	ExecutorRun_hook = executor_run;
}
