/*
 * smgr.c: puts our functions in the place of Postgres's only storage manager, md.c.
 *
 * Postgres's own smgr.c calls md.c through a constant array with one element. We find this array in the
 * read-only-after-relocation part of the binary by the functions that it must contain, and overwrite it. The compiler
 * calls some members directly (open, init and the last one). We do not replace those, and selftest.c checks the others.
 *
 * A block is written while its partition of the cache map is locked. read.c has the reads, and version.c the array's
 * layout in each version of Postgres.
 *
 * A fork may have no files yet (forks.c). So each function asks for them before it calls md.c, or answers without them.
 */
#include "smgr.h"

#include <link.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

/*
 * Locks up to IRONPAGE_GROUP blocks exclusively if the pageserver has the relation. Returns false, without a lock, if the
 * relation is plain local storage.
 *
 * A process that creates an init fork first increases the generation, and then forgets the relation's blocks, lock by
 * lock. So if the generation is still the same under the lock, that process will forget the block later. If it has
 * changed, the relation is classified again.
 */
static bool
lock_remote_blocks(SMgrRelation reln, const IronpageKey *first, uint32 count, IronpageLocked *locked)
{
	uint64		generation;

	while (!ironpage_is_local(reln->smgr_rlocator, (ForkNumber) first->fork, &generation))
	{
		ironpage_lock_run(first, count, LW_EXCLUSIVE, locked);
		if (generation == pg_atomic_read_u64(&ironpage_shared->init_generation))
			return true;
		ironpage_unlock_run(locked);
	}
	return false;
}

/* ---- writing ---- */

/*
 * The local file need not survive a crash of the machine, so nothing is registered for fsync (skip_fsync). The page is
 * copied first, because other processes set hint bits in the buffer during the write, and the CRC must be that of the
 * stored bytes. The map's entry is written before the file: if the write fails, the CRC shows that the file does not
 * hold the page.
 */
static void
write_block(SMgrRelation reln, ForkNumber fork, BlockNumber block, const void *page, bool skip_fsync)
{
	IronpageKey key = ironpage_key(reln->smgr_rlocator.locator, fork, block);
	IronpageWritten written;
	PGIOAlignedBlock copy;
	IronpageLocked locked;

	if (!lock_remote_blocks(reln, &key, 1, &locked))
	{
		mdwritev(reln, fork, block, &page, 1, skip_fsync);
		return;
	}
	memcpy(copy.data, page, BLCKSZ);
	written = ironpage_written_now(&key, copy.data);
	ironpage_put(&key, &written);
	mdwritev(reln, fork, block, (const void *[]) {copy.data}, 1, true);
	ironpage_unlock_run(&locked);
	ironpage_count(IPC_WRITES);
}

/* Up to version 18, Postgres itself only ever passes one page (smgrwrite in storage/smgr.h). */
void
ironpage_writev(SMgrRelation reln, ForkNumber fork, BlockNumber first, const void **pages, BlockNumber count, bool skip_fsync)
{
	if (ironpage_probed(reln->smgr_rlocator.locator, IPP_WRITE))
		return;
	ironpage_have_files(reln, fork);
	for (BlockNumber i = 0; i < count; i++)
		write_block(reln, fork, first + i, pages[i], skip_fsync);
}

/* Makes blocks valid, as zeros. The caller holds their locks. */
static void
put_zeros(IronpageKey key, uint32 count)
{
	static const PGAlignedBlock zeros;
	IronpageWritten written = ironpage_written_now(&key, zeros.data);

	for (uint32 i = 0; i < count; i++, key.block++)
		ironpage_put(&key, &written);
}

/*
 * Makes the blocks between the old end of the file and `block` valid, as zeros. Nobody has written them: hash indexes
 * and copies of databases extend files this way. The pageserver may still have their contents from before a truncation.
 */
static void
fill_gap(SMgrRelation reln, ForkNumber fork, BlockNumber block)
{
	for (BlockNumber gap = ironpage_size_checked(reln, fork); gap < block; gap++)
	{
		IronpageKey key = ironpage_key(reln->smgr_rlocator.locator, fork, gap);
		IronpageLocked locked;

		if (!lock_remote_blocks(reln, &key, 1, &locked))
			return;
		put_zeros(key, 1);
		ironpage_unlock_run(&locked);
	}
}

/* Slows the writer down, if need be, by the same time for each block. */
static void
prepare_extension(SMgrRelation reln, ForkNumber fork, BlockNumber first, int count)
{
	uint64		generation;

	ironpage_have_files(reln, fork);
	if (ironpage_is_local(reln->smgr_rlocator, fork, &generation))
		return;
	ironpage_begin_waiting();
	for (int i = 0; i < count; i++)
	{
		ironpage_cache_throttle();
		ironpage_wal_throttle_extend();
		ironpage_ingest_throttle_block();
	}
	ironpage_limit_extend();
	ironpage_end_waiting();
	fill_gap(reln, fork, first);
}

