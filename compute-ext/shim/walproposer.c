/*
 * walproposer.c: the background worker that sends WAL to the safekeepers.
 *
 * It poses as a walsender and as the synchronous standby 'walproposer'. So stock Postgres wakes it when WAL is flushed,
 * and holds commits until it has confirmed them (replication/syncrep.c). It needs no database connection. A replication
 * client outside the server would deadlock: its login reads catalogs, and these reads would wait for the WAL that the
 * client is to deliver.
 *
 * If this worker fails, it starts again a second later and continues the same term: the WAL that it sends is in local
 * files, with the same bytes at the same positions. It never starts an election. It looks for the safekeepers of the
 * newest membership that its predecessor knew, because those of ironpage.safekeepers may all have been replaced.
 *
 * The physical slot 'ironpage' keeps local WAL until every safekeeper has it, or until a quorum has it and the others
 * lack more than ironpage.laggard_wal_size. Those then get it from the other safekeepers (docs/decisions/0018).
 */
#include "proposer.h"

#include <fcntl.h>
#include <signal.h>
#include <time.h>
#include <unistd.h>

#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "postmaster/interrupt.h"
#include "postmaster/postmaster.h"
#include "replica.h"
#include "replication.h"
#include "replication/slot.h"
#include "replication/syncrep.h"
#include "replication/walsender.h"
#include "replication/walsender_private.h"
#include "storage/fd.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "utils/guc.h"
#include "utils/timestamp.h"

#define SLOT_STEP (1024 * 1024) /* bytes by which restart_lsn moves */
#define WAL_CHUNK_MAX (1024 * 1024)
#define STALL_MS 1000			/* time without a quorum after which the supervisor is told */
#define NOTE_LAGS_EVERY_MS 100
#define DRAIN_COMPLAINT_MS 5000
#define DRAIN_TELL_MS 200		/* longest wait for safekeepers to hear what is committed */

PGDLLEXPORT void ironpage_walproposer_main(Datum arg);

/* Rust: local WAL begins at `begin`. Sets `keep` to where it must be kept from; the proposer never asks for earlier WAL again. */
extern int	ironpage_rs_proposer_keep(IronpageProposer *proposer, uint64 begin, uint64 laggard_bytes, uint64 *keep);

/* Rust: ../src/wal_check.rs. */
extern void *ironpage_rs_wal_check_new(uint64 start);
extern uint64 ironpage_rs_wal_check_end(const void *check);
extern int	ironpage_rs_wal_check(void *check, uint64 kept_from, uint64 begin, const uint8 *wal, size_t length, char message[512]);

static IronpageProposer *proposer;
static bool contact_lost;
static bool stalled;
/* Where the WAL ended when a shutdown had ended all sessions. Later WAL is not sent, so the next start begins exactly here. */
static XLogRecPtr last_lsn = InvalidXLogRecPtr;

uint64
ironpage_now_us(void)
{
	struct timespec now;

	clock_gettime(CLOCK_BOOTTIME, &now);
	return (uint64) now.tv_sec * 1000000 + now.tv_nsec / 1000;
}

void
ironpage_walproposer_register(void)
{
	BackgroundWorker worker = {0};

	worker.bgw_flags = BGWORKER_SHMEM_ACCESS;
	worker.bgw_start_time = BgWorkerStart_RecoveryFinished;
	worker.bgw_restart_time = 1;
	strlcpy(worker.bgw_library_name, "ironpage", BGW_MAXLEN);
	strlcpy(worker.bgw_function_name, "ironpage_walproposer_main", BGW_MAXLEN);
	strlcpy(worker.bgw_name, "ironpage walproposer", BGW_MAXLEN);
	strlcpy(worker.bgw_type, "ironpage walproposer", BGW_MAXLEN);
	RegisterBackgroundWorker(&worker);
}

void
ironpage_proposer_check(int status)
{
	if (status < 0)
		ereport(ERROR,
				(errcode(ERRCODE_INTERNAL_ERROR),
				 errmsg("the proposer failed with status %d", status),
				 errdetail("The log lines above say why. It starts again in a second, in the same term.")));
}

