/*
 * ironpage.h: what the files of the extension share.
 *
 * The C side holds everything that calls Postgres: hooks, settings, shared memory, locks, sockets, latches.
 * The Rust side (../src) holds formats and decisions; it never calls Postgres, so no longjmp crosses its frames.
 */
#ifndef IRONPAGE_H
#define IRONPAGE_H

#include "version.h"

#include "access/xlogdefs.h"
#include "port/atomics.h"
#include "storage/block.h"
#include "storage/condition_variable.h"
#include "storage/latch.h"
#include "storage/lwlock.h"
#include "storage/smgr.h"
#include "storage/spin.h"

#define IRONPAGE_ID_SIZE 16		/* tenant and timeline identifiers */

/*
 * The launch ticket says what this start of Postgres is for. The postmaster reads it, all other processes inherit it,
 * and nothing changes it.
 *
 * A primary runs in the term that its supervisor won. `history` is "term:lsn,term:lsn", oldest first. Its last entry is
 * (term, start_lsn). Until a safekeeper shows a membership, a majority of `voters` safekeepers commits. Those that
 * ironpage.safekeepers does not name are lost.
 *
 * A read-only endpoint is a hot standby that stays at start_lsn. It won no term, so `term` is 0 and `history` is NULL.
 * It writes no WAL, reads pages as they were at start_lsn, and holds nothing that the pageserver does not have,
 * except for the sequences that followed.c advances. A read replica is `read_only` too, but replays the WAL from start_lsn on.
 */
typedef struct IronpageTicket
{
	bool		read_only;
	bool		is_replica;
	uint64		term;
	XLogRecPtr	start_lsn;
	uint8		tenant[IRONPAGE_ID_SIZE];
	uint8		timeline[IRONPAGE_ID_SIZE];
	uint64		system_id;
	bool		subscriptions_inherited;
	int64		copy;			/* the number of a copied cluster, or -1 */
	bool		followed;		/* the pages are as a followed server's WAL left them (followed.c) */
	char	   *history;
	uint32		voters;			/* or IRONPAGE_VOTERS_UNKNOWN */
	bool		needs_lease;	/* another machine may take the branch over (lease.c) */
	uint64		replica_xmin;	/* the oldest that a replica had reported before this start, or 0 (feedback.c) */
} IronpageTicket;

/* Nothing commits until a safekeeper shows a membership. The addresses only serve to find the members. */
#define IRONPAGE_VOTERS_UNKNOWN 0

/* Room for the connections that a proposer begins with: one for each safekeeper of a joint membership. */
#define IRONPAGE_FIRST_CONNECTIONS_MAX 32
/* Room for IP:PORT with a final zero or a comma. */
#define IRONPAGE_ADDRESS_SIZE 64

extern IronpageTicket ironpage_ticket;

/* Counters that only grow. stats.c has their names. */
typedef enum IronpageCounter
{
	IPC_HITS,
	IPC_FETCHES,				/* requests that were answered with pages; the next counter has the pages */
	IPC_FETCHED_PAGES,
	IPC_WRITES,
	IPC_PUNCHES,
	IPC_CRC_MISMATCHES,
	IPC_PARANOID_READS,			/* reads of unpinned valid blocks in evict-everything mode */
	IPC_COMPARED,
	IPC_DIFFERING,
	IPC_PINNED_XID,				/* blocks that the janitor had to keep, by reason */
	IPC_PINNED_VACUUM,
	IPC_PINNED_LOW_LSN,
	IPC_PINNED_VM,
	IPC_PINNED_SEQUENCE,
	IPC_PINNED_CATALOG,
	IPC_PINNED_BUILD,
	IPC_UNACKNOWLEDGED,
	IPC_PARANOID_PINNED,		/* reads in evict-everything mode that a pin kept from being compared */
	IPC_PARANOID_XID,			/* the same, by reason */
	IPC_PARANOID_VACUUM,
	IPC_PARANOID_LOW_LSN,
	IPC_PARANOID_VM,
	IPC_PARANOID_SEQUENCE,
	IPC_PARANOID_CATALOG,
	IPC_PARANOID_BUILD,
	IPC_THROTTLED_US,
	IPC_INGEST_THROTTLED_US,	/* the part of the above that was for the pageserver's ingest */
	IPC_BUCKET_THROTTLED_US,	/* the part that was for data that waits for the bucket */
	IPC_QUORUM_THROTTLED_US,	/* the part that was for the safekeepers */
	IPC_CACHE_THROTTLED_US,		/* the part that was for room in the cache */
	IPC_RECONNECTS,
	IPC_READ_ERRORS,
	IPC_COMMITS,				/* of transactions that wrote */
	IPC_DROPPED_SPANS,
	IPC_CREATED_FORKS,			/* forks that got their files on first use */
	IPC_ROUND_TRIPS,			/* fetches that were sent only when their first page was needed */
	IPC_PREWARMED_PAGES,		/* pages that the janitor fetched; they count nowhere else */
	IPC_SKIPPED_RECORDS,		/* records that a replica has left to the pageserver */
	IPC_COUNT
} IronpageCounter;

