/*
 * pages.c: what a process asks the pageserver, and then waits for.
 *
 * While the pageserver is away, a read waits for it. The wait can be cancelled, and ends early if the process is ending.
 * Any other answer that is not a page is an error.
 */
#include "ahead.h"
#include "connection.h"
#include "monitor.h"
#include "replica.h"

#include <unistd.h>

#include "access/xlog.h"
#include "miscadmin.h"
#include "storage/ipc.h"

#define BACKOFF_FIRST_MS	5
#define BACKOFF_LAST_MS		500
/* An unreachable pageserver is logged once, and then at this interval. */
#define COMPLAIN_EVERY_MS	30000
/* How long a process that is ending waits for the pageserver, which may only be restarting. */
#define EXIT_PATIENCE_MS	2000
/* How long the janitor waits for a status, which the pageserver sends without waiting for WAL. */
#define STATUS_TIMEOUT_MS	2000
/* The pageserver may have to download a segment of WAL, after those that others have asked for. */
#define WAL_TIMEOUT_MS		60000

/*
 * Sends one request and receives its reply. Replies to other requests may come first. If the exchange fails, returns
 * false and has no connection. `reading` is as for ironpage_ahead_receive().
 */
static bool
exchange(uint64 id, const uint8 *request, int length, IronpageReply *reply, const IronpageKey *reading, int timeout_ms)
{
	TimestampTz deadline;

	if (!ironpage_connection_send(request, length, timeout_ms))
		return false;
	deadline = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), timeout_ms);
	while (ironpage_connection_receive(reply, deadline))
	{
		if (reply->request_id == id)
			return true;
		ironpage_ahead_take(reply, reading);
		*reply = (IronpageReply) {0};
	}
	return false;
}

/* A wait for a pageserver that is away or behind. It is logged once, and again every COMPLAIN_EVERY_MS. */
typedef struct Patience
{
	long		pause_ms;
	TimestampTz since;
	TimestampTz complained;
} Patience;

/* `key` is NULL in a wait for WAL. */
static void
wait_for_better_times(Patience *patience, const IronpageKey *key, const char *trouble)
{
	TimestampTz now = GetCurrentTimestamp();

	if (patience->since == 0)
	{
		patience->since = now;
		patience->pause_ms = BACKOFF_FIRST_MS;
		/* Log nothing during the first second: a pageserver that restarts is back soon. */
		patience->complained = TimestampTzPlusMilliseconds(now, 1000 - COMPLAIN_EVERY_MS);
	}

	/*
	 * A session that ends drops its temporary tables, and reads catalogs for that. proc_exit() no longer lets
	 * interrupts through, so nothing else would end this wait. The error only ends the current step: it becomes FATAL
	 * (errstart in utils/error/elog.c), and proc_exit() goes on with the next step.
	 */
	if (proc_exit_inprogress && CritSectionCount == 0 && TimestampDifferenceExceeds(patience->since, now, EXIT_PATIENCE_MS))
		ereport(ERROR,
				(errcode(ERRCODE_CONNECTION_FAILURE),
				 errmsg("this session ends without the pageserver at %s: %s", ironpage_connection_address(), trouble),
				 errdetail("Its temporary tables are dropped by autovacuum, or by the next session that uses their schema.")));
	if (TimestampDifferenceExceeds(patience->complained, now, COMPLAIN_EVERY_MS))
	{
		ereport(LOG,
				(errmsg("waiting for the pageserver at %s: %s", ironpage_connection_address(), trouble),
				 key == NULL ? errdetail("It was asked for WAL for logical decoding.") :
				 errdetail("It was asked for block %u of relation %u/%u/%u fork %u, %ld ms ago.%s", key->block, key->tablespace,
						   key->database, key->relation, key->fork,
						   TimestampDifferenceMilliseconds(patience->since, now), ironpage_statement_mention())));
		patience->complained = now;
	}
	ironpage_connection_pause(patience->pause_ms);
	patience->pause_ms = Min(patience->pause_ms * 2, BACKOFF_LAST_MS);
}