void
ironpage_extend(SMgrRelation reln, ForkNumber fork, BlockNumber block, const void *page, bool skip_fsync)
{
	IronpageKey key = ironpage_key(reln->smgr_rlocator.locator, fork, block);
	IronpageWritten written;
	PGIOAlignedBlock copy;
	IronpageLocked locked;

	if (ironpage_probed(reln->smgr_rlocator.locator, IPP_EXTEND))
		return;
	prepare_extension(reln, fork, block, 1);
	if (!lock_remote_blocks(reln, &key, 1, &locked))
	{
		mdextend(reln, fork, block, page, skip_fsync);
		return;
	}
	memcpy(copy.data, page, BLCKSZ);
	written = ironpage_written_now(&key, copy.data);
	ironpage_put(&key, &written);
	mdextend(reln, fork, block, copy.data, true);
	ironpage_unlock_run(&locked);
	ironpage_size_note(reln->smgr_rlocator, fork, block + 1);
	ironpage_count(IPC_WRITES);
}

/*
 * From Postgres 16 on, the buffer manager adds all blocks this way, up to 64 at once (ExtendBufferedRelShared in
 * storage/buffer/bufmgr.c). No WAL record tells of them, so they must be valid here as in fill_gap().
 */
void
ironpage_zeroextend(SMgrRelation reln, ForkNumber fork, BlockNumber first, int count, bool skip_fsync)
{
	IronpageKey key = ironpage_key(reln->smgr_rlocator.locator, fork, first);

	if (ironpage_probed(reln->smgr_rlocator.locator, IPP_ZERO_EXTEND))
		return;
	prepare_extension(reln, fork, first, count);
	while (count > 0)
	{
		int			length = Min(count, IRONPAGE_GROUP);
		IronpageLocked locked;

		if (!lock_remote_blocks(reln, &key, length, &locked))
		{
			mdzeroextend(reln, fork, key.block, count, skip_fsync);
			return;
		}
		put_zeros(key, length);
		mdzeroextend(reln, fork, key.block, length, true);
		ironpage_unlock_run(&locked);
		ironpage_count_many(IPC_WRITES, length);
		key.block += length;
		count -= length;
		ironpage_size_note(reln->smgr_rlocator, fork, key.block);
	}
}

/* Starts write-back only for plain local storage. Cached copies of pages may stay in memory as long as the kernel likes. */
void
ironpage_writeback(SMgrRelation reln, ForkNumber fork, BlockNumber block, BlockNumber count)
{
	uint64		generation;

	if (ironpage_is_local(reln->smgr_rlocator, fork, &generation))
		mdwriteback(reln, fork, block, count);
}

/* ---- files ---- */

bool
ironpage_exists(SMgrRelation reln, ForkNumber fork)
{
	return ironpage_probed(reln->smgr_rlocator.locator, IPP_EXISTS) || ironpage_without_files(reln, fork) != NULL ||
		mdexists(reln, fork);
}

void
ironpage_create(SMgrRelation reln, ForkNumber fork, bool redo)
{
	RelFileLocator locator = reln->smgr_rlocator.locator;

	if (ironpage_probed(locator, IPP_CREATE))
		return;
	/* If the fork exists, md.c must find that out. */
	ironpage_have_files(reln, fork);
	mdcreate(reln, fork, redo);
	if (!SmgrIsTemp(reln))
		ironpage_images_note_fork(locator, fork);
	if (fork == MAIN_FORKNUM)
		ironpage_unlogged_note_created(locator);

	/*
	 * Only now is the relation known to be unlogged: an index builds its main fork before (index_build in
	 * catalog/index.c). The local file holds all its pages, because the transaction that wrote them is still running,
	 * and pins them.
	 */
	if (fork == INIT_FORKNUM && !SmgrIsTemp(reln))
	{
		pg_atomic_fetch_add_u64(&ironpage_shared->init_generation, 1);
		if (mdexists(reln, MAIN_FORKNUM))
			ironpage_forget(locator, MAIN_FORKNUM, 0, mdnblocks(reln, MAIN_FORKNUM));
		if (mdexists(reln, VISIBILITYMAP_FORKNUM))
			ironpage_forget(locator, VISIBILITYMAP_FORKNUM, 0, mdnblocks(reln, VISIBILITYMAP_FORKNUM));
	}
}

