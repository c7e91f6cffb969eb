/*
 * smgr.c: puts our functions in the place of Postgres's only storage manager, md.c.
 *
 * Postgres's own smgr.c calls md.c through a constant array with one element. We find this array in the
 * read-only-after-relocation part of the binary by the functions that it must contain, and overwrite it. The compiler
 * calls some members directly (open, init and the last one). We do not replace those, and selftest.c checks the others.
 *
 * A block is read from the local file only if the cache map knows it. The partition's lock is held during the file
 * access, so that no punch, truncation or store comes in between. It is never held while waiting for the pageserver.
 *
 * A fork may have no files yet (forks.c). So each function asks for them before it calls md.c, or answers without them.
 */
#include "ahead.h"

#include <link.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "access/xlog.h"
#include "common/relpath.h"
#include "miscadmin.h"
#include "storage/md.h"
#include "storage/proc.h"

/*
 * A copy of f_smgr from Postgres's smgr.c, which no header declares. Members and their order depend on the major
 * version. Minor releases have changed the prototypes, so `md` below takes the functions from md.h, and the compiler
 * compares them.
 */
typedef struct StorageManager
{
	void		(*init) (void);
	void		(*shutdown) (void);
	void		(*open) (SMgrRelation reln);
	void		(*close) (SMgrRelation reln, ForkNumber fork);
	void		(*create) (SMgrRelation reln, ForkNumber fork, bool redo);
	bool		(*exists) (SMgrRelation reln, ForkNumber fork);
	void		(*unlink) (RelFileNodeBackend node, ForkNumber fork, bool redo);
	void		(*extend) (SMgrRelation reln, ForkNumber fork, BlockNumber block, char *buffer, bool skip_fsync);
	bool		(*prefetch) (SMgrRelation reln, ForkNumber fork, BlockNumber block);
	void		(*read) (SMgrRelation reln, ForkNumber fork, BlockNumber block, char *buffer);
	void		(*write) (SMgrRelation reln, ForkNumber fork, BlockNumber block, char *buffer, bool skip_fsync);
	void		(*writeback) (SMgrRelation reln, ForkNumber fork, BlockNumber block, BlockNumber count);
	BlockNumber (*nblocks) (SMgrRelation reln, ForkNumber fork);
	void		(*truncate) (SMgrRelation reln, ForkNumber fork, BlockNumber old_blocks, BlockNumber blocks);
	void		(*immedsync) (SMgrRelation reln, ForkNumber fork);
} StorageManager;

static const StorageManager md = {
	mdinit, NULL, mdopen, mdclose, mdcreate, mdexists, mdunlink, mdextend, mdprefetch, mdread, mdwrite, mdwriteback,
	mdnblocks, mdtruncate, mdimmedsync
};

/*
 * Locks the block exclusively if the pageserver has the relation. Returns false, without a lock, if the relation is
 * plain local storage.
 *
 * A process that creates an init fork first increases the generation, and then forgets the relation's blocks, lock by
 * lock. So if the generation is still the same under the lock, that process will forget the block later. If it has
 * changed, the relation is classified again.
 */
static bool
lock_remote_block(SMgrRelation reln, const IronpageKey *key, LWLock **lock)
{
	uint64		generation;

	*lock = ironpage_lock_of(key);
	while (!ironpage_is_local(reln->smgr_rnode, (ForkNumber) key->fork, &generation))
	{
		LWLockAcquire(*lock, LW_EXCLUSIVE);
		if (generation == pg_atomic_read_u64(&ironpage_shared->init_generation))
			return true;
		LWLockRelease(*lock);
	}
	return false;
}

/* Returns the fork if it has no files yet. An open file is the quickest proof that it has some. */
static IronpageFork *
without_files(SMgrRelation reln, ForkNumber fork)
{
	return reln->md_num_open_segs[fork] > 0 ? NULL : ironpage_fork_without_files(reln->smgr_rnode, fork);
}

static void
have_files(SMgrRelation reln, ForkNumber fork)
{
	IronpageFork *listed = without_files(reln, fork);

	if (listed != NULL)
		ironpage_fork_make_files(listed);
}

/* ---- writing ---- */

