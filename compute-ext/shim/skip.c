/*
 * skip.c: lets a read replica pass over records whose pages it does not hold. The pageserver applies them when somebody asks.
 *
 * A record is skipped for all its pages of the main fork, or for none. Whatever else its redo does is done here too: it ends
 * queries that conflict with it, and changes the visibility map. Records that extend a fork are always replayed, so the files
 * keep their right sizes.
 */
#include "forks.h"
#include "replica.h"

#include <sys/mman.h>

#include "access/ginxlog.h"
#include "access/gistxlog.h"
#include "access/hash_xlog.h"
#include "access/heapam_xlog.h"
#include "access/nbtxlog.h"
#include "access/visibilitymap.h"
#include "access/xlogutils.h"
#include "common/hashfn.h"
#include "storage/buf_internals.h"
#include "storage/standby.h"

/* Blocks share these slots by their hash. A collision only makes a read wait for more WAL than it needs. */
#define SLOTS (1 << 16)
/* Records with more blocks are rare. */
#define BLOCKS_MAX 4

/* For each slot, the end of the last skipped record. */
static pg_atomic_uint64 *skipped_until;

/* The effects of a record's redo, other than changes of its pages. */
typedef struct Effects
{
	TransactionId conflict;		/* snapshots that may see this transaction as running must end; or invalid */
	uint8		cleared[2];		/* bits of the visibility map, for the first and the last page */
	uint8		set;
} Effects;

typedef struct Blocks
{
	int			count;
	IronpageKey keys[BLOCKS_MAX];
} Blocks;