/* Returns the number of blocks in a fork by the sizes of its files: when a fork is removed, there is no SMgrRelation any more. */
static BlockNumber
blocks_on_disk(RelFileLocator locator, ForkNumber fork)
{
	IronpagePath path = ironpage_path(locator, fork);
	char		segment_path[MAXPGPATH];
	uint64		blocks = 0;
	struct stat status;

	for (uint32 segment = 0;; segment++)
	{
		if (segment == 0)
			strlcpy(segment_path, path.text, sizeof(segment_path));
		else
			snprintf(segment_path, sizeof(segment_path), "%s.%u", path.text, segment);
		if (stat(segment_path, &status) != 0)
			break;
		blocks = (uint64) segment * RELSEG_SIZE + (status.st_size + BLCKSZ - 1) / BLCKSZ;
	}
	return (BlockNumber) Min(blocks, MaxBlockNumber);
}

void
ironpage_unlink(RelFileLocatorBackend relation, ForkNumber fork, bool redo)
{
	if (ironpage_probed(relation.locator, IPP_UNLINK))
		return;
	if (!RelFileLocatorBackendIsTemp(relation))
	{
		ForkNumber	first = fork == InvalidForkNumber ? MAIN_FORKNUM : fork;
		ForkNumber	last = fork == InvalidForkNumber ? MAX_FORKNUM : fork;

		for (ForkNumber each = first; each <= last; each++)
		{
			if (each != MAIN_FORKNUM && each != VISIBILITYMAP_FORKNUM)
				continue;
			ironpage_fork_remove(relation.locator, each);
			ironpage_size_note(relation, each, 0);
			ironpage_forget(relation.locator, each, 0, blocks_on_disk(relation.locator, each));
		}
	}
	mdunlink(relation, fork, redo);
	if (!RelFileLocatorBackendIsTemp(relation) && (fork == INIT_FORKNUM || fork == InvalidForkNumber))
		pg_atomic_fetch_add_u64(&ironpage_shared->init_generation, 1);
}

/* Answers like md.c, also for forks that have no files yet. */
BlockNumber
ironpage_nblocks(SMgrRelation reln, ForkNumber fork)
{
	IronpageFork *listed;

	/*
	 * Every scan asks for the size first. So Postgres's launcher of subscription workers waits here before it reads its
	 * catalog.
	 */
	ironpage_begin_waiting();
	ironpage_subscriptions_hold_launcher();
	ironpage_end_waiting();
	if (ironpage_probed(reln->smgr_rlocator.locator, IPP_NBLOCKS))
		return 0;
	listed = ironpage_without_files(reln, fork);
	return listed != NULL ? listed->blocks : ironpage_size_checked(reln, fork);
}

/*
 * The caller has locked the relation against everybody, and its buffers are gone. ironpage_fork_shrink() stops those
 * that store blocks without that lock. So nothing stores a block between the last two steps, and the janitor does not
 * punch blocks that the map does not know.
 */
void
ironpage_truncate(SMgrRelation reln, ForkNumber fork, BlockNumber old_blocks, BlockNumber blocks)
{
	if (ironpage_probed(reln->smgr_rlocator.locator, IPP_TRUNCATE))
		return;

	/* mdtruncate() only cuts segments that mdnblocks() has opened, and `old_blocks` may have come from the list of forks. */
	ironpage_have_files(reln, fork);
	(void) mdnblocks(reln, fork);
	if (!SmgrIsTemp(reln) && old_blocks > blocks)
	{
		ironpage_fork_shrink(reln->smgr_rlocator.locator, fork);
		ironpage_forget(reln->smgr_rlocator.locator, fork, blocks, old_blocks - blocks);
	}
	ironpage_size_note(reln->smgr_rlocator, fork, Min(blocks, old_blocks));
	mdtruncate(reln, fork, old_blocks, blocks);
}

/* ---- taking md.c's place ---- */

typedef struct Search
{
	IronpageTables tables;
	void	   *found;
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
		for (; at + search->tables.size <= end; at += sizeof(void *))
		{
			if (memcmp((void *) at, search->tables.stock, search->tables.size) == 0)
			{
				search->found = (void *) at;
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
	Search		search = {ironpage_storage_tables()};
	uintptr_t	start,
				end;

	dl_iterate_phdr(search_program, &search);
	if (search.matches != 1)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("ironpage found %d storage manager tables in this Postgres binary, but expected one", search.matches),
				 errdetail("It was built for %s, and works only with servers of the same layout.", PG_VERSION_STR),
				 errhint(IRONPAGE_OTHER_SERVER_HINT)));

	start = (uintptr_t) search.found & ~(page_size - 1);
	end = ((uintptr_t) search.found + search.tables.size + page_size - 1) & ~(page_size - 1);
	if (mprotect((void *) start, end - start, PROT_READ | PROT_WRITE) != 0)
		ereport(FATAL,
				(errmsg("could not make the storage manager table writable: %m"),
				 errhint("A security policy forbids mprotect(2) for this process; allow it for the endpoint's Postgres.")));
	memcpy(search.found, search.tables.ours, search.tables.size);
	if (mprotect((void *) start, end - start, PROT_READ) != 0)
		ereport(FATAL, (errmsg("could not make the storage manager table read-only again: %m")));
}
