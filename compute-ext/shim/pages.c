/*
 * pages.c: this process's connection to the pageserver.
 *
 * Each process has one connection, which it opens when it first needs a page. While the pageserver is away, a read
 * waits for it. The wait can be cancelled, and ends early if the process is ending. Any other answer that is not a page
 * is an error. ../src/pages encodes and decodes the bytes.
 */
#include "cache.h"
#include "monitor.h"

#include <fcntl.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

#include "miscadmin.h"
#include "storage/fd.h"
#include "storage/ipc.h"
#include "storage/lwlock.h"
#include "utils/memutils.h"
#include "utils/timestamp.h"
#include "utils/wait_event.h"

/* How long the pageserver may wait for the requested LSN. Then it answers "Unavailable", and we ask again. */
#define SERVER_WAIT_MS		1000
/* Silence after which we give up a connection: the wait above, and ample time for the answer. */
#define ANSWER_TIMEOUT_MS	15000
#define CONNECT_TIMEOUT_MS	5000
#define BACKOFF_FIRST_MS	5
#define BACKOFF_LAST_MS		500
/* An unreachable pageserver is logged once, and then at this interval. */
#define COMPLAIN_EVERY_MS	30000
/* How long a process that is ending waits for the pageserver, which may only be restarting. */
#define EXIT_PATIENCE_MS	2000
/* How long the janitor waits for a status, which the pageserver sends without waiting for WAL. */
#define STATUS_TIMEOUT_MS	2000
/* Room for a hello with the longest token. */
#define HELLO_BYTES_MAX		(8192 + 256)
/* The lower bits of a request's id number the requests. The upper ones are the id of the statement. */
#define SEQUENCE_BITS		16
/* The daemon does not accept our token (ErrorCode::Denied). */
#define ERROR_DENIED		12

typedef struct IronpageReply
{
	uint32		kind;
	uint32		code;
	uint64		request_id;
	uint64		term;
	uint64		lsn;
	uint64		disk_consistent_lsn;
	uint64		limit_bytes_per_s;
	uint32		relation_blocks;
	uint32		slow_down;
	uint32		pages_at;
	uint32		count;
	uint32		taken;
	uint32		retryable;
	char		message[512];
	char		limit_reason[512];
} IronpageReply;

enum
{
	REPLY_WELCOME = 1,
	REPLY_PAGES = 2,
	REPLY_INGEST = 3,
	REPLY_ERROR = 4
};

extern uint32 ironpage_rs_reply_bytes_max(void);
extern int	ironpage_rs_encode_hello(const IronpageTunnel *tunnel, const uint8 *tenant, const uint8 *timeline, uint64 system_id,
									 uint32 postgres_version, uint64 term, uint8 *out, uint32 room);
extern int	ironpage_rs_encode_get_pages(uint64 request_id, uint8 flags, uint64 term, const IronpageKey *key, uint32 count,
										 uint64 request_lsn, uint64 not_modified_since, uint32 wait_ms_max, uint8 *out, uint32 room);
extern int	ironpage_rs_encode_ingest_status(uint64 request_id, uint64 term, uint64 wait_for, uint32 wait_ms_max, uint8 *out,
											 uint32 room);
extern int	ironpage_rs_decode_reply(const uint8 *bytes, uint32 length, IronpageReply *reply);

static struct
{
	int			fd;				/* -1: not connected */
	IronpageTunnel *tunnel;		/* NULL without TLS */
	bool		distrusted;		/* the last exchange failed over a token or a certificate */
	bool		welcome;		/* hello answered */
	bool		busy;			/* an exchange has begun; stays set if an error interrupted it */
	uint32		sequence;		/* of the last request */
	uint32		unanswered;		/* requests on this connection whose replies have not been read */
	uint8	   *bytes;			/* received: the last reply, valid until more is received, and the bytes after it */
	uint32		length;
	uint32		taken;			/* length of the last reply, which is removed before more is received */
	struct
	{
		uint64		id;			/* 0: none */
		IronpageKey key;
		uint32		count;
	}			ahead;			/* the request that was sent ahead */
	char		trouble[640];	/* why the last exchange failed */
} server = {.fd = -1};

