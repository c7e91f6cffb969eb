/*
 * proposer.h: the walproposer's parts: the proposer of ../src/proposer, and the connections to the safekeepers.
 */
#ifndef IRONPAGE_PROPOSER_H
#define IRONPAGE_PROPOSER_H

#include "ironpage.h"

/* Rust: the structs mirror those in ../src/proposer/ffi.rs. */
typedef struct IronpageProposer IronpageProposer;

typedef struct IronpageProposerConfig
{
	const char *history;
	const char *addresses;		/* of the first connections */
	uint8		tenant[IRONPAGE_ID_SIZE];
	uint8		timeline[IRONPAGE_ID_SIZE];
	uint64		system_id;
	uint32		postgres_version;
	uint32		voters;			/* as in the ticket; each address counts even if this is less */
} IronpageProposerConfig;

typedef struct IronpageProposerStatus
{
	uint64		commit_lsn;		/* 0 until a quorum confirmed the term's start */
	uint64		commit_known;	/* a quorum knows that this is committed */
	uint64		everywhere;		/* every safekeeper has the WAL before this */
	uint64		quorum_heard_ms;	/* 0 if never */
	uint64		lease_until_ms; /* 0 without a read lease */
	uint64		deadline_ms;	/* when to tick at the latest */
	uint64		fenced_term;	/* a term above ours, 0 if none was seen */
	uint32		broken;			/* histories mixed: nothing may be served any more */
	uint32		lease_returned; /* all connected safekeepers have heard of that */
} IronpageProposerStatus;

#define IPW_NOTHING 0
#define IPW_READ_WAL 1
#define IPW_DISCONNECT 2
#define IPW_CONNECT 3
#define IPW_RETIRE 4

/* Most connections that a proposer asks for beyond those that it began with. */
#define IRONPAGE_MORE_CONNECTIONS_MAX 32

typedef struct IronpageProposerWork
{
	uint32		kind;
	uint32		member;
	uint64		begin;
	uint64		length;
	char		address[IRONPAGE_ADDRESS_SIZE];
} IronpageProposerWork;

extern IronpageProposer *ironpage_rs_proposer_new(const IronpageProposerConfig *config);
extern void ironpage_rs_proposer_free(IronpageProposer *proposer);
extern int	ironpage_rs_proposer_connected(IronpageProposer *proposer, uint32 member);
extern int	ironpage_rs_proposer_disconnected(IronpageProposer *proposer, uint32 member);
extern int	ironpage_rs_proposer_received(IronpageProposer *proposer, uint32 member, const uint8 *bytes, size_t length,
										  uint64 now_ms);
extern int	ironpage_rs_proposer_wal(IronpageProposer *proposer, uint64 end, uint64 now_ms);
extern int	ironpage_rs_proposer_tick(IronpageProposer *proposer, uint64 now_ms);
extern int	ironpage_rs_proposer_set_has_replicas(IronpageProposer *proposer, bool has_replicas);
extern int	ironpage_rs_proposer_return_lease(IronpageProposer *proposer, uint64 now_ms);
extern int	ironpage_rs_proposer_next(IronpageProposer *proposer, IronpageProposerWork *work);
extern int	ironpage_rs_proposer_supply(IronpageProposer *proposer, const uint8 *wal, size_t length);
extern int	ironpage_rs_proposer_output(IronpageProposer *proposer, uint32 member, const uint8 **bytes, size_t *length);
extern int	ironpage_rs_proposer_sent(IronpageProposer *proposer, uint32 member, size_t bytes);
extern int	ironpage_rs_proposer_status(IronpageProposer *proposer, IronpageProposerStatus *status);
extern int	ironpage_rs_proposer_lags(IronpageProposer *proposer, uint64 commit, uint64 ingested, uint64 now_ms,
									  IronpageLag lags[2]);
extern int	ironpage_rs_proposer_lag_of(IronpageProposer *proposer, uint32 member, uint64 now_ms, uint64 *flush_lsn,
										IronpageLag *lag);
extern const char *ironpage_rs_proposer_members(IronpageProposer *proposer, uint64 *revision, size_t *length);
extern int	ironpage_rs_proposer_message(IronpageProposer *proposer, uint8 *buffer, size_t size);

/* Raises an error if a call into Rust failed. The worker then ends, and starts again a second later in the same term. */
extern void ironpage_proposer_check(int status);

/* safekeepers.c: sockets of the walproposer. */

/* Closes all connections, and begins anew with `addresses`, a list like that of ironpage.safekeepers. */
extern void ironpage_safekeepers_init(const char *addresses);

/* Closes the connection with this index for good, if there is one. */
extern void ironpage_safekeepers_retire(IronpageProposer *proposer, uint32 member);

/* The same, and connects to `address` under this index at once. */
extern void ironpage_safekeepers_replace(IronpageProposer *proposer, uint32 member, const char *address, uint64 now_ms);

/* Begins connections that are due. */
extern void ironpage_safekeepers_connect(IronpageProposer *proposer, uint64 now_ms);

/* Closes a connection; the next attempt comes after a pause. */
extern void ironpage_safekeepers_close(IronpageProposer *proposer, uint32 member, uint64 now_ms);

/* Sends as much output as is possible without waiting. */
extern void ironpage_safekeepers_send(IronpageProposer *proposer, uint64 now_ms);

/* Waits for the sockets or the latch, until `until_ms` at the latest. Passes received bytes to the proposer. */
extern void ironpage_safekeepers_wait(IronpageProposer *proposer, uint64 now_ms, uint64 until_ms);

/* Fills in the safekeepers of `lags`. */
extern void ironpage_safekeepers_describe(IronpageProposer *proposer, uint64 now_ms, IronpageLags *lags);

/* stalled.c: the files through which a walproposer without a quorum and its supervisor speak. */

/* Writes down the term and the commit position, unless that is done. Call it while there is no quorum. */
extern void ironpage_stall_note(void);

/* Removes that note durably, if there is one. Call it before any further commit is acknowledged. May raise an error. */
extern void ironpage_stall_end(void);

/* Returns whether the supervisor names the members of a newer revision than shared memory does. Copies them there if so. */
extern bool ironpage_stall_find_members(uint64 now_ms);

/* drain.c */

extern bool ironpage_postmaster_stops(void);
extern bool ironpage_walproposer_is_there(void);

/* Returns whether all processes have ended except this one, the janitor and the walproposer. */
extern bool ironpage_others_ended(void);

/* Returns whether the server is shutting down and no process is left that could write WAL for which a client waits. */
extern bool ironpage_drain_begins(void);

/* Writes down where the WAL at the safekeepers ends for good. A failure is only logged. */
extern void ironpage_drain_note_end(XLogRecPtr end);

#endif							/* IRONPAGE_PROPOSER_H */
