/*
 * cache.h: the map of valid blocks and the page client, as the storage half of the shim uses them.
 *
 * The structs mirror those of ../src/cache, ../src/pins.rs and ../src/pages/ffi.rs, field by field.
 */
#ifndef IRONPAGE_CACHE_H
#define IRONPAGE_CACHE_H

#include "ironpage.h"

typedef struct IronpageKey
{
	uint32		tablespace;
	uint32		database;
	uint32		relation;
	uint32		fork;
	uint32		block;
} IronpageKey;

typedef struct IronpageWritten
{
	uint64		lwlsn;
	uint64		next_xid;
	uint64		vacuum_generation;
	uint32		crc;
	uint8		pin;
	uint8		local;
	uint8		reserved[2];
} IronpageWritten;

typedef struct IronpageEntry
{
	IronpageKey key;
	uint32		hash;
	IronpageWritten written;
	uint32		next;
	uint8		accessed;
	uint8		reserved[3];
} IronpageEntry;

StaticAssertDecl(sizeof(IronpageEntry) == 64, "an entry takes one cache line");

typedef struct IronpageView
{
	uint64		oldest_xid;
	uint64		vacuum_generation;
	uint64		ingested_lsn;
	Oid			recent_databases[IRONPAGE_RECENT_DATABASES];
} IronpageView;

typedef struct IronpageMatch
{
	uint32		tablespace;
	uint32		database;
	uint32		relation;
	uint32		fork;
	uint32		from_block;
} IronpageMatch;

/* Verdicts on a block: it may go, a pin holds it, or the pageserver does not have its WAL yet. */
typedef enum IronpageVerdict
{
	IPV_FREE = 0,
	IPV_PIN_XID = 1,
	IPV_PIN_VACUUM = 2,
	IPV_PIN_LOW_LSN = 3,
	IPV_PIN_VM = 4,
	IPV_PIN_SEQUENCE = 5,
	IPV_PIN_CATALOG = 6,
	IPV_PIN_BUILD = 7,
	IPV_UNACKNOWLEDGED = 8,
	IPV_COUNT = 9
} IronpageVerdict;

/* Errors: negative numbers that Rust functions return. */
#define IRONPAGE_RS_PANICKED	(-1)
#define IRONPAGE_RS_MALFORMED	(-2)
#define IRONPAGE_RS_FULL		(-3)
#define IRONPAGE_RS_MISSING		(-4)

extern uint64 ironpage_rs_map_size(uint32 bucket_count, uint32 capacity);
extern int	ironpage_rs_map_create(void *base, uint32 bucket_count, uint32 capacity);
extern int	ironpage_rs_map_partition(void *base, const IronpageKey *key);
extern uint64 ironpage_rs_map_count(void *base);
extern uint32 ironpage_rs_map_buckets(void *base);
extern int	ironpage_rs_map_find(void *base, const IronpageKey *key, IronpageEntry *out);
extern int	ironpage_rs_map_peek(void *base, const IronpageKey *key, IronpageEntry *out);
extern int	ironpage_rs_map_put(void *base, const IronpageKey *key, const IronpageWritten *written);
extern int	ironpage_rs_map_remove(void *base, const IronpageKey *key);
extern int	ironpage_rs_map_remove_matching(void *base, uint32 bucket, const IronpageMatch *which);
extern int	ironpage_rs_map_matching(void *base, uint32 bucket, const IronpageMatch *which, IronpageEntry *out, uint32 room);
extern int	ironpage_rs_map_pinned(void *base, uint32 bucket, uint32 pin, IronpageEntry *out, uint32 room);
extern int	ironpage_rs_map_keys(void *base, uint32 bucket, IronpageKey *out, uint32 room);
extern int	ironpage_rs_map_sweep(void *base, uint32 bucket, const IronpageView *view, IronpageEntry *out, uint32 room, uint64 *tally);
extern int	ironpage_rs_pin_now(const IronpageEntry *entry, const IronpageView *view);
extern int	ironpage_rs_standing_pin(const IronpageKey *key, const char *page);
extern int	ironpage_rs_keeps_vacuum_state(const char *page);
extern uint32 ironpage_rs_page_crc(const char *page);
extern uint32 ironpage_rs_run_max(void);

/* cache.c */
extern void *ironpage_map;
extern uint64 ironpage_map_capacity;	/* entries it has room for */

static inline IronpageKey
ironpage_key(RelFileLocator locator, ForkNumber fork, BlockNumber block)
{
	return (IronpageKey) {locator.spcOid, locator.dbOid, locator.relNumber, (uint32) fork, block};
}

static inline RelFileLocator
ironpage_locator_of(const IronpageKey *key)
{
	return (RelFileLocator) {key->tablespace, key->database, key->relation};
}

static inline LWLock *
ironpage_lock_of_bucket(uint32 bucket)
{
	return &ironpage_locks[bucket % IRONPAGE_PARTITIONS].lock;
}

static inline bool
ironpage_same_fork(const IronpageKey *a, const IronpageKey *b)
{
	return a->relation == b->relation && a->fork == b->fork && a->database == b->database && a->tablespace == b->tablespace;
}

/* Orders blocks by their files, and within them. */
extern int	ironpage_compare_keys(const IronpageKey *a, const IronpageKey *b);

extern LWLock *ironpage_lock_of(const IronpageKey *key);

/* Most neighbouring blocks that are read, written or punched at once, and so most partitions that are locked at once. */
#define IRONPAGE_GROUP 16

typedef struct IronpageLocked
{
	int			count;
	int			partitions[IRONPAGE_GROUP];
} IronpageLocked;