int
ironpage_encode_request(uint64 id, const IronpageKey *key, uint32 count, XLogRecPtr not_modified_since, uint8 *request)
{
	XLogRecPtr	skipped = ironpage_skipped_until(*key, count);
	/* 0 asks for the newest. */
	XLogRecPtr	lsn = InvalidXLogRecPtr;
	uint8		flags = id >> SEQUENCE_BITS == 0 ? 0 : IRONPAGE_OF_STATEMENT | (ironpage_statement_trace() ? IRONPAGE_TRACED : 0);

	if (ironpage_ticket.read_only)
	{
		not_modified_since = Max(not_modified_since, skipped);
		pg_read_barrier();
		lsn = pg_atomic_read_u64(&ironpage_shared->applied_lsn);
		lsn = Max(lsn, not_modified_since);
	}
	if (ironpage_ticket.is_replica)
		flags |= IRONPAGE_OF_REPLICA;
	return ironpage_rs_encode_get_pages(id, flags, pg_atomic_read_u64(&ironpage_shared->term), key, count, lsn,
										not_modified_since, SERVER_WAIT_MS, request, REQUEST_BYTES_MAX);
}

static bool
is_answer(const IronpageReply *reply, uint32 count, XLogRecPtr not_modified_since)
{
	return reply->kind == REPLY_PAGES && reply->count == count && reply->lsn >= not_modified_since;
}

static IronpageFetched
fetched(const IronpageReply *reply, uint64 began_us)
{
	ironpage_statement_note_read(ironpage_observe(&ironpage_shared->read_times, began_us));
	ironpage_count(IPC_ROUND_TRIPS);
	ironpage_count(IPC_FETCHES);
	ironpage_count_many(IPC_FETCHED_PAGES, reply->count);
	ironpage_pageserver_is_busy = reply->slow_down != 0;
	return ironpage_connection_pages(reply);
}

void
ironpage_await(const IronpageKey *key)
{
	uint64		began_us = ironpage_now_us();

	ironpage_connection_pause(0);
	while (ironpage_ahead_covers(key) && ironpage_ahead_receive(key, ANSWER_TIMEOUT_MS))
		;
	ironpage_statement_note_read(ironpage_observe(&ironpage_shared->read_times, began_us));
}

IronpageFetched
ironpage_fetch(const IronpageKey *key, uint32 count, XLogRecPtr not_modified_since)
{
	Patience	patience = {0};
	uint64		began_us = ironpage_now_us();

	ironpage_connection_pause(0);
	for (;;)
	{
		uint8		request[REQUEST_BYTES_MAX];
		IronpageReply reply = {0};
		uint64		id = ironpage_connection_next_id(ironpage_statement_id());
		XLogRecPtr	applied = pg_atomic_read_u64(&ironpage_shared->applied_lsn);
		int			length = ironpage_encode_request(id, key, count, not_modified_since, request);

		if (!exchange(id, request, length, &reply, key, ANSWER_TIMEOUT_MS))
		{
			ironpage_count(IPC_RECONNECTS);
			wait_for_better_times(&patience, key, ironpage_connection_trouble());
			continue;
		}
		if (is_answer(&reply, count, not_modified_since))
			return fetched(&reply, began_us);
		if (reply.kind == REPLY_ERROR && reply.retryable)
		{
			wait_for_better_times(&patience, key, reply.message);
			continue;
		}
		/* A replica has gone on during the request, and so has the history that the pageserver keeps for it. */
		if (reply.kind == REPLY_ERROR && reply.code == ERROR_OUT_OF_RANGE && applied != pg_atomic_read_u64(&ironpage_shared->applied_lsn))
			continue;
		/* The damaged page may be one that was only likely to be read next, so ask for the wanted page alone. */
		if (reply.kind == REPLY_ERROR && count > 1)
		{
			count = 1;
			continue;
		}
		ironpage_count(IPC_READ_ERRORS);
		ereport(ERROR,
				(errcode(ERRCODE_IO_ERROR),
				 errmsg("could not read block %u of relation %u/%u/%u fork %u from the pageserver at %s: %s", key->block,
						key->tablespace, key->database, key->relation, key->fork, ironpage_connection_address(),
						reply.kind == REPLY_ERROR ? reply.message :
						reply.kind == REPLY_PAGES && reply.count == count ? "it sent an older state" :
						"it sent an unexpected answer"),
				 ironpage_ticket.read_only
				 ? errdetail("It was asked for the state at %X/%X.%s", LSN_FORMAT_ARGS(applied), ironpage_statement_mention())
				 : errdetail("It was asked for its newest state, at least %X/%X.%s", LSN_FORMAT_ARGS(not_modified_since),
							 ironpage_statement_mention())));
	}
}

