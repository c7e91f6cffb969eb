/*
 * pool_expressions.c: discards the expressions that Postgres has simplified for one session, and keeps in its caches of the catalogs.
 *
 * Those are the checks of domains (utils/cache/typcache.c), the expressions and predicates of indexes (relcache.c), and partition
 * keys (partcache.c). They contain the bodies of inlined functions and the results of immutable ones. Postgres does not notice
 * when such a function, or anything that it has read, changes.
 */
#include "pool.h"

#include "utils/partcache.h"
#include "utils/rel.h"
#include "utils/typcache.h"

/* Of typcache.c. */
#define TCFLAGS_CHECKED_DOMAIN_CONSTRAINTS 0x080000

/* RelIdCacheEnt of relcache.c. */
typedef struct CachedRelation
{
	Oid			id;
	Relation	relation;
} CachedRelation;

/* The same as TypeCacheConstrCallback. An invalidation message would also discard the plans of all foreign keys. */
void
ironpage_discard_domain_checks(void)
{
	static HTAB *types;
	MemoryContext context;
	HASH_SEQ_STATUS scan;
	TypeCacheEntry *type;

	if (types == NULL && (types = ironpage_find_table("Type information cache", &context)) == NULL)
		return;
	hash_seq_init(&scan, types);
	while ((type = hash_seq_search(&scan)) != NULL)
		type->flags &= ~TCFLAGS_CHECKED_DOMAIN_CONSTRAINTS;
}

static bool
has_expressions(Relation relation)
{
	return relation->rd_indexprs != NIL || relation->rd_indpred != NIL || relation->rd_partcheck != NIL ||
		(relation->rd_partkey != NULL && relation->rd_partkey->partexprs != NIL);
}

void
ironpage_discard_relation_expressions(void)
{
	static HTAB *relations;
	HASH_SEQ_STATUS scan;
	CachedRelation *entry;

	if (relations == NULL)
		relations = ironpage_table("Relcache by OID");
	hash_seq_init(&scan, relations);
	while ((entry = hash_seq_search(&scan)) != NULL)
		if (has_expressions(entry->relation))
			RelationCacheInvalidateEntry(entry->id);
}