static void
disconnect(void)
{
	if (server.fd >= 0)
	{
		close(server.fd);
		ReleaseExternalFD();
	}
	if (server.tunnel != NULL)
		ironpage_rs_tunnel_free(server.tunnel);
	server.tunnel = NULL;
	server.fd = -1;
	server.welcome = false;
	server.busy = false;
	server.length = 0;
	server.taken = 0;
	server.unanswered = 0;
	server.ahead.id = 0;
}

/*
 * Returns the id for the next request. The reply to an abandoned request may come arbitrarily late, and must never be
 * taken for that of a later one. So a connection that still owes a reply ends before the numbers begin again.
 */
static uint64
next_id(uint64 statement)
{
	if (++server.sequence == 1 << SEQUENCE_BITS)
	{
		server.sequence = 1;
		if (server.unanswered != 0)
			disconnect();
	}
	return statement << SEQUENCE_BITS | server.sequence;
}

static bool trouble(const char *format,...) pg_attribute_printf(1, 2);

/* Notes what went wrong, closes the connection, and returns false. */
static bool
trouble(const char *format,...)
{
	va_list		arguments;

	va_start(arguments, format);
	vsnprintf(server.trouble, sizeof(server.trouble), format, arguments);
	va_end(arguments);
	disconnect();
	return false;
}

/*
 * Stock Postgres reads a page without handling interrupts, and its callers rely on that. If a B-tree split ended while
 * it reads the next page, it would leave a new page that WAL does not know (_bt_split in access/nbtree/nbtinsert.c). A
 * truncation would miss a file that a barrier closed in between (RelationTruncate in catalog/storage.c). So a read only
 * ends early together with its query or session, and only where no lock is held.
 */
static void
check_interrupts(void)
{
	if (pg_atomic_read_u32(&ironpage_shared->fenced) != 0)
		_exit(2);
	if (InterruptHoldoffCount == 0 && CritSectionCount == 0 && (ProcDiePending || QueryCancelPending || ClientConnectionLost))
		CHECK_FOR_INTERRUPTS();
}

/* Waits for the socket, or only for the time to pass if `events` is 0. Returns false if the time is over. */
static bool
wait_for(int events, long timeout_ms)
{
	int			happened;

	if (MyLatch == NULL)
		return false;
	happened = WaitLatchOrSocket(MyLatch, WL_LATCH_SET | WL_EXIT_ON_PM_DEATH | WL_TIMEOUT | events,
								 events ? server.fd : PGINVALID_SOCKET, Max(timeout_ms, 0),
								 ironpage_wait_events[events ? IPWAIT_PAGE_READ : IPWAIT_PAGE_RETRY]);
	if (happened & WL_LATCH_SET)
	{
		ResetLatch(MyLatch);
		check_interrupts();
		return true;
	}
	return (happened & events) != 0;
}

static long
remaining_ms(TimestampTz deadline)
{
	return TimestampDifferenceMilliseconds(GetCurrentTimestamp(), deadline);
}

static bool
send_bytes(const uint8 *bytes, uint32 length, TimestampTz deadline)
{
	while (length > 0)
	{
		ssize_t		sent = send(server.fd, bytes, length, MSG_NOSIGNAL);

		if (sent >= 0)
		{
			bytes += sent;
			length -= sent;
			continue;
		}
		if (errno == EINTR)
			continue;
		if (errno != EAGAIN && errno != EWOULDBLOCK)
			return trouble("could not send: %s", strerror(errno));
		if (!wait_for(WL_SOCKET_WRITEABLE, remaining_ms(deadline)) && remaining_ms(deadline) <= 0)
			return trouble("it accepts no request");
	}
	return true;
}

/* Sends the tunnel's output: requests, the rest of one that was sent ahead, and the messages of TLS itself. */
static bool
flush_tunnel(TimestampTz deadline)
{
	size_t		length;
	const uint8 *bytes = ironpage_rs_tunnel_output(server.tunnel, 0, &length);

	if (!send_bytes(bytes, length, deadline))
		return false;
	ironpage_rs_tunnel_output(server.tunnel, length, &length);
	return true;
}

