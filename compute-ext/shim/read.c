/*
 * read.c: the storage manager's reads.
 *
 * A block is read from the local file only if the cache map knows it. The partition's lock is held during the file
 * access, so that no punch, truncation or store comes in between. It is never held while waiting for the pageserver.
 *
 * Postgres 15 and 16 ask for one block at a time, later versions for up to io_combine_limit neighbouring blocks.
 */
#include "smgr.h"

#include "access/xlog.h"
#include "storage/proc.h"

/* The blocks that a call has yet to read. */
typedef struct Read
{
	SMgrRelation reln;
	IronpageKey key;			/* of the first one */
	void	  **pages;
	uint32		count;
	bool		may_wait;		/* false once the first block was waited for, or fetched, in vain */
} Read;

static void
advance(Read *read, uint32 done)
{
	read->key.block += done;
	read->pages += done;
	read->count -= done;
	read->may_wait |= done > 0;
}

static void
copy_fetched(const Read *read, const IronpageFetched *fetched, uint32 count)
{
	for (uint32 i = 0; i < count; i++)
		memcpy(read->pages[i], fetched->pages + (size_t) i * BLCKSZ, BLCKSZ);
}

/* ---- from the cache ---- */

/*
 * The local file does not hold the bytes that were stored there. Forgets the block, so that it is read from the
 * pageserver, or raises an error if only the local file had it.
 */
static void
handle_mismatch(SMgrRelation reln, const IronpageKey *key, const IronpageEntry *entry, uint32 found_crc)
{
	LWLock	   *lock = ironpage_lock_of(key);
	IronpagePath path = ironpage_path(reln->smgr_rlocator.locator, (ForkNumber) key->fork);
	IronpageView view;
	IronpageEntry now;
	int			pin;

	ironpage_count(IPC_CRC_MISMATCHES);
	ironpage_view_now(&view);
	pin = ironpage_rs_pin_now(entry, &view);
	if (pin != IPV_FREE)
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("block %u of \"%s\" is damaged in the local files, and there is no other copy", key->block, path.text),
				 errdetail("Its CRC is %08X, %08X was stored.", found_crc, entry->written.crc),
				 errhint("The transactions that wrote it are lost; restart the endpoint to continue from the last commit.")));
	ereport(WARNING,
			(errcode(ERRCODE_DATA_CORRUPTED),
			 errmsg("block %u of \"%s\" is damaged in the local files; reading it from the pageserver", key->block, path.text),
			 errdetail("Its CRC is %08X, %08X was stored.", found_crc, entry->written.crc)));

	/* The pageserver gets only flushed WAL. */
	if (entry->written.lwlsn != 0 && !RecoveryInProgress())
		XLogFlush(entry->written.lwlsn);
	LWLockAcquire(lock, LW_EXCLUSIVE);
	if (ironpage_rs_map_find(ironpage_map, key, &now) == 0 &&
		memcmp(&now.written, &entry->written, sizeof(IronpageWritten)) == 0)
	{
		ironpage_raise(&ironpage_shared->horizon, entry->written.lwlsn);
		ironpage_rs_map_remove(ironpage_map, key);
	}
	LWLockRelease(lock);
}

/* Reads the first blocks, as far as they are valid here. Returns false if the very first one is not. */
static bool
read_cached(Read *read)
{
	IronpageEntry entries[IRONPAGE_GROUP];
	IronpageKey key = read->key;
	uint32		most = Min(read->count, IRONPAGE_GROUP);
	uint32		found = 0;
	uint32		copied = 0;
	const char *received;
	IronpageLocked locked;

	ironpage_lock_run(&key, most, LW_SHARED, &locked);
	for (; found < most && ironpage_rs_map_find(ironpage_map, &key, &entries[found]) == 0; key.block++)
		found++;
	for (; copied < found && (received = ironpage_store_find(&entries[copied])) != NULL; copied++)
		memcpy(read->pages[copied], received, BLCKSZ);
	if (found > copied)
		mdreadv(read->reln, (ForkNumber) key.fork, read->key.block + copied, read->pages + copied, found - copied);
	ironpage_unlock_run(&locked);

	for (uint32 i = 0; i < found; i++)
	{
		uint32		crc = i < copied ? entries[i].written.crc : ironpage_rs_page_crc(read->pages[0]);

		if (unlikely(crc != entries[i].written.crc))
		{
			handle_mismatch(read->reln, &read->key, &entries[i], crc);
			break;
		}
		ironpage_count(IPC_HITS);
		if (ironpage_paranoid)
		{
			ironpage_begin_waiting();
			ironpage_compare(read->reln, (ForkNumber) key.fork, read->key.block, read->pages[0], &entries[i]);
			ironpage_end_waiting();
		}
		advance(read, 1);
	}
	return found > 0;
}

/* ---- from the pageserver ---- */

/* Requests the wanted blocks that are neither cached nor under way, except for the first `skipped`. */
static void
request_rest(const Read *read, uint32 skipped, uint32 wanted)
{
	IronpageKey next = read->key;

	if (skipped >= wanted)
		return;
	next.block += skipped;
	(void) ironpage_ahead_add_missing(&next, read->key.block + wanted);
	ironpage_ahead_send();
}

