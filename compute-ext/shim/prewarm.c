/*
 * prewarm.c: fills the cache after a start, by the list of the last clean stop (remember.c).
 *
 * The janitor does this, because it starts first, is connected to the pageserver anyway, and takes no further slot of
 * max_worker_processes. It requests the pages for the first session all at once, while Postgres is still starting. It
 * fetches the others in small steps between its other duties, and rests after each step. A lower priority for the process
 * would not do: it holds locks that queries wait for.
 */
#include "ahead.h"
#include "monitor.h"
#include "proposer.h"

#include "access/transam.h"
#include "catalog/pg_database_d.h"
#include "catalog/pg_tablespace_d.h"
#include "miscadmin.h"
#include "postmaster/interrupt.h"
#include "utils/memutils.h"
#include "utils/wait_event.h"

/* How long the janitor waits for a reply. Its other duties wait meanwhile. */
#define REPLY_TIMEOUT_MS	2000
/* How often a session looks whether its page has arrived. */
#define POLL_US				200
/* Blocks of one step in the background: 1 MiB. */
#define STEP_BLOCKS			128
/* The rest after a step, as a multiple of the step's time: while no query fetches pages, and while some do. */
#define REST_IDLE			1
#define REST_BUSY			8

/* The first blocks of a catalog. */
typedef struct Catalog
{
	Oid			number;
	BlockNumber blocks;
} Catalog;

/* What a connection and a first query read after initdb. The numbers are those of include/catalog. */
static const Catalog shared_catalogs[] = {
	{1260, 1}, {2676, 2}, {2677, 2},	/* pg_authid and its indexes */
	{1262, 1}, {2671, 2}, {2672, 2},	/* pg_database */
	{1213, 1}, {2697, 2},		/* pg_tablespace */
	{2964, 1}, {2965, 2},		/* pg_db_role_setting */
	{2695, 2},					/* an index of pg_auth_members */
};
static const Catalog database_catalogs[] = {
	{1259, 14}, {2662, 4}, {2663, 5},	/* pg_class and its indexes */
	{1249, 29}, {2659, 7},		/* pg_attribute */
	{2610, 4}, {2678, 2}, {2679, 4},	/* pg_index */
	{2601, 1},					/* pg_am */
	{2616, 2}, {2686, 2}, {2687, 2},	/* pg_opclass */
	{2603, 5}, {2655, 4},		/* pg_amproc */
	{2602, 5}, {2653, 4}, {2654, 4},	/* pg_amop */
	{1247, 3}, {2703, 4}, {2704, 5},	/* pg_type */
	{2615, 1}, {2684, 2}, {2685, 2},	/* pg_namespace */
	{2617, 14}, {2688, 4}, {2689, 5},	/* pg_operator */
	{2605, 2}, {2661, 2},		/* pg_cast */
	{2696, 2}, {3379, 1},		/* indexes of pg_statistic and pg_statistic_ext */
};

static IronpageRuns list;
static uint32 next;				/* the run to go on with */
static uint32 next_done;		/* blocks of that run that need no request any more */
static uint64 blocks_left;		/* of ironpage.prewarm_size */

/* ---- a start without a list ---- */

static void
guess_catalogs(IronpageRuns *guess, Oid tablespace, Oid database, const Catalog *catalogs, int count)
{
	for (int i = 0; i < count; i++)
		guess->runs[guess->count++] =
			(IronpageRun) {{tablespace, database, catalogs[i].number, MAIN_FORKNUM, 0}, catalogs[i].blocks};
}

/* Returns a catalog of the database that a user has created last, or NULL. */
static const IronpageFork *
newest_database(void)
{
	const IronpageFork *newest = NULL;

	for (const IronpageFork *fork = ironpage_forks; fork < ironpage_forks + ironpage_fork_count; fork++)
		if (fork->locator.relNumber < FirstNormalObjectId && fork->locator.dbOid >= FirstNormalObjectId &&
			(newest == NULL || fork->locator.dbOid > newest->locator.dbOid))
			newest = fork;
	return newest;
}

/* Guesses that the first session connects to the newest database, or to database postgres. */
static IronpageRuns
guess_list(void)
{
	size_t		room = lengthof(shared_catalogs) + 2 * lengthof(database_catalogs);
	IronpageRuns guess = {MemoryContextAlloc(TopMemoryContext, room * sizeof(IronpageRun))};
	const IronpageFork *newest = newest_database();

	guess_catalogs(&guess, GLOBALTABLESPACE_OID, InvalidOid, shared_catalogs, lengthof(shared_catalogs));
	guess_catalogs(&guess, DEFAULTTABLESPACE_OID, PostgresDbOid, database_catalogs, lengthof(database_catalogs));
	if (newest != NULL)
		guess_catalogs(&guess, newest->locator.spcOid, newest->locator.dbOid, database_catalogs, lengthof(database_catalogs));
	guess.urgent = guess.count;
	return guess;
}