/*
 * The local file need not survive a crash of the machine, so nothing is registered for fsync (skip_fsync). The page is
 * copied first, because other processes set hint bits in the buffer during the write, and the CRC must be that of the
 * stored bytes. The map's entry is written before the file: if the write fails, the CRC shows that the file does not
 * hold the page.
 */
static void
ironpage_write(SMgrRelation reln, ForkNumber fork, BlockNumber block, char *buffer, bool skip_fsync)
{
	IronpageKey key = ironpage_key(reln->smgr_rnode.node, fork, block);
	IronpageWritten written;
	PGAlignedBlock copy;
	LWLock	   *lock;

	if (ironpage_probed(reln->smgr_rnode.node, IPP_WRITE))
		return;
	have_files(reln, fork);
	if (!lock_remote_block(reln, &key, &lock))
	{
		md.write(reln, fork, block, buffer, skip_fsync);
		return;
	}
	memcpy(copy.data, buffer, BLCKSZ);
	written = ironpage_written_now(&key, copy.data);
	ironpage_put(&key, &written);
	md.write(reln, fork, block, copy.data, true);
	LWLockRelease(lock);
	ironpage_count(IPC_WRITES);
}

/*
 * Makes the blocks between the old end of the file and `block` valid, as zeros. Nobody has written them: hash indexes
 * and copies of databases extend files this way. The pageserver may still have their contents from before a truncation.
 */
static void
fill_gap(SMgrRelation reln, ForkNumber fork, BlockNumber block)
{
	static const PGAlignedBlock zeros;
	BlockNumber end = md.nblocks(reln, fork);

	for (BlockNumber gap = end; gap < block; gap++)
	{
		IronpageKey key = ironpage_key(reln->smgr_rnode.node, fork, gap);
		IronpageWritten written = ironpage_written_now(&key, zeros.data);
		LWLock	   *lock;

		if (!lock_remote_block(reln, &key, &lock))
			return;
		ironpage_put(&key, &written);
		LWLockRelease(lock);
	}
}

static void
ironpage_extend(SMgrRelation reln, ForkNumber fork, BlockNumber block, char *buffer, bool skip_fsync)
{
	IronpageKey key = ironpage_key(reln->smgr_rnode.node, fork, block);
	IronpageWritten written;
	PGAlignedBlock copy;
	LWLock	   *lock;
	uint64		generation;

	if (ironpage_probed(reln->smgr_rnode.node, IPP_EXTEND))
		return;
	have_files(reln, fork);
	if (!ironpage_is_local(reln->smgr_rnode, fork, &generation))
	{
		ironpage_cache_throttle();
		ironpage_wal_throttle_extend();
		ironpage_ingest_throttle_block();
		ironpage_limit_extend();
		fill_gap(reln, fork, block);
	}
	if (!lock_remote_block(reln, &key, &lock))
	{
		md.extend(reln, fork, block, buffer, skip_fsync);
		return;
	}
	memcpy(copy.data, buffer, BLCKSZ);
	written = ironpage_written_now(&key, copy.data);
	ironpage_put(&key, &written);
	md.extend(reln, fork, block, copy.data, true);
	LWLockRelease(lock);
	ironpage_count(IPC_WRITES);
}

/* ---- reading ---- */

/*
 * The local file does not hold the bytes that were stored there. Forgets the block, so that it is read from the
 * pageserver, or raises an error if only the local file had it.
 */
static void
handle_mismatch(SMgrRelation reln, const IronpageKey *key, const IronpageEntry *entry, uint32 found_crc)
{
	LWLock	   *lock = ironpage_lock_of(key);
	char	   *path = relpath(reln->smgr_rnode, (ForkNumber) key->fork);
	IronpageView view;
	IronpageEntry now;
	int			pin;

	ironpage_count(IPC_CRC_MISMATCHES);
	ironpage_view_now(&view);
	pin = ironpage_rs_pin_now(entry, &view);
	if (pin != IPV_FREE)
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("block %u of \"%s\" is damaged in the local files, and there is no other copy", key->block, path),
				 errdetail("Its CRC is %08X, %08X was stored.", found_crc, entry->written.crc),
				 errhint("The transactions that wrote it are lost; restart the endpoint to continue from the last commit.")));
	ereport(WARNING,
			(errcode(ERRCODE_DATA_CORRUPTED),
			 errmsg("block %u of \"%s\" is damaged in the local files; reading it from the pageserver", key->block, path),
			 errdetail("Its CRC is %08X, %08X was stored.", found_crc, entry->written.crc)));
	pfree(path);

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

