/*
 * connection.h: this process's connection to the pageserver, for pages.c and ahead.c.
 *
 * A function that returns false has closed the connection, and ironpage_connection_trouble() says why.
 */
#ifndef IRONPAGE_CONNECTION_H
#define IRONPAGE_CONNECTION_H

#include "cache.h"

#include "utils/timestamp.h"

/* How long the pageserver may wait for the requested LSN. Then it answers "Unavailable". */
#define SERVER_WAIT_MS		1000
/* Silence after which we give up a connection: the wait above, and ample time for the answer. */
#define ANSWER_TIMEOUT_MS	15000
/* The lower bits of a request's id number the requests. The upper ones are the id of the statement. */
#define SEQUENCE_BITS		16
/* Room for a request for pages. */
#define REQUEST_BYTES_MAX	256

/* A flag of a request for pages, and an error's code (../src/pages/codec.rs checks both). */
#define IRONPAGE_OF_REPLICA 4
#define ERROR_OUT_OF_RANGE	6
#define XMIN_NOT_TOLD		PG_UINT64_MAX

typedef struct IronpageReply
{
	uint32		kind;
	uint32		code;
	uint64		request_id;
	uint64		term;
	uint64		lsn;
	uint64		disk_consistent_lsn;
	uint64		limit_bytes_per_s;
	uint64		replica_xmin;	/* or XMIN_NOT_TOLD */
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
	REPLY_ERROR = 4,
	REPLY_WAL = 5
};

extern int	ironpage_rs_encode_get_pages(uint64 request_id, uint8 flags, uint64 term, const IronpageKey *key, uint32 count,
										 uint64 request_lsn, uint64 not_modified_since, uint32 wait_ms_max, uint8 *out,
										 uint32 room);
extern int	ironpage_rs_encode_ingest_status(uint64 request_id, uint64 term, uint64 wait_for, bool wants_xmin, uint8 *out,
											 uint32 room);
extern int	ironpage_rs_encode_get_wal(uint64 request_id, uint64 term, uint64 begin, uint32 wait_ms_max, uint8 *out, uint32 room);

/* Returns the id for the next request. It may close the connection. */
extern uint64 ironpage_connection_next_id(uint64 statement);

/* Numbers the connections of this process, from 1 on. Returns 0 if there is none that can be used now. */
extern uint64 ironpage_connection_number(void);

/* Sends one request, and connects first if need be. A negative `length` says that it could not be encoded. */
extern bool ironpage_connection_send(const uint8 *request, int length, int timeout_ms);

/* Sends requests if that is possible without waiting. It may return false and keep the connection. */
extern bool ironpage_connection_try_send(const uint8 *requests, size_t length, uint32 count);

/* Receives the next reply, to whichever request. If an interrupt ends the wait, the connection is not used again. */
extern bool ironpage_connection_receive(IronpageReply *reply, TimestampTz deadline);

/* The pages of the last reply. */
extern IronpageFetched ironpage_connection_pages(const IronpageReply *reply);

/* The bytes of the last reply, if that is a part of a WAL segment. */
extern const uint8 *ironpage_connection_wal(const IronpageReply *reply);

extern const char *ironpage_connection_trouble(void);

/* The pageserver that this process is connected to, or has last tried. */
extern const char *ironpage_connection_address(void);

/* Returns whether the last trouble was over a token or a certificate. */
extern bool ironpage_connection_is_distrusted(void);

/* Waits for up to this time, or not at all if it is 0. Then it handles the interrupts that a read may handle. */
extern void ironpage_connection_pause(long pause_ms);

/* detour.c: returns whether the machine of this pageserver has failed. */
extern bool ironpage_detour_has_failed(const char *address);

/* detour.c: gives the pageserver that takes the place of ironpage.pageserver at present, or an empty string. */
extern void ironpage_detour_substitute(char address[IRONPAGE_ADDRESS_SIZE]);

/* pages.c: returns the length of the request, or a negative number if it cannot be encoded. */
extern int	ironpage_encode_request(uint64 id, const IronpageKey *key, uint32 count, XLogRecPtr not_modified_since, uint8 *request);

/* pages.c: writes the segment of committed WAL that starts at `begin` into a file. May raise an error. */
extern void ironpage_fetch_wal(XLogRecPtr begin, int fd);

/* ahead.c: takes a reply that nobody waits for. `reading` is as for ironpage_ahead_receive(). */
extern void ironpage_ahead_take(const IronpageReply *reply, const IronpageKey *reading);

#endif							/* IRONPAGE_CONNECTION_H */