/* Room for a reason that the pageserver gives, including the final zero. */
#define IRONPAGE_REASON_SIZE 512
/* Most databases whose catalogs stay in the cache. */
#define IRONPAGE_RECENT_DATABASES 64

#define IRONPAGE_NO_LIMIT PG_UINT64_MAX

/* Durations below 2^14, 2^15, ... 2^34 nanoseconds (crates/telemetry/src/metrics.rs), and longer ones. */
#define IRONPAGE_HISTOGRAM_BUCKETS 22

typedef struct IronpageHistogram
{
	pg_atomic_uint64 sum_us;
	pg_atomic_uint64 counts[IRONPAGE_HISTOGRAM_BUCKETS];
} IronpageHistogram;

/* WAL that somebody lacks, and the age of its oldest part (../src/proposer/lag.rs). */
typedef struct IronpageLag
{
	uint64		bytes;
	uint64		ms;
} IronpageLag;

typedef struct IronpageSafekeeperLag
{
	char		address[IRONPAGE_ADDRESS_SIZE];
	bool		connected;
	XLogRecPtr	flush_lsn;		/* invalid if it has never answered */
	IronpageLag lag;
} IronpageSafekeeperLag;

typedef struct IronpageLags
{
	uint64		noted_ms;		/* 0: never */
	IronpageLag quorum;
	IronpageLag ingest;
	uint32		safekeeper_count;
	IronpageSafekeeperLag safekeepers[2 * IRONPAGE_FIRST_CONNECTIONS_MAX];
} IronpageLags;

