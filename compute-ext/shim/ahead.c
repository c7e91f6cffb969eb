/*
 * ahead.c: this process's requests for pages that nobody needs yet.
 *
 * Their replies wait in the socket until the process next receives from the pageserver, and then go into the cache. A
 * reply may come in any order, arbitrarily late or never. Nothing depends on it: store.c refuses outdated pages, and a
 * read that does not find its block afterwards fetches it.
 */
#include "ahead.h"
#include "connection.h"
#include "monitor.h"

#include "miscadmin.h"

/* What may be under way. An idle session leaves this much in its socket and at the pageserver: 2 MiB. */
#define REQUESTS_MAX	128
#define PAGES_MAX		256

typedef struct Request
{
	uint64		id;
	IronpageKey key;
	uint32		count;
} Request;

bool		ironpage_pageserver_is_busy;

static struct
{
	uint64		connection;		/* on which the requests were sent */
	Request		requests[REQUESTS_MAX];
	uint32		count;
	uint32		pages;
	uint32		unsent;			/* the last requests, which are still in `bytes` */
	uint32		length;
	uint8		bytes[REQUESTS_MAX * REQUEST_BYTES_MAX];
} ahead;

/* Forgets the requests of a connection that has ended. Returns whether there is a connection. */
static bool
is_connected(void)
{
	uint64		connection = ironpage_connection_number();

	if (connection != ahead.connection)
	{
		ahead.connection = connection;
		ahead.count = ahead.pages = ahead.unsent = ahead.length = 0;
	}
	return connection != 0;
}

bool
ironpage_ahead_add(const IronpageKey *key, uint32 count)
{
	uint64		id;
	int			length;

	if (!is_connected() || ahead.count == REQUESTS_MAX || ahead.pages + count > PAGES_MAX)
		return false;
	id = ironpage_connection_next_id(ironpage_statement_id());
	length = ironpage_encode_request(id, key, count, pg_atomic_read_u64(&ironpage_shared->horizon), ahead.bytes + ahead.length);
	if (!is_connected() || length < 0)
		return false;
	ahead.requests[ahead.count++] = (Request) {id, *key, count};
	ahead.pages += count;
	ahead.unsent++;
	ahead.length += length;
	return true;
}

void
ironpage_ahead_send(void)
{
	if (!is_connected() || ahead.unsent == 0)
		return;
	if (!ironpage_connection_try_send(ahead.bytes, ahead.length, ahead.unsent))
		while (ahead.unsent-- > 0)
			ahead.pages -= ahead.requests[--ahead.count].count;
	ahead.unsent = ahead.length = 0;
}

bool
ironpage_ahead_covers(const IronpageKey *key)
{
	if (!is_connected())
		return false;
	for (uint32 i = 0; i < ahead.count; i++)
		if (ironpage_same_fork(&ahead.requests[i].key, key) && key->block - ahead.requests[i].key.block < ahead.requests[i].count)
			return true;
	return false;
}

bool
ironpage_ahead_is_idle(void)
{
	return !is_connected() || ahead.count == 0;
}

bool
ironpage_ahead_add_missing(IronpageKey *key, BlockNumber end)
{
	while (key->block < end)
	{
		uint32		most = Min(end - key->block, ironpage_rs_run_max());
		uint32		count = ironpage_ahead_covers(key) ? 0 : ironpage_missing_run(key, most);

		if (count > 0 && !ironpage_ahead_add(key, count))
			return false;
		key->block += Max(count, 1);
	}
	return true;
}

void
ironpage_ahead_take(const IronpageReply *reply, const IronpageKey *reading)
{
	uint32		at = 0;
	Request		request;
	IronpageFetched fetched;
	uint32		count;

	if (!is_connected())
		return;
	while (at < ahead.count && ahead.requests[at].id != reply->request_id)
		at++;
	if (at == ahead.count)
		return;
	request = ahead.requests[at];
	ahead.requests[at] = ahead.requests[--ahead.count];
	ahead.pages -= request.count;

	/* An error is reported when somebody needs the page. */
	if (reply->kind != REPLY_PAGES || reply->count != request.count)
		return;
	fetched = ironpage_connection_pages(reply);
	ironpage_pageserver_is_busy = fetched.slow_down;
	if (MyLatch == ironpage_shared->janitor_latch)
		ironpage_count_many(IPC_PREWARMED_PAGES, fetched.count);
	else
	{
		ironpage_count(IPC_FETCHES);
		ironpage_count_many(IPC_FETCHED_PAGES, fetched.count);
	}
	if (request.key.block >= fetched.relation_blocks)
		return;
	count = Min(fetched.count, fetched.relation_blocks - request.key.block);
	/* On a full disk, a fork is also read while it has no files. */
	if (reading != NULL && ironpage_same_fork(reading, &request.key) &&
		ironpage_fork_without_files((RelFileLocatorBackend) {{reading->tablespace, reading->database, reading->relation},
														  INVALID_PROC_NUMBER}, (ForkNumber) reading->fork) == NULL)
		(void) ironpage_store(&request.key, &fetched, count);
	else
		ironpage_store_unlocked(&request.key, &fetched, count);
}

bool
ironpage_ahead_receive(const IronpageKey *reading, int timeout_ms)
{
	IronpageReply reply = {0};

	if (ironpage_ahead_is_idle() ||
		!ironpage_connection_receive(&reply, TimestampTzPlusMilliseconds(GetCurrentTimestamp(), timeout_ms)))
		return false;
	ironpage_ahead_take(&reply, reading);
	return true;
}
