/*
 * mappings.c: saves the files of pg_logical/mappings in the branch.
 *
 * VACUUM FULL and CLUSTER of a catalog note in these files where its rows have moved, and decoding of earlier transactions needs
 * them (access/heap/rewriteheap.c). They only count once the rewrite has committed, so they go into WAL right before that.
 */
#include "replication.h"

#include <unistd.h>

#include "access/xact.h"
#include "utils/memutils.h"

#define DIRECTORY "pg_logical/mappings/"

/* The names of the files that this transaction has created, in its memory context. */
static List *created;

static const char *
name_of(const char *path)
{
	return strncmp(path, DIRECTORY "map-", strlen(DIRECTORY "map-")) == 0 ? path + strlen(DIRECTORY) : NULL;
}

void
ironpage_mappings_note(const char *path)
{
	MemoryContext before;

	if (name_of(path) == NULL || !IsTransactionState())
		return;
	before = MemoryContextSwitchTo(TopTransactionContext);
	created = lappend(created, pstrdup(name_of(path)));
	MemoryContextSwitchTo(before);
}

static void
transaction_event(XactEvent event, void *argument)
{
	List	   *names = created;
	ListCell   *cell;

	created = NIL;
	if (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE)
		foreach(cell, names)
			(void) ironpage_slots_log(&(IronpageSlotChange) {.name = lfirst(cell), .kind = IPSLOT_MAPPING}, ERROR);
}

/* Checkpoints remove the files that no slot needs any more (CheckPointLogicalRewriteHeap). */
static int
our_unlink(const char *path)
{
	if (name_of(path) != NULL)
		(void) ironpage_slots_log(&(IronpageSlotChange) {.name = name_of(path), .kind = IPSLOT_MAPPING, .is_removed = true}, LOG);
	return unlink(path);
}

void
ironpage_mappings_init(void)
{
	RegisterXactCallback(transaction_event, NULL);
	ironpage_replace_import("unlink", our_unlink, "The branch would keep the mappings of logical decoding for ever.");
}
