/*
 * images.c: writes pages to WAL that Postgres logs in part, or not at all. A stock server has them in its files after the
 * next checkpoint, but the next start of an endpoint only knows WAL.
 *
 * CREATE DATABASE logs every page as a standard one, without the bytes between pd_lower and pd_upper
 * (RelationCopyStorageUsingBuffer, storage/buffer/bufmgr.c). Visibility maps and the range maps of BRIN have all their
 * contents there, and so do some metapages from before Postgres 11.
 *
 * Each access method has to log the init forks of its unlogged relations itself. Those that fill them through generic WAL
 * records log nothing, because the relation needs no WAL (GenericXLogStart, access/transam/generic_xlog.c). So does bloom
 * since Postgres 16. Every new init fork is therefore logged as a whole when its transaction ends.
 */
#include "cache.h"

#include "access/nbtree.h"
#include "access/xact.h"
#include "access/xloginsert.h"
#include "catalog/storage_xlog.h"
#include "miscadmin.h"
#include "storage/bufmgr.h"
#include "utils/memutils.h"

typedef struct NewFork
{
	RelFileLocator file;
	ForkNumber	number;
	bool		is_copy;		/* otherwise it is an init fork */
} NewFork;

/* The forks that the running transaction has created, and that are still to be looked at. In TopTransactionContext. */
static List *new_forks;

void
ironpage_images_note_fork(RelFileLocator file, ForkNumber number)
{
	/* Only CREATE DATABASE creates forks in another database. */
	bool		is_copy = OidIsValid(file.dbOid) && file.dbOid != MyDatabaseId;
	MemoryContext context;
	NewFork    *fork;

	if (!IsTransactionState() || number == FSM_FORKNUM || (!is_copy && number != INIT_FORKNUM))
		return;
	context = MemoryContextSwitchTo(TopTransactionContext);
	fork = palloc(sizeof(NewFork));
	*fork = (NewFork) {file, number, is_copy};
	new_forks = lappend(new_forks, fork);
	MemoryContextSwitchTo(context);
}

/* Returns whether a standard image would leave out anything but zeros (XLogRecordAssemble, access/transam/xloginsert.c). */
static bool
has_data_in_hole(Page page)
{
	PageHeader	header = (PageHeader) page;

	if (header->pd_lower < SizeOfPageHeaderData || header->pd_upper > BLCKSZ)
		return false;
	for (int at = header->pd_lower; at < header->pd_upper; at++)
		if (page[at] != 0)
			return true;
	return false;
}

/* Returns whether the page shows that its fork is a heap or a B-tree. The holes of their pages hold only remains of tuples. */
static bool
is_of_standard_fork(Page page)
{
	PageHeader	header = (PageHeader) page;

	if (header->pd_lower <= SizeOfPageHeaderData)
		return false;
	return header->pd_special == BLCKSZ ||
		(header->pd_special == BLCKSZ - sizeof(BTPageOpaqueData) && BTPageGetOpaque(page)->btpo_cycleid <= MAX_BT_CYCLE_ID);
}

static void
log_page(Buffer buffer, bool is_standard)
{
	START_CRIT_SECTION();
	MarkBufferDirty(buffer);
	log_newpage_buffer(buffer, is_standard);
	END_CRIT_SECTION();
}

/*
 * Logs the pages of a copied fork whose first image was incomplete. The transaction that wrote them pins them, so they are
 * read from the local files. Of a heap or a B-tree, only the first page is read.
 */
static void
complete_copy(const NewFork *fork, BufferAccessStrategy strategy)
{
	RelFileLocatorBackend relation = {fork->file, INVALID_PROC_NUMBER};
	uint64		generation;
	BlockNumber blocks;
	bool		is_standard = false;

	/* Of an unlogged relation, only the init fork belongs into WAL. */
	if (fork->number != INIT_FORKNUM && ironpage_is_local(relation, fork->number, &generation))
		return;
	blocks = smgrnblocks(smgropen(fork->file, INVALID_PROC_NUMBER), fork->number);
	for (BlockNumber block = 0; block < blocks && !is_standard; block++)
	{
		Buffer		buffer = ReadBufferWithoutRelcache(fork->file, fork->number, block, RBM_NORMAL, strategy, true);

		LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
		is_standard = is_of_standard_fork(BufferGetPage(buffer));
		if (!is_standard && has_data_in_hole(BufferGetPage(buffer)))
			log_page(buffer, false);
		UnlockReleaseBuffer(buffer);
	}
}

static void
log_init_fork(RelFileLocator file)
{
	SMgrRelation reln = smgropen(file, INVALID_PROC_NUMBER);
	BlockNumber blocks;

	/* The subtransaction that created it may have been rolled back. */
	if (!smgrexists(reln, INIT_FORKNUM))
		return;
	blocks = smgrnblocks(reln, INIT_FORKNUM);
	/* An image creates its fork too. */
	if (blocks == 0)
		log_smgrcreate(&file, INIT_FORKNUM);
	for (BlockNumber block = 0; block < blocks; block++)
	{
		Buffer		buffer = ReadBufferWithoutRelcache(file, INIT_FORKNUM, block, RBM_NORMAL, NULL, true);

		LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
		log_page(buffer, !has_data_in_hole(BufferGetPage(buffer)));
		UnlockReleaseBuffer(buffer);
	}
}

void
ironpage_images_log(void)
{
	BufferAccessStrategy strategy;
	ListCell   *cell;

	if (new_forks == NIL)
		return;
	strategy = GetAccessStrategy(BAS_BULKWRITE);
	foreach(cell, new_forks)
	{
		const NewFork *fork = lfirst(cell);

		if (fork->is_copy)
			complete_copy(fork, strategy);
		else
			log_init_fork(fork->file);
	}
	FreeAccessStrategy(strategy);
	new_forks = NIL;
}

static void
transaction_event(XactEvent event, void *argument)
{
	if (event == XACT_EVENT_PRE_COMMIT || event == XACT_EVENT_PRE_PREPARE)
		ironpage_images_log();
	else
		new_forks = NIL;
}

void
ironpage_images_init(void)
{
	RegisterXactCallback(transaction_event, NULL);
}
