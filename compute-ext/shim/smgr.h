/*
 * smgr.h: our storage manager, with the prototypes of Postgres 18's md.c. version.c adapts them to each version's table.
 */
#ifndef IRONPAGE_SMGR_H
#define IRONPAGE_SMGR_H

#include "ahead.h"

#include "miscadmin.h"

/* smgr.c */
extern void ironpage_create(SMgrRelation reln, ForkNumber fork, bool redo);
extern bool ironpage_exists(SMgrRelation reln, ForkNumber fork);
extern void ironpage_unlink(RelFileLocatorBackend relation, ForkNumber fork, bool redo);
extern void ironpage_extend(SMgrRelation reln, ForkNumber fork, BlockNumber block, const void *page, bool skip_fsync);
extern void ironpage_zeroextend(SMgrRelation reln, ForkNumber fork, BlockNumber first, int count, bool skip_fsync);
extern void ironpage_writev(SMgrRelation reln, ForkNumber fork, BlockNumber first, const void **pages, BlockNumber count,
							bool skip_fsync);
extern void ironpage_writeback(SMgrRelation reln, ForkNumber fork, BlockNumber first, BlockNumber count);
extern BlockNumber ironpage_nblocks(SMgrRelation reln, ForkNumber fork);
extern void ironpage_truncate(SMgrRelation reln, ForkNumber fork, BlockNumber old_blocks, BlockNumber blocks);

/* read.c */
extern void ironpage_readv(SMgrRelation reln, ForkNumber fork, BlockNumber first, void **pages, BlockNumber count);
extern bool ironpage_prefetch(SMgrRelation reln, ForkNumber fork, BlockNumber first, int count);

/* Returns the fork if it has no files yet. An open file is the quickest proof that it has some. */
static inline IronpageFork *
ironpage_without_files(SMgrRelation reln, ForkNumber fork)
{
	return reln->md_num_open_segs[fork] > 0 ? NULL : ironpage_fork_without_files(reln->smgr_rlocator, fork);
}

static inline void
ironpage_have_files(SMgrRelation reln, ForkNumber fork)
{
	IronpageFork *listed = ironpage_without_files(reln, fork);

	if (listed != NULL)
		ironpage_fork_make_files(listed);
}

/*
 * Put these two around every pause and every wait for the pageserver in the functions above, but around no call of md.c.
 *
 * Postgres 18 holds off interrupts while the storage manager works, because a barrier would close files under md.c
 * (storage/smgr/smgr.c). Our waits take held interrupts for a held lock: they would ignore cancels, and writers would
 * never be slowed down. So that one hold is lifted meanwhile. An error needs no clean-up, because it resets the count of
 * holds (errfinish in utils/error/elog.c).
 */
static inline void
ironpage_begin_waiting(void)
{
	if (IRONPAGE_SMGR_HOLDS > 0)
		RESUME_INTERRUPTS();
}

static inline void
ironpage_end_waiting(void)
{
	if (IRONPAGE_SMGR_HOLDS > 0)
		HOLD_INTERRUPTS();
}

#endif							/* IRONPAGE_SMGR_H */
