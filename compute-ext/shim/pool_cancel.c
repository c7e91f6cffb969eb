/*
 * pool_cancel.c: cancels a query whose cancel request came before Postgres had read it, as it may while it waits in the pool.
 *
 * Postgres forgets such a request. We raise it before the query has any effect. A BEGIN is spared, because the statements
 * behind it in a pipeline would otherwise commit one by one.
 */
#include "pool.h"

#include "executor/executor.h"
#include "miscadmin.h"
#include "utils/timeout.h"
#include "utils/timestamp.h"

/* A query may wait for a lock before it reaches our hooks. */
#define INTERRUPT_EVERY_MS 100

static ExecutorStart_hook_type previous_executor_start;
static TimeoutId timer;
static bool is_armed;

/* The same as StatementCancelHandler (tcop/postgres.c). Postgres sets the latch after each timeout. */
static void
interrupt(void)
{
	InterruptPending = true;
	QueryCancelPending = true;
}

void
ironpage_cancel_arm(void)
{
	is_armed = true;
	enable_timeout_every(timer, TimestampTzPlusMilliseconds(GetCurrentTimestamp(), INTERRUPT_EVERY_MS), INTERRUPT_EVERY_MS);
}

void
ironpage_cancel_disarm(void)
{
	if (is_armed)
		disable_timeout(timer, false);
	is_armed = false;
}

void
ironpage_cancel_before_command(Node *command)
{
	if (!is_armed || (command != NULL && IsA(command, TransactionStmt)))
		return;
	ironpage_cancel_disarm();
	interrupt();
	CHECK_FOR_INTERRUPTS();
}

static void
executor_start(QueryDesc *query, int flags)
{
	ironpage_cancel_before_command(NULL);
	if (previous_executor_start)
		previous_executor_start(query, flags);
	else
		standard_ExecutorStart(query, flags);
}

void
ironpage_cancel_install(void)
{
	timer = RegisterTimeout(USER_TIMEOUT, interrupt);
	previous_executor_start = ExecutorStart_hook;
	ExecutorStart_hook = executor_start;
}
