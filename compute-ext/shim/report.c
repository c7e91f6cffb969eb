/*
 * report.c: messages to the supervisor, which serves the metrics and exports the spans.
 *
 * All processes inherit one socket that keeps messages apart. Nobody waits for it: a message that does not fit is
 * dropped. crates/endpoint/src/monitor/report.rs describes the messages.
 */
#include "cache.h"
#include "monitor.h"

#include <fcntl.h>
#include <limits.h>
#include <sys/socket.h>

#include "lib/stringinfo.h"
#include "utils/guc.h"

#define REPORT_EVERY_US 1000000

static int	report_socket;
static bool has_supervisor;
static uint64 started_us;

void
ironpage_report_init(void)
{
	int			type = 0;
	socklen_t	size = sizeof(type);

	DefineCustomIntVariable("ironpage.report_socket", "Descriptor through which metrics and spans go to the supervisor.",
							"The supervisor sets it.", &report_socket, -1, -1, INT_MAX, PGC_POSTMASTER,
							GUC_NOT_IN_SAMPLE | GUC_NO_SHOW_ALL, NULL, NULL, NULL);
	/* In a server that was started by hand, the number may belong to a file. Programs that Postgres runs do not get it. */
	has_supervisor = getsockopt(report_socket, SOL_SOCKET, SO_TYPE, &type, &size) == 0 && type == SOCK_SEQPACKET &&
		fcntl(report_socket, F_SETFD, FD_CLOEXEC) == 0;
	started_us = ironpage_now_us();
}

bool
ironpage_report(const char *message, size_t length)
{
	return has_supervisor && send(report_socket, message, length, MSG_DONTWAIT | MSG_NOSIGNAL) >= 0;
}

static void
add(StringInfo message, const char *name, uint64 value)
{
	appendStringInfo(message, "%s " UINT64_FORMAT "\n", name, value);
}

static void
add_histogram(StringInfo message, const char *name, IronpageHistogram *histogram)
{
	appendStringInfo(message, "histogram %s " UINT64_FORMAT, name, pg_atomic_read_u64(&histogram->sum_us));
	for (int i = 0; i < IRONPAGE_HISTOGRAM_BUCKETS; i++)
		appendStringInfo(message, " " UINT64_FORMAT, pg_atomic_read_u64(&histogram->counts[i]));
	appendStringInfoChar(message, '\n');
}

/* The time since a peer was last heard from, or since the start. */
static uint64
silence_ms(pg_atomic_uint64 *heard)
{
	uint64		heard_us = pg_atomic_read_u64(heard);

	return (ironpage_now_us() - Max(heard_us, started_us)) / 1000;
}

static void
add_lags(StringInfo message)
{
	IronpageLags lags;

	if (!ironpage_read_lags(&lags))
		return;
	add(message, "quorum_lag_bytes", lags.quorum.bytes);
	add(message, "quorum_lag_ms", lags.quorum.ms);
	add(message, "quorum_silence_ms", silence_ms(&ironpage_shared->quorum_contact_us));
	add(message, "ingest_lag_bytes", lags.ingest.bytes);
	add(message, "ingest_lag_ms", lags.ingest.ms);
	for (uint32 i = 0; i < lags.safekeeper_count; i++)
	{
		IronpageSafekeeperLag *sk = &lags.safekeepers[i];

		appendStringInfo(message, "safekeeper %s %d " UINT64_FORMAT " " UINT64_FORMAT "\n", sk->address, sk->connected,
						 sk->lag.bytes, sk->lag.ms);
	}
}

void
ironpage_report_numbers(void)
{
	static uint64 due_us;
	uint64		now_us = ironpage_now_us();
	StringInfoData message;

	if (!has_supervisor || now_us < due_us)
		return;
	due_us = now_us + REPORT_EVERY_US;
	initStringInfo(&message);
	appendStringInfoString(&message, "numbers\n");
	for (int i = 0; i < IPC_COUNT; i++)
		add(&message, ironpage_counter_names[i], pg_atomic_read_u64(&ironpage_shared->counters[i]));
	add(&message, "cache_bytes", ironpage_rs_map_count(ironpage_map) * BLCKSZ);
	add(&message, "cache_limit_bytes", ironpage_cache_target() * BLCKSZ);
	add(&message, "wal_bytes", ironpage_wal_written());
	add(&message, "leased_us", pg_atomic_read_u64(&ironpage_shared->leased_us));
	add(&message, "pageserver_silence_ms", silence_ms(&ironpage_shared->ingest_heard_us));
	add_histogram(&message, "reads", &ironpage_shared->read_times);
	add_histogram(&message, "commits", &ironpage_shared->commit_times);
	add_lags(&message);
	(void) ironpage_report(message.data, message.len);
	pfree(message.data);
}
