/*
 * cache.c: the map of valid blocks, which all processes share, and what it notes of each written page.
 */
#include "cache.h"
#include "monitor.h"

#include <sys/mman.h>
#include <unistd.h>

#include "access/transam.h"
#include "access/xlog.h"
#include "miscadmin.h"
#include "port/pg_bitutils.h"
#include "portability/instr_time.h"
#include "storage/procarray.h"

/* Bounds of the map. Unused entries take address space, but no memory. */
#define BUCKETS_MIN		(1 << 14)
#define BUCKETS_MAX		(1 << 26)
#define CAPACITY_MAX	(1 << 27)	/* entries: 1 TiB of cached pages */
#define CAPACITY_MIN	(1 << 18)

/* Relations whose classification each process remembers. */
#define CLASSES 1024

void	   *ironpage_map;
uint64		ironpage_map_capacity = CAPACITY_MAX;

typedef struct Class
{
	RelFileLocator locator;
	uint64		generation;		/* 0: slot never used */
	bool		local;
} Class;

static Class classes[CLASSES];

/*
 * Maps address space that only takes memory where it is touched. With vm.overcommit_memory = 2, which PostgreSQL's
 * manual advises, the kernel counts an anonymous mapping as a whole at once, but never a memfd (shmem_acct_blocks,
 * mm/shmem.c).
 */
static void *
map_memory(size_t size)
{
	void	   *memory = MAP_FAILED;
	int			fd = memfd_create("ironpage cache map", MFD_CLOEXEC);

	if (fd < 0)
		return MAP_FAILED;
	if (ftruncate(fd, size) == 0)
		memory = mmap(NULL, size, PROT_READ | PROT_WRITE, MAP_SHARED, fd, 0);
	close(fd);
	return memory;
}

void
ironpage_cache_create(void)
{
	uint32		buckets = BUCKETS_MIN;
	uint32		capacity = CAPACITY_MAX;

	/* Generation 0 means an unused class. */
	pg_atomic_write_u64(&ironpage_shared->init_generation, 1);

	while (buckets < BUCKETS_MAX && buckets < 2 * ironpage_cache_target())
		buckets *= 2;

	/*
	 * All processes inherit the mapping, so its address is the same everywhere. The map grows with the cache, beyond
	 * ironpage.cache_size if need be. At first, only its buckets take memory.
	 */
	for (;; capacity /= 2)
	{
		ironpage_map = map_memory(ironpage_rs_map_size(buckets, capacity));
		if (ironpage_map != MAP_FAILED)
			break;
		if (capacity <= CAPACITY_MIN)
			ereport(FATAL,
					(errcode(ERRCODE_OUT_OF_MEMORY),
					 errmsg("could not map %zu bytes for the cache map: %m", (size_t) ironpage_rs_map_size(buckets, capacity)),
					 errhint("Allow the process more address space (ulimit -v), or lower ironpage.cache_size.")));
	}
	ironpage_map_capacity = capacity;
	if (ironpage_rs_map_create(ironpage_map, buckets, capacity) != 0)
		elog(FATAL, "could not create the cache map");
}

LWLock *
ironpage_lock_of(const IronpageKey *key)
{
	return &ironpage_locks[ironpage_rs_map_partition(ironpage_map, key)].lock;
}

int
ironpage_compare_keys(const IronpageKey *a, const IronpageKey *b)
{
#define COMPARE(member) if (a->member != b->member) return a->member < b->member ? -1 : 1
	COMPARE(tablespace);
	COMPARE(database);
	COMPARE(relation);
	COMPARE(fork);
	COMPARE(block);
#undef COMPARE
	return 0;
}

void
ironpage_lock_run(const IronpageKey *first, uint32 count, LWLockMode mode, IronpageLocked *locked)
{
	uint64		wanted[IRONPAGE_PARTITIONS / 64] = {0};
	IronpageKey key = *first;

	Assert(count <= IRONPAGE_GROUP);
	for (uint32 i = 0; i < count; i++, key.block++)
	{
		int			partition = ironpage_rs_map_partition(ironpage_map, &key);

		wanted[partition / 64] |= UINT64CONST(1) << (partition % 64);
	}
	locked->count = 0;
	for (int word = 0; word < (int) lengthof(wanted); word++)
	{
		for (uint64 left = wanted[word]; left != 0; left &= left - 1)
		{
			int			partition = word * 64 + pg_rightmost_one_pos64(left);

			LWLockAcquire(ironpage_lock_of_bucket(partition), mode);
			locked->partitions[locked->count++] = partition;
		}
	}
}

void
ironpage_unlock_run(IronpageLocked *locked)
{
	while (locked->count > 0)
		LWLockRelease(ironpage_lock_of_bucket(locked->partitions[--locked->count]));
}

