/*
 * feedback.c: keeps vacuum on a primary from removing rows that queries on its replicas still see (hot_standby_feedback).
 *
 * Replicas tell the pageserver their xmin, and the janitor gets the oldest from there. It becomes the xmin of the walproposer's
 * slot, as a standby's would become that of its own (PhysicalReplicationSlotNewXmin, replication/walsender.c).
 */
#include "replica.h"
#include "replication.h"

#include "access/transam.h"
#include "miscadmin.h"
#include "replication/slot.h"
#include "utils/wait_event.h"

/* A pageserver that has just started or taken over knows no replica until they report again, which they do every second. */
#define KEEP_US (5 * 1000 * 1000)
/* An older xmin is ignored, because transaction ids are compared modulo 2^32. */
#define AGE_MAX (UINT64CONST(1) << 30)
/* Mirror the constants of Feedback, layout/src/wire/pages.rs. */
#define NO_REPLICA 0
#define NO_XMIN 1

void
ironpage_feedback_apply(void)
{
	ReplicationSlot *slot = SearchNamedReplicationSlot(IRONPAGE_PROPOSER_SLOT, true);
	uint64		wanted = pg_atomic_read_u64(&ironpage_shared->replica_xmin);
	uint64		next = U64FromFullTransactionId(ReadNextFullTransactionId());
	TransactionId xmin = (TransactionId) wanted;
	bool		has_changed;

	if (slot == NULL)
		return;
	if (!TransactionIdIsNormal(xmin) || wanted > next || next - wanted > AGE_MAX)
		xmin = InvalidTransactionId;
	SpinLockAcquire(&slot->mutex);
	has_changed = slot->effective_xmin != xmin;
	slot->effective_xmin = slot->data.xmin = xmin;
	SpinLockRelease(&slot->mutex);
	if (has_changed)
		ReplicationSlotsComputeRequiredXmin(false);
}

void
ironpage_feedback_note(uint64 xmin)
{
	static uint64 missing_since_us;

	ironpage_shared->has_replicas = xmin != NO_REPLICA;
	if (xmin == NO_XMIN)
		xmin = 0;
	if (xmin != 0)
		missing_since_us = 0;
	else if (missing_since_us == 0)
		missing_since_us = ironpage_now_us();
	if (xmin == 0 && (pg_atomic_read_u64(&ironpage_shared->replica_xmin) == 0 || ironpage_now_us() < missing_since_us + KEEP_US))
		return;
	pg_atomic_write_u64(&ironpage_shared->replica_xmin, xmin);
	ironpage_feedback_apply();
}

/* Even a SELECT removes dead rows from the pages that it reads. */
void
ironpage_feedback_wait(void)
{
	while (ironpage_ticket.replica_xmin != 0 && ironpage_shared->walproposer_pid == 0)
	{
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, 1, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
}
