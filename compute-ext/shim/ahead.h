/*
 * ahead.h: fetching pages before anybody needs them.
 */
#ifndef IRONPAGE_AHEAD_H
#define IRONPAGE_AHEAD_H

#include "forks.h"

/* ahead.c */

/*
 * Prepares a request for up to ironpage_rs_run_max() blocks. Returns false if too much is under way, or if there is no
 * connection. Call ironpage_ahead_send() after the last one.
 */
extern bool ironpage_ahead_add(const IronpageKey *key, uint32 count);
extern void ironpage_ahead_send(void);

/*
 * Prepares requests for those blocks from `key` up to `end` that are neither cached nor under way. Moves key->block past
 * the blocks that it has dealt with, and returns false if it had to stop early.
 */
extern bool ironpage_ahead_add_missing(IronpageKey *key, BlockNumber end);

extern bool ironpage_ahead_covers(const IronpageKey *key);
extern bool ironpage_ahead_is_idle(void);

/*
 * Waits for one reply, and stores its pages. Returns false if the connection failed. `reading` is the block that
 * Postgres is reading in this process, or NULL.
 */
extern bool ironpage_ahead_receive(const IronpageKey *reading, int timeout_ms);

/* Whether the pageserver's last reply said that its disk is busy. */
extern bool ironpage_pageserver_is_busy;

/* store.c */

/*
 * Stores fetched pages, as far as that is possible and right. The caller's lock on the relation must keep the fork from
 * being truncated or removed. Returns how many blocks come before the first that is valid here already.
 */
extern uint32 ironpage_store(const IronpageKey *key, const IronpageFetched *fetched, uint32 count);

/* The same without a lock on the relation. It only stores pages of forks that have not shrunk or moved since the start. */
extern void ironpage_store_unlocked(const IronpageKey *key, const IronpageFetched *fetched, uint32 count);

/* The block in the reply that this process stored last, if that is what the map's entry describes. Otherwise NULL. */
extern const char *ironpage_store_find(const IronpageEntry *entry);

/* Must be called before the memory of that reply changes. */
extern void ironpage_store_forget_reply(void);

/*
 * readahead.c: call the first function when a block is not cached. It returns how many blocks to fetch at once if the
 * block is not under way. The second one requests the blocks that are likely to be read after those `count`.
 */
extern uint32 ironpage_readahead_miss(const IronpageKey *key, BlockNumber blocks);
extern void ironpage_readahead_request(const IronpageKey *key, uint32 count, BlockNumber blocks);

/* remember.c */

/* Neighbouring blocks. */
typedef struct IronpageRun
{
	IronpageKey key;
	uint32		count;
} IronpageRun;

/* The blocks to prewarm, the most urgent first. The first session waits for the first `urgent` runs. */
typedef struct IronpageRuns
{
	IronpageRun *runs;
	uint32		count;
	uint32		urgent;
} IronpageRuns;

/* Both are called once, in the postmaster. */
extern void ironpage_remember_request(void);
extern void ironpage_remember_startup(void);

/* Returns whether this is a read of the kind that every first session makes. */
extern bool ironpage_is_first_read(const IronpageKey *key);

/* Called for every read of a fork that the pageserver has. */
extern void ironpage_remember_read(const IronpageKey *key);

/* Returns the list of the last clean stop, which may name any blocks at all. It is empty if there is none. */
extern IronpageRuns ironpage_remember_load(void);

/* Writes the list for the next start. `last` is this start's list, whose runs from `undone` on were not prewarmed. */
extern void ironpage_remember_save(const IronpageRuns *last, uint32 undone);

/* prewarm.c: all but the first function are for the janitor. */

/* Waits while the pages for the first session are arriving, unless the block comes earlier. Returns whether it waited. */
extern bool ironpage_prewarm_await(const IronpageKey *key);

extern void ironpage_prewarm_begin(void);

/* Prewarms for about this time, with pauses. Returns false if there is nothing to do now. */
extern bool ironpage_prewarm_for(long time_ms);
extern void ironpage_prewarm_end(void);

#endif							/* IRONPAGE_AHEAD_H */
