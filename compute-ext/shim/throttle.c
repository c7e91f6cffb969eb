/*
 * throttle.c: slows writers down while the safekeepers or the pageserver are behind, refuses statements while no quorum
 * answers, and refuses commits while the pageserver cannot process a WAL record.
 */
#include "monitor.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "executor/instrument.h"
#include "miscadmin.h"
#include "storage/proc.h"

#define SLEEP_US_MAX 10000
#define EXTENDS_PER_SLEEP 32	/* so that a bulk load keeps 25 MB/s */

/* The slowest pace that the pageserver sets itself (Store::pace). An idle one is assumed to be this fast. */
#define INGEST_BYTES_PER_S_MIN 2000000
/* The speed of ingest is averaged over about this time. */
#define INGEST_AVERAGE_US 1000000
/* Ingest that has WAL to process and does not move for this long counts as down. Its disk may be full. */
#define INGEST_STANDSTILL_US 10000000
#define INGESTED_STALE_US 20000
/* However large the lag is, for example after an outage, writers keep this fraction of the speed of ingest. */
#define SLOWDOWN_MAX 8
/* Writers pause in turns of at most this length, so a small commit does not queue behind the whole pause of a bulk load. */
#define TURN_US 2000
/* Within a statement, a process pauses after this much WAL, and takes no further turn after this time. */
#define BLOCK_WAL_BYTES_MIN (32 * 1024)
#define BLOCK_PAUSE_US_MAX 50000
#define UNFLUSHED_BYTES_MAX (1024 * 1024)

/* The part of this process's WAL (pgWalUsage.wal_bytes) that needs no pause any more. */
static uint64 paced_bytes;

void
ironpage_wal_throttle(void)
{
	uint64		limit = (uint64) ironpage_max_lag_mb * 1024 * 1024;
	uint64		inserted,
				commit_lsn,
				sleep_us;

	if (ironpage_shared == NULL || MyProc == NULL || RecoveryInProgress() || CritSectionCount > 0)
		return;
	inserted = GetXLogInsertRecPtr();
	commit_lsn = pg_atomic_read_u64(&ironpage_shared->commit_lsn);
	if (inserted <= commit_lsn + limit)
		return;

	/* The pause reaches its maximum at twice the limit. It never gets longer, so that every writer still gets through. */
	sleep_us = Min((inserted - commit_lsn - limit) * SLEEP_US_MAX / limit, SLEEP_US_MAX);
	ironpage_pause(sleep_us, IPWAIT_THROTTLE_QUORUM, IPC_QUORUM_THROTTLED_US);
}

void
ironpage_wal_throttle_extend(void)
{
	static int	blocks;

	if (++blocks % EXTENDS_PER_SLEEP == 0)
		ironpage_wal_throttle();
}

/*
 * Returns how many microseconds a byte of WAL must take now, for all writers together.
 *
 * The limit of the lag is the WAL that the pageserver ingests in ironpage.max_ingest_lag at its recent speed. Up to half
 * of it, writers are free. At the limit they are as fast as ingest, and beyond it slower, so the lag settles there.
 */
static double
us_per_byte(void)
{
	uint64		ingested = pg_atomic_read_u64(&ironpage_shared->ingested_lsn);
	uint64		measured = pg_atomic_read_u64(&ironpage_shared->ingest_bytes_per_s);
	double		bytes_per_s = Max(measured, INGEST_BYTES_PER_S_MIN);
	double		free_bytes = bytes_per_s * ironpage_max_ingest_lag_ms / 1000 / 2;
	Latch	   *janitor = ironpage_shared->janitor_latch;
	XLogRecPtr	inserted = ironpage_insert_record_end();
	double		excess;

	if (ironpage_max_ingest_lag_ms == 0 || inserted <= ingested + (uint64) free_bytes ||
		ironpage_now_us() > pg_atomic_read_u64(&ironpage_shared->ingest_alive_until_us))
		return 0;

	/* The pageserver gets only flushed WAL, and may be further than we know. */
	if (inserted > GetFlushRecPtr(NULL) + UNFLUSHED_BYTES_MAX)
		XLogFlush(inserted);
	if (janitor != NULL && ironpage_ingested_is_stale())
		SetLatch(janitor);
	/* If it has all that a quorum has, only the safekeepers lag. */
	if (ingested >= pg_atomic_read_u64(&ironpage_shared->commit_lsn))
		return 0;
	excess = (inserted - ingested) / free_bytes - 1;
	return Min(excess * excess, SLOWDOWN_MAX) * 1000000 / bytes_per_s;
}

/*
 * Takes the next turn, and sleeps until it is over. Turns do not overlap, so the pace does not depend on the number of
 * writers. Returns the length of the sleep.
 */
static uint64
take_turn(uint64 length_us)
{
	uint64		now_us = ironpage_now_us();
	uint64		end_us;

	/* A turn may begin in the recent past. Writers that are slower than the pace anyway do not sleep. */
	ironpage_raise(&ironpage_shared->turns_end_us, now_us - TURN_US / 2);
	end_us = pg_atomic_add_fetch_u64(&ironpage_shared->turns_end_us, length_us);
	if (end_us <= now_us)
		return 0;
	ironpage_pause(end_us - now_us, IPWAIT_THROTTLE_INGEST, IPC_INGEST_THROTTLED_US);
	return end_us - now_us;
}

