/*
 * connection.c: this process's connection to the pageserver.
 *
 * Each process has one connection, which it opens when it first needs a page. Waits can be cancelled. ../src/pages encodes
 * and decodes the bytes.
 *
 * A pageserver that does not have the tenant names the one that does. All processes then go there first, and ask
 * ironpage.pageserver again only if that one fails.
 */
#include "ahead.h"
#include "connection.h"
#include "monitor.h"

#include <fcntl.h>
#include <netdb.h>
#include <netinet/tcp.h>
#include <sys/socket.h>
#include <unistd.h>

#include "access/xlog.h"
#include "miscadmin.h"
#include "postmaster/startup.h"
#include "postmaster/interrupt.h"
#include "storage/fd.h"
#include "storage/lwlock.h"
#include "utils/memutils.h"
#include "utils/wait_event.h"

#define CONNECT_TIMEOUT_MS	5000
/* After each such silence, a process looks whether its pageserver has failed. */
#define DETOUR_AFTER_MS		400
/* Room for a hello with the longest token. */
#define HELLO_BYTES_MAX		(8192 + 256)
/* The daemon does not accept our token (ErrorCode::Denied). */
#define ERROR_DENIED		12
/* Another pageserver has the tenant (ErrorCode::Moved). The message begins with its address. */
#define ERROR_MOVED			13
/* Two pageservers name each other until both have the same map. After so many hops, the caller pauses. */
#define REDIRECTS_MAX		3

extern uint32 ironpage_rs_reply_bytes_max(void);
extern int	ironpage_rs_encode_hello(const IronpageTunnel *tunnel, const uint8 *tenant, const uint8 *timeline, uint64 system_id,
									 uint32 postgres_version, uint64 term, uint8 *out, uint32 room);
extern int	ironpage_rs_decode_reply(const uint8 *bytes, uint32 length, IronpageReply *reply);

static struct
{
	int			fd;				/* -1: not connected */
	uint64		number;			/* of connections that were welcomed */
	IronpageTunnel *tunnel;		/* NULL without TLS */
	bool		distrusted;		/* the last exchange failed over a token or a certificate */
	bool		welcome;		/* hello answered */
	bool		busy;			/* sending or receiving; stays set if an error interrupted it */
	uint32		sequence;		/* of the last request */
	uint32		unanswered;		/* requests on this connection whose replies have not been read */
	uint8	   *bytes;			/* received: the last reply, valid until more is received, and the bytes after it */
	uint32		length;
	uint32		taken;			/* length of the last reply, which is removed before more is received */
	char		trouble[640];	/* why the last exchange failed */
	char		moved_to[IRONPAGE_ADDRESS_SIZE];	/* the address in use; empty for ironpage.pageserver */
	bool		asks_anew;		/* the last hello failed, and was not for ironpage.pageserver */
	TimestampTz trusted_until;	/* set if it has welcomed this connection although it counts as failed */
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
	server.trusted_until = 0;
	server.busy = false;
	server.length = 0;
	server.taken = 0;
	server.unanswered = 0;
}

/*
 * Returns the id for the next request. The reply to an abandoned request may come arbitrarily late, and must never be
 * taken for that of a later one. So a connection that still owes a reply ends before the numbers begin again.
 */
uint64
ironpage_connection_next_id(uint64 statement)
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
	if (InterruptHoldoffCount == 0 && CritSectionCount == 0 && (ironpage_statement_must_end() || ClientConnectionLost))
		CHECK_FOR_INTERRUPTS();
	/* Otherwise a replica could not stop while the pageserver is away. Its data directory is never used again. */
	if (AmStartupProcess() && CritSectionCount == 0)
		ProcessStartupProcInterrupts();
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

