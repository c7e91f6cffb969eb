/*
 * pool_caches.c: keeps a session from using a compiled function or a plan that it would not have made itself.
 *
 * Postgres compiles a function at its first call, and then keeps the types of its variables, its literals such as 'now', and
 * the functions that it calls, whatever changes. So each switch discards all compiled functions, and the checks of domains. Plans
 * stay, unless they were made under other settings. Plans and the expressions of relations go if they may contain the body or
 * the result of a function.
 */
#include "pool.h"

#include "access/htup_details.h"
#include "access/transam.h"
#include "catalog/pg_language.h"
#include "catalog/pg_proc.h"
#include "fmgr.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"

static needs_fmgr_hook_type previous_needs_fmgr;
static fmgr_hook_type previous_fmgr;

/* The settings at the last use of a plan. Both are empty after a flush. */
static StringInfoData session_settings;
static StringInfoData present_settings;
static StringInfoData scratch;

static bool may_differ = true;	/* the session's settings may no longer be session_settings */
static bool is_inherited;		/* there are plans of an earlier session */
static bool is_private;			/* there are plans that no other session may use, even with the above settings */
static bool has_simplified;		/* since the last switch, the planner may have inlined or run a user's function */
static bool has_local_call;		/* since the last report, a function may have been compiled under SET LOCAL */

static void
flush(void)
{
	ironpage_statements_keep_meaning();
	ResetPlanCache();
	resetStringInfo(&session_settings);
	resetStringInfo(&present_settings);
	is_inherited = is_private = false;
	may_differ = true;
}

static bool
has_plans(void)
{
	return present_settings.len > 0;
}

/* These are compared at each use, because SET LOCAL may change them. */
static void
describe_present(StringInfo to)
{
	pq_sendint32(to, GetOuterUserId());
	ironpage_settings_describe_parser(to);
}

static bool
differs(const StringInfoData *last, void (*describe) (StringInfo))
{
	resetStringInfo(&scratch);
	describe(&scratch);
	return !ironpage_same_bytes(last, &scratch);
}

void
ironpage_caches_check(void)
{
	if (differs(&present_settings, describe_present) || (may_differ && differs(&session_settings, ironpage_settings_describe_session)))
	{
		ironpage_caches_claim();
		is_private |= has_plans();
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
	ironpage_invalidate_compiled_functions();
	ironpage_discard_domain_checks();
	if (has_simplified)
		ironpage_discard_relation_expressions();
	if (is_private || has_simplified)
		flush();
	has_simplified = false;
	is_inherited = has_plans();
	may_differ = true;
}

/*
 * A direct connection may have compiled the function long before. So a transaction's time zone must not stay in its literals only
 * because a switch has discarded it.
 */
void
ironpage_caches_end_transaction(void)
{
	if (has_local_call)
		ironpage_invalidate_compiled_functions();
	has_local_call = false;
}

/* Extensions declare many such functions. Postgres looks up the built-in one in the same way (fmgr_info). */
static bool
is_alias_of_immutable(HeapTuple row)
{
	bool		is_null;
	char	   *name = TextDatumGetCString(SysCacheGetAttr(PROCOID, row, Anum_pg_proc_prosrc, &is_null));
	Oid			built_in = fmgr_internal_function(name);

	pfree(name);
	return OidIsValid(built_in) && func_volatile(built_in) == PROVOLATILE_IMMUTABLE;
}

/*
 * The planner inlines functions in SQL, and runs immutable ones (simplify_function, optimizer/util/clauses.c). Many claim to be
 * immutable and read a table or a custom setting, which is a known shortcut for row security.
 */
static void
note_function(Oid function)
{
	HeapTuple	row;
	Form_pg_proc fields;

	if (function < FirstNormalObjectId)
		return;
	has_local_call = has_local_call || ironpage_settings_parser_is_local();
	if (has_simplified)
		return;
	row = SearchSysCache1(PROCOID, ObjectIdGetDatum(function));
	if (!HeapTupleIsValid(row))
		return;
	fields = (Form_pg_proc) GETSTRUCT(row);
	if (fields->provolatile != PROVOLATILE_IMMUTABLE)
		has_simplified = fields->prolang == SQLlanguageId;
	else if (fields->prolang == INTERNALlanguageId)
		has_simplified = !is_alias_of_immutable(row);
	else
		has_simplified = fields->prolang != ClanguageId;
	ReleaseSysCache(row);
}

/* Postgres asks this when it looks up or inlines a function that is not built in (utils/fmgr/fmgr.c). */
static bool
needs_fmgr(Oid function)
{
	note_function(function);
	return previous_needs_fmgr != NULL && previous_needs_fmgr(function);
}

/* For a function with SECURITY DEFINER or a SET clause, it calls only this, around each call (fmgr_security_definer). */
static void
around_call(FmgrHookEventType event, FmgrInfo *function, Datum *state)
{
	if (event == FHET_START)
		note_function(function->fn_oid);
	if (previous_fmgr)
		previous_fmgr(event, function, state);
}

void
ironpage_caches_install(void)
{
	initStringInfo(&session_settings);
	initStringInfo(&present_settings);
	initStringInfo(&scratch);
	previous_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = needs_fmgr;
	previous_fmgr = fmgr_hook;
	fmgr_hook = around_call;
}
