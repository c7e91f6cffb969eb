/*
 * unlogged.c: notices when something other than Postgres has deleted the init fork of an unlogged relation.
 *
 * Only that file tells us that the relation is unlogged. Without it, the relation's pages are requested from the pageserver,
 * which answers with zeros, and the table would look empty. Postgres still knows, and marks the buffer that it reads into
 * (BufferAlloc in storage/buffer/bufmgr.c).
 */
#include "forks.h"

#include "access/xact.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"

/*
 * The range of the relation numbers that one statement of this process has created. An index gets its init fork only after
 * its build, which may read empty pages (allocNewBuffer in access/spgist/spgutils.c) and span several transactions.
 */
static TimestampTz statement = -1;
static Oid	lowest;
static Oid	highest;

void
ironpage_unlogged_note_created(RelFileLocator locator)
{
	bool		is_first = statement != GetCurrentStatementStartTimestamp();

	statement = GetCurrentStatementStartTimestamp();
	lowest = is_first ? locator.relNumber : Min(lowest, locator.relNumber);
	highest = is_first ? locator.relNumber : Max(highest, locator.relNumber);
}

void
ironpage_unlogged_check(RelFileLocator locator, char *page)
{
	uintptr_t	buffer = ((uintptr_t) page - (uintptr_t) BufferBlocks) / BLCKSZ;

	if (!PageIsNew(page) || buffer >= NBuffers || (pg_atomic_read_u32(&GetBufferDescriptor(buffer)->state) & BM_PERMANENT))
		return;
	if (statement == GetCurrentStatementStartTimestamp() && locator.relNumber >= lowest && locator.relNumber <= highest)
		return;
	if (ironpage_fork_find(locator, MAIN_FORKNUM) == NULL)
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("an unlogged relation is lost, because its file \"%s\" is missing", ironpage_path(locator, INIT_FORKNUM).text),
				 errhint("REINDEX an index, TRUNCATE a table, or drop a sequence and create it again.")));
}