/* Stops the server at once, so that clients hear nothing more. What is committed is at the safekeepers. */
pg_noreturn static void stop_postmaster(const char *why);

static void
stop_postmaster(const char *why)
{
	ereport(LOG, (errmsg("this endpoint stops at once: %s", why)));
	kill(PostmasterPid, SIGQUIT);
	_exit(2);
}

static void
log_messages(void)
{
	uint8		line[512];

	while (ironpage_rs_proposer_message(proposer, line, sizeof(line)) > 0)
		ereport(LOG, (errmsg("walproposer: %s", (char *) line)));
}

/* Reads `length` bytes of flushed WAL from `begin` on, which must lie in one segment. */
static const uint8 *
read_wal(XLogRecPtr begin, size_t length)
{
	static uint8 wal[WAL_CHUNK_MAX + 2 * XLOG_BLCKSZ];
	static int	fd = -1;
	static XLogSegNo open_segment;
	XLogSegNo	segment;
	size_t		done = 0;

	XLByteToSeg(begin, segment, wal_segment_size);
	if (length > sizeof(wal))
		elog(ERROR, "%zu bytes of WAL asked for at once", length);
	if (fd < 0 || open_segment != segment)
	{
		char		path[MAXPGPATH];

		if (fd >= 0)
			close(fd);
		XLogFilePath(path, 1, segment, wal_segment_size);
		fd = open(path, O_RDONLY | O_CLOEXEC);
		if (fd < 0)
			ereport(ERROR, (errcode_for_file_access(), errmsg("could not open WAL file \"%s\": %m", path)));
		open_segment = segment;
	}
	while (done < length)
	{
		ssize_t		got = pread(fd, wal + done, length - done, XLogSegmentOffset(begin + done, wal_segment_size));

		if (got > 0)
			done += got;
		else if (got == 0)
			ereport(ERROR,
					(errcode(ERRCODE_DATA_CORRUPTED),
					 errmsg("WAL file ends before %X/%X, although WAL is flushed up to there", LSN_FORMAT_ARGS(begin + length))));
		else if (errno != EINTR)
			ereport(ERROR,
					(errcode_for_file_access(), errmsg("could not read WAL at %X/%X: %m", LSN_FORMAT_ARGS(begin + done))));
	}
	return wal;
}

/* Reads and checks the WAL from `begin` to `end`, with as much of its first and last page as the check has seen before. */
static const uint8 *
check_wal(void *check, XLogRecPtr begin, XLogRecPtr end)
{
	XLogRecPtr	from = begin - begin % XLOG_BLCKSZ;
	XLogRecPtr	to = Max(end, Min(TYPEALIGN64(XLOG_BLCKSZ, end), ironpage_rs_wal_check_end(check)));
	const uint8 *wal = read_wal(from, to - from);
	char		why[512];

	why[0] = '\0';
	if (ironpage_rs_wal_check(check, MyReplicationSlot->data.restart_lsn, from, wal, to - from, why) < 0)
		stop_postmaster(psprintf("a file in its pg_wal is damaged, so check its disk: %s", why));
	return wal + (begin - from);
}

/*
 * Like read_wal(), but stops the endpoint if the WAL is damaged. A quorum has an intact copy of every acknowledged commit, so a
 * new start loses none.
 */
static const uint8 *
read_checked_wal(XLogRecPtr begin, size_t length)
{
	static void *check;
	static const uint8 *last;
	static XLogRecPtr last_begin;
	static size_t last_length;
	XLogRecPtr	seen;

	/* Safekeepers that keep up get the same piece, one after the other. */
	if (begin == last_begin && length == last_length)
		return last;
	if (check == NULL)
		check = ironpage_rs_wal_check_new(pg_atomic_read_u64(&ironpage_shared->commit_lsn));
	/* After a restart of this worker, the safekeepers may have more than is committed, and may end within a record. */
	while ((seen = ironpage_rs_wal_check_end(check)) < begin)
		check_wal(check, seen, Min(begin, TYPEALIGN64(WAL_CHUNK_MAX, seen + 1)));
	last = check_wal(check, begin, begin + length);
	last_begin = begin;
	last_length = length;
	return last;
}