bool
ironpage_is_valid_here(const IronpageKey *key)
{
	LWLock	   *lock = ironpage_lock_of(key);
	IronpageEntry entry;
	bool		valid;

	LWLockAcquire(lock, LW_SHARED);
	valid = ironpage_rs_map_find(ironpage_map, key, &entry) == 0;
	LWLockRelease(lock);
	return valid;
}

uint32
ironpage_missing_run(const IronpageKey *key, uint32 most)
{
	IronpageKey each = *key;

	while (each.block - key->block < most && !ironpage_is_valid_here(&each))
		each.block++;
	return each.block - key->block;
}

/*
 * Temporary and unlogged relations have no WAL from which the pageserver could restore them. The WAL of free space maps
 * is not reliable: an outdated map would name blocks beyond a relation's end. So they only exist in the data directory.
 */
bool
ironpage_is_local(RelFileLocatorBackend relation, ForkNumber fork, uint64 *generation)
{
	Class	   *class = &classes[(relation.locator.relNumber ^ relation.locator.dbOid * 31) % CLASSES];

	/*
	 * Read the generation before looking for the file: if the file changes in between, the answer is outdated, but not
	 * wrong forever.
	 */
	*generation = pg_atomic_read_u64(&ironpage_shared->init_generation);
	if (RelFileLocatorBackendIsTemp(relation) || fork == INIT_FORKNUM || fork == FSM_FORKNUM)
		return true;
	if (class->generation != *generation || !RelFileLocatorEquals(class->locator, relation.locator))
	{
		class->local = access(ironpage_path(relation.locator, INIT_FORKNUM).text, F_OK) == 0;
		class->locator = relation.locator;
		class->generation = *generation;
	}
	return class->local;
}

void
ironpage_view_now(IronpageView *view)
{
	view->vacuum_generation = pg_atomic_read_u64(&ironpage_shared->vacuum_generation);
	view->ingested_lsn = pg_atomic_read_u64(&ironpage_shared->ingested_lsn);
	/* A replica must keep a page with a part of a record until it reads pages as of that record's end. */
	if (ironpage_ticket.is_replica)
		view->ingested_lsn = Min(view->ingested_lsn, pg_atomic_read_u64(&ironpage_shared->applied_lsn));
	ironpage_recent_databases(view->recent_databases);
	view->oldest_xid = 0;
	if (!RecoveryInProgress())
	{
		TransactionId oldest = GetOldestActiveTransactionId();
		FullTransactionId next = ReadNextFullTransactionId();
		uint32		epoch = EpochFromFullTransactionId(next);

		/* A transaction id above the next one belongs to the previous epoch. */
		if (oldest > XidFromFullTransactionId(next))
			epoch--;
		view->oldest_xid = U64FromFullTransactionId(FullTransactionIdFromEpochAndXid(epoch, oldest));
	}
}

/*
 * The caller has copied the page before. So an LSN, transaction id or generation may be too new, which only keeps the
 * block longer.
 *
 * A read-only endpoint only writes pages from the pageserver that got new hint bits. They can be dropped like pages
 * that it only read. A replica's pages need no pins either, because all their changes came from WAL.
 */
IronpageWritten
ironpage_written_now(const IronpageKey *key, const char *page)
{
	IronpageWritten written = {0};
	int			pin = ironpage_rs_standing_pin(key, page);

	written.crc = ironpage_rs_page_crc(page);
	if (ironpage_ticket.is_replica)
	{
		written.local = 1;
		written.lwlsn = pg_atomic_read_u64(&ironpage_shared->replaying_lsn);
		return written;
	}
	/* A read-only endpoint only sets hint bits, and advances the sequences of a followed server (followed.c). */
	if (ironpage_ticket.read_only && pin != IPV_PIN_SEQUENCE)
		return written;
	written.local = 1;
	written.pin = (uint8) pin;
	if (ironpage_ticket.read_only)
		return written;
	written.lwlsn = ironpage_insert_record_end();
	written.next_xid = U64FromFullTransactionId(ReadNextFullTransactionId());
	if (ironpage_rs_keeps_vacuum_state(page))
		written.vacuum_generation = pg_atomic_read_u64(&ironpage_shared->vacuum_generation);
	return written;
}

bool
ironpage_try_put(const IronpageKey *key, const IronpageWritten *written)
{
	static uint32 puts;

	if (ironpage_rs_map_put(ironpage_map, key, written) != 0)
		return false;

	/* The janitor looks at the cache ten times a second. If the cache grows fast, wake it earlier. */
	if (++puts % 256 == 0 && ironpage_rs_map_count(ironpage_map) > ironpage_cache_target())
	{
		Latch	   *latch = ironpage_shared->janitor_latch;

		if (latch)
			SetLatch(latch);
	}
	return true;
}

