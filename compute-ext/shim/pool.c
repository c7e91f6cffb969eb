/*
 * pool.c: the life of a pooled backend: its start, the switch from one session to the next, and the report of a session's
 * state.
 */
#include "pool.h"
#include "port.h"

#include "access/xact.h"
#include "catalog/objectaccess.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "postmaster/interrupt.h"
#include "storage/bufmgr.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "tcop/tcopprot.h"
#include "tcop/utility.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/timeout.h"
#include "utils/timestamp.h"

MemoryContext ironpage_pool_context;
StringInfoData ironpage_parts[IPPART_COUNT];

static ProcessUtility_hook_type previous_process_utility;
static object_access_hook_type previous_object_access;

/* For what one frame or one report allocates. */
static MemoryContext scratch;
/* When this backend's settings were read from the configuration files. */
static TimestampTz configured_at;
static bool has_served;
/* A bit for each part that is too large for the pool. */
static uint32 oversized;

/* ---- work between two messages of the client ---- */

typedef struct Outside
{
	sigjmp_buf *exception_stack;
	MemoryContext context;
	uint32		interrupt_holdoff;
	uint32		cancel_holdoff;
} Outside;

/*
 * PostgresMain could not recover from an error in the middle of a read. Without an exception stack, Postgres makes each
 * error that nobody catches FATAL, as it does during a real login (errstart, utils/error/elog.c).
 */
static Outside
begin_work(void)
{
	Outside		outside = {PG_exception_stack, MemoryContextSwitchTo(scratch), InterruptHoldoffCount, QueryCancelHoldoffCount};

	PG_exception_stack = NULL;
	HOLD_CANCEL_INTERRUPTS();
	return outside;
}

/* An error that was caught has set both counts to zero (errfinish). */
static void
end_work(Outside outside)
{
	PG_exception_stack = outside.exception_stack;
	InterruptHoldoffCount = outside.interrupt_holdoff;
	QueryCancelHoldoffCount = outside.cancel_holdoff;
	MemoryContextSwitchTo(outside.context);
	MemoryContextReset(scratch);
}

void
ironpage_begin_own_transaction(void)
{
	MemoryContext context = CurrentMemoryContext;

	StartTransactionCommand();
	MemoryContextSwitchTo(context);
}

void
ironpage_end_own_transaction(void)
{
	MemoryContext context = CurrentMemoryContext;

	CommitTransactionCommand();
	MemoryContextSwitchTo(context);
}

/* ---- reports ---- */

bool
ironpage_pool_update(IronpagePart part, const StringInfoData *bytes)
{
	StringInfoData note;

	if (ironpage_same_bytes(&ironpage_parts[part], bytes))
		return false;
	ironpage_copy_bytes(&ironpage_parts[part], bytes);
	oversized &= ~(1 << part);
	if (bytes->len > IRONPAGE_POOL_BYTES_MAX)
	{
		oversized |= 1 << part;
		return true;
	}
	initStringInfo(&note);
	pq_sendbyte(&note, part);
	pq_sendbytes(&note, bytes->data, bytes->len);
	ironpage_stream_note(IPNOTE_PART, note.data, note.len);
	return true;
}

static void
report(void)
{
	uint32		pins;

	ironpage_cancel_disarm();
	ironpage_caches_end_transaction();
	ironpage_login_report_identity();
	pins = ironpage_libraries_report();
	pins |= ironpage_settings_report();
	pins |= ironpage_statements_report();
	pins |= ironpage_pins_report();
	ironpage_sequences_report();
	if (oversized != 0)
		pins |= IPPIN_LARGE_STATE;

	/* The client may leave this backend now, so the pool takes over its timer. */
	if (pins == 0 && get_timeout_active(IDLE_SESSION_TIMEOUT))
		disable_timeout(IDLE_SESSION_TIMEOUT, false);
	ironpage_stream_report(pins, IdleSessionTimeout);
}