static void
do_work(uint64 now_ms)
{
	for (;;)
	{
		IronpageProposerWork work;

		ironpage_proposer_check(ironpage_rs_proposer_next(proposer, &work));
		if (work.kind == IPW_NOTHING)
			return;
		if (work.kind == IPW_READ_WAL)
			ironpage_proposer_check(ironpage_rs_proposer_supply(proposer, read_checked_wal(work.begin, work.length), work.length));
		else if (work.kind == IPW_CONNECT)
			ironpage_safekeepers_replace(proposer, work.member, work.address, now_ms);
		else if (work.kind == IPW_RETIRE)
			ironpage_safekeepers_retire(proposer, work.member);
		else
			ironpage_safekeepers_close(proposer, work.member, now_ms);
	}
}

/*
 * Confirms WAL to waiting commits, as a walsender does after its standby's reply (ProcessStandbyReplyMessage,
 * replication/walsender.c).
 */
static void
confirm(XLogRecPtr commit_lsn)
{
	SpinLockAcquire(&MyWalSnd->mutex);
	MyWalSnd->sentPtr = commit_lsn;
	MyWalSnd->write = commit_lsn;
	MyWalSnd->flush = commit_lsn;
	MyWalSnd->apply = commit_lsn;
	MyWalSnd->replyTime = GetCurrentTimestamp();
	SpinLockRelease(&MyWalSnd->mutex);
	SyncRepReleaseWaiters();
	ConditionVariableBroadcast(&ironpage_shared->commit_moved);
}

/*
 * Moves the slot forward, so that Postgres may remove older WAL. WAL that no quorum has always stays, even if
 * safekeepers are away, because only this machine has it. All safekeepers have the WAL before `everywhere`.
 */
static void
move_slot(XLogRecPtr commit_lsn, XLogRecPtr everywhere)
{
	static bool laggard;
	XLogRecPtr	from = MyReplicationSlot->data.restart_lsn;
	uint64		to;

	ironpage_proposer_check(ironpage_rs_proposer_keep(proposer, from, (uint64) ironpage_laggard_wal_mb << 20, &to));
	to = Min(to, commit_lsn);
	if (to < from + SLOT_STEP)
		return;
	if (to > everywhere && !laggard)
		ereport(LOG,
				(errmsg("a safekeeper lacks more than %d MB of WAL: this endpoint keeps no more for it", ironpage_laggard_wal_mb),
				 errdetail("Once it answers again, it gets the missing WAL from the other safekeepers."),
				 errhint("ironpage status shows which one is away or behind. Commits need a quorum of them.")));
	else if (to <= everywhere && laggard)
		ereport(LOG, (errmsg("every safekeeper has caught up with the WAL that this endpoint no longer keeps")));
	laggard = to > everywhere;
	SpinLockAcquire(&MyReplicationSlot->mutex);
	MyReplicationSlot->data.restart_lsn = to;
	SpinLockRelease(&MyReplicationSlot->mutex);
	ReplicationSlotMarkDirty();
	ReplicationSlotsComputeRequiredLSN();
}

/*
 * Cancels running statements once no quorum has answered for ironpage.fence_after_ms. New statements fail by themselves
 * (ironpage_check_contact). Commits that wait for a quorum ignore the cancel.
 */