/* The caller has set server.busy, so a connection on which an interrupt ends this is not used again. */
static bool
send_all(const uint8 *bytes, uint32 length, TimestampTz deadline)
{
	if (server.tunnel == NULL)
		return send_bytes(bytes, length, deadline);
	if (ironpage_rs_tunnel_encrypt(server.tunnel, bytes, length) < 0)
		return trouble("the request could not be encrypted");
	return flush_tunnel(deadline);
}

/* Waits for bytes from the socket. Returns how many came, or 0 if the connection has failed. */
static uint32
receive_bytes(uint8 *bytes, uint32 room, TimestampTz deadline)
{
	for (;;)
	{
		ssize_t		got = recv(server.fd, bytes, room, 0);

		if (got > 0)
			return got;
		if (got == 0)
			return trouble("it closed the connection");
		if (errno == EAGAIN || errno == EWOULDBLOCK)
		{
			if (!wait_for(WL_SOCKET_READABLE, remaining_ms(deadline)) && remaining_ms(deadline) <= 0)
				return trouble("it gave no answer in time");
		}
		else if (errno != EINTR)
			return trouble("could not receive: %s", strerror(errno));
	}
}

/* The same through the tunnel. The encrypted bytes pass through `bytes` too. */
static uint32
receive_decrypted(uint8 *bytes, uint32 room, TimestampTz deadline)
{
	uint32		got;

	while ((got = ironpage_rs_tunnel_read(server.tunnel, bytes, room)) == 0)
	{
		char		why[IRONPAGE_REASON_SIZE];

		if (!flush_tunnel(deadline) || (got = receive_bytes(bytes, room, deadline)) == 0)
			return 0;
		why[0] = '\0';
		if (ironpage_rs_tunnel_decrypt(server.tunnel, bytes, got, why) < 0)
		{
			server.distrusted = true;
			return trouble("%s", why);
		}
	}
	return got;
}

/* Receives the reply to request `id`, or to the hello if `id` is 0. Skips replies to abandoned requests. */
static bool
receive(uint64 id, IronpageReply *reply, TimestampTz deadline)
{
	for (;;)
	{
		int			result;
		uint32		room,
					got;

		if (server.taken > 0)
		{
			server.length -= server.taken;
			memmove(server.bytes, server.bytes + server.taken, server.length);
			server.taken = 0;
		}
		result = ironpage_rs_decode_reply(server.bytes, server.length, reply);
		if (result == 0)
		{
			server.taken = reply->taken;
			if (reply->request_id != 0)
				server.unanswered--;
			/* Only a new connection can show a renewed token. */
			if (reply->kind == REPLY_ERROR && reply->code == ERROR_DENIED)
			{
				server.distrusted = true;
				return trouble("%s", reply->message);
			}
			if (reply->request_id == id || reply->kind == REPLY_WELCOME)
				return true;
			continue;
		}
		if (result == IRONPAGE_RS_MALFORMED)
			return trouble("%s", reply->message);
		if (result != IRONPAGE_RS_MISSING)
			return trouble("its reply could not be decoded");
		room = ironpage_rs_reply_bytes_max() - server.length;
		if (room == 0)
			return trouble("its reply is too long");

		got = (server.tunnel != NULL ? receive_decrypted : receive_bytes) (server.bytes + server.length, room, deadline);
		if (got == 0)
			return false;
		server.length += got;
	}
}

/* Begins a non-blocking connection to one address. Returns the socket, or -1. */
static int
open_socket(const struct addrinfo *address)
{
	int			fd = socket(address->ai_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
	int			on = 1;

	if (fd < 0)
		return -1;
	(void) setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof(on));
	if (connect(fd, address->ai_addr, address->ai_addrlen) != 0 && errno != EINPROGRESS)
	{
		int			saved = errno;

		close(fd);
		errno = saved;
		return -1;
	}
	return fd;
}