void
ironpage_pool_report(void)
{
	Outside		outside = begin_work();

	report();
	end_work(outside);
}

/* ---- switches ---- */

/* Ends this backend before it has read anything of the next client. The pool then opens another. */
pg_noreturn static void
decline(void)
{
	ironpage_stream_note(IPNOTE_DECLINED, NULL, 0);
	pq_flush();
	proc_exit(0);
}

/* Returns whether a session can get here exactly what it would get on a new backend. */
static bool
can_be_reset(void)
{
	/* A session's settings hide the values of the files, so Postgres does not keep the new values that a reset needs. */
	if (ConfigReloadPending || PgReloadTime != configured_at)
		return false;
	/* Postgres can neither forget the schema, nor change temp_buffers once it has used them. */
	if (ironpage_has_temporary_schema() || NLocBuffer > 0)
		return false;
	return !ironpage_variables_are_worn_out() && !ironpage_vacate_note_idle(false);
}

static void
switch_to(const StringInfoData *parts, const StringInfoData *directory)
{
	bool		was_muted = ironpage_stream_mute(true);

	ironpage_statements_switch(directory, &parts[IPPART_UNNAMED]);
	ironpage_sequences_switch(&parts[IPPART_SEQUENCES]);
	ironpage_settings_switch(&parts[IPPART_DEFAULTS], &parts[IPPART_SETTINGS]);
	ironpage_libraries_switch(&parts[IPPART_LIBRARIES]);
	ironpage_caches_switch();
	for (int part = 0; part < IPPART_COUNT; part++)
		ironpage_copy_bytes(&ironpage_parts[part], &parts[part]);
	ironpage_stream_mute(was_muted);
	has_served = true;
}

static void
resume_session(StringInfo payload)
{
	StringInfoData parts[IPPART_COUNT];
	StringInfoData directory;

	for (int part = 0; part < IPPART_COUNT; part++)
	{
		int			length = pq_getmsgint(payload, 4);

		parts[part] = ironpage_reader(pq_getmsgbytes(payload, length), length);
	}
	directory = ironpage_reader(payload->data + payload->cursor, payload->len - payload->cursor);
	if (!can_be_reset())
		decline();
	/* A cancel request that is pending by now may be the previous client's. One that comes during the switch is not. */
	QueryCancelPending = false;
	ironpage_stream_begin();
	ironpage_copy_bytes(&ironpage_parts[IPPART_IDENTITY], &parts[IPPART_IDENTITY]);
	ironpage_login_check_identity();
	switch_to(parts, &directory);
	ironpage_settings_tell_client();
	if (QueryCancelPending)
		ironpage_cancel_arm();
}

static void
begin_session(StringInfo parameters)
{
	StringInfoData nothing[IPPART_COUNT];
	bool		is_first = !has_served;

	for (int part = 0; part < IPPART_COUNT; part++)
		nothing[part] = ironpage_reader("", 0);
	if (!can_be_reset() || (!is_first && !ironpage_login_is_current()))
		decline();
	ironpage_stream_begin();
	switch_to(nothing, &nothing[0]);
	if (!ironpage_login(parameters, is_first))
		decline();
	ironpage_settings_tell_client();
	report();
	pq_flush();
}

void
ironpage_pool_frame(IronpageFrame kind, StringInfo payload)
{
	Outside		outside = begin_work();

	switch (kind)
	{
		case IPFRAME_LOGIN:
			begin_session(payload);
			break;
		case IPFRAME_SWITCH:
			resume_session(payload);
			break;
		case IPFRAME_DEFINE:
			ironpage_statements_define(payload);
			break;
		case IPFRAME_FORGET:
			ironpage_statements_forget();
			break;
		case IPFRAME_CANCEL:
			ironpage_cancel_arm();
			break;
		default:
			elog(FATAL, "the pool has sent a frame of the unknown kind %d", kind);
	}
	end_work(outside);
}

/* ---- the start ---- */

