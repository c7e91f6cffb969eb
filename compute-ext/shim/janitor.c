/*
 * janitor.c: the background worker that keeps the local files near ironpage.cache_size.
 *
 * It asks the pageserver how far it has ingested WAL, and numbers the generations of vacuums (../src/pins.rs explains
 * them). When the cache is larger than the setting allows, it punches blocks out of the local files: only blocks whose
 * last change the pageserver has, that no pin holds, and that nobody has read since the clock's last turn.
 * After a start, it also fills the cache (prewarm.c).
 */
#include "ahead.h"
#include "monitor.h"
#include "replica.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/xlog.h"
#include "catalog/pg_database.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "postmaster/interrupt.h"
#include "storage/ipc.h"
#include "storage/lock.h"
#include "storage/proc.h"
#include "storage/procarray.h"
#include "utils/backend_status.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

#define NAP_MS			100		/* with room in the cache */
#define NAP_BUSY_MS		20		/* with too much in it */
#define NAP_STUCK_MS	500		/* with too much in it that must stay */
/* While pins alone fill the cache, the pause after a turn of the clock is this many times as long as the turn. */
#define STUCK_PAUSE_FACTOR 10
/* Blocks that are collected before they are punched, in the order of their files. */
#define BATCH			512
#define FLUSH_EVERY_MS	100
#define WARN_EVERY_MS	60000

/* A vacuum, or another bulk delete of an index, that was active when the current generation was opened. */
typedef struct Vacuum
{
	PGPROC	   *proc;
	LocalTransactionId lxid;
} Vacuum;

static Vacuum *vacuums;			/* room for one per process */
static int	vacuum_count;

static uint32 hand;				/* the bucket that the clock looks at next */
static TimestampTz flushed_at;
static TimestampTz warned_at;
static bool cannot_punch;
static uint64 next_turn_us;

static void ask_pageserver(void);

/* ---- generations of vacuums ---- */

static bool
still_active(const Vacuum *vacuum)
{
	return ironpage_lxid_of(vacuum->proc) == vacuum->lxid;
}

static void
note_vacuum(PGPROC *proc)
{
	LocalTransactionId lxid = ironpage_lxid_of(proc);

	if (LocalTransactionIdIsValid(lxid) && vacuum_count < (int) ProcGlobal->allProcCount)
		vacuums[vacuum_count++] = (Vacuum) {proc, lxid};
}

/*
 * Collects every process that may be inside btbulkdelete(): vacuums, and CREATE INDEX or REINDEX CONCURRENTLY, whose
 * validate_index() walks the index the same way. Postgres does not set the flag PROC_IN_SAFE_IC for indexes with
 * expressions, so this also looks at the reported progress.
 */
static void
collect_vacuums(void)
{
	int			backends;

	vacuum_count = 0;
	LWLockAcquire(ProcArrayLock, LW_SHARED);
	for (uint32 i = 0; i < ProcGlobal->allProcCount; i++)
		if (ProcGlobal->allProcs[i].statusFlags & (PROC_IN_VACUUM | PROC_IN_SAFE_IC))
			note_vacuum(&ProcGlobal->allProcs[i]);
	LWLockRelease(ProcArrayLock);

	backends = pgstat_fetch_stat_numbackends();
	for (int i = 1; i <= backends; i++)
	{
		LocalPgBackendStatus *local = pgstat_get_local_beentry_by_index(i);
		ProgressCommandType command = local ? local->backendStatus.st_progress_command : PROGRESS_COMMAND_INVALID;

		if (command == PROGRESS_COMMAND_CREATE_INDEX || command == PROGRESS_COMMAND_VACUUM)
		{
			PGPROC	   *proc = BackendPidGetProc(local->backendStatus.st_procpid);

			if (proc)
				note_vacuum(proc);
		}
	}
	pgstat_clear_backend_activity_snapshot();
}

/*
 * Opens the next generation once all vacuums that the current one waits for have ended. The new number is published
 * before the active vacuums are collected: a vacuum that is missed there began in the new generation.
 */
static void
advance_generation(void)
{
	int			left = 0;

	for (int i = 0; i < vacuum_count; i++)
		if (still_active(&vacuums[i]))
			vacuums[left++] = vacuums[i];
	vacuum_count = left;
	if (vacuum_count > 0)
		return;
	pg_atomic_fetch_add_u64(&ironpage_shared->vacuum_generation, 1);
	pg_memory_barrier();
	collect_vacuums();
}

/* ---- punching ---- */

static int
compare_by_file(const void *left, const void *right)
{
	return ironpage_compare_keys(&((const IronpageEntry *) left)->key, &((const IronpageEntry *) right)->key);
}

