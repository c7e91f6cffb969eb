/*
 * forks.h: the forks of logged relations that the branch had at the start. They get their files on first use.
 */
#ifndef IRONPAGE_FORKS_H
#define IRONPAGE_FORKS_H

#include "cache.h"

typedef struct IronpageFork
{
	RelFileLocator locator;
	uint32		number;			/* MAIN_FORKNUM or VISIBILITYMAP_FORKNUM */
	BlockNumber blocks;			/* at the start */
	pg_atomic_uint32 flags;		/* change only under the fork's lock, and are never cleared */
} IronpageFork;

/* Sorted by tablespace, database, relation and number. Only the flags ever change. */
extern IronpageFork *ironpage_forks;
extern uint32 ironpage_fork_count;

/* Both are called once, in the postmaster. */
extern void ironpage_forks_request(void);
extern void ironpage_forks_load(void);

/* Returns the place of the first fork that is not before this one, or ironpage_fork_count. */
extern uint32 ironpage_forks_search(RelFileLocator locator, ForkNumber number);

/* Returns NULL if the branch did not have this fork at the start. */
extern IronpageFork *ironpage_fork_find(RelFileLocator locator, ForkNumber number);

/*
 * Returns the fork if it has no files yet, and NULL otherwise. Such a fork still has the size and the pages that it had
 * at the start.
 */
extern IronpageFork *ironpage_fork_without_files(RelFileLocatorBackend relation, ForkNumber number);

/*
 * These give the fork its files, unless it has got them before. If that fails, the first returns false with errno set,
 * and the second raises an error. The caller must not hold a lock of the cache map.
 */
extern bool ironpage_fork_try_files(IronpageFork *fork);
extern void ironpage_fork_make_files(IronpageFork *fork);

/* Does the same for all forks in the directory of a database. It handles interrupts. */
extern void ironpage_forks_make_directory(Oid tablespace, Oid database);

/* Call these before files are removed. The forks never get files afterwards. */
extern void ironpage_fork_remove(RelFileLocator locator, ForkNumber number);
extern void ironpage_forks_remove_directory(Oid tablespace, Oid database);

/*
 * A process that stores pages without a lock on their relation holds the fork meanwhile. That fails, for good, once the
 * fork is about to be truncated, removed or moved. The last two functions announce this, and wait for the holders.
 */
extern bool ironpage_fork_is_unchanged(IronpageFork *fork);
extern bool ironpage_fork_hold(IronpageFork *fork);
extern void ironpage_fork_release(IronpageFork *fork);
extern void ironpage_fork_shrink(RelFileLocator locator, ForkNumber number);
extern void ironpage_forks_move_directory(Oid tablespace, Oid database);

/* Opens the segment file of a block for writing, without md.c. Returns -1 with errno set if that fails. */
extern int	ironpage_open_segment(const IronpageKey *key, int more_flags);

/* ---- sizes.c ---- */

/* Called once, in the postmaster. */
extern void ironpage_sizes_create(void);

/* Says that a fork has at least this size. Call it after the files have grown, and before they shrink or go. */
extern void ironpage_size_note(RelFileLocatorBackend relation, ForkNumber fork, BlockNumber blocks);

/* Call this before a whole directory goes. */
extern void ironpage_sizes_forget(void);

/* Answers like mdnblocks(), but raises an error if the fork is shorter than it should be. */
extern BlockNumber ironpage_size_checked(SMgrRelation reln, ForkNumber fork);

/* ---- unlogged.c ---- */

extern void ironpage_unlogged_note_created(RelFileLocator locator);

/* Takes a page that was just read from a relation without an init fork. Raises an error if the relation should have one. */
extern void ironpage_unlogged_check(RelFileLocator locator, char *page);

/* direct.c */
extern void ironpage_direct_install(void);

/* Says which database this process is dropping, or InvalidOid. */
extern void ironpage_direct_drops(Oid database);

#endif							/* IRONPAGE_FORKS_H */
