/*
 * tables.c: finds hash tables that Postgres keeps in static variables.
 *
 * hash_create() gives each local table a memory context named "dynahash". The context's identifier points at the table's
 * name, which stands right behind the table's header (utils/hash/dynahash.c). The header's size is private, so it is
 * measured on a table of our own.
 */
#include "pool.h"

#include "utils/memutils.h"

/* Some tables belong to a child of TopMemoryContext. CacheMemoryContext has thousands of children, and none of ours. */
static MemoryContext
find_context(MemoryContext parent, const char *name)
{
	for (MemoryContext child = parent->firstchild; child != NULL; child = child->nextchild)
	{
		MemoryContext found = NULL;

		if (child->ident != NULL && strcmp(child->ident, name) == 0 && strcmp(child->name, "dynahash") == 0)
			found = child;
		else if (child->firstchild != NULL && strcmp(child->name, "GUCMemoryContext") == 0)
			found = find_context(child, name);
		if (found != NULL)
			return found;
	}
	return NULL;
}

static ptrdiff_t
measure_header(void)
{
	const char *name = "ironpage probe";
	HASHCTL		control = {.keysize = sizeof(Oid),.entrysize = sizeof(Oid)};
	HTAB	   *probe = hash_create(name, 1, &control, HASH_ELEM | HASH_BLOBS);
	MemoryContext context = find_context(TopMemoryContext, name);
	ptrdiff_t	size = context != NULL ? context->ident - (const char *) probe : 0;

	if (size <= 0 || size > 1024)
		ereport(FATAL,
				(errmsg("this Postgres binary does not name its hash tables as expected"), errhint(IRONPAGE_OTHER_SERVER_HINT)));
	hash_destroy(probe);
	return size;
}

HTAB *
ironpage_find_table(const char *name, MemoryContext *context)
{
	static ptrdiff_t header_size;

	if (header_size == 0)
		header_size = measure_header();
	*context = find_context(TopMemoryContext, name);
	return *context != NULL ? (HTAB *) ((*context)->ident - header_size) : NULL;
}

HTAB *
ironpage_table(const char *name)
{
	MemoryContext context;
	HTAB	   *table = ironpage_find_table(name, &context);

	if (table == NULL)
		ereport(FATAL, (errmsg("this Postgres binary has no table \"%s\"", name), errhint(IRONPAGE_OTHER_SERVER_HINT)));
	return table;
}