static bool
same_file(const IronpageKey *a, const IronpageKey *b)
{
	return ironpage_same_fork(a, b) && a->block / RELSEG_SIZE == b->block / RELSEG_SIZE;
}

static RelFileLocatorBackend
relation_of(const IronpageKey *key)
{
	return (RelFileLocatorBackend) {{key->tablespace, key->database, key->relation}, INVALID_PROC_NUMBER};
}

/*
 * Returns whether another session is moving or dropping the database. Its files may have left their place, and its
 * blocks are about to be forgotten, or to get another name in the map.
 */
static bool
is_locked(Oid database)
{
	LOCKTAG		tag;

	SET_LOCKTAG_OBJECT(tag, InvalidOid, DatabaseRelationId, database, 0);
	if (LockAcquire(&tag, AccessShareLock, true, true) == LOCKACQUIRE_NOT_AVAIL)
		return true;
	LockRelease(&tag, AccessShareLock, true);
	return false;
}

/* Returns whether the block is still what the clock saw, and was not read since. The caller holds its lock. */
static bool
unchanged(const IronpageEntry *seen)
{
	IronpageEntry now;

	return ironpage_rs_map_peek(ironpage_map, &seen->key, &now) == 0 &&
		memcmp(&now.written, &seen->written, sizeof(IronpageWritten)) == 0 && !now.accessed;
}

/*
 * Returns whether the block may have been written before its WAL, by an index build or in a visibility map. The writer has
 * ended, so that WAL lies before the current end of WAL. This position replaces the pin, and the block may be dropped on a
 * later turn. The caller holds the block's lock exclusively.
 */
static bool
waits_for_build(const IronpageEntry *seen)
{
	IronpageWritten written = seen->written;

	if (written.pin != IPV_PIN_BUILD)
		return false;
	written.pin = IPV_FREE;
	written.lwlsn = ironpage_insert_record_end();
	(void) ironpage_rs_map_put(ironpage_map, &seen->key, &written);
	return true;
}

static bool
punch_hole(int fd, BlockNumber block, int count)
{
	/* The file is gone, for example with its database, and only the entries are left. */
	if (fd < 0)
		return true;
	if (fallocate(fd, FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE, (off_t) (block % RELSEG_SIZE) * BLCKSZ,
				  (off_t) count * BLCKSZ) == 0)
		return true;
	if (errno == EOPNOTSUPP && !cannot_punch)
	{
		cannot_punch = true;
		ereport(WARNING,
				(errmsg("the file system of the data directory cannot punch holes: the page cache only grows"),
				 errhint("Put the endpoint's directory on ext4, xfs, btrfs or tmpfs.")));
	}
	return false;
}

/*
 * Drops neighbouring blocks of one file that still are what the clock saw. A hole costs the file system the same
 * whatever its size, so neighbours share one.
 */
static int
punch_run(int fd, const IronpageEntry *run, int count)
{
	IronpageLocked locked;
	uint64		generation;
	int			punched = 0;

	/* Plain local storage is never in the map. A hole there would lose data, so check once more. */
	if (ironpage_is_local(relation_of(&run->key), (ForkNumber) run->key.fork, &generation))
		return 0;

	ironpage_lock_run(&run->key, count, LW_EXCLUSIVE, &locked);
	for (int start = 0; start < count;)
	{
		int			end = start;

		while (end < count && generation == pg_atomic_read_u64(&ironpage_shared->init_generation) && unchanged(&run[end]) &&
			   !waits_for_build(&run[end]))
		{
			/* Raise the horizon first: whoever misses the block from now on must wait for its last change. */
			ironpage_raise(&ironpage_shared->horizon, run[end].written.lwlsn);
			end++;
		}
		if (end > start && punch_hole(fd, run[start].key.block, end - start))
		{
			for (int i = start; i < end; i++)
				ironpage_rs_map_remove(ironpage_map, &run[i].key);
			punched += end - start;
		}
		start = end + 1;
	}
	ironpage_unlock_run(&locked);
	return punched;
}

/* Returns how many of the first entries are neighbouring blocks in one file. */
static int
run_length(const IronpageEntry *entries, int count)
{
	int			length = 1;

	while (length < Min(count, IRONPAGE_GROUP) && same_file(&entries[0].key, &entries[length].key) &&
		   entries[length].key.block == entries[0].key.block + length)
		length++;
	return length;
}

