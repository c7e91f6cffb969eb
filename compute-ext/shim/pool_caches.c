/*
 * pool_caches.c: keeps a session from using plans and compiled functions that were made under another session's settings.
 *
 * Postgres does not compile a function again when a setting changes. So a literal in its body keeps the time zone of its first
 * call, and a variable's type keeps the search_path. On a direct connection, that first call is the client's own.
 */
#include "pool.h"

#include "fmgr.h"

static needs_fmgr_hook_type previous_needs_fmgr;

/* The settings at the last use of the caches. Both are empty after a flush. */
static StringInfoData session_settings;
static StringInfoData parser_settings;
static StringInfoData now;

static bool may_differ = true;	/* the session's settings may no longer be session_settings */
static bool is_inherited;		/* the caches have work of an earlier session */
static bool is_mixed;			/* they have work that was done under other settings than the above */
static bool was_used;			/* since the last report */

static void
flush(void)
{
	ironpage_statements_keep_meaning();
	ResetPlanCache();
	ironpage_invalidate_compiled_functions();
	resetStringInfo(&session_settings);
	resetStringInfo(&parser_settings);
	is_inherited = is_mixed = false;
	may_differ = true;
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
	was_used = true;
	/* A SET clause has the same effect in every session. */
	if (ironpage_settings_are_a_functions())
		return;
	if (differs(&parser_settings, ironpage_settings_describe_parser) ||
		(may_differ && differs(&session_settings, ironpage_settings_describe_session)))
	{
		if (is_inherited)
			flush();
		is_mixed |= parser_settings.len > 0;
		resetStringInfo(&parser_settings);
		resetStringInfo(&session_settings);
		ironpage_settings_describe_parser(&parser_settings);
		ironpage_settings_describe_session(&session_settings);
	}
	may_differ = false;
}

/* A transaction that changes a setting may have used the caches after the change. */
void
ironpage_caches_report(bool settings_changed)
{
	is_mixed |= settings_changed && was_used;
	may_differ |= settings_changed;
	was_used = false;
}

void
ironpage_caches_switch(void)
{
	if (is_mixed)
		flush();
	is_inherited = parser_settings.len > 0;
	may_differ = true;
}

/* Postgres asks this whenever it looks up or inlines a function that is not built in, also for triggers (utils/fmgr/fmgr.c). */
static bool
needs_fmgr(Oid function)
{
	ironpage_caches_check();
	return previous_needs_fmgr != NULL && previous_needs_fmgr(function);
}

void
ironpage_caches_install(void)
{
	initStringInfo(&session_settings);
	initStringInfo(&parser_settings);
	initStringInfo(&now);
	previous_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = needs_fmgr;
}
