/*
 * readahead.c: guesses which blocks this process will read next. Every start of an endpoint begins with an empty cache,
 * and a block that is fetched alone costs a whole round trip.
 *
 * It knows two patterns. A *scan* reads one fork in order, and gets runs that grow. A *tour* visits many relations in
 * about the order of their numbers, as VACUUM, ANALYZE and a query of a partitioned table do, and gets the first blocks
 * of the next relations.
 */
#include "ahead.h"

#include "access/transam.h"
#include "access/xact.h"
#include "port/pg_bitutils.h"

/* First run of a fork that is read from its start on. Most catalogs and small tables fit into it. */
#define FIRST_RUN	8
/* Runs that a scan keeps under way, so that the pageserver's disk, its CPU and this process work at the same time. */
#define RUNS_AHEAD	4
/* Scans followed at a time: a join reads several relations in turn. */
#define SCANS		8
/* A parallel scan deals a table out in about this many chunks (table_block_parallelscan_nextpage, access/table/tableam.c). */
#define CHUNKS		2048
#define CHUNK_MAX	8192
/* Chunks that the other processes may take between two of ours. */
#define CHUNKS_BETWEEN 64

/* Tours followed at a time: after pg_restore, the indexes have their numbers far from those of their tables. */
#define TOURS		4
/* Neighbours that make a tour, and how far apart in the list of forks they may be. */
#define TOUR_STOPS_MIN 6
#define TOUR_STEP_MAX 16
/* Most forks that a tour requests ahead. */
#define TOUR_AHEAD_MAX 96

typedef struct Scan
{
	IronpageKey missed;			/* the last block that was not cached */
	BlockNumber requested;		/* the block after the last one that was requested */
	uint32		length;			/* of a run; 0 if the slot is unused */
	bool		goes_on;		/* there was more than one miss */
	BlockNumber chunk_end;		/* 0 unless other processes read parts of this scan */
} Scan;

/* Places are those in ironpage_forks. */
typedef struct Tour
{
	uint32		at;
	uint32		requested;		/* the place after the last one that was requested */
	uint32		stops;			/* 0 if the slot is unused */
} Tour;

static Scan scans[SCANS];
static Scan *scan;				/* of the last miss */
static Tour tours[TOURS];

/* ---- scans ---- */

/* Returns how many neighbouring blocks one process of a parallel scan reads, but enough to be worth a request. */
static uint32
chunk_length(BlockNumber blocks)
{
	return Max(Min(pg_nextpower2_32(Max(blocks / CHUNKS, 1)), CHUNK_MAX), IRONPAGE_GROUP);
}

static Scan *
find_scan(const IronpageKey *key, BlockNumber blocks)
{
	for (Scan *each = scans; each < scans + SCANS; each++)
	{
		if (each->length == 0 || !ironpage_same_fork(&each->missed, key) || key->block <= each->missed.block)
			continue;
		if (key->block <= each->requested)
			return each;
		if (IsInParallelMode() && each->length > 1 && key->block - each->requested <= CHUNKS_BETWEEN * chunk_length(blocks) &&
			(each->goes_on || each->missed.block == 0))
			return each;
	}
	return NULL;
}

uint32
ironpage_readahead_miss(const IronpageKey *key, BlockNumber blocks)
{
	static uint32 replaced;
	static Scan small;
	uint32		count;
	IronpageKey next = *key;

	scan = find_scan(key, blocks);
	if (scan == NULL)
	{
		/* A fork that fits into one run gets no slot. A tour would otherwise push out the scans of the catalogs that it causes. */
		scan = blocks <= FIRST_RUN && key->block == 0 ? &small : &scans[replaced++ % SCANS];
		*scan = (Scan) {.requested = key->block, .length = key->block == 0 ? FIRST_RUN : 1};
	}
	else
	{
		/* The blocks behind our chunk are another process's. Both would fetch them. */
		if (!IsInParallelMode())
			scan->chunk_end = 0;
		else if (key->block > scan->requested || (scan->chunk_end != 0 && key->block >= scan->chunk_end))
			scan->chunk_end = key->block + Min(chunk_length(blocks), blocks - key->block);
		/* If the pageserver's disk is busy, ask only for blocks that are needed. */
		scan->length = ironpage_pageserver_is_busy ? 1 : Min(scan->length * 2, ironpage_rs_run_max());
		scan->goes_on = true;
	}
	scan->missed = *key;
	count = Min(scan->length, (scan->chunk_end != 0 ? Min(scan->chunk_end, blocks) : blocks) - key->block);
	next.block++;
	return 1 + ironpage_missing_run(&next, count - 1);
}

static void
request_for_scan(const IronpageKey *key, uint32 count, BlockNumber blocks)
{
	/* A short scan, such as one with a LIMIT, must not cost many pages. */
	uint32		runs = scan->length < ironpage_rs_run_max() ? 1 : RUNS_AHEAD;
	BlockNumber end = scan->chunk_end != 0 ? Min(scan->chunk_end, blocks) : blocks;
	IronpageKey next = *key;

	next.block = scan->requested = Max(scan->requested, key->block + count);
	if (!scan->goes_on || ironpage_pageserver_is_busy)
		return;
	while (next.block < end && next.block - key->block <= runs * scan->length &&
		   ironpage_ahead_add_missing(&next, next.block + Min(scan->length, end - next.block)))
		;
	scan->requested = next.block;
}

/* ---- tours ---- */

/* Notes a visit of the fork at this place. Returns the tour that goes on there, or NULL. */
static Tour *
visit(uint32 at)
{
	static uint32 replaced;

	for (Tour *tour = tours; tour < tours + TOURS; tour++)
	{
		if (tour->stops == 0 || at + TOUR_STEP_MAX < tour->at || at > Max(tour->at, tour->requested) + TOUR_STEP_MAX)
			continue;
		if (at <= tour->at)
			return NULL;
		tour->at = at;
		tour->stops++;
		return tour;
	}
	tours[replaced++ % TOURS] = (Tour) {.at = at, .stops = 1};
	return NULL;
}

static void
request_for_tour(const IronpageKey *key)
{
	IronpageFork *fork = ironpage_fork_find(ironpage_locator_of(key), (ForkNumber) key->fork);
	Tour	   *tour = fork != NULL ? visit(fork - ironpage_forks) : NULL;
	uint32		length;

	if (tour == NULL || tour->stops < TOUR_STOPS_MIN || ironpage_pageserver_is_busy)
		return;

	/* The longer the tour, the likelier it goes on. Many requests share one write to the socket. */
	length = Min(tour->stops * 2, TOUR_AHEAD_MAX);
	tour->requested = Max(tour->requested, tour->at + 1);
	if (tour->requested - tour->at > length / 2)
		return;
	for (; tour->requested < Min(tour->at + length, ironpage_fork_count); tour->requested++)
	{
		IronpageFork *next = &ironpage_forks[tour->requested];
		IronpageKey first = ironpage_key(next->locator, (ForkNumber) next->number, 0);

		if (first.tablespace != key->tablespace || first.database != key->database ||
			(ironpage_fork_is_unchanged(next) && !ironpage_ahead_add_missing(&first, Min(next->blocks, FIRST_RUN))))
			break;
	}
}

void
ironpage_readahead_request(const IronpageKey *key, uint32 count, BlockNumber blocks)
{
	request_for_scan(key, count, blocks);
	/* Catalogs have neighbouring numbers without being read together. */
	if (key->block < FIRST_RUN && key->relation >= FirstNormalObjectId)
		request_for_tour(key);
	ironpage_ahead_send();
}