static void
watch_contact(uint64 heard_ms, uint64 now_us)
{
	uint64		silent_ms;

	ironpage_raise(&ironpage_shared->quorum_contact_us, heard_ms * 1000);
	silent_ms = (now_us - Min(now_us, pg_atomic_read_u64(&ironpage_shared->quorum_contact_us))) / 1000;
	stalled = silent_ms > STALL_MS;
	if (stalled)
		ironpage_stall_note();
	else
		ironpage_stall_end();
	if (silent_ms <= ironpage_fence_after_ms)
	{
		if (contact_lost)
			ereport(LOG, (errmsg("a quorum of safekeepers answers again: serving clients again")));
		contact_lost = false;
		return;
	}
	if (contact_lost)
		return;
	contact_lost = true;
	ereport(LOG,
			(errmsg("no quorum of safekeepers answered for %d ms: nothing is served until one does", ironpage_fence_after_ms),
			 errdetail("Another endpoint of the same branch may have taken over meanwhile.")));
	for (int i = 0; i < MaxBackends; i++)
	{
		PGPROC	   *proc = &ProcGlobal->allProcs[i];
		int			pid = proc->procLatch.owner_pid;	/* 0 if nobody has this PGPROC */

		/* A commit cannot be cancelled, and would warn its client of a cancel request that nobody has sent. */
		if (pid != 0 && ironpage_is_session(proc) && proc->databaseId != InvalidOid && proc->syncRepState != SYNC_REP_WAITING)
			kill(pid, SIGINT);
	}
}

/* Keeps the addresses of the newest membership for the next worker. A new proposer may first hear an old one, or only a part. */
static void
remember_members(void)
{
	uint64		revision;
	size_t		length;
	const char *addresses = ironpage_rs_proposer_members(proposer, &revision, &length);

	if (addresses == NULL || length == 0 || length >= sizeof(ironpage_shared->members_addresses))
		return;
	if (revision < ironpage_shared->members_revision ||
		(revision == ironpage_shared->members_revision && length < strlen(ironpage_shared->members_addresses)))
		return;
	memcpy(ironpage_shared->members_addresses, addresses, length);
	ironpage_shared->members_addresses[length] = '\0';
	ironpage_shared->members_revision = revision;
}

/* Notes the lags for views and metrics. Commits never wait for a reader of them. */
static void
note_lags(XLogRecPtr commit_lsn, uint64 now_ms)
{
	static IronpageLags lags;
	XLogRecPtr	ingested = pg_atomic_read_u64(&ironpage_shared->ingested_lsn);
	IronpageLag both[2];

	if (now_ms < lags.noted_ms + NOTE_LAGS_EVERY_MS)
		return;
	if (ingested == InvalidXLogRecPtr)
		ingested = ironpage_ticket.start_lsn;
	ironpage_proposer_check(ironpage_rs_proposer_lags(proposer, commit_lsn, ingested, now_ms, both));
	lags.noted_ms = now_ms;
	lags.quorum = both[0];
	lags.ingest = both[1];
	ironpage_safekeepers_describe(proposer, now_ms, &lags);
	if (!LWLockConditionalAcquire(ironpage_shared->lags_lock, LW_EXCLUSIVE))
		return;
	ironpage_shared->lags = lags;
	LWLockRelease(ironpage_shared->lags_lock);
}

static void
publish(IronpageProposerStatus *status, uint64 now_us)
{
	XLogRecPtr	known = pg_atomic_read_u64(&ironpage_shared->commit_lsn);

	ironpage_proposer_check(ironpage_rs_proposer_status(proposer, status));
	log_messages();
	remember_members();
	if (status->fenced_term != 0)
		ironpage_fence(status->fenced_term, "a safekeeper");
	if (status->broken)
		stop_postmaster("a safekeeper has WAL of this endpoint's term that this endpoint never wrote");
	if (status->commit_lsn > known)
	{
		ironpage_stall_end();
		ironpage_raise(&ironpage_shared->commit_lsn, status->commit_lsn);
		confirm(status->commit_lsn);
		known = status->commit_lsn;
	}
	move_slot(known, status->everywhere);
	watch_contact(status->quorum_heard_ms, now_us);
	if (ironpage_ticket.needs_lease)
		ironpage_lease_renew(status->lease_until_ms);
	note_lags(known, now_us / 1000);
}

