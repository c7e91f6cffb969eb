/*
 * replica.h: a read replica, which is a hot standby that follows its branch on the pageserver's pages (docs/decisions/0064).
 *
 * Every page that is missing here is read as of applied_lsn, the end of the last record that is replayed or skipped. The page
 * has its buffer by then, so replay cannot pass a record for it during the read. No reader ever waits for replay.
 */
#ifndef IRONPAGE_REPLICA_H
#define IRONPAGE_REPLICA_H

#include "cache.h"

#include "access/xlogreader.h"

/* replay.c: called once, from _PG_init. */
extern void ironpage_replay_init(void);

/* skip.c: called once, in the postmaster, when it has the ticket. */
extern void ironpage_skip_create(void);

/* Leaves the record's pages to the pageserver, if none of them is here. Returns false if the record must be replayed. */
extern bool ironpage_skip(XLogReaderState *record);

/* Returns an LSN after which no skipped record has changed these blocks. It is invalid unless this is a replica. */
extern XLogRecPtr ironpage_skipped_until(IronpageKey first, uint32 count);

/* feedback.c, on a primary. The janitor passes on the oldest xmin of the replicas, with its epoch, or 0 if none has one. */
extern void ironpage_feedback_note(uint64 xmin);

/* The walproposer calls the first once it has its slot. In the second, a new session waits for that. */
extern void ironpage_feedback_apply(void);
extern void ironpage_feedback_wait(void);

#endif							/* IRONPAGE_REPLICA_H */