/* Shared by all processes. shmem_startup() in ironpage.c sets the first values. */
typedef struct IronpageShared
{
	pg_atomic_uint64 term;
	pg_atomic_uint64 start_lsn; /* X: where this term's WAL begins */
	pg_atomic_uint64 commit_lsn;	/* a quorum holds everything up to here; only ever grows */
	pg_atomic_uint64 ingested_lsn;	/* how far the pageserver has ingested WAL; goes back when it restarts */
	pg_atomic_uint64 disk_consistent_lsn;
	pg_atomic_uint64 horizon;	/* max(X, last-written LSNs of all dropped blocks): a fetched page is at least this new */
	pg_atomic_uint64 applied_lsn;	/* a standby reads pages as of this LSN: X, or the end of a replica's last record */
	pg_atomic_uint64 replaying_lsn; /* the end of the record that a replica is replaying, or else applied_lsn */
	pg_atomic_uint64 replica_xmin;	/* on a primary: the oldest xmin of its replicas, or 0 */
	volatile bool has_replicas; /* on a primary; only the janitor sets it */
	pg_atomic_uint64 init_generation;	/* increased when an init fork is created or removed */
	pg_atomic_uint64 vacuum_generation; /* see janitor.c */
	pg_atomic_uint64 last_pass_unacked; /* blocks that the janitor's last pass could not drop, by reason */
	pg_atomic_uint64 last_pass_pinned;
	pg_atomic_uint32 fenced;	/* a higher term exists: answer nothing any more */
	pg_atomic_uint32 subscriptions_inherited;	/* 1 until subscriptions.c has disabled inherited subscriptions */
	pg_atomic_uint32 subscriptions_marker_unsaved;	/* 1 until files.c has written the marker of that work to WAL */
	pg_atomic_uint32 files_given_up;	/* 1 if files.c saves no file any more */
	pg_atomic_uint32 files_looks;	/* how often files.c has looked for changes */
	Latch	   *volatile files_latch;
	pg_atomic_uint32 active_cron_jobs;	/* as owner_cron.c has last counted them */
	pg_atomic_uint32 followed_pending;	/* 1 while sessions wait for followed.c */
	pg_atomic_uint32 is_adopted;	/* 1 once owner_adoption.c lets sessions in */
	pg_atomic_uint32 adoption_steps;	/* how many of its workers have succeeded */
	pg_atomic_uint32 adoption_has_failed;	/* 1 once adoption_failure has a message */
	char		adoption_failure[IRONPAGE_REASON_SIZE];
	Latch	   *volatile janitor_latch;
	pg_atomic_uint64 urgent_until_us;	/* until when the first session waits for prewarm.c; 0 once its pages are here */
	pg_atomic_uint32 prewarming;	/* 1 while prewarm.c has work; only for statistics */
	pg_atomic_uint64 counters[IPC_COUNT];
	IronpageHistogram read_times;
	IronpageHistogram commit_times;

	/* The pace of writers while ingest lags (throttle.c). Times are those of ironpage_now_us(). */
	pg_atomic_uint64 ingest_bytes_per_s;	/* recent average */
	pg_atomic_uint64 ingest_heard_us;	/* the pageserver's last answer */
	pg_atomic_uint64 ingest_alive_until_us; /* after this, ingest counts as down and slows no writer */
	pg_atomic_uint64 turns_end_us;	/* the end of the last turn that a writer has taken */

	/* Why the pageserver cannot take the next record of our WAL, in its words (throttle.c). */
	pg_atomic_uint32 ingest_stopped;	/* 0: it can */
	char		ingest_reason[IRONPAGE_REASON_SIZE];

	/* The pageserver's limit on writes (limit.c). It stays while the pageserver is away, because no disk gets emptier then. */
	pg_atomic_uint64 limit_bytes_per_s;
	pg_atomic_uint64 limit_turns_end_us;
	char		limit_reason[IRONPAGE_REASON_SIZE];

	slock_t		reason_lock;	/* for both reasons */

	/* Where the tenant was last found, if a pageserver has named another one (connection.c). */
	slock_t		owner_lock;
	char		owner_address[IRONPAGE_ADDRESS_SIZE];

	/* Below: maintained by sessions (recent.c). */
	slock_t		recent_lock;
	Oid			recent_databases[IRONPAGE_RECENT_DATABASES];	/* the latest first */

	/* Below: maintained by the walproposer (walproposer.c). */
	volatile int walproposer_pid;	/* of the latest one; 0 until the first has its slot */
	pg_atomic_uint64 quorum_contact_us; /* ironpage_now_us() when a quorum was last heard from */
	ConditionVariable commit_moved; /* broadcast when commit_lsn grows */
	pg_atomic_uint64 lease_until_us;	/* no other primary commits before this time */
	pg_atomic_uint64 leased_us; /* all the time that leases have covered, up to lease_until_us */
	ConditionVariable lease_renewed;
	LWLock	   *lags_lock;
	IronpageLags lags;			/* only for statistics */

	/* What a walproposer leaves for its successor. No other process reads these. */
	uint64		members_revision;	/* of the newest known membership; 0 if there is none */
	char		members_addresses[IRONPAGE_FIRST_CONNECTIONS_MAX * IRONPAGE_ADDRESS_SIZE];	/* like ironpage.safekeepers */
	bool		stall_noted;	/* the file of stalled.c may exist */
} IronpageShared;

extern IronpageShared *ironpage_shared;
extern LWLockPadded *ironpage_locks;	/* one for each of the cache map's IRONPAGE_PARTITIONS partitions */

#define IRONPAGE_PARTITIONS 128

static inline void
ironpage_count_many(IronpageCounter counter, uint32 more)
{
	pg_atomic_fetch_add_u64(&ironpage_shared->counters[counter], more);
}

static inline void
ironpage_count(IronpageCounter counter)
{
	ironpage_count_many(counter, 1);
}

/* Raises `target` to `value` if it is lower. */
static inline void
ironpage_raise(pg_atomic_uint64 *target, uint64 value)
{
	uint64		seen = pg_atomic_read_u64(target);

	while (seen < value && !pg_atomic_compare_exchange_u64(target, &seen, value))
		;
}

/* Settings (ironpage.c). */
extern char *ironpage_safekeepers;
extern char *ironpage_administrator;
extern char *ironpage_pageserver;
extern char *ironpage_credentials;
extern int	ironpage_cache_size_mb;
extern int	ironpage_prewarm_size_mb;
extern bool ironpage_paranoid;
extern int	ironpage_max_lag_mb;
extern int	ironpage_max_ingest_lag_ms;
extern int	ironpage_laggard_wal_mb;
extern int	ironpage_fence_after_ms;

/* ironpage.c */

/*
 * Call this when a higher term is known. It writes ironpage.fenced, stops the postmaster at once (SIGQUIT) and ends
 * this process. If another process was first, it only ends this one.
 */
pg_noreturn extern void ironpage_fence(uint64 higher_term, const char *told_by);

/* Returns whether a cancel, a timeout or the end of the session waits to be handled. */
extern bool ironpage_statement_must_end(void);

/* ticket.c */
extern void ironpage_ticket_consume(void);