/* Receives the parts of a segment. If that fails, `reply` has the server's answer, or is empty if there was none. */
static bool
receive_wal(uint64 id, XLogRecPtr begin, int fd, IronpageReply *reply)
{
	TimestampTz deadline = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), WAL_TIMEOUT_MS);

	for (XLogRecPtr next = begin; next < begin + wal_segment_size;)
	{
		*reply = (IronpageReply) {0};
		if (!ironpage_connection_receive(reply, deadline))
			return false;
		/* A pageserver that does not know the request answers without an id. */
		if (reply->request_id != id && reply->request_id != 0)
		{
			ironpage_ahead_take(reply, NULL);
			continue;
		}
		if (reply->kind != REPLY_WAL || reply->lsn != next)
			return false;
		errno = ENOSPC;
		if (pwrite(fd, ironpage_connection_wal(reply), reply->count, next - begin) != reply->count)
			ereport(ERROR, (errcode_for_file_access(), errmsg("could not write WAL from the pageserver to a temporary file: %m")));
		next += reply->count;
	}
	return true;
}

void
ironpage_fetch_wal(XLogRecPtr begin, int fd)
{
	Patience	patience = {0};

	for (;;)
	{
		uint8		request[128];
		IronpageReply reply = {0};
		uint64		id = ironpage_connection_next_id(0);
		int			length = ironpage_rs_encode_get_wal(id, pg_atomic_read_u64(&ironpage_shared->term), begin, SERVER_WAIT_MS,
														request, sizeof(request));

		if (ironpage_connection_send(request, length, ANSWER_TIMEOUT_MS) && receive_wal(id, begin, fd, &reply))
			return;
		if (reply.kind != 0 && !reply.retryable)
			ereport(ERROR,
					(errcode(ERRCODE_IO_ERROR),
					 errmsg("could not read the WAL segment at %X/%X from the pageserver at %s: %s", LSN_FORMAT_ARGS(begin),
							ironpage_connection_address(), reply.kind == REPLY_ERROR ? reply.message : "it sent an unexpected answer"),
					 reply.request_id == 0 ? errhint("The pageserver is of an earlier release than this endpoint: upgrade it.") : 0));
		wait_for_better_times(&patience, NULL, reply.kind != 0 ? reply.message : ironpage_connection_trouble());
	}
}

/* An endpoint that has all its pages in the cache would otherwise not say that the pageserver refuses it. */
static void
complain_about_trust(void)
{
	static TimestampTz complained;
	TimestampTz now = GetCurrentTimestamp();

	if (!ironpage_connection_is_distrusted() ||
		(complained != 0 && !TimestampDifferenceExceeds(complained, now, COMPLAIN_EVERY_MS)))
		return;
	complained = now;
	ereport(LOG, (errmsg("could not connect to the pageserver at %s: %s", ironpage_connection_address(),
						 ironpage_connection_trouble())));
}

static bool
ask_ingest(bool wants_xmin, IronpageReply *reply)
{
	uint8		request[128];
	uint64		id = ironpage_connection_next_id(0);
	/* Tells the pageserver how much WAL there is, so that it looks for a safekeeper with it, but does not wait for that. */
	int			length = ironpage_rs_encode_ingest_status(id, pg_atomic_read_u64(&ironpage_shared->term),
														  pg_atomic_read_u64(&ironpage_shared->commit_lsn), wants_xmin, request,
														  sizeof(request));

	*reply = (IronpageReply) {0};
	return exchange(id, request, length, reply, NULL, STATUS_TIMEOUT_MS) && reply->kind == REPLY_INGEST;
}

bool
ironpage_ask_ingest(IronpageIngest *ingest)
{
	/* The connection to a pageserver of an earlier release. Asked for the xmin, that one leaves out the limit on writes too. */
	static uint64 earlier;
	bool		wants_xmin = !ironpage_ticket.read_only && (earlier == 0 || earlier != ironpage_connection_number());
	IronpageReply reply;
	bool		is_answered = ask_ingest(wants_xmin, &reply);

	if (is_answered && wants_xmin && reply.replica_xmin == XMIN_NOT_TOLD)
	{
		earlier = ironpage_connection_number();
		is_answered = ask_ingest(false, &reply);
	}
	if (!is_answered)
	{
		complain_about_trust();
		return false;
	}
	ingest->last_record_lsn = reply.lsn;
	ingest->disk_consistent_lsn = reply.disk_consistent_lsn;
	ingest->limit_bytes_per_s = reply.limit_bytes_per_s;
	ingest->replica_xmin = reply.replica_xmin == XMIN_NOT_TOLD ? 0 : reply.replica_xmin;
	strlcpy(ingest->stopped, reply.message, IRONPAGE_REASON_SIZE);
	strlcpy(ingest->limit_reason, reply.limit_reason, IRONPAGE_REASON_SIZE);
	return true;
}