/* Returns false if there is no point in waiting any longer. */
static bool
wait_for_server(int events, TimestampTz deadline)
{
	return wait_for(events, Min(remaining_ms(deadline), DETOUR_AFTER_MS)) ||
		(remaining_ms(deadline) > 0 &&
		 (remaining_ms(server.trusted_until) > 0 || !ironpage_detour_has_failed(ironpage_connection_address())));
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
		if (!wait_for_server(WL_SOCKET_WRITEABLE, deadline))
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
			/* The postmaster waits for the janitor, and nobody needs what the janitor asks for any more. */
			if (ShutdownRequestPending && MyLatch == ironpage_shared->janitor_latch)
				return trouble("this process is ending");
			if (!wait_for_server(WL_SOCKET_READABLE, deadline))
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

static bool
receive(IronpageReply *reply, TimestampTz deadline)
{
	ironpage_store_forget_reply();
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
			if (reply->request_id != 0 && (reply->kind != REPLY_WAL || (reply->lsn + reply->count) % wal_segment_size == 0))
				server.unanswered--;
			/* Only a new connection can show a renewed token. */
			if (reply->kind == REPLY_ERROR && reply->code == ERROR_DENIED)
			{
				server.distrusted = true;
				return trouble("%s", reply->message);
			}
			return true;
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
	const char *start = ironpage_connection_address();
	const char *colon = strrchr(start, ':');
	size_t		length = colon ? (size_t) (colon - start) : 0;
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
		ironpage_fence(reply->term, psprintf("pageserver %s", ironpage_connection_address()));
}

/* Sets `is_redirected` if it has failed because the pageserver names another, which is the one in use then. */
static bool
say_hello(bool *is_redirected)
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
	if (!send_all(hello, length, deadline) || !receive(&reply, deadline))
		return false;
	heed_term(&reply);
	if (reply.kind != REPLY_WELCOME)
	{
		char		message[512];

		if (reply.kind != REPLY_ERROR)
			return trouble("it did not answer the hello as expected");
		strlcpy(message, reply.message, sizeof(message));
		*is_redirected = reply.code == ERROR_MOVED;
		if (*is_redirected)
			strlcpy(server.moved_to, message, Min(strcspn(message, " ") + 1, sizeof(server.moved_to)));
		if (!reply.retryable)
		{
			disconnect();
			ereport(ERROR,
					(errcode(ERRCODE_CONNECTION_FAILURE),
					 errmsg("the pageserver at %s refused this endpoint: %s", ironpage_connection_address(), message)));
		}
		return trouble("%s", message);
	}
	server.number++;
	server.welcome = true;
	/* A pageserver without a successor keeps its tenants, and its slow reads must end too. */
	if (ironpage_detour_has_failed(ironpage_connection_address()))
		server.trusted_until = TimestampTzPlusMilliseconds(GetCurrentTimestamp(), ANSWER_TIMEOUT_MS);
	server.busy = false;
	return true;
}

static bool
connect_to_owner(void)
{
	bool		is_redirected = true;

	SpinLockAcquire(&ironpage_shared->owner_lock);
	memcpy(server.moved_to, ironpage_shared->owner_address, sizeof(server.moved_to));
	SpinLockRelease(&ironpage_shared->owner_lock);
	if (server.asks_anew)
		server.moved_to[0] = '\0';
	/* Attempts alternate between the two, because either may be down. */
	server.asks_anew = server.moved_to[0] != '\0';
	if (!server.asks_anew)
		ironpage_detour_substitute(server.moved_to);
	for (int hops = 0; is_redirected && hops <= REDIRECTS_MAX; hops++)
	{
		is_redirected = false;
		if (say_hello(&is_redirected))
		{
			server.asks_anew = false;
			SpinLockAcquire(&ironpage_shared->owner_lock);
			memcpy(ironpage_shared->owner_address, server.moved_to, sizeof(server.moved_to));
			SpinLockRelease(&ironpage_shared->owner_lock);
			return true;
		}
	}
	return false;
}

bool
ironpage_connection_send(const uint8 *request, int length, int timeout_ms)
{
	server.distrusted = false;
	if (length < 0)
		return trouble("the request could not be encoded");
	if (server.bytes == NULL)
		server.bytes = MemoryContextAlloc(TopMemoryContext, ironpage_rs_reply_bytes_max());
	if (server.busy || !server.welcome)
	{
		disconnect();
		if (!connect_to_owner())
			return false;
	}
	server.busy = true;
	server.unanswered++;
	if (!send_all(request, length, TimestampTzPlusMilliseconds(GetCurrentTimestamp(), timeout_ms)))
		return false;
	server.busy = false;
	return true;
}

/* Sends requests without waiting. Returns whether their replies will come. */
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

bool
ironpage_connection_try_send(const uint8 *requests, size_t length, uint32 count)
{
	if (ironpage_connection_number() == 0 || !send_ahead(requests, length))
		return false;
	server.unanswered += count;
	return true;
}

bool
ironpage_connection_receive(IronpageReply *reply, TimestampTz deadline)
{
	server.busy = true;
	if (!receive(reply, deadline))
		return false;
	server.busy = false;
	heed_term(reply);
	return true;
}

IronpageFetched
ironpage_connection_pages(const IronpageReply *reply)
{
	return (IronpageFetched) {
		.pages = (const char *) server.bytes + reply->pages_at, .crcs = server.bytes + reply->pages_at - 4 * reply->count,
		.count = reply->count, .lsn = reply->lsn, .relation_blocks = reply->relation_blocks, .slow_down = reply->slow_down != 0
	};
}

const uint8 *
ironpage_connection_wal(const IronpageReply *reply)
{
	return server.bytes + reply->pages_at;
}

uint64
ironpage_connection_number(void)
{
	return server.welcome && !server.busy ? server.number : 0;
}

const char *
ironpage_connection_trouble(void)
{
	return server.trouble;
}

const char *
ironpage_connection_address(void)
{
	return server.moved_to[0] != '\0' ? server.moved_to : ironpage_pageserver;
}

bool
ironpage_connection_is_distrusted(void)
{
	return server.distrusted;
}

void
ironpage_connection_pause(long pause_ms)
{
	if (pause_ms > 0)
		wait_for(0, pause_ms);
	check_interrupts();
}
