/*
 * lease.c: answers no statement that could miss the commits of another primary (docs/decisions/0054).
 *
 * A session looks at the lease after it has got its statement. If the lease holds then, no successor had committed when
 * the client sent it. So the lease need not last until the answer. Each session reads the clock itself, because the
 * walproposer may be frozen. No setting makes the lease longer.
 */
#include "ironpage.h"

#include "access/parallel.h"
#include "miscadmin.h"
#include "monitor.h"
#include "storage/latch.h"
#include "tcop/pquery.h"

#define LOOK_EVERY_MS 100

static bool
has_lease(uint64 now_us)
{
	return !ironpage_ticket.needs_lease || now_us < pg_atomic_read_u64(&ironpage_shared->lease_until_us);
}

/* Raises an error once no quorum has answered for ironpage.fence_after_ms, or the statement has waited that long. */
static void
refuse_after_silence(uint64 began_us, uint64 now_us)
{
	uint64		contact_us = pg_atomic_read_u64(&ironpage_shared->quorum_contact_us);
	uint64		silent_us = now_us - (contact_us <= 1 ? began_us : Min(contact_us, began_us));

	if (silent_us <= (uint64) ironpage_fence_after_ms * 1000)
		return;
	ereport(ERROR,
			(errcode(ERRCODE_CANNOT_CONNECT_NOW),
			 errmsg("no quorum of safekeepers answered for " UINT64_FORMAT " ms", silent_us / 1000),
			 errdetail("Another endpoint of the same branch may have taken over, so nothing is answered until a quorum is back."),
			 errhint("\"ironpage status\" shows the endpoints of the branch and the safekeepers; \"ironpage up\" starts "
					 "safekeepers that are down. ironpage.fence_after_ms sets this time.")));
}

/* An error ends the sleep on the condition variable too (AbortTransaction, access/transam/xact.c). */
static void
wait_for_lease(uint64 began_us)
{
	for (;;)
	{
		uint64		now_us;

		ConditionVariablePrepareToSleep(&ironpage_shared->lease_renewed);
		ResetLatch(MyLatch);
		now_us = ironpage_now_us();
		if (has_lease(now_us))
			break;
		/* The walproposer cancels all statements at the same time, and the message of a cancel would not say why. */
		refuse_after_silence(began_us, now_us);
		CHECK_FOR_INTERRUPTS();
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, LOOK_EVERY_MS,
						 ironpage_wait_events[IPWAIT_LEASE]);
	}
	ConditionVariableCancelSleep();
}

/* A job of pg_cron is a background worker with a portal. A parallel worker belongs to a statement that was checked. */
static bool
runs_statements(void)
{
	return MyBackendType == B_BACKEND || (MyBackendType == B_BG_WORKER && ActivePortal != NULL && !IsParallelWorker());
}

void
ironpage_check_contact(void)
{
	uint64		now_us;

	if (!runs_statements() || ironpage_shared == NULL)
		return;
	now_us = ironpage_now_us();
	refuse_after_silence(now_us, now_us);
	if (!has_lease(now_us))
		wait_for_lease(now_us);
}

void
ironpage_lease_renew(uint64 until_ms)
{
	static bool had_ended;
	uint64		known_us = pg_atomic_read_u64(&ironpage_shared->lease_until_us);
	bool		has_ended;

	if (until_ms * 1000 > known_us)
	{
		uint64		now_us = ironpage_now_us();
		uint64		from_us = Max(known_us, now_us);

		pg_atomic_fetch_add_u64(&ironpage_shared->leased_us, Max(until_ms * 1000, from_us) - from_us);
		ironpage_raise(&ironpage_shared->lease_until_us, until_ms * 1000);
		ConditionVariableBroadcast(&ironpage_shared->lease_renewed);
	}
	/* No query on pg_stat_activity can tell this, because it waits too. */
	has_ended = known_us != 0 && !has_lease(ironpage_now_us());
	if (has_ended && !had_ended)
		ereport(LOG, (errmsg("the read lease has ended: statements wait until a quorum of safekeepers answers")));
	else if (had_ended && !has_ended)
		ereport(LOG, (errmsg("the read lease is renewed, and statements go on")));
	had_ended = has_ended;
}