/*
 * Gets a block that is not valid here, together with blocks that are likely to be read next. Returns false if the caller
 * should look into the cache again: because the block has become valid meanwhile, or because it was under way. In the
 * second case it clears `may_wait`, so that a page which cannot be stored is fetched at the next attempt.
 */
static bool
fetch_run(const IronpageKey *key, BlockNumber blocks, char *buffer, bool *may_wait)
{
	/* Whoever dropped this block raised the horizon before. For the other blocks, ironpage_store() checks it again. */
	XLogRecPtr	horizon = pg_atomic_read_u64(&ironpage_shared->horizon);
	bool		reads_ahead = *may_wait && CritSectionCount == 0;
	uint32		count = reads_ahead ? ironpage_readahead_miss(key, blocks) : 1;
	IronpageFetched fetched;

	*may_wait = false;
	if (reads_ahead && ironpage_ahead_covers(key))
	{
		ironpage_readahead_request(key, 1, blocks);
		ironpage_await(key);
		return false;
	}
	fetched = ironpage_fetch(key, count, horizon);
	if (reads_ahead)
		ironpage_readahead_request(key, fetched.count, blocks);
	memcpy(buffer, fetched.pages, BLCKSZ);
	return ironpage_store(key, &fetched, Min(fetched.count, Max(fetched.relation_blocks, key->block + 1) - key->block));
}

static void
ironpage_read(SMgrRelation reln, ForkNumber fork, BlockNumber block, char *buffer)
{
	IronpageKey key = ironpage_key(reln->smgr_rnode.node, fork, block);
	IronpageFork *listed;
	uint64		generation;
	bool		may_wait = true;

	if (ironpage_probed(reln->smgr_rnode.node, IPP_READ))
	{
		ironpage_poison(buffer);
		return;
	}
	/* DELETE and VACUUM write much WAL without extending anything. */
	ironpage_ingest_throttle_block();
	ironpage_limit_read();
	listed = without_files(reln, fork);
	/* VACUUM needs the files now, because its truncation could only get them inside a critical section. */
	if (listed != NULL && block < listed->blocks && !(MyProc != NULL && (MyProc->statusFlags & PROC_IN_VACUUM)) &&
		!ironpage_fork_try_files(listed))
	{
		/* Reads go on while the disk is full. Nothing was written to this fork, so the pageserver has the page. */
		memcpy(buffer, ironpage_fetch(&key, 1, pg_atomic_read_u64(&ironpage_shared->horizon)).pages, BLCKSZ);
		return;
	}
	have_files(reln, fork);
	if (fork != FSM_FORKNUM)
		ironpage_remember_read(&key);
	for (;;)
	{
		LWLock	   *lock = ironpage_lock_of(&key);
		IronpageEntry entry;
		BlockNumber blocks;

		if (ironpage_is_local(reln->smgr_rnode, fork, &generation))
		{
			md.read(reln, fork, block, buffer);
			return;
		}

		LWLockAcquire(lock, LW_SHARED);
		if (ironpage_rs_map_find(ironpage_map, &key, &entry) == 0)
		{
			uint32		crc;

			md.read(reln, fork, block, buffer);
			LWLockRelease(lock);
			crc = ironpage_rs_page_crc(buffer);
			if (likely(crc == entry.written.crc))
			{
				ironpage_count(IPC_HITS);
				if (ironpage_paranoid)
					ironpage_compare(reln, fork, block, buffer, &entry);
				return;
			}
			handle_mismatch(reln, &key, &entry, crc);
			continue;
		}
		LWLockRelease(lock);

		/* The block is beyond the end of the file. md.c raises the right error. */
		blocks = md.nblocks(reln, fork);
		if (block >= blocks)
		{
			md.read(reln, fork, block, buffer);
			return;
		}

		if (!ironpage_prewarm_await(&key) && fetch_run(&key, blocks, buffer, &may_wait))
			return;
	}
}

