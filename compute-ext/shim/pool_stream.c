/*
 * pool_stream.c: a pooled backend's connection to the pool.
 *
 * The pool sends frames, and the client's bytes come only inside frames of data. We take the place of recv(), and give
 * Postgres one message of the client at a time. So when Postgres asks for more, it has finished the previous message.
 *
 * In the other direction, our notes stand between Postgres's messages. No SQL can send a message of their type.
 */
#include "pool.h"
#include "port.h"

#include <sys/socket.h>

#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "utils/memutils.h"

#define HEADER_SIZE 5
#define READ_SIZE (32 * 1024)
/* How far into a message we look for the name of a statement. */
#define NAMES_BYTES_MAX (64 * 1024)

static const PQcommMethods *stock;
static PQcommMethods ours;

/* In each of these, `cursor` is the first byte that is not used yet. */
static StringInfoData frames;	/* from the socket */
static StringInfoData input;	/* from the client */
static StringInfoData injected;

static uint64 message_left;		/* how much of the current message Postgres has not got yet */
static uint64 consumed;			/* all bytes of clients that Postgres has got */
static uint64 reported;			/* the same at the last report */

static bool has_started;		/* the backend's own login is over */
static bool has_begun;			/* see ironpage_stream_begin() */
static bool is_pinned;			/* at the last report */
static bool owes_flush;			/* the pool waits for a note that is still in Postgres's buffer */
static bool is_leaving;
static bool is_muted;
static bool hides_answer;		/* Postgres works on an injected message */
static bool is_in_copy;			/* COPY FROM reads the client's messages */
static bool is_skipping;		/* after an error, Postgres ignores all messages up to a Sync */
static bool is_at_rest = true;	/* the session is outside a transaction, and no ReadyForQuery is to come */

/* ---- to the pool ---- */

void
ironpage_stream_note(IronpageNote kind, const char *bytes, int length)
{
	char		small[256];
	char	   *message = length < sizeof(small) ? small : palloc(length + 1);

	message[0] = kind;
	if (length > 0)
		memcpy(message + 1, bytes, length);
	stock->putmessage(IRONPAGE_NOTE_TYPE, message, length + 1);
	if (message != small)
		pfree(message);
}

void
ironpage_stream_begin(void)
{
	if (has_begun)
		return;
	(void) ironpage_vacate_note_idle(false);
	ironpage_stream_note(IPNOTE_BEGUN, NULL, 0);
	has_begun = owes_flush = true;
}

void
ironpage_stream_report(uint32 pins, uint32 idle_timeout_ms)
{
	StringInfoData note;

	initStringInfo(&note);
	pq_sendint64(&note, consumed);
	pq_sendint32(&note, pins);
	pq_sendint32(&note, idle_timeout_ms);
	ironpage_stream_note(IPNOTE_REPORT, note.data, note.len);
	reported = consumed;
	has_begun = false;
	is_pinned = pins != 0;
	/* The client may leave as soon as the report is flushed, and long before this process runs again. */
	(void) ironpage_vacate_note_idle(!is_pinned);
}

bool
ironpage_stream_mute(bool mute)
{
	bool		was_muted = is_muted;

	is_muted = mute;
	return was_muted;
}

static int
unused(const StringInfoData *buffer)
{
	return buffer->len - buffer->cursor;
}

/* The pool could not take the backend back while it has sent more, so a report would be wasted then. */
static bool
is_report_due(void)
{
	return is_at_rest && consumed != reported && unused(&input) == 0 && unused(&frames) == 0;
}

/*
 * A client knows its own notifications by the process id in its cancel key, which is that of its first backend. That backend
 * may serve another client by now. Its notifications get an id that is neither this one nor pg_backend_pid(), because
 * applications skip those that they take for their own.
 */
static int
put_notification(const char *body, size_t length)
{
	char	   *copy = palloc(length);
	uint32		sender;
	int			result;

	memcpy(copy, body, length);
	memcpy(&sender, body, sizeof(sender));
	if (pg_ntoh32(sender) == MyProcPid)
		sender = pg_hton32(ironpage_client_pid);
	else if (pg_ntoh32(sender) == ironpage_client_pid)
		sender = 0;
	memcpy(copy, &sender, sizeof(sender));
	result = stock->putmessage('A', copy, length);
	pfree(copy);
	return result;
}

static int
put_ready_for_query(const char *body, size_t length)
{
	int			result = stock->putmessage('Z', body, length);

	is_skipping = false;
	if (unused(&input) == 0)
		ironpage_cancel_disarm();
	is_at_rest = body[0] == 'I';
	if (!has_started)
	{
		has_started = true;
		ironpage_pool_started();
	}
	else if (is_report_due())
		ironpage_pool_report();
	return result;
}

static int
put_message(char type, const char *body, size_t length)
{
	switch (type)
	{
		case '1':				/* ParseComplete */
			ironpage_statements_parsed(hides_answer);
			/* FALLTHROUGH */
		case '3':				/* CloseComplete */
			if (hides_answer)
				return 0;
			break;
		case 'A':
			return put_notification(body, length);
		case 'C':				/* CommandComplete */
			is_in_copy = false;
			break;
		case 'E':				/* ErrorResponse */
			ironpage_cancel_disarm();
			is_skipping = true;
			is_in_copy = is_at_rest = false;
			break;
		case 'G':				/* CopyInResponse */
			is_in_copy = true;
			break;
		case 'K':				/* BackendKeyData comes right before the login triggers, which are for clients alone */
			ironpage_skip_login_triggers();
			break;
		case 'N':				/* NoticeResponse */
			if (!has_started)
				ironpage_login_keep_notice(body, length);
			if (is_muted)
				return 0;
			break;
		case 'S':				/* ParameterStatus */
			ironpage_settings_note_status();
			if (is_muted)
				return 0;
			break;
		case 'Z':
			return put_ready_for_query(body, length);
	}
	return stock->putmessage(type, body, length);
}