/*
 * Gets the first block, which is not valid here, together with the other missing blocks of the read and those that are
 * likely to be read next. All requests leave before the wait, so the read costs one round trip. `blocks` is the fork's size.
 *
 * The read does not advance if the block has become valid meanwhile, or if it was under way. The caller then looks into
 * the cache again. If the page could not be stored, the next attempt fetches it.
 */
static void
read_missing(Read *read, BlockNumber blocks)
{
	const IronpageKey *key = &read->key;
	IronpageKey second = *key;
	bool		reads_ahead = read->may_wait && CritSectionCount == 0;
	uint32		wanted = Min(read->count, blocks - key->block);
	uint32		count = reads_ahead ? ironpage_readahead_miss(key, blocks) : 1;
	IronpageFetched fetched;

	read->may_wait = false;
	if (reads_ahead && ironpage_ahead_covers(key))
	{
		request_rest(read, 1, wanted);
		ironpage_readahead_request(key, wanted, blocks);
		ironpage_await(key);
		return;
	}
	second.block++;
	count = Max(count, 1 + ironpage_missing_run(&second, Min(wanted, ironpage_rs_run_max()) - 1));
	if (reads_ahead)
		request_rest(read, count, wanted);

	/* All these blocks were seen to be missing by now. If the janitor has dropped one, it raised the horizon before. */
	fetched = ironpage_fetch(key, count, pg_atomic_read_u64(&ironpage_shared->horizon));
	if (reads_ahead)
		ironpage_readahead_request(key, Max(fetched.count, wanted), blocks);
	count = Min(fetched.count, Max(fetched.relation_blocks, key->block + 1) - key->block);
	copy_fetched(read, &fetched, Min(count, wanted));
	count = ironpage_store(key, &fetched, count);
	advance(read, Min(count, wanted));
}

/* Reads go on while the disk is full. Nothing was written to a fork without files, so the pageserver has its pages. */
static void
read_without_files(Read *read, BlockNumber blocks)
{
	ironpage_begin_waiting();
	while (read->count > 0 && read->key.block < blocks)
	{
		uint32		count = Min(Min(read->count, blocks - read->key.block), ironpage_rs_run_max());
		IronpageFetched fetched = ironpage_fetch(&read->key, count, pg_atomic_read_u64(&ironpage_shared->horizon));

		copy_fetched(read, &fetched, fetched.count);
		advance(read, fetched.count);
	}
	ironpage_end_waiting();
}

/* ---- the storage manager's functions ---- */

void
ironpage_readv(SMgrRelation reln, ForkNumber fork, BlockNumber first, void **pages, BlockNumber count)
{
	Read		read = {reln, ironpage_key(reln->smgr_rlocator.locator, fork, first), pages, count, true};
	IronpageFork *listed;
	uint64		generation;

	if (ironpage_probed(reln->smgr_rlocator.locator, IPP_READ))
	{
		ironpage_poison(pages[0]);
		return;
	}
	/* DELETE and VACUUM write much WAL without extending anything. */
	ironpage_begin_waiting();
	ironpage_ingest_throttle_block();
	ironpage_limit_read();
	ironpage_end_waiting();

	listed = ironpage_without_files(reln, fork);
	/* VACUUM needs the files now, because its truncation could only get them inside a critical section. */
	if (listed != NULL && !(MyProc != NULL && (MyProc->statusFlags & PROC_IN_VACUUM)) && !ironpage_fork_try_files(listed))
		read_without_files(&read, listed->blocks);
	if (read.count == 0)
		return;
	ironpage_have_files(reln, fork);
	if (fork != FSM_FORKNUM)
		for (IronpageKey key = read.key; key.block - read.key.block < read.count; key.block++)
			ironpage_remember_read(&key);

	while (read.count > 0 && !ironpage_is_local(reln->smgr_rlocator, fork, &generation))
	{
		BlockNumber blocks;

		if (read_cached(&read))
			continue;
		/* For a block beyond the end of the file, md.c raises the right error. */
		blocks = mdnblocks(reln, fork);
		if (read.key.block >= blocks)
		{
			mdreadv(reln, fork, read.key.block, read.pages, 1);
			advance(&read, 1);
		}
		else if (!ironpage_prewarm_await(&read.key))
		{
			ironpage_begin_waiting();
			read_missing(&read, blocks);
			ironpage_end_waiting();
		}
	}
	for (void **page = pages; page < read.pages && fork == MAIN_FORKNUM; page++)
		ironpage_unlogged_check(reln->smgr_rlocator.locator, *page);
	if (read.count > 0)
		mdreadv(reln, fork, read.key.block, read.pages, read.count);
}

bool
ironpage_prefetch(SMgrRelation reln, ForkNumber fork, BlockNumber first, int count)
{
	IronpageKey key = ironpage_key(reln->smgr_rlocator.locator, fork, first);
	uint64		generation;

	if (ironpage_probed(reln->smgr_rlocator.locator, IPP_PREFETCH))
		return true;
	if (ironpage_is_local(reln->smgr_rlocator, fork, &generation))
		return mdprefetch(reln, fork, first, count);

	/*
	 * Blocks that are not cached must not return false: recovery's prefetcher takes that for a missing file
	 * (XLogPrefetcherNextBlock).
	 */
	for (; key.block - first < count; key.block++)
	{
		BlockNumber start = key.block;

		while (key.block - first < count && ironpage_is_valid_here(&key))
			key.block++;
		if (key.block > start && !mdprefetch(reln, fork, start, key.block - start))
			return false;
	}
	return true;
}
