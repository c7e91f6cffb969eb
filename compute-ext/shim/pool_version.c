/*
 * pool_version.c: the code for pooled backends that differs between the major versions of Postgres.
 */
#include "pool.h"

#include "catalog/pg_database.h"
#include "commands/event_trigger.h"
#include "miscadmin.h"
#include "utils/acl.h"
#include "utils/guc_tables.h"
#include "utils/syscache.h"
#if PG_VERSION_NUM < 160000
#include "utils/queryjumble.h"
#else
#include "nodes/queryjumble.h"
#endif
#if PG_VERSION_NUM < 180000
#include "plpgsql.h"
#else
#include "utils/funccache.h"
#endif

typedef struct config_generic Variable;

/* ---- Postgres 15 keeps its variables in a sorted array, and later versions in a hash table (utils/misc/guc.c) ---- */

#if PG_VERSION_NUM < 160000

/* Each removal adds an entry to Postgres's list of reserved prefixes, which it searches for every new custom setting. */
#define REMOVALS_MAX 2000

static int	removals;

Variable  **
ironpage_variables(int *count)
{
	*count = GetNumConfigOptions();
	return get_guc_variables();
}

int
ironpage_variable_count(void)
{
	return GetNumConfigOptions();
}

/* The order of guc_name_compare(). */
static int
compare_name(const void *name, const void *variable)
{
	const char *a = name;
	const char *b = (*(Variable *const *) variable)->name;

	for (; *a != '\0' && *b != '\0'; a++, b++)
		if (pg_ascii_tolower(*a) != pg_ascii_tolower(*b))
			return (char) pg_ascii_tolower(*a) - (char) pg_ascii_tolower(*b);
	return (*a != '\0') - (*b != '\0');
}

Variable *
ironpage_find_variable(const char *name)
{
	Variable  **found = bsearch(name, get_guc_variables(), GetNumConfigOptions(), sizeof(Variable *), compare_name);

	return found != NULL ? *found : NULL;
}

void
ironpage_forget_source(Variable *variable)
{
	variable->source = variable->reset_source = PGC_S_DEFAULT;
}

/* Only MarkGUCPrefixReserved() can shorten the array. It removes the placeholders with a prefix, and warns of each. */
void
ironpage_remove_placeholder(Variable *variable)
{
	int			logged_level = log_min_messages;

	free((char *) variable->name);
	variable->name = "ironpage.removed";
	log_min_messages = Max(logged_level, ERROR);
	MarkGUCPrefixReserved("ironpage");
	log_min_messages = logged_level;
	free(variable);
	removals++;
}

bool
ironpage_variables_are_worn_out(void)
{
	return removals >= REMOVALS_MAX;
}

#else

static HTAB *
variable_table(void)
{
	static HTAB *table;

	if (table == NULL)
		table = ironpage_table("GUC hash table");
	return table;
}

Variable  **
ironpage_variables(int *count)
{
	return get_guc_variables(count);
}

int
ironpage_variable_count(void)
{
	return hash_get_num_entries(variable_table());
}

Variable *
ironpage_find_variable(const char *name)
{
	return find_option(name, false, true, ERROR);
}

/* Postgres has a list of the variables whose source is not the default (set_guc_source). */
void
ironpage_forget_source(Variable *variable)
{
	if (variable->source != PGC_S_DEFAULT)
		dlist_delete(&variable->nondef_link);
	variable->source = variable->reset_source = PGC_S_DEFAULT;
}

void
ironpage_remove_placeholder(Variable *variable)
{
	ironpage_forget_source(variable);
	hash_search(variable_table(), &variable->name, HASH_REMOVE, NULL);
	guc_free((char *) variable->name);
	guc_free(variable);
}

bool
ironpage_variables_are_worn_out(void)
{
	return false;
}

#endif

/* ---- logins ---- */

bool
ironpage_may_connect(Oid database, Oid role)
{
#if PG_VERSION_NUM < 160000
	return pg_database_aclcheck(database, role, ACL_CONNECT) == ACLCHECK_OK;
#else
	return object_aclcheck(DatabaseRelationId, database, role, ACL_CONNECT) == ACLCHECK_OK;
#endif
}

void
ironpage_skip_login_triggers(void)
{
#if PG_VERSION_NUM >= 170000
	MyDatabaseHasLoginEventTriggers = false;
#endif
}

void
ironpage_run_login_triggers(void)
{
#if PG_VERSION_NUM >= 170000
	MemoryContext context = CurrentMemoryContext;
	HeapTuple	row;

	ironpage_begin_own_transaction();
	row = SearchSysCache1(DATABASEOID, ObjectIdGetDatum(MyDatabaseId));
	if (!HeapTupleIsValid(row))
		elog(ERROR, "cache lookup failed for database %u", MyDatabaseId);
	MyDatabaseHasLoginEventTriggers = ((Form_pg_database) GETSTRUCT(row))->dathasloginevt;
	ReleaseSysCache(row);
	ironpage_end_own_transaction();
	EventTriggerOnLogin();
	MemoryContextSwitchTo(context);
#endif
}

/* ---- statements and functions ---- */

/* The entries of pl/plpgsql/src/pl_comp.c, and from 18 on of utils/cache/funccache.c. */
#if PG_VERSION_NUM < 180000
#define FUNCTION_TABLE "PLpgSQL function hash"
typedef struct CompiledFunction
{
	PLpgSQL_func_hashkey key;
	PLpgSQL_function *function;
} CompiledFunction;
#else
#define FUNCTION_TABLE "Cached function hash"
typedef struct CompiledFunction
{
	CachedFunctionHashKey key;
	CachedFunction *function;
} CompiledFunction;
#endif

/* Postgres takes a function for replaced if its row in pg_proc has another xmin. A call that runs keeps the old form. */
void
ironpage_invalidate_compiled_functions(void)
{
	MemoryContext context;
	HTAB	   *table = ironpage_find_table(FUNCTION_TABLE, &context);
	HASH_SEQ_STATUS scan;
	CompiledFunction *entry;

	if (table == NULL)
		return;
	hash_seq_init(&scan, table);
	while ((entry = hash_seq_search(&scan)) != NULL)
		if (entry->function != NULL)
			entry->function->fn_xmin = InvalidTransactionId;
}

void
ironpage_column_changed(TupleDesc row, int index)
{
#if PG_VERSION_NUM >= 180000
	populate_compact_attribute(row, index);
#endif
}

void
ironpage_set_query_id(Query *query, const char *text)
{
	if (!IsQueryIdEnabled())
		return;
#if PG_VERSION_NUM < 160000
	(void) JumbleQuery(query, text);
#else
	(void) JumbleQuery(query);
#endif
}
