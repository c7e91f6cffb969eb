/*
 * monitor.h: what the endpoint tells about itself: statistics, wait events, request ids, log lines, and reports.
 */
#ifndef IRONPAGE_MONITOR_H
#define IRONPAGE_MONITOR_H

#include "ironpage.h"

#include <inttypes.h>

/* waits.c. Waits for a quorum are not here: they keep Postgres's name, SyncRep. */
typedef enum IronpageWait
{
	IPWAIT_PAGE_READ,
	IPWAIT_PAGE_RETRY,
	IPWAIT_THROTTLE_QUORUM,
	IPWAIT_THROTTLE_INGEST,
	IPWAIT_THROTTLE_BUCKET,
	IPWAIT_THROTTLE_CACHE,
	IPWAIT_LEASE,
	IPWAIT_COUNT
} IronpageWait;

/* For pgstat_report_wait_start() and WaitLatch(). */
extern uint32 ironpage_wait_events[IPWAIT_COUNT];

extern void ironpage_waits_request(void);
extern void ironpage_waits_startup(void);

/* Pauses a writer, shows `why` as its wait event, and adds the time to `counter` and to IPC_THROTTLED_US. */
extern void ironpage_pause(uint64 sleep_us, IronpageWait why, IronpageCounter counter);

/* stats.c */
extern const char *const ironpage_counter_names[IPC_COUNT];

/* Adds the time since `began_us`, and returns it. */
extern uint64 ironpage_observe(IronpageHistogram *histogram, uint64 began_us);

/* Bytes of WAL since the start. */
extern uint64 ironpage_wal_written(void);

/* Copies the walproposer's last lags. Returns false if there are none, as on a read-only endpoint. */
extern bool ironpage_read_lags(IronpageLags *lags);

/* statement.c */

/* Flags of a request for pages (GetPages in layout/src/wire/pages.rs). */
#define IRONPAGE_TRACED			1
#define IRONPAGE_OF_STATEMENT	2

#define IRONPAGE_REQUEST_ID_FORMAT "%012" PRIx64

extern void ironpage_statement_init(void);

/* The request id of the running statement, which has 48 bits. 0 if there is none. */
extern uint64 ironpage_statement_id(void);

/* Returns whether the running statement is sampled. If so, its span is sent when it ends. */
extern bool ironpage_statement_trace(void);

/* These add to the span of a sampled statement. */
extern void ironpage_statement_note_read(uint64 took_us);
extern void ironpage_statement_note_error(const ErrorData *error);

/* A sentence with the request id, to be appended to a message's detail. Empty outside statements. */
extern const char *ironpage_statement_mention(void);

/* log.c */

/* Call this after the other hooks for log lines are installed. */
extern void ironpage_log_init(void);

/* The database that the client asked for, or an empty text. This reads no catalog. */
extern const char *ironpage_session_database(void);

/* The role that the client asked for. Call this only in a client's process, after its start-up packet. */
extern const char *ironpage_session_role(void);

/* report.c */
extern void ironpage_report_init(void);

/* Sends a message to the supervisor without waiting. Returns whether it was taken. */
extern bool ironpage_report(const char *message, size_t length);

/* Sends the counters and lags, unless that was done within the last second. Called by the janitor. */
extern void ironpage_report_numbers(void);

#endif							/* IRONPAGE_MONITOR_H */
