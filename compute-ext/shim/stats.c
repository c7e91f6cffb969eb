/*
 * stats.c: what the endpoint has done since the postmaster started, and ironpage_stats(), which lists it.
 */
#include "cache.h"
#include "monitor.h"

#include "fmgr.h"
#include "funcapi.h"
#include "port/pg_bitutils.h"
#include "utils/builtins.h"

/* The walproposer notes the lags several times a second. After this time, it counts as gone. */
#define LAGS_STALE_MS 2000

PG_FUNCTION_INFO_V1(ironpage_stats);

const char *const ironpage_counter_names[IPC_COUNT] = {
	[IPC_HITS] = "hits",
	[IPC_FETCHES] = "fetches",
	[IPC_FETCHED_PAGES] = "fetched_pages",
	[IPC_WRITES] = "writes",
	[IPC_PUNCHES] = "punches",
	[IPC_CRC_MISMATCHES] = "crc_mismatches",
	[IPC_PARANOID_READS] = "paranoid_unpinned_reads",
	[IPC_COMPARED] = "compared",
	[IPC_DIFFERING] = "differing",
	[IPC_PINNED_XID] = "pinned_xid",
	[IPC_PINNED_VACUUM] = "pinned_vacuum",
	[IPC_PINNED_LOW_LSN] = "pinned_low_lsn",
	[IPC_PINNED_VM] = "pinned_vm",
	[IPC_PINNED_SEQUENCE] = "pinned_sequence",
	[IPC_PINNED_CATALOG] = "pinned_catalog",
	[IPC_PINNED_BUILD] = "pinned_build",
	[IPC_UNACKNOWLEDGED] = "unacknowledged",
	[IPC_PARANOID_PINNED] = "paranoid_pinned_reads",
	[IPC_PARANOID_XID] = "paranoid_pinned_xid",
	[IPC_PARANOID_VACUUM] = "paranoid_pinned_vacuum",
	[IPC_PARANOID_LOW_LSN] = "paranoid_pinned_low_lsn",
	[IPC_PARANOID_VM] = "paranoid_pinned_vm",
	[IPC_PARANOID_SEQUENCE] = "paranoid_pinned_sequence",
	[IPC_PARANOID_CATALOG] = "paranoid_pinned_catalog",
	[IPC_PARANOID_BUILD] = "paranoid_pinned_build",
	[IPC_THROTTLED_US] = "throttled_us",
	[IPC_INGEST_THROTTLED_US] = "ingest_throttled_us",
	[IPC_BUCKET_THROTTLED_US] = "bucket_throttled_us",
	[IPC_QUORUM_THROTTLED_US] = "quorum_throttled_us",
	[IPC_CACHE_THROTTLED_US] = "cache_throttled_us",
	[IPC_RECONNECTS] = "reconnects",
	[IPC_READ_ERRORS] = "read_errors",
	[IPC_COMMITS] = "commits",
	[IPC_DROPPED_SPANS] = "dropped_spans",
	[IPC_CREATED_FORKS] = "created_forks",
	[IPC_ROUND_TRIPS] = "round_trips",
	[IPC_PREWARMED_PAGES] = "prewarmed_pages",
	[IPC_SKIPPED_RECORDS] = "skipped_records",
};

uint64
ironpage_observe(IronpageHistogram *histogram, uint64 began_us)
{
	uint64		took_us = ironpage_now_us() - began_us;
	uint64		units = took_us * 1000 >> 14;
	int			bucket = units == 0 ? 0 : pg_leftmost_one_pos64(units) + 1;

	pg_atomic_fetch_add_u64(&histogram->counts[Min(bucket, IRONPAGE_HISTOGRAM_BUCKETS - 1)], 1);
	pg_atomic_fetch_add_u64(&histogram->sum_us, took_us);
	return took_us;
}

uint64
ironpage_wal_written(void)
{
	XLogRecPtr	end = ironpage_insert_record_end();

	return end - Min(end, ironpage_ticket.start_lsn);
}

static void
grow_older(IronpageLag *lag, uint64 ms)
{
	if (lag->bytes > 0)
		lag->ms += ms;
}

bool
ironpage_read_lags(IronpageLags *lags)
{
	uint64		age_ms;

	LWLockAcquire(ironpage_shared->lags_lock, LW_SHARED);
	*lags = ironpage_shared->lags;
	LWLockRelease(ironpage_shared->lags_lock);
	age_ms = ironpage_now_us() / 1000 - lags->noted_ms;
	if (age_ms > LAGS_STALE_MS)
	{
		grow_older(&lags->quorum, age_ms);
		for (uint32 i = 0; i < lags->safekeeper_count; i++)
		{
			lags->safekeepers[i].connected = false;
			grow_older(&lags->safekeepers[i].lag, age_ms);
		}
	}
	return lags->noted_ms != 0;
}

static void
put(ReturnSetInfo *result, const char *name, uint64 value)
{
	Datum		values[2] = {CStringGetTextDatum(name), Int64GetDatum((int64) value)};
	bool		nulls[2] = {false, false};

	tuplestore_putvalues(result->setResult, result->setDesc, values, nulls);
}

Datum
ironpage_stats(PG_FUNCTION_ARGS)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;

	InitMaterializedSRF(fcinfo, 0);
	for (int i = 0; i < IPC_COUNT; i++)
		put(result, ironpage_counter_names[i], pg_atomic_read_u64(&ironpage_shared->counters[i]));
	put(result, "cached_blocks", ironpage_rs_map_count(ironpage_map));
	put(result, "cache_size_blocks", ironpage_cache_target());
	put(result, "prewarming", pg_atomic_read_u32(&ironpage_shared->prewarming));
	put(result, "vacuum_generation", pg_atomic_read_u64(&ironpage_shared->vacuum_generation));
	put(result, "term", pg_atomic_read_u64(&ironpage_shared->term));
	put(result, "start_lsn", pg_atomic_read_u64(&ironpage_shared->start_lsn));
	put(result, "commit_lsn", pg_atomic_read_u64(&ironpage_shared->commit_lsn));
	put(result, "ingested_lsn", pg_atomic_read_u64(&ironpage_shared->ingested_lsn));
	put(result, "ingest_bytes_per_s", pg_atomic_read_u64(&ironpage_shared->ingest_bytes_per_s));
	put(result, "disk_consistent_lsn", pg_atomic_read_u64(&ironpage_shared->disk_consistent_lsn));
	put(result, "horizon", pg_atomic_read_u64(&ironpage_shared->horizon));
	return (Datum) 0;
}