/* Takes turns for this process's WAL. WAL that is left over counts at the next call. */
static void
pace(uint64 pause_us_max)
{
	uint64		paused_us = 0;

	/* Every LWLock holds off interrupts, and so does a process that is ending. */
	if (ironpage_shared == NULL || MyProc == NULL || InterruptHoldoffCount > 0 || CritSectionCount > 0 || RecoveryInProgress())
		return;
	while (paced_bytes < pgWalUsage.wal_bytes && paused_us < pause_us_max && !ironpage_statement_must_end())
	{
		double		each_us = us_per_byte();
		uint64		bytes = pgWalUsage.wal_bytes - paced_bytes;

		if (bytes * each_us > TURN_US)
			bytes = TURN_US / each_us;
		paced_bytes += bytes;
		if (each_us > 0)
			paused_us += take_turn(bytes * each_us);
	}
}

void
ironpage_ingest_throttle(void)
{
	pace(PG_UINT64_MAX);
}

void
ironpage_ingest_throttle_block(void)
{
	if (pgWalUsage.wal_bytes >= paced_bytes + BLOCK_WAL_BYTES_MIN)
		pace(BLOCK_PAUSE_US_MAX);
}

void
ironpage_note_ingested(XLogRecPtr ingested)
{
	uint64		now_us = ironpage_now_us();
	uint64		before = pg_atomic_exchange_u64(&ironpage_shared->ingested_lsn, ingested);
	uint64		elapsed_us = now_us - pg_atomic_exchange_u64(&ironpage_shared->ingest_heard_us, now_us);
	double		bytes = before != InvalidXLogRecPtr && ingested > before ? ingested - before : 0;
	double		average = pg_atomic_read_u64(&ironpage_shared->ingest_bytes_per_s);

	average = (average * INGEST_AVERAGE_US + bytes * 1000000) / (INGEST_AVERAGE_US + elapsed_us);
	pg_atomic_write_u64(&ironpage_shared->ingest_bytes_per_s, (uint64) average);
	if (bytes > 0 || ingested >= pg_atomic_read_u64(&ironpage_shared->commit_lsn))
		pg_atomic_write_u64(&ironpage_shared->ingest_alive_until_us, now_us + INGEST_STANDSTILL_US);
}

void
ironpage_note_no_answer(void)
{
	pg_atomic_write_u64(&ironpage_shared->ingest_alive_until_us, 0);
}

bool
ironpage_ingested_is_stale(void)
{
	uint64		now_us = ironpage_now_us();

	return now_us <= pg_atomic_read_u64(&ironpage_shared->ingest_alive_until_us) &&
		now_us > pg_atomic_read_u64(&ironpage_shared->ingest_heard_us) + INGESTED_STALE_US;
}

void
ironpage_note_ingest(const char *stopped)
{
	bool		was_stopped = pg_atomic_read_u32(&ironpage_shared->ingest_stopped) != 0;

	if (ironpage_ticket.read_only)
		return;
	if (stopped[0] != '\0')
	{
		/*
		 * The text is short enough to copy under a spinlock. WalRcvData (replication/walreceiver.h) does the same with
		 * a connection string.
		 */
		SpinLockAcquire(&ironpage_shared->reason_lock);
		strlcpy(ironpage_shared->ingest_reason, stopped, IRONPAGE_REASON_SIZE);
		SpinLockRelease(&ironpage_shared->reason_lock);
	}
	pg_atomic_write_u32(&ironpage_shared->ingest_stopped, stopped[0] != '\0');
	if (stopped[0] != '\0' && !was_stopped)
		ereport(LOG, (errmsg("nothing can be committed: the pageserver cannot process a WAL record"), errdetail("%s", stopped)));
	else if (stopped[0] == '\0' && was_stopped)
		ereport(LOG, (errmsg("the pageserver processes WAL again, and commits go on")));
}

void
ironpage_check_ingest(void)
{
	char		reason[IRONPAGE_REASON_SIZE];

	if (ironpage_shared == NULL || pg_atomic_read_u32(&ironpage_shared->ingest_stopped) == 0)
		return;
	SpinLockAcquire(&ironpage_shared->reason_lock);
	memcpy(reason, ironpage_shared->ingest_reason, IRONPAGE_REASON_SIZE);
	SpinLockRelease(&ironpage_shared->reason_lock);
	ereport(ERROR,
			(errcode(ERRCODE_SYSTEM_ERROR),
			 errmsg("nothing can be committed: the pageserver cannot process a WAL record of this branch"),
			 errdetail("%s", reason),
			 errhint("Commits continue by themselves once the cause is repaired, and \"ironpage status\" on the server says how. "
					 "Reads work until then. \"ironpage branch restore NAME --at LSN\" gives up the commits after that LSN, so "
					 "first save them from this endpoint with pg_dump.")));
}