/* ---- fetching ---- */

/* Returns how many blocks of the run the branch had at the start. */
static uint32
existing_blocks(const IronpageRun *run)
{
	RelFileLocator locator = {run->key.tablespace, run->key.database, run->key.relation};
	IronpageFork *fork = run->key.fork <= MAX_FORKNUM ? ironpage_fork_find(locator, (ForkNumber) run->key.fork) : NULL;

	if (fork == NULL || !ironpage_fork_is_unchanged(fork) || run->key.block >= fork->blocks)
		return 0;
	return Min(run->count, fork->blocks - run->key.block);
}

/* Requests what is missing of the runs before `end`, but looks at `most` blocks at most. Returns at how many it looked. */
static uint32
request(uint32 end, uint32 most)
{
	uint32		looked = 0;
	bool		has_room = true;

	while (has_room && next < end && looked < most)
	{
		const IronpageRun *run = &list.runs[next];
		uint32		count = existing_blocks(run);

		if (next_done < count)
		{
			IronpageKey key = run->key;
			BlockNumber from = key.block += next_done;

			has_room = ironpage_ahead_add_missing(&key, from + Min(count - next_done, most - looked));
			next_done += key.block - from;
			looked += key.block - from;
		}
		if (next_done >= count)
		{
			next++;
			next_done = 0;
		}
	}
	ironpage_ahead_send();
	return looked;
}

static void
end_waits(void)
{
	pg_atomic_write_u64(&ironpage_shared->urgent_until_us, 0);
}

void
ironpage_prewarm_begin(void)
{
	list = ironpage_remember_load();
	if (list.count == 0)
		list = guess_list();
	blocks_left = ironpage_prewarm_blocks();
	do
		(void) request(list.urgent, PG_UINT32_MAX);
	while (ironpage_ahead_receive(NULL, REPLY_TIMEOUT_MS));
	end_waits();
}

static bool
has_work(void)
{
	/* Prewarmed blocks must not push out those that queries have read. */
	return next < list.count && blocks_left > 0 && ironpage_prewarm_blocks() > 0 &&
		ironpage_rs_map_count(ironpage_map) + STEP_BLOCKS <= ironpage_cache_target();
}

bool
ironpage_prewarm_for(long time_ms)
{
	static uint64 fetches;
	static uint64 rests_until_us;
	uint64		end_us = ironpage_now_us() + time_ms * 1000;
	uint64		now_us;

	while (has_work() && !ShutdownRequestPending && (now_us = ironpage_now_us()) < end_us)
	{
		uint64		fetches_before = fetches;
		uint32		looked;

		if (now_us < rests_until_us)
		{
			(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH,
							 (Min(rests_until_us, end_us) - now_us + 999) / 1000, PG_WAIT_EXTENSION);
			ResetLatch(MyLatch);
			continue;
		}
		looked = request(list.count, Min(blocks_left, STEP_BLOCKS));
		/* The pageserver is away. */
		if (looked == 0 && next < list.count)
			return false;
		blocks_left -= looked;
		while (ironpage_ahead_receive(NULL, REPLY_TIMEOUT_MS))
			;
		fetches = pg_atomic_read_u64(&ironpage_shared->counters[IPC_FETCHES]);
		rests_until_us = ironpage_now_us();
		rests_until_us += (rests_until_us - now_us) *
			(fetches != fetches_before || ironpage_pageserver_is_busy ? REST_BUSY : REST_IDLE);
	}
	pg_atomic_write_u32(&ironpage_shared->prewarming, has_work());
	return has_work();
}

void
ironpage_prewarm_end(void)
{
	end_waits();
	if (!ironpage_ticket.read_only && ironpage_postmaster_stops())
		ironpage_remember_save(&list, Max(next, list.urgent));
}

/* ---- the first session ---- */

/* The wait handles no interrupts, as callers of smgr expect. It ends soon after the start, whatever the janitor does. */
bool
ironpage_prewarm_await(const IronpageKey *key)
{
	bool		waited = false;
	uint64		until_us;

	while ((until_us = pg_atomic_read_u64(&ironpage_shared->urgent_until_us)) != 0 && ironpage_now_us() < until_us &&
		   ironpage_is_first_read(key) && !ironpage_is_valid_here(key))
	{
		pgstat_report_wait_start(ironpage_wait_events[IPWAIT_PAGE_READ]);
		pg_usleep(POLL_US);
		pgstat_report_wait_end();
		waited = true;
	}
	return waited;
}