static bool
start_connecting(void)
{
	struct addrinfo hints = {.ai_socktype = SOCK_STREAM};
	struct addrinfo *addresses;
	char		host[256];
	const char *colon = strrchr(ironpage_pageserver, ':');
	size_t		length = colon ? (size_t) (colon - ironpage_pageserver) : 0;
	const char *start = ironpage_pageserver;
	int			result;

	/* An IPv6 address has brackets: [::1]:5000. */
	if (length >= 2 && start[0] == '[' && start[length - 1] == ']')
	{
		start++;
		length -= 2;
	}
	if (length == 0 || length >= sizeof(host))
		return trouble("ironpage.pageserver is not host:port");
	memcpy(host, start, length);
	host[length] = '\0';
	result = getaddrinfo(host, colon + 1, &hints, &addresses);
	if (result != 0)
		return trouble("could not find its address: %s", gai_strerror(result));

	ReserveExternalFD();
	for (struct addrinfo *each = addresses; each != NULL && server.fd < 0; each = each->ai_next)
		server.fd = open_socket(each);
	freeaddrinfo(addresses);
	if (server.fd < 0)
	{
		int			saved = errno;

		ReleaseExternalFD();
		return trouble("could not connect: %s", strerror(saved));
	}
	return true;
}

/*
 * Every reply has the highest term that the pageserver knows. If it is higher than ours, this endpoint is fenced.
 * Read-only endpoints have no term.
 */
static void
heed_term(const IronpageReply *reply)
{
	if (!ironpage_ticket.read_only && reply->term > pg_atomic_read_u64(&ironpage_shared->term))
		ironpage_fence(reply->term, psprintf("pageserver %s", ironpage_pageserver));
}

static bool
say_hello(void)
{
	uint8		hello[HELLO_BYTES_MAX];
	char		why[IRONPAGE_REASON_SIZE] = "";
	IronpageReply reply = {0};
	TimestampTz deadline = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), CONNECT_TIMEOUT_MS);
	int			length;

	if (!start_connecting())
		return false;
	server.busy = true;
	if (ironpage_rs_tunnel_open(&server.tunnel, why) < 0)
		return trouble("%s", why);
	length = ironpage_rs_encode_hello(server.tunnel, ironpage_ticket.tenant, ironpage_ticket.timeline, ironpage_ticket.system_id,
									  PG_VERSION_NUM, pg_atomic_read_u64(&ironpage_shared->term), hello, sizeof(hello));
	if (length < 0)
		return trouble("the hello could not be encoded: the file of the token may be too large");

	/* A refused connection shows here: until it is established, send() fails with EAGAIN and the socket is not writable. */
	if (!send_all(hello, length, deadline) || !receive(0, &reply, deadline))
		return false;
	heed_term(&reply);
	if (reply.kind != REPLY_WELCOME)
	{
		char		message[512];

		if (reply.kind != REPLY_ERROR)
			return trouble("it did not answer the hello as expected");
		strlcpy(message, reply.message, sizeof(message));
		if (!reply.retryable)
		{
			disconnect();
			ereport(ERROR,
					(errcode(ERRCODE_CONNECTION_FAILURE),
					 errmsg("the pageserver at %s refused this endpoint: %s", ironpage_pageserver, message)));
		}
		return trouble("%s", message);
	}
	server.welcome = true;
	server.busy = false;
	return true;
}

/*
 * Sends one request and receives its reply. If that fails, returns false, with the reason in server.trouble and without
 * a connection. An interrupt may end the exchange in the middle; the next one then begins with a new connection.
 */
static bool
exchange(uint64 id, const uint8 *request, int length, IronpageReply *reply, int timeout_ms)
{
	TimestampTz deadline;

	server.distrusted = false;
	if (length < 0)
		return trouble("the request could not be encoded");
	if (server.bytes == NULL)
		server.bytes = MemoryContextAlloc(TopMemoryContext, ironpage_rs_reply_bytes_max());
	if (server.busy)
		disconnect();
	if (!server.welcome)
	{
		disconnect();
		if (!say_hello())
			return false;
	}
	deadline = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), timeout_ms);
	server.busy = true;
	server.unanswered++;
	if (!send_all(request, length, deadline) || !receive(id, reply, deadline))
		return false;
	server.busy = false;
	heed_term(reply);
	return true;
}

/* A wait for a pageserver that is away or behind. It is logged once, and again every COMPLAIN_EVERY_MS. */
typedef struct Patience
{
	long		pause_ms;
	TimestampTz since;
	TimestampTz complained;
} Patience;

