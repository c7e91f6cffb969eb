/*
 * store.c: puts fetched pages into the local files.
 *
 * A page is stored only if, under the block's lock, the block is not in the map, the page is not older than the horizon,
 * and the file is long enough. Otherwise another process may have written the block, the janitor may have dropped it
 * again, and a late reply would bring back the past. The block may be in shared buffers, even with changes: that buffer
 * will be written later, and until then nobody reads the file. A replica must not have skipped a later record for the block.
 *
 * No read needs the copy, so an error such as a full disk is only logged.
 */
#include "ahead.h"
#include "replica.h"

#include <unistd.h>

#include "miscadmin.h"
#include "utils/wait_event.h"

StaticAssertDecl(RELSEG_SIZE % IRONPAGE_GROUP == 0, "a group lies in one file");

/* The segment that is being written. */
typedef struct Segment
{
	int			fd;				/* -1: could not be opened */
	BlockNumber end;			/* the first block behind the file */
} Segment;

/* The reply that was stored last. A scan reads its pages next, and need not get them back from the file. */
static struct
{
	IronpageKey first;
	IronpageFetched fetched;	/* without pages if there is none */
} last;

static uint32
crc_of(const IronpageFetched *fetched, uint32 number)
{
	const uint8 *bytes = fetched->crcs + 4 * number;

	return bytes[0] | bytes[1] << 8 | bytes[2] << 16 | (uint32) bytes[3] << 24;
}

static void
complain(const IronpageKey *key)
{
	static bool complained;

	if (!complained)
		ereport(LOG,
				(errcode_for_file_access(),
				 errmsg("a page was read but not cached: could not write block %u of relation %u/%u/%u: %m", key->block,
						key->tablespace, key->database, key->relation)));
	complained = true;
}

static Segment
open_segment(const IronpageKey *key)
{
	Segment		segment = {ironpage_open_segment(key, 0), 0};
	off_t		bytes = segment.fd < 0 ? -1 : lseek(segment.fd, 0, SEEK_END);

	if (bytes < 0)
		complain(key);
	else
		segment.end = key->block - key->block % RELSEG_SIZE + bytes / BLCKSZ;
	return segment;
}

/* Writes neighbouring pages at once, and makes them valid. The caller holds their locks. */
static void
write_pages(int fd, IronpageKey key, const char *pages, const uint32 *crcs, uint32 count)
{
	ssize_t		written;

	pgstat_report_wait_start(WAIT_EVENT_DATA_FILE_WRITE);
	written = pwrite(fd, pages, (size_t) count * BLCKSZ, (off_t) (key.block % RELSEG_SIZE) * BLCKSZ);
	pgstat_report_wait_end();
	if (written != (ssize_t) count * BLCKSZ)
	{
		errno = written < 0 ? errno : ENOSPC;
		complain(&key);
	}
	for (uint32 i = 0; i < Max(written, 0) / BLCKSZ; i++, key.block++)
		(void) ironpage_try_put(&key, &(IronpageWritten) {.crc = crcs[i]});
}

/*
 * Stores blocks of one group, which are in the reply from page `skipped` on. Returns how many blocks come before the first
 * that is valid already.
 */
static uint32
store_group(const Segment *segment, const IronpageKey *first, const IronpageFetched *fetched, uint32 skipped, uint32 count)
{
	const char *pages = fetched->pages + (size_t) skipped * BLCKSZ;
	RelFileLocatorBackend relation = {{first->tablespace, first->database, first->relation}, INVALID_PROC_NUMBER};
	uint32		crcs[IRONPAGE_GROUP];
	bool		missing[IRONPAGE_GROUP];
	bool		wanted[IRONPAGE_GROUP];
	IronpageKey key = *first;
	IronpageLocked locked;
	IronpageEntry entry;
	uint64		generation;
	bool		is_current;
	uint32		leading = 0;

	if (ironpage_is_local(relation, (ForkNumber) first->fork, &generation))
		return count;
	for (uint32 i = 0; i < count; i++)
		crcs[i] = crc_of(fetched, skipped + i);

	ironpage_lock_run(first, count, LW_EXCLUSIVE, &locked);
	for (uint32 i = 0; i < count; i++, key.block++)
	{
		missing[i] = ironpage_rs_map_peek(ironpage_map, &key, &entry) == IRONPAGE_RS_MISSING;
		wanted[i] = missing[i] && key.block < segment->end && fetched->lsn >= ironpage_skipped_until(key, 1);
	}

	/* With another generation, the relation may have become plain local storage (lock_remote_blocks in smgr.c). */
	is_current = fetched->lsn >= pg_atomic_read_u64(&ironpage_shared->horizon) &&
		generation == pg_atomic_read_u64(&ironpage_shared->init_generation);
	for (uint32 start = 0, end; is_current && start < count; start = end + 1)
	{
		for (end = start; end < count && wanted[end];)
			end++;
		key.block = first->block + start;
		if (end > start)
			write_pages(segment->fd, key, pages + (size_t) start * BLCKSZ, crcs + start, end - start);
	}
	ironpage_unlock_run(&locked);
	while (leading < count && missing[leading])
		leading++;
	return leading;
}

uint32
ironpage_store(const IronpageKey *first, const IronpageFetched *fetched, uint32 count)
{
	Segment		segment = {-1, 0};
	IronpageKey key = *first;
	uint32		leading = 0;

	if (CritSectionCount > 0)
		return ironpage_missing_run(first, count);
	for (uint32 done = 0, length; done < count; done += length, key.block += length)
	{
		uint32		missing;

		length = Min(count - done, IRONPAGE_GROUP - key.block % IRONPAGE_GROUP);
		if (done == 0 || key.block % RELSEG_SIZE == 0)
		{
			if (segment.fd >= 0)
				close(segment.fd);
			segment = open_segment(&key);
		}
		missing = store_group(&segment, &key, fetched, done, length);
		if (leading == done)
			leading += missing;
	}
	if (segment.fd >= 0)
		close(segment.fd);
	last.first = *first;
	last.fetched = *fetched;
	return leading;
}

/* A block that was written here, or was dropped since the reply, differs from it even if its CRC is the same by chance. */
const char *
ironpage_store_find(const IronpageEntry *entry)
{
	uint32		number = entry->key.block - last.first.block;

	if (number >= last.fetched.count || !ironpage_same_fork(&entry->key, &last.first) || entry->written.local ||
		entry->written.crc != crc_of(&last.fetched, number) || last.fetched.lsn < pg_atomic_read_u64(&ironpage_shared->horizon) ||
		last.fetched.lsn < ironpage_skipped_until(entry->key, 1))
		return NULL;
	return last.fetched.pages + (size_t) number * BLCKSZ;
}

void
ironpage_store_forget_reply(void)
{
	last.fetched.count = 0;
}

void
ironpage_store_unlocked(const IronpageKey *key, const IronpageFetched *fetched, uint32 count)
{
	IronpageFork *fork = ironpage_fork_find(ironpage_locator_of(key), (ForkNumber) key->fork);

	if (fork == NULL || CritSectionCount > 0 || !ironpage_fork_try_files(fork) || !ironpage_fork_hold(fork))
		return;
	(void) ironpage_store(key, fetched, count);
	ironpage_fork_release(fork);
}