static int
punch_batch(IronpageEntry *batch, int count)
{
	int			fd = -1;
	int			punched = 0;

	qsort(batch, count, sizeof(IronpageEntry), compare_by_file);
	for (int i = 0, length; i < count; i += length)
	{
		length = run_length(batch + i, count - i);
		if (i == 0 || !same_file(&batch[i - 1].key, &batch[i].key))
		{
			if (fd >= 0)
				close(fd);
			fd = ironpage_open_segment(&batch[i].key, 0);
			if (fd < 0 && errno != ENOENT)
			{
				ereport(LOG,
						(errcode_for_file_access(),
						 errmsg("could not open relation %u/%u/%u to drop cached blocks: %m", batch[i].key.tablespace,
								batch[i].key.database, batch[i].key.relation)));
				/* Stop here, because the blocks would be forgotten but keep their space. */
				break;
			}
		}
		if (fd < 0 && is_locked(batch[i].key.database))
			continue;
		punched += punch_run(fd, batch + i, length);
	}
	if (fd >= 0)
		close(fd);
	for (int i = 0; i < punched; i++)
		ironpage_count(IPC_PUNCHES);
	return punched;
}

static void
count_tally(const uint64 *tally)
{
	for (int verdict = IPV_PIN_XID; verdict < IPV_UNACKNOWLEDGED; verdict++)
		pg_atomic_fetch_add_u64(&ironpage_shared->counters[IPC_PINNED_XID + verdict - IPV_PIN_XID], tally[verdict]);
	pg_atomic_fetch_add_u64(&ironpage_shared->counters[IPC_UNACKNOWLEDGED], tally[IPV_UNACKNOWLEDGED]);
}

/* Drops blocks until the cache is small enough, for at most one turn of the clock. Returns how many it dropped. */
static uint64
make_room(void)
{
	static IronpageEntry batch[BATCH];
	uint32		buckets = ironpage_rs_map_buckets(ironpage_map);
	uint64		tally[IPV_COUNT] = {0};
	uint64		pinned = 0;
	uint64		punched = 0;
	int			filled = 0;
	uint64		began_us = ironpage_now_us();
	IronpageView view;

	/* A bulk load wakes us all the time, and pins its blocks until it ends. */
	if (began_us < next_turn_us)
		return 0;
	ironpage_view_now(&view);
	for (uint32 step = 0; step < buckets; step++)
	{
		LWLock	   *lock = ironpage_lock_of_bucket(hand);
		int			found;

		LWLockAcquire(lock, LW_SHARED);
		found = ironpage_rs_map_sweep(ironpage_map, hand, &view, batch + filled, BATCH - filled, tally);
		LWLockRelease(lock);
		filled += Max(found, 0);
		hand = (hand + 1) % buckets;

		if (filled > BATCH / 2 || step == buckets - 1 ||
			ironpage_rs_map_count(ironpage_map) <= ironpage_cache_target() + filled)
		{
			punched += punch_batch(batch, filled);
			filled = 0;
			if (ironpage_rs_map_count(ironpage_map) <= ironpage_cache_target() || ShutdownRequestPending)
				break;
			/* During a bulk load, one turn can take many seconds. */
			if (ironpage_ingested_is_stale())
				ask_pageserver();
			ironpage_report_numbers();
		}
	}
	for (int verdict = IPV_PIN_XID; verdict < IPV_UNACKNOWLEDGED; verdict++)
		pinned += tally[verdict];
	count_tally(tally);
	pg_atomic_write_u64(&ironpage_shared->last_pass_pinned, pinned);
	pg_atomic_write_u64(&ironpage_shared->last_pass_unacked, tally[IPV_UNACKNOWLEDGED]);
	if (pinned > ironpage_cache_target())
		next_turn_us = ironpage_now_us() + Min((ironpage_now_us() - began_us) * STUCK_PAUSE_FACTOR, NAP_STUCK_MS * 1000);
	return punched;
}

/* Flushes WAL if blocks wait for the pageserver: it cannot ingest their last records before they are flushed. */
static void
push_wal(void)
{
	TimestampTz now = GetCurrentTimestamp();

	if (pg_atomic_read_u64(&ironpage_shared->last_pass_unacked) == 0 ||
		!TimestampDifferenceExceeds(flushed_at, now, FLUSH_EVERY_MS))
		return;
	XLogFlush(ironpage_insert_record_end());
	flushed_at = now;
}

/*
 * Flushes WAL if a part of it was written, and has not reached a quorum since the last turn. While a transaction is open, the
 * written WAL may end in the middle of a record for a long time. pg_current_wal_lsn() shows that position, and a branch can
 * begin there only once the pageserver has the whole record.
 */