void
ironpage_put(const IronpageKey *key, const IronpageWritten *written)
{
	if (!ironpage_try_put(key, written))
		ereport(ERROR,
				(errcode(ERRCODE_OUT_OF_MEMORY),
				 errmsg("the page cache has no space for block %u of relation %u/%u/%u", key->block, key->tablespace,
						key->database, key->relation),
				 errdetail("It holds " UINT64_FORMAT " blocks.", ironpage_rs_map_count(ironpage_map))));
}

/* Forgets all blocks that match. It looks at every bucket, so use it for conditions that cover many blocks. */
static void
forget_matching(const IronpageMatch *which)
{
	uint32		buckets = ironpage_rs_map_buckets(ironpage_map);

	for (uint32 bucket = 0; bucket < buckets; bucket++)
	{
		LWLock	   *lock = ironpage_lock_of_bucket(bucket);

		LWLockAcquire(lock, LW_EXCLUSIVE);
		ironpage_rs_map_remove_matching(ironpage_map, bucket, which);
		LWLockRelease(lock);
	}
}

void
ironpage_forget(RelFileLocator locator, ForkNumber fork, BlockNumber first, BlockNumber count)
{
	if (count > ironpage_rs_map_buckets(ironpage_map))
	{
		IronpageMatch which = {locator.spcOid, locator.dbOid, locator.relNumber, (uint32) fork, first};

		forget_matching(&which);
		return;
	}
	for (BlockNumber i = 0; i < count; i++)
	{
		IronpageKey key = ironpage_key(locator, fork, first + i);
		LWLock	   *lock = ironpage_lock_of(&key);

		LWLockAcquire(lock, LW_EXCLUSIVE);
		ironpage_rs_map_remove(ironpage_map, &key);
		LWLockRelease(lock);
	}
}

void
ironpage_cache_database_dropped(Oid database)
{
	IronpageMatch which = {.database = database};

	forget_matching(&which);

	/* The database's init forks are gone too, without a call of ironpage_unlink() for each. */
	pg_atomic_fetch_add_u64(&ironpage_shared->init_generation, 1);
}

void
ironpage_cache_database_moved(Oid database, Oid from_tablespace, Oid to_tablespace)
{
	IronpageMatch which = {.tablespace = from_tablespace, .database = database};
	uint32		buckets = ironpage_rs_map_buckets(ironpage_map);
	XLogRecPtr	moved = ironpage_insert_record_end();
	uint32		room = 64;
	IronpageEntry *entries = palloc(room * sizeof(IronpageEntry));

	/*
	 * Nobody is connected to the database, and the move's checkpoint has written its buffers, so the copies do not
	 * change now. The pageserver has the pages under their new name only after the record of the move, so fetches will
	 * wait for this record. Flush it, or they would wait forever.
	 */
	XLogFlush(moved);
	ironpage_raise(&ironpage_shared->horizon, moved);
	for (uint32 bucket = 0; bucket < buckets; bucket++)
	{
		LWLock	   *lock = ironpage_lock_of_bucket(bucket);
		int			found;

		for (;;)
		{
			LWLockAcquire(lock, LW_SHARED);
			found = ironpage_rs_map_matching(ironpage_map, bucket, &which, entries, room);
			LWLockRelease(lock);
			if (found <= (int) room)
				break;
			room = found + 64;
			entries = repalloc(entries, room * sizeof(IronpageEntry));
		}
		for (int i = 0; i < found; i++)
		{
			IronpageKey key = entries[i].key;
			IronpageWritten written = entries[i].written;
			LWLock	   *new_lock;

			key.tablespace = to_tablespace;
			written.lwlsn = Max(written.lwlsn, moved);
			new_lock = ironpage_lock_of(&key);
			LWLockAcquire(new_lock, LW_EXCLUSIVE);
			ironpage_put(&key, &written);
			LWLockRelease(new_lock);
		}
	}
	pfree(entries);
	forget_matching(&which);
}

/*
 * The cache grows while the pageserver lags behind or pins hold many blocks. Writers only pause briefly, and do not
 * wait for room: a transaction's own pages are pinned until it ends, so it could wait forever. They pause only if
 * the janitor could drop about half of the blocks, because no pause frees a pinned one. The pause handles no
 * interrupts, as callers of smgr expect.
 */
void
ironpage_cache_throttle(void)
{
	uint64		count = ironpage_rs_map_count(ironpage_map);
	uint64		target = ironpage_cache_target();
	uint64		pinned = pg_atomic_read_u64(&ironpage_shared->last_pass_pinned);
	uint64		pause_us;

	if (likely(count < 2 * Max(target, pinned)) || InterruptHoldoffCount > 0 || CritSectionCount > 0)
		return;
	if (pg_atomic_read_u64(&ironpage_shared->last_pass_unacked) > pinned)
		pause_us = Min(2000, 100 * count / target);
	else
		pause_us = Min(100, 10 * count / target);
	ironpage_pause(pause_us, IPWAIT_THROTTLE_CACHE, IPC_CACHE_THROTTLED_US);
}