/*
 * Locks up to IRONPAGE_GROUP neighbouring blocks. This is the only way to hold two partitions at once, and it takes them
 * in the order of their numbers, so it cannot deadlock.
 */
extern void ironpage_lock_run(const IronpageKey *first, uint32 count, LWLockMode mode, IronpageLocked *locked);
extern void ironpage_unlock_run(IronpageLocked *locked);

extern bool ironpage_is_valid_here(const IronpageKey *key);

/* Returns how many blocks from `key` on are not valid here, but `most` at most. */
extern uint32 ironpage_missing_run(const IronpageKey *key, uint32 most);

/*
 * Returns whether the relation's fork is plain local storage, without the pageserver. Sets `generation` to the
 * init_generation that the answer belongs to. If ironpage_shared->init_generation differs, the answer may be outdated.
 */
extern bool ironpage_is_local(RelFileLocatorBackend relation, ForkNumber fork, uint64 *generation);

/* Fills in the state that decides which blocks may be dropped now. In recovery, only copies from the pageserver may be. */
extern void ironpage_view_now(IronpageView *view);

/* recent.c: the databases that sessions have used last. The second function leaves out those that the cache has no room for. */
extern void ironpage_recent_init(void);
extern void ironpage_recent_databases(Oid databases[IRONPAGE_RECENT_DATABASES]);

/*
 * Returns what the map notes of a page that this process writes: its CRC and, on a primary, what may have been running
 * until now.
 */
extern IronpageWritten ironpage_written_now(const IronpageKey *key, const char *page);

/* Makes a block valid; ERROR if the map is full. The caller holds the partition's lock exclusively. */
extern void ironpage_put(const IronpageKey *key, const IronpageWritten *written);

/* The same, but returns false if the map is full. */
extern bool ironpage_try_put(const IronpageKey *key, const IronpageWritten *written);

/* Forgets `count` blocks of a fork from `first` on, taking each partition's lock. */
extern void ironpage_forget(RelFileLocator locator, ForkNumber fork, BlockNumber first, BlockNumber count);

/* How many blocks ironpage.cache_size allows, and at most 3/4 of the map, so that the janitor begins before the map is full. */
static inline uint64
ironpage_cache_target(void)
{
	return Min((uint64) ironpage_cache_size_mb * (1024 * 1024 / BLCKSZ), ironpage_map_capacity / 4 * 3);
}

/* How many blocks are prewarmed in the background at most. */
static inline uint32
ironpage_prewarm_blocks(void)
{
	return (uint32) Min((uint64) ironpage_prewarm_size_mb * (1024 * 1024 / BLCKSZ), ironpage_cache_target());
}

/* pages.c */

/* Pages that the pageserver sent. They are valid until this process receives from it again. */
typedef struct IronpageFetched
{
	const char *pages;
	const uint8 *crcs;			/* of the pages, checked; four bytes each, the lowest first */
	uint32		count;
	XLogRecPtr	lsn;
	BlockNumber relation_blocks;	/* the fork's size there; blocks beyond it came as zeros */
	bool		slow_down;
} IronpageFetched;

/*
 * Reads `count` blocks from the pageserver, beginning with `key`. Only the first one comes if another is damaged.
 * The pages are not older than `not_modified_since`. The wait can be cancelled. A standby gets the pages as of
 * applied_lsn.
 */
extern IronpageFetched ironpage_fetch(const IronpageKey *key, uint32 count, XLogRecPtr not_modified_since);

typedef struct IronpageIngest
{
	XLogRecPtr	last_record_lsn;
	XLogRecPtr	disk_consistent_lsn;
	uint64		limit_bytes_per_s;	/* or IRONPAGE_NO_LIMIT */
	uint64		replica_xmin;	/* as in Feedback, layout/src/wire/pages.rs */
	char		stopped[IRONPAGE_REASON_SIZE];	/* empty while ingest goes on */
	char		limit_reason[IRONPAGE_REASON_SIZE];
} IronpageIngest;

/* Asks the pageserver how far it has ingested WAL. Returns false if it cannot be reached or does not answer within seconds. */
extern bool ironpage_ask_ingest(IronpageIngest *ingest);

/* Waits for the reply to the request that was sent ahead for this block. The block need not be cached afterwards. */
extern void ironpage_await(const IronpageKey *key);

/* paranoid.c */
extern void ironpage_compare(SMgrRelation reln, ForkNumber fork, BlockNumber block, const char *page, const IronpageEntry *entry);

/* selftest.c: calls for the probe relation (in tablespace 0, where no relation is) do nothing but note that they came. */
typedef enum IronpageProbe
{
	IPP_READ = 1 << 0,
	IPP_WRITE = 1 << 1,
	IPP_EXTEND = 1 << 2,
	IPP_CREATE = 1 << 3,
	IPP_UNLINK = 1 << 4,
	IPP_TRUNCATE = 1 << 5,
	IPP_PREFETCH = 1 << 6,
	IPP_NBLOCKS = 1 << 7,
	IPP_EXISTS = 1 << 8,
	IPP_ZERO_EXTEND = 1 << 9,
	IPP_START_READ = 1 << 10
} IronpageProbe;

extern void ironpage_note_probe(IronpageProbe probe);
extern void ironpage_poison(char *page);

static inline bool
ironpage_probed(RelFileLocator locator, IronpageProbe probe)
{
	if (likely(locator.spcOid != InvalidOid))
		return false;
	ironpage_note_probe(probe);
	return true;
}

#endif							/* IRONPAGE_CACHE_H */