void
ironpage_skip_create(void)
{
	if (!ironpage_ticket.is_replica)
		return;
	skipped_until = mmap(NULL, SLOTS * sizeof(*skipped_until), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (skipped_until == MAP_FAILED)
		ereport(FATAL, (errcode(ERRCODE_OUT_OF_MEMORY), errmsg("could not map the table of skipped blocks: %m")));
}

static pg_atomic_uint64 *
slot_of(const IronpageKey *key)
{
	return &skipped_until[hash_bytes((const unsigned char *) key, sizeof(*key)) % SLOTS];
}

XLogRecPtr
ironpage_skipped_until(IronpageKey first, uint32 count)
{
	XLogRecPtr	latest = InvalidXLogRecPtr;

	for (uint32 i = 0; skipped_until != NULL && i < count; i++, first.block++)
	{
		XLogRecPtr	lsn = pg_atomic_read_u64(slot_of(&first));

		latest = Max(latest, lsn);
	}
	return latest;
}

/* ---- which records ---- */

static uint8
if_flag(uint8 flags, uint8 flag, uint8 bits)
{
	return (flags & flag) != 0 ? bits : 0;
}

/* Follows heap_redo (access/heap/heapam.c, or heapam_xlog.c). The first page of an update has the new row, the last the old one. */
static bool
heap_effects(uint8 kind, const void *data, Effects *effects)
{
	const uint8 all = VISIBILITYMAP_VALID_BITS;

	switch (kind)
	{
		case XLOG_HEAP_INSERT:
			effects->cleared[0] = if_flag(((const xl_heap_insert *) data)->flags, XLH_INSERT_ALL_VISIBLE_CLEARED, all);
			return true;
		case XLOG_HEAP_DELETE:
			effects->cleared[0] = if_flag(((const xl_heap_delete *) data)->flags, XLH_DELETE_ALL_VISIBLE_CLEARED, all);
			return true;
		case XLOG_HEAP_UPDATE:
		case XLOG_HEAP_HOT_UPDATE:
			effects->cleared[0] = if_flag(((const xl_heap_update *) data)->flags, XLH_UPDATE_NEW_ALL_VISIBLE_CLEARED, all);
			effects->cleared[1] = if_flag(((const xl_heap_update *) data)->flags, XLH_UPDATE_OLD_ALL_VISIBLE_CLEARED, all);
			return true;
		case XLOG_HEAP_LOCK:
			effects->cleared[0] = if_flag(((const xl_heap_lock *) data)->flags, XLH_LOCK_ALL_FROZEN_CLEARED, VISIBILITYMAP_ALL_FROZEN);
			return true;
		default:
			return kind == XLOG_HEAP_CONFIRM;
	}
}

static bool
heap2_effects(uint8 kind, const void *data, Effects *effects)
{
	switch (kind)
	{
		case XLOG_HEAP2_MULTI_INSERT:
			effects->cleared[0] =
				if_flag(((const xl_heap_multi_insert *) data)->flags, XLH_INSERT_ALL_VISIBLE_CLEARED, VISIBILITYMAP_VALID_BITS);
			return true;
		case XLOG_HEAP2_VISIBLE:
			/* In every version, the record begins with the transaction id. */
			effects->conflict = *(const TransactionId *) data;
			effects->set = ((const xl_heap_visible *) data)->flags & VISIBILITYMAP_VALID_BITS;
			return true;
		default:
			return ironpage_is_pruning(kind, data, &effects->conflict);
	}
}

/* Returns whether records of this kind can be skipped. */
static bool
find_effects(XLogReaderState *record, Effects *effects)
{
	uint8		kind = XLogRecGetInfo(record) & ~XLR_INFO_MASK;

	switch (XLogRecGetRmid(record))
	{
		case RM_HEAP_ID:
			return heap_effects(kind & XLOG_HEAP_OPMASK, XLogRecGetData(record), effects);
		case RM_HEAP2_ID:
			return heap2_effects(kind & XLOG_HEAP_OPMASK, XLogRecGetData(record), effects);
		case RM_BTREE_ID:
			/* This record begins with the transaction id too. */
			if (kind == XLOG_BTREE_DELETE)
				effects->conflict = *(const TransactionId *) XLogRecGetData(record);
			return kind == XLOG_BTREE_INSERT_LEAF || kind == XLOG_BTREE_INSERT_POST || kind == XLOG_BTREE_DEDUP ||
				kind == XLOG_BTREE_VACUUM || kind == XLOG_BTREE_DELETE;
		case RM_GIN_ID:
			return kind == XLOG_GIN_INSERT || kind == XLOG_GIN_VACUUM_PAGE || kind == XLOG_GIN_VACUUM_DATA_LEAF_PAGE;
		case RM_GIST_ID:
			return kind == XLOG_GIST_PAGE_UPDATE;
		case RM_HASH_ID:
			return kind == XLOG_HASH_INSERT;
		default:
			return false;
	}
}

static bool
is_within_fork(const IronpageKey *key)
{
	SMgrRelation reln = smgropen(ironpage_locator_of(key), INVALID_PROC_NUMBER);
	uint64		generation;

	if (ironpage_is_local(reln->smgr_rlocator, MAIN_FORKNUM, &generation))
		return false;
	if (reln->smgr_cached_nblocks[MAIN_FORKNUM] == InvalidBlockNumber && !smgrexists(reln, MAIN_FORKNUM))
		return false;
	return key->block < smgrnblocks(reln, MAIN_FORKNUM);
}

/* Returns whether the pageserver has all of the record's pages. */
static bool
find_blocks(XLogReaderState *record, Blocks *blocks)
{
	for (int id = 0; id <= XLogRecMaxBlockId(record); id++)
	{
		RelFileLocator file;
		ForkNumber	fork;
		BlockNumber block;

		if (!XLogRecGetBlockTagExtended(record, id, &file, &fork, &block, NULL))
			continue;
		if (fork == VISIBILITYMAP_FORKNUM && !XLogRecHasBlockImage(record, id))
			continue;
		if (fork != MAIN_FORKNUM || blocks->count == BLOCKS_MAX)
			return false;
		blocks->keys[blocks->count] = ironpage_key(file, fork, block);
		if (!is_within_fork(&blocks->keys[blocks->count++]))
			return false;
	}
	return blocks->count > 0;
}

/* ---- which pages ---- */

static int
compare_locks(const void *left, const void *right)
{
	uintptr_t	a = *(const uintptr_t *) left;
	uintptr_t	b = *(const uintptr_t *) right;

	return (a > b) - (a < b);
}

/* Postgres and cache.c both take their partitions' locks in the order of their addresses. Returns how many differ. */
static int
acquire_in_order(LWLock **locks, int count)
{
	int			held = 0;

	qsort(locks, count, sizeof(*locks), compare_locks);
	for (int i = 0; i < count; i++)
		if (held == 0 || locks[held - 1] != locks[i])
			LWLockAcquire(locks[held++] = locks[i], LW_SHARED);
	return held;
}

/*
 * Returns whether none of the blocks is in shared buffers or in the cache. If so, and if `end` is valid, replay is at `end`
 * before anybody can read one of them or store an older copy.
 */
static bool
are_absent(const Blocks *blocks, XLogRecPtr end)
{
	LWLock	   *locks[2 * BLOCKS_MAX];
	BufferTag	tags[BLOCKS_MAX];
	uint32		hashes[BLOCKS_MAX];
	IronpageEntry entry;
	bool		is_absent = true;
	int			held;

	for (int i = 0; i < blocks->count; i++)
	{
		RelFileLocator file = ironpage_locator_of(&blocks->keys[i]);

		InitBufferTag(&tags[i], &file, MAIN_FORKNUM, blocks->keys[i].block);
		hashes[i] = BufTableHashCode(&tags[i]);
		locks[i] = BufMappingPartitionLock(hashes[i]);
	}
	held = acquire_in_order(locks, blocks->count);
	for (int i = 0; is_absent && i < blocks->count; i++)
		is_absent = BufTableLookup(&tags[i], hashes[i]) < 0;
	if (is_absent)
	{
		for (int i = 0; i < blocks->count; i++)
			locks[held + i] = ironpage_lock_of(&blocks->keys[i]);
		held += acquire_in_order(locks + held, blocks->count);
	}
	for (int i = 0; is_absent && i < blocks->count; i++)
		is_absent = ironpage_rs_map_peek(ironpage_map, &blocks->keys[i], &entry) == IRONPAGE_RS_MISSING;
	if (is_absent && end != InvalidXLogRecPtr)
	{
		ironpage_raise(&ironpage_shared->applied_lsn, end);
		for (int i = 0; i < blocks->count; i++)
			ironpage_raise(slot_of(&blocks->keys[i]), end);
	}
	while (held > 0)
		LWLockRelease(locks[--held]);
	return is_absent;
}

/*
 * As in stock redo, bits are cleared before the page changes, and set afterwards. If a session reads one of the pages meanwhile,
 * stock redo repeats the first half, which does no harm.
 */
static bool
skip_with_map(const Blocks *blocks, const Effects *effects, XLogRecPtr end)
{
	Relation	relation = CreateFakeRelcacheEntry(ironpage_locator_of(&blocks->keys[0]));
	BlockNumber pages[2] = {blocks->keys[0].block, blocks->keys[blocks->count - 1].block};
	Buffer		map = InvalidBuffer;
	bool		is_skipped;

	for (int i = 0; i < 2; i++)
	{
		if (effects->cleared[i] == 0)
			continue;
		visibilitymap_pin(relation, pages[i], &map);
		visibilitymap_clear(relation, pages[i], map, effects->cleared[i]);
	}
	if (effects->set != 0)
		visibilitymap_pin(relation, pages[0], &map);
	is_skipped = are_absent(blocks, end);
	if (is_skipped && effects->set != 0)
		visibilitymap_set(relation, pages[0], InvalidBuffer, end, map, effects->conflict, effects->set);
	ReleaseBuffer(map);
	FreeFakeRelcacheEntry(relation);
	return is_skipped;
}

bool
ironpage_skip(XLogReaderState *record)
{
	Effects		effects = {0};
	Blocks		blocks = {0};
	bool		changes_map;

	if (!find_effects(record, &effects) || !find_blocks(record, &blocks))
		return false;
	changes_map = (effects.cleared[0] | effects.cleared[1] | effects.set) != 0;
	if ((changes_map || TransactionIdIsValid(effects.conflict)) && !are_absent(&blocks, InvalidXLogRecPtr))
		return false;
	if (InHotStandby && TransactionIdIsValid(effects.conflict))
		ironpage_resolve_conflict(effects.conflict, ironpage_locator_of(&blocks.keys[0]));
	if (changes_map ? !skip_with_map(&blocks, &effects, record->EndRecPtr) : !are_absent(&blocks, record->EndRecPtr))
		return false;
	ironpage_count(IPC_SKIPPED_RECORDS);
	return true;
}