/*
 * Returns true when a quorum has all WAL, and the worker may end. Before that, it waits up to DRAIN_TELL_MS until the
 * safekeepers know what is committed, because they hand out nothing else. So the pageserver is up to date when the next
 * start asks for a base backup. In the same time they should hear that the read lease is returned.
 */
static bool
drained(const IronpageProposerStatus *status, uint64 now_ms)
{
	static uint64 complained_ms,
				reached_ms;
	XLogRecPtr	commit_lsn = pg_atomic_read_u64(&ironpage_shared->commit_lsn);
	XLogRecPtr	wanted;

	if (complained_ms == 0)
		complained_ms = now_ms;
	if (last_lsn == InvalidXLogRecPtr && ironpage_drain_begins())
	{
		last_lsn = ironpage_insert_record_end();
		XLogFlush(last_lsn);
	}
	if (!ShutdownRequestPending)
	{
		complained_ms = 0;
		return false;
	}
	if (last_lsn != InvalidXLogRecPtr && commit_lsn >= last_lsn)
	{
		bool		is_told = status->commit_known >= last_lsn && (status->lease_returned || !ironpage_ticket.needs_lease);

		if (reached_ms == 0)
			reached_ms = now_ms;
		if (!is_told && now_ms - reached_ms < DRAIN_TELL_MS)
			return false;
		ereport(LOG, (errmsg("all WAL up to %X/%X is in a quorum of safekeepers", LSN_FORMAT_ARGS(last_lsn))));
		ironpage_drain_note_end(last_lsn);
		return true;
	}
	/* Processes that are still there may wait for the same quorum: a subscription's worker does not end before. */
	wanted = last_lsn != InvalidXLogRecPtr ? last_lsn : GetFlushRecPtr(NULL);
	if (commit_lsn < wanted && now_ms - complained_ms > DRAIN_COMPLAINT_MS)
	{
		complained_ms = now_ms;
		ereport(LOG,
				(errmsg("shutdown waits for a quorum of safekeepers: " UINT64_FORMAT " bytes of WAL are not there yet",
						(uint64) (wanted - commit_lsn)),
				 errhint("An immediate shutdown loses asynchronous commits, and commits that no client has been told of.")));
	}
	return false;
}

static void
become_walsender(void)
{
	XLogRecPtr	commit_lsn = pg_atomic_read_u64(&ironpage_shared->commit_lsn);

	am_walsender = true;
	SetConfigOption("application_name", IRONPAGE_PROPOSER_NAME, PGC_USERSET, PGC_S_OVERRIDE);
	InitWalSender();

	if (SearchNamedReplicationSlot(IRONPAGE_PROPOSER_SLOT, true) == NULL)
	{
		ironpage_create_slot(IRONPAGE_PROPOSER_SLOT);
		SpinLockAcquire(&MyReplicationSlot->mutex);
		MyReplicationSlot->data.restart_lsn = ironpage_ticket.start_lsn;
		SpinLockRelease(&MyReplicationSlot->mutex);
		ReplicationSlotMarkDirty();
		ReplicationSlotsComputeRequiredLSN();
		ReplicationSlotSave();
	}
	else
		ironpage_acquire_slot(IRONPAGE_PROPOSER_SLOT);
	ironpage_feedback_apply();
	ironpage_shared->walproposer_pid = MyProcPid;

	SyncRepInitConfig();
	WalSndSetState(WALSNDSTATE_STREAMING);
	confirm(commit_lsn);
}

static void
make_proposer(void)
{
	bool		knows_members = ironpage_shared->members_revision != 0;
	IronpageProposerConfig config = {
		.history = ironpage_ticket.history,
		.addresses = knows_members ? ironpage_shared->members_addresses : ironpage_safekeepers,
		.system_id = ironpage_ticket.system_id,
		.postgres_version = PG_VERSION_NUM,
		.voters = knows_members ? IRONPAGE_VOTERS_UNKNOWN : ironpage_ticket.voters,
	};

	ironpage_safekeepers_init(config.addresses);
	memcpy(config.tenant, ironpage_ticket.tenant, IRONPAGE_ID_SIZE);
	memcpy(config.timeline, ironpage_ticket.timeline, IRONPAGE_ID_SIZE);
	proposer = ironpage_rs_proposer_new(&config);
	if (proposer == NULL)
		stop_postmaster("the term history in the launch ticket is invalid");
}