static void
wait_for_better_times(Patience *patience, const IronpageKey *key, bool connected)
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
				 errmsg("this session ends without the pageserver at %s: %s", ironpage_pageserver, server.trouble),
				 errdetail("Its temporary tables are dropped by autovacuum, or by the next session that uses their schema.")));
	if (TimestampDifferenceExceeds(patience->complained, now, COMPLAIN_EVERY_MS))
	{
		ereport(LOG,
				(errmsg("waiting for the pageserver at %s: %s", ironpage_pageserver, server.trouble),
				 errdetail("It was asked for block %u of relation %u/%u/%u fork %u, %ld ms ago.%s", key->block, key->tablespace,
						   key->database, key->relation, key->fork,
						   TimestampDifferenceMilliseconds(patience->since, now), ironpage_statement_mention())));
		patience->complained = now;
	}
	if (!connected)
		ironpage_count(IPC_RECONNECTS);
	wait_for(0, patience->pause_ms);
	patience->pause_ms = Min(patience->pause_ms * 2, BACKOFF_LAST_MS);
	check_interrupts();
}

/* Encodes a request for pages. Returns its length, or a negative number if it cannot be encoded. */
static int
encode_request(uint64 id, const IronpageKey *key, uint32 count, XLogRecPtr not_modified_since, uint8 *request, uint32 room)
{
	/* 0 asks for the newest. */
	XLogRecPtr	lsn = ironpage_ticket.read_only ? ironpage_ticket.start_lsn : InvalidXLogRecPtr;
	uint8		flags = id >> SEQUENCE_BITS == 0 ? 0 : IRONPAGE_OF_STATEMENT | (ironpage_statement_trace() ? IRONPAGE_TRACED : 0);

	return ironpage_rs_encode_get_pages(id, flags, pg_atomic_read_u64(&ironpage_shared->term), key, count, lsn,
										not_modified_since, SERVER_WAIT_MS, request, room);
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
	ironpage_count(IPC_FETCHES);
	ironpage_count_many(IPC_FETCHED_PAGES, reply->count);
	return (IronpageFetched) {
		.pages = (const char *) server.bytes + reply->pages_at, .count = reply->count, .lsn = reply->lsn,
		.relation_blocks = reply->relation_blocks, .slow_down = reply->slow_down != 0
	};
}

/* Sends a request without waiting. Returns whether its reply will come. */
static bool
send_ahead(const uint8 *bytes, size_t length)
{
	ssize_t		sent;
	size_t		unsent;

	if (server.tunnel != NULL)
	{
		/* Requests must not pile up in the tunnel while the socket is full. */
		ironpage_rs_tunnel_output(server.tunnel, 0, &unsent);
		if (unsent > 0)
			return false;
		if (ironpage_rs_tunnel_encrypt(server.tunnel, bytes, length) < 0)
			return trouble("the request could not be encrypted");
		bytes = ironpage_rs_tunnel_output(server.tunnel, 0, &length);
	}
	sent = send(server.fd, bytes, length, MSG_NOSIGNAL);
	if (sent < 0 && errno != EAGAIN && errno != EWOULDBLOCK && errno != EINTR)
		return trouble("could not send: %s", strerror(errno));
	if (server.tunnel != NULL)
	{
		/* The tunnel keeps the rest, which is sent before this process waits for any reply. */
		ironpage_rs_tunnel_output(server.tunnel, Max(sent, 0), &unsent);
		return true;
	}
	/* A full socket takes nothing, and stays usable. After half a request, the connection is useless. */
	if (sent >= 0 && sent != length)
		return trouble("it took only a part of a request");
	return sent >= 0;
}

void
ironpage_fetch_ahead(const IronpageKey *key, uint32 count, XLogRecPtr not_modified_since)
{
	uint8		request[256];
	uint64		id = next_id(ironpage_statement_id());
	int			length = encode_request(id, key, count, not_modified_since, request, sizeof(request));

	/* Reading ahead is optional, so it never opens a connection or waits for one. */
	if (!server.welcome || server.busy || length < 0 || !send_ahead(request, length))
		return;
	server.unanswered++;
	server.ahead.id = id;
	server.ahead.key = *key;
	server.ahead.count = count;
}