static bool
ironpage_prefetch(SMgrRelation reln, ForkNumber fork, BlockNumber block)
{
	IronpageKey key = ironpage_key(reln->smgr_rnode.node, fork, block);
	uint64		generation;

	if (ironpage_probed(reln->smgr_rnode.node, IPP_PREFETCH))
		return true;
	if (ironpage_is_local(reln->smgr_rnode, fork, &generation))
		return md.prefetch(reln, fork, block);

	/*
	 * Blocks that are not cached must not return false: recovery's prefetcher takes that for a missing file
	 * (XLogPrefetcherNextBlock).
	 */
	return ironpage_is_valid_here(&key) ? md.prefetch(reln, fork, block) : true;
}

/* Starts write-back only for plain local storage. Cached copies of pages may stay in memory as long as the kernel likes. */
static void
ironpage_writeback(SMgrRelation reln, ForkNumber fork, BlockNumber block, BlockNumber count)
{
	uint64		generation;

	if (ironpage_is_local(reln->smgr_rnode, fork, &generation))
		md.writeback(reln, fork, block, count);
}

/* ---- files ---- */

static bool
ironpage_exists(SMgrRelation reln, ForkNumber fork)
{
	return ironpage_probed(reln->smgr_rnode.node, IPP_EXISTS) || without_files(reln, fork) != NULL || md.exists(reln, fork);
}

static void
ironpage_create(SMgrRelation reln, ForkNumber fork, bool redo)
{
	RelFileNode node = reln->smgr_rnode.node;

	if (ironpage_probed(node, IPP_CREATE))
		return;
	/* If the fork exists, md.c must find that out. */
	have_files(reln, fork);
	md.create(reln, fork, redo);

	/*
	 * Only now is the relation known to be unlogged: an index builds its main fork before (index_build in
	 * catalog/index.c). The local file holds all its pages, because the transaction that wrote them is still running,
	 * and pins them.
	 */
	if (fork == INIT_FORKNUM && !SmgrIsTemp(reln))
	{
		pg_atomic_fetch_add_u64(&ironpage_shared->init_generation, 1);
		if (md.exists(reln, MAIN_FORKNUM))
			ironpage_forget(node, MAIN_FORKNUM, 0, md.nblocks(reln, MAIN_FORKNUM));
		if (md.exists(reln, VISIBILITYMAP_FORKNUM))
			ironpage_forget(node, VISIBILITYMAP_FORKNUM, 0, md.nblocks(reln, VISIBILITYMAP_FORKNUM));
	}
}

/* Returns the number of blocks in a fork by the sizes of its files: when a fork is removed, there is no SMgrRelation any more. */
static BlockNumber
blocks_on_disk(RelFileNode node, ForkNumber fork)
{
	char	   *path = relpathperm(node, fork);
	char		segment_path[MAXPGPATH];
	uint64		blocks = 0;
	struct stat status;

	for (uint32 segment = 0;; segment++)
	{
		if (segment == 0)
			strlcpy(segment_path, path, sizeof(segment_path));
		else
			snprintf(segment_path, sizeof(segment_path), "%s.%u", path, segment);
		if (stat(segment_path, &status) != 0)
			break;
		blocks = (uint64) segment * RELSEG_SIZE + (status.st_size + BLCKSZ - 1) / BLCKSZ;
	}
	pfree(path);
	return (BlockNumber) Min(blocks, MaxBlockNumber);
}

static void
ironpage_unlink(RelFileNodeBackend node, ForkNumber fork, bool redo)
{
	if (ironpage_probed(node.node, IPP_UNLINK))
		return;
	if (!RelFileNodeBackendIsTemp(node))
	{
		ForkNumber	first = fork == InvalidForkNumber ? MAIN_FORKNUM : fork;
		ForkNumber	last = fork == InvalidForkNumber ? MAX_FORKNUM : fork;

		for (ForkNumber each = first; each <= last; each++)
		{
			if (each != MAIN_FORKNUM && each != VISIBILITYMAP_FORKNUM)
				continue;
			ironpage_fork_remove(node.node, each);
			ironpage_forget(node.node, each, 0, blocks_on_disk(node.node, each));
		}
	}
	md.unlink(node, fork, redo);
	if (!RelFileNodeBackendIsTemp(node) && (fork == INIT_FORKNUM || fork == InvalidForkNumber))
		pg_atomic_fetch_add_u64(&ironpage_shared->init_generation, 1);
}

