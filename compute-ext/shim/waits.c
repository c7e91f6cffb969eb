/*
 * waits.c: names for pg_stat_activity.wait_event.
 *
 * Postgres 15 and 16 call every wait of an extension "Extension". Only tranches of LWLocks can have names of their own
 * (GetLWLockIdentifier, storage/lmgr/lwlock.c), so each wait gets a tranche, whose lock is never taken. Later versions
 * have WaitEventExtensionNew(). It is not used, so that wait_event_type is the same in all versions.
 */
#include "monitor.h"

#include "utils/wait_event.h"

static const char *const names[IPWAIT_COUNT] = {
	[IPWAIT_PAGE_READ] = "IronpagePageRead",
	[IPWAIT_PAGE_RETRY] = "IronpagePageRetry",
	[IPWAIT_THROTTLE_QUORUM] = "IronpageThrottleQuorum",
	[IPWAIT_THROTTLE_INGEST] = "IronpageThrottleIngest",
	[IPWAIT_THROTTLE_BUCKET] = "IronpageThrottleBucket",
	[IPWAIT_THROTTLE_CACHE] = "IronpageThrottleCache",
	[IPWAIT_LEASE] = "IronpageLease",
};

uint32		ironpage_wait_events[IPWAIT_COUNT];

void
ironpage_waits_request(void)
{
	for (int i = 0; i < IPWAIT_COUNT; i++)
		RequestNamedLWLockTranche(names[i], 1);
}

void
ironpage_waits_startup(void)
{
	for (int i = 0; i < IPWAIT_COUNT; i++)
		ironpage_wait_events[i] = PG_WAIT_LWLOCK | GetNamedLWLockTranche(names[i])->lock.tranche;
}

void
ironpage_pause(uint64 sleep_us, IronpageWait why, IronpageCounter counter)
{
	pgstat_report_wait_start(ironpage_wait_events[why]);
	pg_usleep(sleep_us);
	pgstat_report_wait_end();
	pg_atomic_fetch_add_u64(&ironpage_shared->counters[counter], sleep_us);
	pg_atomic_fetch_add_u64(&ironpage_shared->counters[IPC_THROTTLED_US], sleep_us);
}