/*
 * Receives the reply to the request that was sent ahead, if that began with `key`. Otherwise returns false, and the
 * reply is skipped when it comes.
 */
static bool
receive_ahead(const IronpageKey *key, XLogRecPtr not_modified_since, IronpageReply *reply)
{
	uint64		id = server.ahead.id;

	server.ahead.id = 0;
	if (id == 0 || memcmp(&server.ahead.key, key, sizeof(*key)) != 0 || server.busy)
		return false;
	server.busy = true;
	if (!receive(id, reply, TimestampTzPlusMilliseconds(GetCurrentTimestamp(), ANSWER_TIMEOUT_MS)))
		return false;
	server.busy = false;
	heed_term(reply);
	return is_answer(reply, server.ahead.count, not_modified_since);
}

IronpageFetched
ironpage_fetch(const IronpageKey *key, uint32 count, XLogRecPtr not_modified_since)
{
	Patience	patience = {0};
	IronpageReply early = {0};
	uint64		began_us = ironpage_now_us();

	check_interrupts();
	if (receive_ahead(key, not_modified_since, &early))
		return fetched(&early, began_us);
	for (;;)
	{
		uint8		request[256];
		IronpageReply reply = {0};
		uint64		id = next_id(ironpage_statement_id());
		int			length = encode_request(id, key, count, not_modified_since, request, sizeof(request));

		if (!exchange(id, request, length, &reply, ANSWER_TIMEOUT_MS))
		{
			wait_for_better_times(&patience, key, false);
			continue;
		}
		if (is_answer(&reply, count, not_modified_since))
			return fetched(&reply, began_us);
		if (reply.kind == REPLY_ERROR && reply.retryable)
		{
			strlcpy(server.trouble, reply.message, sizeof(server.trouble));
			wait_for_better_times(&patience, key, true);
			continue;
		}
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
						key->tablespace, key->database, key->relation, key->fork, ironpage_pageserver,
						reply.kind == REPLY_ERROR ? reply.message :
						reply.kind == REPLY_PAGES && reply.count == count ? "it sent an older state" :
						"it sent an unexpected answer"),
				 ironpage_ticket.read_only
				 ? errdetail("It was asked for the state at %X/%X.%s", LSN_FORMAT_ARGS(ironpage_ticket.start_lsn),
							 ironpage_statement_mention())
				 : errdetail("It was asked for its newest state, at least %X/%X.%s", LSN_FORMAT_ARGS(not_modified_since),
							 ironpage_statement_mention())));
	}
}

/* An endpoint that has all its pages in the cache would otherwise not say that the pageserver refuses it. */
static void
complain_about_trust(void)
{
	static TimestampTz complained;
	TimestampTz now = GetCurrentTimestamp();

	if (!server.distrusted || (complained != 0 && !TimestampDifferenceExceeds(complained, now, COMPLAIN_EVERY_MS)))
		return;
	complained = now;
	ereport(LOG, (errmsg("could not connect to the pageserver at %s: %s", ironpage_pageserver, server.trouble)));
}

bool
ironpage_ask_ingest(IronpageIngest *ingest)
{
	uint8		request[128];
	IronpageReply reply = {0};
	uint64		id = next_id(0);
	/* Tells the pageserver how much WAL there is, so that it looks for a safekeeper with it, but does not wait for that. */
	int			length = ironpage_rs_encode_ingest_status(id, pg_atomic_read_u64(&ironpage_shared->term),
														  pg_atomic_read_u64(&ironpage_shared->commit_lsn), 0, request,
														  sizeof(request));

	if (!exchange(id, request, length, &reply, STATUS_TIMEOUT_MS) || reply.kind != REPLY_INGEST)
	{
		complain_about_trust();
		return false;
	}
	ingest->last_record_lsn = reply.lsn;
	ingest->disk_consistent_lsn = reply.disk_consistent_lsn;
	ingest->limit_bytes_per_s = reply.limit_bytes_per_s;
	strlcpy(ingest->stopped, reply.message, IRONPAGE_REASON_SIZE);
	strlcpy(ingest->limit_reason, reply.limit_reason, IRONPAGE_REASON_SIZE);
	return true;
}