static int
flush(void)
{
	owes_flush = false;
	return stock->flush();
}

/* ---- from the pool ---- */

static uint32
length_in(const char *header)
{
	uint32		length;

	memcpy(&length, header + 1, sizeof(length));
	return pg_ntoh32(length);
}

/* Drops the used bytes. */
static void
compact(StringInfo buffer)
{
	memmove(buffer->data, buffer->data + buffer->cursor, unused(buffer));
	buffer->len = unused(buffer);
	buffer->cursor = 0;
}

static int
hand_over(StringInfo from, void *to, uint64 wanted)
{
	int			count = Min(wanted, unused(from));

	memcpy(to, from->data + from->cursor, count);
	from->cursor += count;
	return count;
}

void
ironpage_stream_inject(char type, const char *body, int length)
{
	resetStringInfo(&injected);
	pq_sendbyte(&injected, type);
	pq_sendint32(&injected, length + 4);
	pq_sendbytes(&injected, body, length);
}

/* Returns false if no whole frame is there. */
static bool
take_frame(void)
{
	const char *header = frames.data + frames.cursor;
	StringInfoData payload;

	if (unused(&frames) < HEADER_SIZE || unused(&frames) - HEADER_SIZE < length_in(header))
		return false;
	payload = ironpage_reader(header + HEADER_SIZE, length_in(header));
	frames.cursor += HEADER_SIZE + payload.len;
	if (header[0] == IPFRAME_DATA)
	{
		ironpage_stream_begin();
		compact(&input);
		appendBinaryStringInfo(&input, payload.data, payload.len);
	}
	else if (is_at_rest && consumed == reported && unused(&input) == 0)
		ironpage_pool_frame(header[0], &payload);
	else
		elog(FATAL, "the pool has sent a frame of kind %d in the middle of a request", header[0]);
	return true;
}

/* Returns the statement's name in the first `length` bytes of a Parse, Bind, Describe or Close, or NULL if it is not all there. */
static const char *
name_in(char type, const char *body, int length)
{
	const char *end = body + length;
	const char *name = body;

	if (type == 'B')
	{
		name = memchr(body, '\0', length);
		if (name == NULL)
			return NULL;
	}
	if (type != 'P')
		name++;
	return name < end && memchr(name, '\0', end - name) != NULL ? name : NULL;
}

/* Prepares the session for the client's next message. Returns false if too little of it has come. */
static bool
begin_message(void)
{
	const char *header = input.data + input.cursor;
	const char *body = header + HEADER_SIZE;
	char		type = header[0];
	uint32		length;
	int			present;
	bool		is_looked_at = !is_in_copy && !is_skipping;

	if (unused(&input) < HEADER_SIZE)
		return false;
	/* Postgres refuses a length below 4. */
	length = Max(length_in(header), 4) - 4;
	present = Min(length, unused(&input) - HEADER_SIZE);
	if (is_looked_at && type == 'Q')
		ironpage_statements_before(type, "");
	else if (is_looked_at && (type == 'P' || type == 'B' || type == 'D' || type == 'C'))
	{
		const char *name = name_in(type, body, present);

		if (name == NULL && present < Min(length, NAMES_BYTES_MAX))
			return false;
		/* Describe and Close may mean a portal instead. */
		if (type == 'P' || type == 'B' || (present > 0 && body[0] == 'S'))
			ironpage_statements_before(type, name);
	}
	/* Outside a transaction, Postgres answers these messages without beginning one (PostgresMain). */
	if (type != 'C' && type != 'H' && type != 'd' && type != 'c' && type != 'f')
		is_at_rest = false;
	hides_answer = unused(&injected) > 0;
	if (!hides_answer)
		message_left = (uint64) HEADER_SIZE + length;
	return true;
}

/* Postgres is about to wait. The latch ends that wait, and then it calls us again. */
static void
before_wait(void)
{
	if (!has_begun && !is_pinned && !is_leaving && ironpage_vacate_note_idle(true))
	{
		ironpage_stream_note(IPNOTE_LEAVING, NULL, 0);
		is_leaving = owes_flush = true;
	}
	if (owes_flush)
		flush();
	errno = EWOULDBLOCK;
}

/* Takes the place of recv() in secure_raw_read (libpq/be-secure.c). */
static ssize_t
receive(int socket, void *to, size_t room, int flags)
{
	if (socket != MyProcPort->sock || !has_started)
		return recv(socket, to, room, flags);
	for (;;)
	{
		ssize_t		count;

		if (unused(&injected) > 0)
			return hand_over(&injected, to, room);
		if (message_left > 0 && unused(&input) > 0)
		{
			count = hand_over(&input, to, Min(room, message_left));
			message_left -= count;
			consumed += count;
			return count;
		}
		if ((message_left == 0 && begin_message()) || take_frame())
			continue;
		if (message_left == 0 && is_report_due())
		{
			ironpage_pool_report();
			flush();
		}
		compact(&frames);
		enlargeStringInfo(&frames, READ_SIZE);
		count = recv(socket, frames.data + frames.len, READ_SIZE, flags);
		if (count < 0 && errno == EWOULDBLOCK)
			before_wait();
		if (count <= 0)
			return count;
		frames.len += count;
	}
}

void
ironpage_stream_install(void)
{
	initStringInfo(&frames);
	initStringInfo(&input);
	initStringInfo(&injected);
	stock = PqCommMethods;
	ours = *stock;
	ours.putmessage = put_message;
	ours.flush = flush;
	PqCommMethods = &ours;
	ironpage_replace_import("recv", receive, "It could not serve the pooled address.");
}