static void
complete_written_wal(void)
{
	static XLogRecPtr seen;
	XLogRecPtr	committed = pg_atomic_read_u64(&ironpage_shared->commit_lsn);

	if (committed == seen && !RecoveryInProgress() && GetXLogWriteRecPtr() > committed)
		XLogFlush(ironpage_insert_record_end());
	seen = committed;
}

static void
warn_of_growth(void)
{
	uint64		count = ironpage_rs_map_count(ironpage_map);
	TimestampTz now = GetCurrentTimestamp();

	if (count < ironpage_cache_target() * 3 / 2 || !TimestampDifferenceExceeds(warned_at, now, WARN_EVERY_MS))
		return;
	warned_at = now;
	ereport(WARNING,
			(errmsg("the page cache holds " UINT64_FORMAT " MB, more than ironpage.cache_size (%d MB)",
					count * BLCKSZ / (1024 * 1024), ironpage_cache_size_mb),
			 errdetail("In the last pass, " UINT64_FORMAT " blocks had to stay for running transactions, vacuums or changes"
					   " that are not in WAL, and " UINT64_FORMAT " until the pageserver has their WAL.",
					   pg_atomic_read_u64(&ironpage_shared->last_pass_pinned),
					   pg_atomic_read_u64(&ironpage_shared->last_pass_unacked))));
}

/* ---- the worker ---- */

static void
forget_latch(int code, Datum argument)
{
	ironpage_shared->janitor_latch = NULL;
}

/*
 * Asks the pageserver how far it has ingested WAL, and believes the answer even if it is lower than before: after a
 * restart, the pageserver has lost its latest changes, and blocks with such changes must not be dropped.
 */
static void
ask_pageserver(void)
{
	IronpageIngest ingest;

	if (!ironpage_ask_ingest(&ingest))
	{
		ironpage_note_no_answer();
		return;
	}
	ironpage_note_ingested(ingest.last_record_lsn);
	pg_atomic_write_u64(&ironpage_shared->disk_consistent_lsn, ingest.disk_consistent_lsn);
	ironpage_note_ingest(ingest.stopped);
	ironpage_note_limit(ingest.limit_bytes_per_s, ingest.limit_reason);
	ironpage_feedback_note(ingest.replica_xmin);
}

void
ironpage_janitor_main(Datum argument)
{
	long		nap_ms = NAP_MS;

	pqsignal(SIGHUP, SignalHandlerForConfigReload);
	pqsignal(SIGTERM, SignalHandlerForShutdownRequest);
	BackgroundWorkerUnblockSignals();

	vacuums = MemoryContextAlloc(TopMemoryContext, ProcGlobal->allProcCount * sizeof(Vacuum));
	on_shmem_exit(forget_latch, (Datum) 0);
	ironpage_shared->janitor_latch = MyLatch;
	ironpage_selftest_worker();

	/*
	 * An earlier janitor may have opened the current generation. The vacuums that it waited for are among those that
	 * are active now.
	 */
	collect_vacuums();

	/* The question also opens the connection. After the first pages, the first session gets the pageserver for itself. */
	ask_pageserver();
	ironpage_prewarm_begin();

	for (bool is_first = true; !ShutdownRequestPending; is_first = false)
	{
		if (ConfigReloadPending)
		{
			ConfigReloadPending = false;
			ProcessConfigFile(PGC_SIGHUP);
		}
		ask_pageserver();
		ironpage_report_numbers();
		advance_generation();
		complete_written_wal();
		if (ironpage_rs_map_count(ironpage_map) <= ironpage_cache_target())
			nap_ms = NAP_MS;
		else if (ironpage_ticket.read_only || !RecoveryInProgress())
		{
			nap_ms = make_room() > 0 ? NAP_BUSY_MS : Min(Max(nap_ms, NAP_BUSY_MS) * 2, NAP_STUCK_MS);
			push_wal();
			warn_of_growth();
		}
		if ((!is_first && ironpage_prewarm_for(nap_ms)) || ShutdownRequestPending)
			continue;
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, nap_ms, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
	}
	ironpage_prewarm_end();

	/*
	 * The signal may have been for this worker alone. With exit status 1, Postgres starts it again unless the server
	 * stops (bgworker.c).
	 */
	proc_exit(1);
}

void
ironpage_janitor_register(void)
{
	BackgroundWorker worker = {
		.bgw_flags = BGWORKER_SHMEM_ACCESS,
		.bgw_start_time = BgWorkerStart_PostmasterStart,
		.bgw_restart_time = 1,
		.bgw_library_name = "ironpage",
		.bgw_function_name = "ironpage_janitor_main",
		.bgw_name = "ironpage janitor",
		.bgw_type = "ironpage janitor",
	};

	RegisterBackgroundWorker(&worker);
}