/* walproposer.c, commit.c, utility.c: each called once, from _PG_init. */
extern void ironpage_walproposer_register(void);
extern void ironpage_commit_init(void);
extern void ironpage_utility_init(void);

/* CLOCK_BOOTTIME, the same in all processes. It goes on while the machine is suspended, as the read lease must. */
extern uint64 ironpage_now_us(void);

/* throttle.c */

/*
 * Sleeps once, for up to 10 ms, if more WAL than ironpage.max_lag_mb waits for a quorum; the more WAL waits, the
 * longer. Call it in backends that write, while they hold no spinlock or LWLock. The walproposer must never call it.
 */
extern void ironpage_wal_throttle(void);

/*
 * Call this for each block that a relation is extended by. It calls ironpage_wal_throttle() every 32nd time, because a
 * bulk load writes much WAL within one statement.
 */
extern void ironpage_wal_throttle_extend(void);

/*
 * While the pageserver's ingest lags, pauses in proportion to the WAL that this process has written since its last
 * pause. Does nothing while an LWLock or a critical section is held. A cancel ends the pause, but is not handled here.
 */
extern void ironpage_ingest_throttle(void);

/* The same within a statement, before a block is read or added. Others may wait for that block, so the pause is short. */
extern void ironpage_ingest_throttle_block(void);

/* The janitor calls one of these after it has asked the pageserver how far ingest is. */
extern void ironpage_note_ingested(XLogRecPtr ingested);
extern void ironpage_note_no_answer(void);

/* Returns whether ingest is running, and the pageserver's last answer is too old to pace writers by. */
extern bool ironpage_ingested_is_stale(void);

/*
 * lease.c: waits for the read lease, because another start of the branch may have taken over. Raises an error if no quorum
 * has answered for ironpage.fence_after_ms.
 */
extern void ironpage_check_contact(void);

/* lease.c: the walproposer's lease lasts until this time. An earlier one changes nothing. */
extern void ironpage_lease_renew(uint64 until_ms);

/*
 * Raises an error if the pageserver cannot process a record of this branch's WAL. Whatever is committed after that
 * record could not be read after the next start.
 */
extern void ironpage_check_ingest(void);

/* Notes why the pageserver's ingest has stopped. An empty text means that it goes on. Called by the janitor. */
extern void ironpage_note_ingest(const char *stopped);

/* limit.c */

/* Notes the bytes of WAL that may be written in a second, or IRONPAGE_NO_LIMIT. Called by the janitor. */
extern void ironpage_note_limit(uint64 bytes_per_s, const char *why);

/*
 * Pauses for the WAL that this process has written since its last pause, and for as long as the limit is 0. Does nothing
 * while an LWLock or a critical section is held. A cancel ends the pause, but is not handled here.
 */
extern void ironpage_limit_writes(void);

/* The same before a block is added, if this process is changing data. Only other writers can wait for that block. */
extern void ironpage_limit_extend(void);

/* The same before a block is read. Readers may wait for that block, so the pause is short. */
extern void ironpage_limit_read(void);

/* managers.c: FATAL if a preloaded library writes WAL records that only the library itself can redo. */
extern void ironpage_check_resource_managers(void);

/* imports.c: FATAL, with `consequence` as its detail, if Postgres does not import the function. */
extern void ironpage_replace_import(const char *name, void *function, const char *consequence);

/* The same, but returns whether Postgres calls that function. */
extern bool ironpage_try_replace_import(const char *name, void *function);

/* The same for a library, by its handle from dlopen(). Does nothing if the library does not import the function. */
extern void ironpage_replace_import_of(void *library, const char *name, void *function);

/* smgr.c */
extern void ironpage_smgr_install(void);

/* cache.c */
extern void ironpage_cache_create(void);

/*
 * Tells the cache that a database and its files have moved to another tablespace (move.c): blocks that were valid in
 * the old place are valid in the new one. Call it after the move, before anyone can connect to the database.
 */
extern void ironpage_cache_database_moved(Oid database, Oid from_tablespace, Oid to_tablespace);

/* Forgets the blocks of a database whose directories are gone, for example after DROP DATABASE. */
extern void ironpage_cache_database_dropped(Oid database);

/*
 * Slows a writer down while the cache is far larger than ironpage.cache_size. Does nothing while a lock or critical
 * section is held.
 */
extern void ironpage_cache_throttle(void);

/* janitor.c */
extern void ironpage_janitor_register(void);
extern PGDLLEXPORT void ironpage_janitor_main(Datum arg);

