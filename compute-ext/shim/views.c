/*
 * views.c: the rows of pg_stat_ironpage and pg_stat_ironpage_safekeepers. ../ironpage--0.1--0.2.sql names the columns.
 */
#include "cache.h"
#include "monitor.h"

#include "access/xlog.h"
#include "fmgr.h"
#include "funcapi.h"
#include "utils/builtins.h"
#include "utils/pg_lsn.h"
#include "utils/timestamp.h"

#define COLUMNS_MAX 32

PG_FUNCTION_INFO_V1(ironpage_stat_endpoint);
PG_FUNCTION_INFO_V1(ironpage_stat_safekeepers);

typedef struct Row
{
	int			count;
	Datum		values[COLUMNS_MAX];
	bool		nulls[COLUMNS_MAX];
} Row;

static void
add_if(Row *row, bool known, Datum value)
{
	if (row->count == COLUMNS_MAX)
		elog(ERROR, "a view has more than %d columns", COLUMNS_MAX);
	row->nulls[row->count] = !known;
	row->values[row->count++] = value;
}

static void
add_number(Row *row, uint64 value)
{
	add_if(row, true, Int64GetDatum((int64) value));
}

/* Times are in milliseconds, as in pg_stat_database. */
static void
add_time(Row *row, uint64 us)
{
	add_if(row, true, Float8GetDatum(us / 1000.0));
}

static void
add_lsn(Row *row, XLogRecPtr lsn)
{
	add_if(row, lsn != InvalidXLogRecPtr, LSNGetDatum(lsn));
}

/* Adds two columns, the second an interval as in pg_stat_replication. */
static void
add_lag(Row *row, bool known, IronpageLag lag)
{
	Interval   *age = palloc0(sizeof(Interval));

	age->time = lag.ms * 1000;
	add_if(row, known, Int64GetDatum((int64) lag.bytes));
	add_if(row, known, IntervalPGetDatum(age));
}

static void
put(FunctionCallInfo fcinfo, Row *row)
{
	ReturnSetInfo *result = (ReturnSetInfo *) fcinfo->resultinfo;

	if (result->setDesc->natts != row->count)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("this view belongs to another release of the extension ironpage"),
				 errhint("Run ALTER EXTENSION ironpage UPDATE.")));
	tuplestore_putvalues(result->setResult, result->setDesc, row->values, row->nulls);
}

static uint64
counter(IronpageCounter which)
{
	return pg_atomic_read_u64(&ironpage_shared->counters[which]);
}

Datum
ironpage_stat_endpoint(PG_FUNCTION_ARGS)
{
	IronpageLags lags = {0};
	bool		has_lags = ironpage_read_lags(&lags);
	uint64		limit = pg_atomic_read_u64(&ironpage_shared->limit_bytes_per_s);
	Row			row = {0};

	InitMaterializedSRF(fcinfo, 0);
	add_number(&row, counter(IPC_HITS));
	add_number(&row, ironpage_rs_map_count(ironpage_map) * BLCKSZ);
	add_number(&row, ironpage_cache_target() * BLCKSZ);
	add_number(&row, counter(IPC_FETCHES));
	add_number(&row, counter(IPC_FETCHED_PAGES));
	add_time(&row, pg_atomic_read_u64(&ironpage_shared->read_times.sum_us));
	add_number(&row, counter(IPC_READ_ERRORS));
	add_number(&row, counter(IPC_RECONNECTS));
	add_number(&row, counter(IPC_COMMITS));
	add_time(&row, pg_atomic_read_u64(&ironpage_shared->commit_times.sum_us));
	add_number(&row, ironpage_wal_written());
	add_if(&row, !ironpage_ticket.read_only, Int64GetDatum((int64) ironpage_ticket.term));
	add_lsn(&row, ironpage_ticket.start_lsn);
	add_lsn(&row, RecoveryInProgress() ? InvalidXLogRecPtr : GetFlushRecPtr(NULL));
	add_lsn(&row, pg_atomic_read_u64(&ironpage_shared->commit_lsn));
	add_lsn(&row, pg_atomic_read_u64(&ironpage_shared->ingested_lsn));
	add_lsn(&row, pg_atomic_read_u64(&ironpage_shared->disk_consistent_lsn));
	add_lag(&row, has_lags, lags.quorum);
	add_lag(&row, has_lags, lags.ingest);
	add_time(&row, counter(IPC_QUORUM_THROTTLED_US));
	add_time(&row, counter(IPC_INGEST_THROTTLED_US));
	add_time(&row, counter(IPC_BUCKET_THROTTLED_US));
	add_time(&row, counter(IPC_CACHE_THROTTLED_US));
	add_if(&row, limit != IRONPAGE_NO_LIMIT, Int64GetDatum((int64) limit));
	put(fcinfo, &row);
	return (Datum) 0;
}

Datum
ironpage_stat_safekeepers(PG_FUNCTION_ARGS)
{
	IronpageLags lags;

	InitMaterializedSRF(fcinfo, 0);
	if (!ironpage_read_lags(&lags))
		return (Datum) 0;
	for (uint32 i = 0; i < lags.safekeeper_count; i++)
	{
		IronpageSafekeeperLag *sk = &lags.safekeepers[i];
		Row			row = {0};

		add_if(&row, true, CStringGetTextDatum(sk->address));
		add_if(&row, true, BoolGetDatum(sk->connected));
		add_lsn(&row, sk->flush_lsn);
		add_lag(&row, true, sk->lag);
		put(fcinfo, &row);
	}
	return (Datum) 0;
}
