/*
 * pool_meaning.c: decides under which settings a backend analyses a statement that it has restored or flushed.
 *
 * Postgres reads a literal such as '2020-01-01' with the TimeZone and DateStyle of the analysis, and keeps the result until
 * an ANALYZE or DDL invalidates the statement (PlanCacheRelCallback, utils/cache/plancache.c). A session gets the same answers
 * from the pool only if we repeat the old settings until then, and no longer. But no backend may have been listening when the
 * invalidation was sent.
 *
 * So each transaction counts its invalidations in shared memory. A *meaning* has the settings of an analysis, the objects that
 * the statement depends on, and a fingerprint of their counts. Two objects may share a counter. That only causes an analysis
 * under the present settings, which an autovacuum can also cause at any time. Of the time before a restart, only the changes
 * of pg_class are known.
 */
#include "pool.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/catalog.h"
#include "catalog/pg_class.h"
#include "common/hashfn.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/plannodes.h"
#include "optimizer/optimizer.h"
#include "rewrite/rewriteHandler.h"
#include "storage/shmem.h"
#include "storage/sinval.h"
#include "utils/inval.h"
#include "utils/rls.h"
#include "utils/syscache.h"
#include "utils/timestamp.h"

#define COUNTERS 16384

/* The kind of a dependency is one of these, or the number of a catalog cache. Its key is then the hash value in that cache. */
#define KIND_RELATION (-1)		/* the key is its oid */
#define KIND_DATABASE (-2)		/* whatever invalidates all statements */
#define KIND_ROW_SECURITY (-3)	/* the user for whom the policies were chosen, and all roles */

typedef struct Counters
{
	TimestampTz zeroed_at;
	pg_atomic_uint32 values[COUNTERS];
} Counters;

typedef struct Fingerprint
{
	TimestampTz zeroed_at;
	uint64		sum;			/* of the counters */
	uint64		hash;			/* of all else, which outlives a restart */
} Fingerprint;

static Counters *counters;

static pg_atomic_uint32 *
counter_of(int32 kind, uint32 key)
{
	bool		is_shared = kind == KIND_ROW_SECURITY || (kind == KIND_RELATION && IsSharedRelation(key));
	uint32		name[] = {is_shared ? InvalidOid : MyDatabaseId, kind, key};

	return &counters->values[hash_bytes((const unsigned char *) name, sizeof(name)) % COUNTERS];
}

/* ---- counting, in every process ---- */

/* Returns NULL if the message invalidates no statement. InitPlanCache lists those that do. */
static pg_atomic_uint32 *
counter_for(const SharedInvalidationMessage *message)
{
	switch (message->id)
	{
		case SHAREDINVALRELCACHE_ID:
			return OidIsValid(message->rc.relId) ? counter_of(KIND_RELATION, message->rc.relId) : counter_of(KIND_DATABASE, 0);
		case PROCOID:
		case TYPEOID:
			return counter_of(message->id, message->cc.hashValue);
		case SHAREDINVALCATALOG_ID:
		case NAMESPACEOID:
		case OPEROID:
		case AMOPOPID:
		case FOREIGNSERVEROID:
		case FOREIGNDATAWRAPPEROID:
			return counter_of(KIND_DATABASE, 0);
		case AUTHOID:
		case AUTHMEMROLEMEM:
			return counter_of(KIND_ROW_SECURITY, 0);
		default:
			return NULL;
	}
}

static void
transaction_event(XactEvent event, void *argument)
{
	SharedInvalidationMessage *messages;
	bool		has_init_file;
	int			count;

	if (event != XACT_EVENT_PRE_COMMIT && event != XACT_EVENT_PRE_PREPARE)
		return;
	count = xactGetCommittedInvalidationMessages(&messages, &has_init_file);
	for (int i = 0; i < count; i++)
	{
		pg_atomic_uint32 *counter = counter_for(&messages[i]);

		if (counter != NULL)
			pg_atomic_fetch_add_u32(counter, 1);
	}
	if (count > 0)
		pfree(messages);
}

void
ironpage_meaning_init(void)
{
	RegisterXactCallback(transaction_event, NULL);
}

void
ironpage_meaning_request(void)
{
	RequestAddinShmemSpace(sizeof(Counters));
}

void
ironpage_meaning_startup(void)
{
	bool		found;

	counters = ShmemInitStruct("ironpage invalidations", sizeof(Counters), &found);
	if (found)
		return;
	counters->zeroed_at = GetCurrentTimestamp();
	for (int i = 0; i < COUNTERS; i++)
		pg_atomic_init_u32(&counters->values[i], 0);
}

