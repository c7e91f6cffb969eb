/*
 * sizes.c: notices when something other than Postgres has cut a relation's file short.
 *
 * Postgres takes a fork's size from its files. With a shorter file it would miss rows, and then add new pages in the place of
 * the old ones, in the WAL and so on the pageserver too. The CRCs of the cache map do not help, because nothing reads the blocks.
 *
 * Every scan asks for a size, so the table has no locks. A slot holds part of a fork's hash and a size that the fork has reached.
 * A fork that loses its slot to another is not checked until it grows again. Each start hashes with another seed.
 */
#include "forks.h"

#include <sys/mman.h>

#include "common/hashfn.h"

#define SLOTS (1 << 18)

static pg_atomic_uint64 *slots;
static uint64 seed;

/* The upper half of the result marks the fork, and its lower bits choose the slot. */
static uint64
hash_of(RelFileLocator locator, ForkNumber fork)
{
	IronpageKey key = ironpage_key(locator, fork, 0);

	return hash_bytes_extended((const unsigned char *) &key, sizeof(key), seed);
}

static BlockNumber
least_blocks(uint64 hash)
{
	uint64		slot = pg_atomic_read_u64(&slots[hash % SLOTS]);

	pg_read_barrier();
	return slot >> 32 == hash >> 32 ? (BlockNumber) slot : 0;
}

void
ironpage_sizes_create(void)
{
	slots = mmap(NULL, SLOTS * sizeof(*slots), PROT_READ | PROT_WRITE, MAP_SHARED | MAP_ANONYMOUS, -1, 0);
	if (slots == MAP_FAILED)
		ereport(FATAL, (errcode(ERRCODE_OUT_OF_MEMORY), errmsg("could not map the table of relation sizes: %m")));
	seed = ironpage_now_us();
}

void
ironpage_size_note(RelFileLocatorBackend relation, ForkNumber fork, BlockNumber blocks)
{
	uint64		hash = hash_of(relation.locator, fork);

	/* A temporary relation may have the number of another relation. The other forks hold no data that the pageserver serves. */
	if (!RelFileLocatorBackendIsTemp(relation) && (fork == MAIN_FORKNUM || fork == VISIBILITYMAP_FORKNUM))
		pg_atomic_exchange_u64(&slots[hash % SLOTS], (hash >> 32 << 32) | blocks);
}

void
ironpage_sizes_forget(void)
{
	for (int i = 0; i < SLOTS; i++)
		pg_atomic_write_u64(&slots[i], 0);
	pg_memory_barrier();
}

BlockNumber
ironpage_size_checked(SMgrRelation reln, ForkNumber fork)
{
	uint64		hash = hash_of(reln->smgr_rlocator.locator, fork);
	BlockNumber least = SmgrIsTemp(reln) ? 0 : least_blocks(hash);
	BlockNumber blocks = mdnblocks(reln, fork);

	/* A caller without a lock on the relation may have met a truncation. That has changed the slot first. */
	if (blocks < least && least_blocks(hash) == least && mdnblocks(reln, fork) < least)
		ereport(ERROR,
				(errcode(ERRCODE_DATA_CORRUPTED),
				 errmsg("file \"%s\" was cut from at least %u blocks to %u, and not by Postgres",
						ironpage_path(reln->smgr_rlocator.locator, fork).text, least, blocks),
				 errhint("Stop the endpoint and start it again, which replaces the files of logged tables. Check its disk.")));
	return blocks;
}