/* Answers like md.c, except for the probe relation, whose size smgrtruncate() asks for first. */
static BlockNumber
ironpage_nblocks(SMgrRelation reln, ForkNumber fork)
{
	IronpageFork *listed;

	/*
	 * Every scan asks for the size first. So Postgres's launcher of subscription workers waits here before it reads its
	 * catalog.
	 */
	ironpage_subscriptions_hold_launcher();
	if (ironpage_probed(reln->smgr_rnode.node, IPP_NBLOCKS))
		return 0;
	listed = without_files(reln, fork);
	return listed != NULL ? listed->blocks : md.nblocks(reln, fork);
}

/*
 * The caller has locked the relation against everybody, and its buffers are gone. ironpage_fork_shrink() stops those
 * that store blocks without that lock. So nothing stores a block between the last two steps, and the janitor does not
 * punch blocks that the map does not know.
 */
static void
ironpage_truncate(SMgrRelation reln, ForkNumber fork, BlockNumber old_blocks, BlockNumber blocks)
{
	if (ironpage_probed(reln->smgr_rnode.node, IPP_TRUNCATE))
		return;

	/* mdtruncate() only cuts segments that mdnblocks() has opened, and `old_blocks` may have come from the list of forks. */
	have_files(reln, fork);
	(void) md.nblocks(reln, fork);
	if (!SmgrIsTemp(reln) && old_blocks > blocks)
	{
		ironpage_fork_shrink(reln->smgr_rnode.node, fork);
		ironpage_forget(reln->smgr_rnode.node, fork, blocks, old_blocks - blocks);
	}
	md.truncate(reln, fork, old_blocks, blocks);
}

/* ---- taking md.c's place ---- */

typedef struct Search
{
	StorageManager *found;
	int			matches;
} Search;

/* Searches the RELRO segment of the main program, which dl_iterate_phdr() reports first, with an empty name. */
static int
search_program(struct dl_phdr_info *info, size_t size, void *argument)
{
	Search	   *search = argument;

	if (info->dlpi_name[0] != '\0')
		return 0;
	for (int i = 0; i < info->dlpi_phnum; i++)
	{
		const		ElfW(Phdr) * header = &info->dlpi_phdr[i];
		uintptr_t	at = (info->dlpi_addr + header->p_vaddr + 7) & ~(uintptr_t) 7;
		uintptr_t	end = info->dlpi_addr + header->p_vaddr + header->p_memsz;

		if (header->p_type != PT_GNU_RELRO)
			continue;
		for (; at + sizeof(md) <= end; at += sizeof(void *))
		{
			if (memcmp((void *) at, &md, sizeof(md)) == 0)
			{
				search->found = (StorageManager *) at;
				search->matches++;
			}
		}
	}
	return 1;
}

void
ironpage_smgr_install(void)
{
	uintptr_t	page_size = sysconf(_SC_PAGESIZE);
	Search		search = {0};
	uintptr_t	start,
				end;

	dl_iterate_phdr(search_program, &search);
	if (search.matches != 1)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("ironpage found %d storage manager tables in this Postgres binary, but expected one", search.matches),
				 errdetail("It was built for %s, and works only with servers of the same layout.", PG_VERSION_STR),
				 errhint("Use the server of PostgreSQL 15 of Debian or the PGDG packages, and build again with ./dev build.")));

	start = (uintptr_t) search.found & ~(page_size - 1);
	end = ((uintptr_t) search.found + sizeof(md) + page_size - 1) & ~(page_size - 1);
	if (mprotect((void *) start, end - start, PROT_READ | PROT_WRITE) != 0)
		ereport(FATAL,
				(errmsg("could not make the storage manager table writable: %m"),
				 errhint("A security policy forbids mprotect(2) for this process; allow it for the endpoint's Postgres.")));
	search.found->create = ironpage_create;
	search.found->exists = ironpage_exists;
	search.found->unlink = ironpage_unlink;
	search.found->extend = ironpage_extend;
	search.found->prefetch = ironpage_prefetch;
	search.found->read = ironpage_read;
	search.found->write = ironpage_write;
	search.found->writeback = ironpage_writeback;
	search.found->nblocks = ironpage_nblocks;
	search.found->truncate = ironpage_truncate;
	if (mprotect((void *) start, end - start, PROT_READ) != 0)
		ereport(FATAL, (errmsg("could not make the storage manager table read-only again: %m")));
}