/* Begins anew with the members that the supervisor has named, just as a restarted worker would. */
static void
replace_proposer(void)
{
	ereport(LOG,
			(errmsg("the branch has moved: walproposer looks for the safekeepers of revision " UINT64_FORMAT " at %s",
					ironpage_shared->members_revision, ironpage_shared->members_addresses)));
	ironpage_rs_proposer_free(proposer);
	make_proposer();
	move_slot(pg_atomic_read_u64(&ironpage_shared->commit_lsn), InvalidXLogRecPtr);
}

void
ironpage_walproposer_main(Datum arg)
{
	pqsignal(SIGTERM, SignalHandlerForShutdownRequest);
	pqsignal(SIGHUP, SignalHandlerForConfigReload);
	BackgroundWorkerUnblockSignals();

	/* This worker starts when recovery ends. On a read-only endpoint, that is a promotion. */
	if (ironpage_ticket.read_only)
		ironpage_readonly_promoted();

	make_proposer();
	become_walsender();
	/* If this worker was restarted, some WAL of the term may be gone. Tell the proposer before it sends any. */
	move_slot(pg_atomic_read_u64(&ironpage_shared->commit_lsn), InvalidXLogRecPtr);
	ironpage_raise(&ironpage_shared->quorum_contact_us, 1);
	if (pg_atomic_read_u64(&ironpage_shared->quorum_contact_us) == 1)
		ironpage_raise(&ironpage_shared->quorum_contact_us, ironpage_now_us());
	ereport(LOG,
			(errmsg("walproposer continues term " UINT64_FORMAT " from %X/%X", ironpage_ticket.term,
					LSN_FORMAT_ARGS(ironpage_ticket.start_lsn))));

	for (;;)
	{
		IronpageProposerStatus status;
		uint64		now_us = ironpage_now_us();
		uint64		now_ms = now_us / 1000;
		uint64		until_ms;
		XLogRecPtr	flushed;

		ResetLatch(MyLatch);
		if (ConfigReloadPending)
		{
			ConfigReloadPending = false;
			ProcessConfigFile(PGC_SIGHUP);
			SyncRepInitConfig();
		}

		if (stalled && ironpage_stall_find_members(now_ms))
			replace_proposer();
		ironpage_safekeepers_connect(proposer, now_ms);
		ironpage_proposer_check(ironpage_rs_proposer_set_has_replicas(proposer, ironpage_shared->has_replicas));
		flushed = GetFlushRecPtr(NULL);
		ironpage_proposer_check(ironpage_rs_proposer_wal(proposer, last_lsn != InvalidXLogRecPtr ? last_lsn : flushed, now_ms));
		ironpage_proposer_check(ironpage_rs_proposer_tick(proposer, now_ms));
		/* All sessions have ended, and the postmaster starts no more. */
		if (last_lsn != InvalidXLogRecPtr && ironpage_ticket.needs_lease)
			ironpage_proposer_check(ironpage_rs_proposer_return_lease(proposer, now_ms));
		do_work(now_ms);
		ironpage_safekeepers_send(proposer, now_ms);
		publish(&status, now_us);

		if (ShutdownRequestPending && drained(&status, now_ms))
			proc_exit(0);

		until_ms = Min(status.deadline_ms, now_ms + 250);
		if (ShutdownRequestPending)
			until_ms = Min(until_ms, now_ms + 10);
		ironpage_wake_at_flush();
		if (GetFlushRecPtr(NULL) > flushed)
			until_ms = now_ms;
		ironpage_safekeepers_wait(proposer, now_ms, until_ms);
	}
}