/* ---- meanings ---- */

/* VACUUM and ANALYZE update this row in place, and send that invalidation apart from their transaction (inval.c). */
static uint64
hash_class_row(Oid relation)
{
	HeapTuple	row = SearchSysCache1(RELOID, ObjectIdGetDatum(relation));
	uint64		hash;

	if (!HeapTupleIsValid(row))
		return 0;
	hash = hash_bytes_extended((const unsigned char *) GETSTRUCT(row), CLASS_TUPLE_SIZE, HeapTupleHeaderGetRawXmin(row->t_data));
	ReleaseSysCache(row);
	return hash;
}

/* `dependencies` has pairs of a kind and a key. */
static Fingerprint
fingerprint(StringInfoData dependencies)
{
	Fingerprint print = {.zeroed_at = counters->zeroed_at};

	while (dependencies.cursor < dependencies.len)
	{
		int32		kind = pq_getmsgint(&dependencies, 4);
		uint32		key = pq_getmsgint(&dependencies, 4);

		print.sum += pg_atomic_read_u32(counter_of(kind, key));
		if (kind == KIND_ROW_SECURITY)
			print.hash = hash_combine64(print.hash, (uint64) GetUserId() << 1 | row_security);
		if (kind == KIND_RELATION)
			print.hash = hash_combine64(print.hash, hash_class_row(key));
	}
	return print;
}

static void
append_dependency(StringInfo to, int32 kind, uint32 key)
{
	pq_sendint32(to, kind);
	pq_sendint32(to, key);
}

/* Other statements get no fingerprint, because every session would have to report them again after each ANALYZE. */
static bool
may_have_literal(const char *text)
{
	for (text = strpbrk(text, "'$"); text != NULL; text = strpbrk(text + 1, "'$"))
		if (text[0] == '\'' || !isdigit((unsigned char) text[1]))
			return true;
	return false;
}

static void
append_fingerprint(StringInfo meaning, List *relations, List *items, bool has_row_security)
{
	int			start = meaning->len;
	ListCell   *cell;
	Fingerprint print;

	append_dependency(meaning, KIND_DATABASE, 0);
	foreach(cell, relations)
		append_dependency(meaning, KIND_RELATION, lfirst_oid(cell));
	foreach(cell, items)
		append_dependency(meaning, lfirst_node(PlanInvalItem, cell)->cacheId, lfirst_node(PlanInvalItem, cell)->hashValue);
	if (has_row_security)
		append_dependency(meaning, KIND_ROW_SECURITY, 0);
	print = fingerprint(ironpage_reader(meaning->data + start, meaning->len - start));
	pq_sendbytes(meaning, (char *) &print, sizeof(print));
}

void
ironpage_meaning_of_source(StringInfo meaning, const CachedPlanSource *source)
{
	ironpage_settings_describe_parser(meaning);
	if (may_have_literal(source->query_string))
		append_fingerprint(meaning, source->relationOids, source->invalItems, source->dependsOnRLS);
}

/* Postgres has no hook after the rewriter, which adds the tables of views and policies. So we rewrite a copy. */
void
ironpage_meaning_of_query(StringInfo meaning, Query *query, const char *text)
{
	List	   *relations;
	List	   *items;
	bool		has_row_security;

	if (!may_have_literal(text))
	{
		ironpage_settings_describe_parser(meaning);
		return;
	}
	extract_query_dependencies(query->commandType == CMD_UTILITY ? (Node *) query : (Node *) QueryRewrite(copyObject(query)),
							   &relations, &items, &has_row_security);
	ironpage_settings_describe_parser(meaning);
	append_fingerprint(meaning, relations, items, has_row_security);
}

bool
ironpage_meaning_holds(const StringInfoData *meaning)
{
	StringInfoData rest = ironpage_reader(meaning->data, meaning->len);
	Fingerprint then;
	Fingerprint now;
	int			length;

	if (meaning->len == 0)
		return false;
	ironpage_settings_skip_parser(&rest);
	if (rest.cursor == rest.len)
		return true;
	/* Postgres does this when it locks the statement's tables. */
	AcceptInvalidationMessages();
	length = rest.len - rest.cursor - sizeof(then);
	now = fingerprint(ironpage_reader(pq_getmsgbytes(&rest, length), length));
	pq_copymsgbytes(&rest, (char *) &then, sizeof(then));
	return now.hash == then.hash && now.sum == (now.zeroed_at == then.zeroed_at ? then.sum : 0);
}
