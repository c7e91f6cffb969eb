/*
 * commit.h: waits for the quorum, in commit.c and publisher.c.
 */
#ifndef IRONPAGE_COMMIT_H
#define IRONPAGE_COMMIT_H

#include "access/xlogdefs.h"

/*
 * Waits until a quorum has all WAL before `record`, which is the end of a record. A cancel does not end the wait. If
 * the connection is being terminated, this returns early and shuts off the output, so that no success is reported; a
 * subscription's worker waits even then. Raises no error.
 */
extern void ironpage_commit_wait(XLogRecPtr record);

/* The same for the last record this process inserted. */
extern void ironpage_commit_wait_last(void);

/* Waits until a quorum has the flushed WAL before `lsn`. A cancel or a termination may end this wait with an error. */
extern void ironpage_quorum_wait(XLogRecPtr lsn);

/* The same for all WAL that is inserted so far, committed or not. */
extern void ironpage_quorum_wait_for_all(void);

/* Makes the current transaction's commit wait whatever synchronous_commit is, like ForceSyncCommit (access/transam/xact.c). */
extern void ironpage_commit_force(void);

/*
 * Between the first two calls, cancel requests are only remembered. The first call may raise an error for a cancel that
 * came before it. The third belongs at the end of each utility command.
 */
extern void ironpage_commit_hold_cancels(void);
extern void ironpage_commit_release_cancels(void);
extern void ironpage_commit_end_command(void);

/* From now on, this process's messages to publishers wait for the quorum. May raise an error. */
extern void ironpage_publisher_gate(void);

#endif							/* IRONPAGE_COMMIT_H */
