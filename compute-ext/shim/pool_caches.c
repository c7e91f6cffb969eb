/*
 * pool_caches.c: keeps a session from using plans and compiled functions that were made under another session's settings.
 *
 * Postgres does not compile a function again when a setting changes. So a literal in its body keeps the time zone of its first
 * call, and a variable's type keeps the search_path. On a direct connection, that first call is the client's own.
 */
#include "pool.h"

#include "access/htup_details.h"
#include "access/transam.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "fmgr.h"
#include "utils/syscache.h"

static needs_fmgr_hook_type previous_needs_fmgr;
static fmgr_hook_type previous_fmgr;

/* The settings at the last use of the caches. Both are empty after a flush. */
static StringInfoData session_settings;
static StringInfoData present_settings;
static StringInfoData now;

static bool may_differ = true;	/* the session's settings may no longer be session_settings */
static bool is_inherited;		/* the caches have work of an earlier session */
static bool is_mixed;			/* they have work that was done under other settings than the above */

/*
 * Custom settings only reach a plan through a function that reads one and claims to be immutable, which is a known shortcut for
 * row security. Many applications give each client another value, so they only count once a function like that may exist.
 */
static bool custom_settings_count;

static void
flush(void)
{
	ironpage_statements_keep_meaning();
	ResetPlanCache();
	ironpage_invalidate_compiled_functions();
	resetStringInfo(&session_settings);
	resetStringInfo(&present_settings);
	is_inherited = is_mixed = false;
	may_differ = true;
}

/* These settings are compared at each use, because SET LOCAL may change them. */
static void
describe_present(StringInfo to)
{
	ironpage_settings_describe_caller(to);
	if (custom_settings_count)
		ironpage_settings_describe_custom(to);
}

static bool
differs(const StringInfoData *last, void (*describe) (StringInfo))
{
	resetStringInfo(&now);
	describe(&now);
	return !ironpage_same_bytes(last, &now);
}

void
ironpage_caches_check(void)
{
	if (differs(&present_settings, describe_present) || (may_differ && differs(&session_settings, ironpage_settings_describe_session)))
	{
		ironpage_caches_claim();
		is_mixed |= present_settings.len > 0;
		resetStringInfo(&present_settings);
		resetStringInfo(&session_settings);
		describe_present(&present_settings);
		ironpage_settings_describe_session(&session_settings);
	}
	may_differ = false;
}

void
ironpage_caches_claim(void)
{
	if (is_inherited)
		flush();
}

void
ironpage_caches_note_settings(void)
{
	may_differ = true;
}

void
ironpage_caches_switch(void)
{
	if (is_mixed)
		flush();
	is_inherited = present_settings.len > 0;
	may_differ = true;
}

static void
before_function(Oid function)
{
	HeapTuple	row = custom_settings_count ? NULL : SearchSysCache1(PROCOID, ObjectIdGetDatum(function));

	if (HeapTupleIsValid(row))
	{
		Form_pg_proc fields = (Form_pg_proc) GETSTRUCT(row);

		custom_settings_count = fields->provolatile == PROVOLATILE_IMMUTABLE && fields->prolang != ClanguageId &&
			fields->prolang != INTERNALlanguageId && function >= FirstNormalObjectId;
		ReleaseSysCache(row);
	}
	ironpage_caches_check();
}

/* Postgres asks this when it looks up or inlines a function that is not built in, also for a trigger (utils/fmgr/fmgr.c). */
static bool
needs_fmgr(Oid function)
{
	before_function(function);
	return previous_needs_fmgr != NULL && previous_needs_fmgr(function);
}

/* For a function with SECURITY DEFINER or a SET clause, it calls only this, around each call (fmgr_security_definer). */
static void
around_call(FmgrHookEventType event, FmgrInfo *function, Datum *state)
{
	if (event == FHET_START)
		before_function(function->fn_oid);
	if (previous_fmgr)
		previous_fmgr(event, function, state);
}

void
ironpage_caches_install(void)
{
	initStringInfo(&session_settings);
	initStringInfo(&present_settings);
	initStringInfo(&now);
	previous_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = needs_fmgr;
	previous_fmgr = fmgr_hook;
	fmgr_hook = around_call;
}