static void
process_utility(PlannedStmt *planned, const char *text, bool read_only_tree, ProcessUtilityContext context,
				ParamListInfo params, QueryEnvironment *environment, DestReceiver *destination, QueryCompletion *completion)
{
	Node	   *command = planned->utilityStmt;
	bool		drops_all = (IsA(command, DeallocateStmt) && ((DeallocateStmt *) command)->name == NULL) ||
		(IsA(command, DiscardStmt) && ((DiscardStmt *) command)->target == DISCARD_ALL);
	bool		discards_plans = IsA(command, DiscardStmt) && ((DiscardStmt *) command)->target == DISCARD_PLANS;

	ironpage_cancel_before_command(command);
	ironpage_pins_note_command(command);
	ironpage_statements_before_command(command);
	previous_process_utility(planned, text, read_only_tree, context, params, environment, destination, completion);
	if (drops_all)
		ironpage_statements_drop_all();
	else if (discards_plans)
		ironpage_statements_forget_meaning();
}

static void
object_access(ObjectAccessType access, Oid class, Oid object, int part, void *argument)
{
	previous_object_access(access, class, object, part, argument);
	if (access != OAT_FUNCTION_EXECUTE)
		return;
	ironpage_pins_note_function(object);
	if (object == F_PG_PREPARED_STATEMENT)
		ironpage_statements_restore_all();
}

/*
 * The parameter's name is not UTF-8. The proxy passes on no such name from a client, and libpq cannot send it. That matters,
 * because the pool is trusted to replay settings that only a superuser could make.
 */
static const char *
take_pool_parameter(void)
{
	List	   *options = MyProcPort->guc_options;

	if (list_length(options) != 2 || strcmp(linitial(options), IRONPAGE_POOL_PARAMETER) != 0)
		return NULL;
	/* Only the agent can reach the socket of an endpoint that has an administrator. */
	if (ironpage_administrator[0] == '\0' || MyProcPort->raddr.addr.ss_family != AF_UNIX)
		return NULL;
	MyProcPort->guc_options = NIL;
	return lsecond(options);
}

void
ironpage_pool_authenticated(void)
{
	const char *version = take_pool_parameter();
	MemoryContext outer;

	if (version == NULL)
		return;
	/* A Postgres that does not know the parameter answers with the same code. */
	if (strcmp(version, IRONPAGE_POOL_VERSION) != 0)
		ereport(FATAL,
				(errcode(ERRCODE_UNDEFINED_OBJECT),
				 errmsg("the proxy and the endpoint are of different releases"),
				 errhint("Run \"ironpage restart\" on the server.")));
	ironpage_pool_context = AllocSetContextCreate(TopMemoryContext, "ironpage pool", ALLOCSET_DEFAULT_SIZES);
	scratch = AllocSetContextCreate(ironpage_pool_context, "ironpage pool scratch", ALLOCSET_DEFAULT_SIZES);
	outer = MemoryContextSwitchTo(ironpage_pool_context);
	for (int part = 0; part < IPPART_COUNT; part++)
		initStringInfo(&ironpage_parts[part]);
	configured_at = PgReloadTime;
	ironpage_settings_install();
	ironpage_login_install();
	ironpage_stream_install();
	MemoryContextSwitchTo(outer);
}

void
ironpage_pool_started(void)
{
	Outside		outside = begin_work();

	MemoryContextSwitchTo(ironpage_pool_context);
	ironpage_settings_started();
	ironpage_login_started();
	ironpage_libraries_started();
	ironpage_statements_install();
	ironpage_caches_install();
	ironpage_pins_install();
	ironpage_cancel_install();
	ironpage_vacate_enlist();
	/* utility.c has set both hooks. */
	previous_process_utility = ProcessUtility_hook;
	ProcessUtility_hook = process_utility;
	previous_object_access = object_access_hook;
	object_access_hook = object_access;
	end_work(outside);
}