/* files.c. The prefix is MESSAGE_PREFIX in ../../layout/src/file/change.rs. */
#define IRONPAGE_FILE_PREFIX "ironpage.file"
extern void ironpage_files_register(void);

/* Returns once a quorum has the present contents of the branch's files. May raise an error. */
extern void ironpage_files_wait(void);
extern PGDLLEXPORT void ironpage_files_main(Datum argument);

/* settings.c. The last two raise an error if the statement must not run. */
struct VariableSetStmt;
extern void ironpage_settings_define(void);
extern void ironpage_settings_init(void);
extern void ironpage_settings_refuse_fixed(const struct VariableSetStmt *set);
extern void ironpage_settings_check_alter_system(struct VariableSetStmt *set);

/* images.c: notes new forks, and logs those of their pages that WAL lacks. Each commit does the latter by itself. */
extern void ironpage_images_init(void);
extern void ironpage_images_note_fork(RelFileLocator file, ForkNumber number);
extern void ironpage_images_log(void);

/* sequences.c: writes the state of all sequences to WAL. Call it only when no process uses sequences any more. */
extern void ironpage_sequences_log(void);

/* pool_sequences.c: finds out whether a crash came before this start. The postmaster calls it once it has the ticket. */
extern void ironpage_sequences_note_start(void);

/* Advances a sequence beyond the values that nextval() may have returned without writing WAL. */
struct FormData_pg_sequence;
extern void ironpage_sequence_advance(RelFileLocator locator, const struct FormData_pg_sequence *definition);

/* followed.c: a worker without a database makes up for what a followed server has not logged, and sessions wait for that. */
extern void ironpage_followed_complete(void);
extern void ironpage_followed_wait(void);
extern PGDLLEXPORT void ironpage_followed_database_main(Datum database);

/* subscriptions.c */
extern void ironpage_subscriptions_register(void);
extern PGDLLEXPORT void ironpage_subscriptions_main(Datum argument);
extern PGDLLEXPORT void ironpage_subscriptions_database_main(Datum database);

/* Starts a worker that runs `function` for the database, and waits for its end. The first returns false if no worker is free. */
extern bool ironpage_try_in_database(Oid database, const char *function, const char *name);
extern void ironpage_run_in_database(Oid database, const char *function, const char *name);

/*
 * Returns once the subscriptions that this branch inherited are disabled, and the marker that says so is in the WAL. Raises an
 * error if the marker cannot get there.
 */
extern void ironpage_subscriptions_wait(void);

/* For files.c: whether the marker is written but not in the WAL yet, and the report that it is there now. */
extern bool ironpage_subscriptions_marker_waits(void);
extern void ironpage_subscriptions_marker_saved(void);

/* In Postgres's launcher of subscription workers, returns once inherited subscriptions are disabled. Elsewhere it does nothing. */
extern void ironpage_subscriptions_hold_launcher(void);

/* selftest.c */
extern void ironpage_selftest_postmaster(void);
extern void ironpage_selftest_worker(void);

/*
 * Returns the end of the last WAL record inserted so far (GetXLogInsertRecPtr() as the end of a record). In recovery,
 * that is X.
 */
extern XLogRecPtr ironpage_insert_record_end(void);

/* Rust functions (ironpage_rs_*) return a negative number on errors, and never unwind into C. */
extern uint64 ironpage_rs_to_record_end(uint64 lsn);

/* TLS (../src/tunnel.rs). Each `why` has room for IRONPAGE_REASON_SIZE bytes. */
typedef struct IronpageTunnel IronpageTunnel;

extern int	ironpage_rs_use_credentials(const char *dir, char *why);
extern int	ironpage_rs_tunnel_open(IronpageTunnel **tunnel, char *why);
extern void ironpage_rs_tunnel_free(IronpageTunnel *tunnel);
extern int	ironpage_rs_tunnel_encrypt(IronpageTunnel *tunnel, const uint8 *plain, uint32 length);
extern const uint8 *ironpage_rs_tunnel_output(IronpageTunnel *tunnel, uint32 sent, size_t *length);
extern int	ironpage_rs_tunnel_decrypt(IronpageTunnel *tunnel, const uint8 *wire, uint32 length, char *why);
extern uint32 ironpage_rs_tunnel_read(IronpageTunnel *tunnel, uint8 *out, uint32 room);

/* readonly.c */
extern void ironpage_readonly_init(void);

/* FATAL unless the data directory is one that stock Postgres starts as a hot standby. */
extern void ironpage_readonly_check(void);

/* Call this if a read-only endpoint was promoted, which must never happen. It stops the postmaster and ends this process. */
pg_noreturn extern void ironpage_readonly_promoted(void);

#endif							/* IRONPAGE_H */
