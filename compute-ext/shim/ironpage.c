/*
 * ironpage.c: loads the extension: defines its settings and shared memory, and starts its parts in the right order.
 */
#include "ahead.h"
#include "monitor.h"
#include "owner.h"
#include "pool.h"
#include "replica.h"
#include "replication.h"

#include <fcntl.h>
#include <limits.h>
#include <signal.h>
#include <unistd.h>

#include "access/xlog.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/shmem.h"
#include "utils/guc.h"

PG_MODULE_MAGIC;

PGDLLEXPORT void _PG_init(void);

/* For how long after the start the first session waits for its pages to be prewarmed, instead of fetching them itself. */
#define URGENT_WAIT_MS 1000

IronpageShared *ironpage_shared;
LWLockPadded *ironpage_locks;

char	   *ironpage_safekeepers;
char	   *ironpage_administrator;
char	   *ironpage_pageserver;
char	   *ironpage_credentials;
int			ironpage_cache_size_mb;
int			ironpage_prewarm_size_mb;
bool		ironpage_paranoid;
int			ironpage_max_lag_mb;
int			ironpage_max_ingest_lag_ms;
int			ironpage_laggard_wal_mb;
int			ironpage_fence_after_ms;

static shmem_request_hook_type previous_shmem_request;
static shmem_startup_hook_type previous_shmem_startup;

static void
define_settings(void)
{
	DefineCustomStringVariable("ironpage.safekeepers", "Safekeepers that make the WAL durable.",
							   "host:port of each at the start, separated by commas. They name their successors.",
							   &ironpage_safekeepers, "", PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("ironpage.pageserver", "Pageserver that pages are read from.", "host:port",
							   &ironpage_pageserver, "", PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomStringVariable("ironpage.credentials", "Directory with the certificate authority and this endpoint's token.",
							   "It is read again for each new connection to a daemon. If this is empty, TLS is not used.",
							   &ironpage_credentials, "", PGC_POSTMASTER, GUC_SUPERUSER_ONLY, NULL, NULL, NULL);
	DefineCustomStringVariable("ironpage.administrator", "Role with which the control plane logs in.",
							   "Event triggers and transaction_timeout do not apply to its sessions.",
							   &ironpage_administrator, "", PGC_POSTMASTER, 0, NULL, NULL, NULL);
	DefineCustomIntVariable("ironpage.cache_size", "Space the local copies of pages may take in the data directory.",
							"Grows past it, with a warning, while pages cannot be dropped safely.",
							&ironpage_cache_size_mb, 1024, 1, INT_MAX, PGC_SIGHUP, GUC_UNIT_MB, NULL, NULL, NULL);
	DefineCustomIntVariable("ironpage.prewarm_size", "Pages of the last clean stop's cache that a start fetches in the background.",
							"With 0, a start only fetches the catalog pages for the first session.",
							&ironpage_prewarm_size_mb, 1024, 0, 16 * 1024, PGC_SIGHUP, GUC_UNIT_MB, NULL, NULL, NULL);
	DefineCustomBoolVariable("ironpage.paranoid", "Compare every page read from the cache with the pageserver's.",
							 "Evict-everything mode: slow, for tests.",
							 &ironpage_paranoid, false, PGC_SUSET, 0, NULL, NULL, NULL);
	DefineCustomIntVariable("ironpage.max_lag_mb", "WAL without a quorum above which writers are slowed down.", NULL,
							&ironpage_max_lag_mb, 512, 1, INT_MAX, PGC_SIGHUP, GUC_UNIT_MB, NULL, NULL, NULL);
	DefineCustomIntVariable("ironpage.max_ingest_lag", "Lag of the pageserver at which writers are slowed down to its speed.",
							"The lag is the time that it needs for the WAL written so far. 0 never slows writers down for it.",
							&ironpage_max_ingest_lag_ms, 3000, 0, INT_MAX, PGC_SIGHUP, GUC_UNIT_MS, NULL, NULL, NULL);
	DefineCustomIntVariable("ironpage.laggard_wal_size", "WAL kept for a safekeeper that is away or slow.",
							"One that lacks more gets it from the other safekeepers.",
							&ironpage_laggard_wal_mb, 1024, 1, INT_MAX, PGC_SIGHUP, GUC_UNIT_MB, NULL, NULL, NULL);
	DefineCustomIntVariable("ironpage.fence_after_ms", "Time without a quorum after which nothing is served any more.",
							NULL, &ironpage_fence_after_ms, 30000, 1000, INT_MAX, PGC_SIGHUP, GUC_UNIT_MS,
							NULL, NULL, NULL);
}

/* The supervisor searches the library for this text, to choose a build that fits the server (../../crates/endpoint/src/server.rs). */
static const char built_for[] = "ironpage is built for PostgreSQL " CppAsString2(PG_VERSION_NUM);

/* Refuses to load the extension where it cannot work. */
static void
check_environment(void)
{
	const char *running = GetConfigOption("server_version_num", false, false);

	if (!process_shared_preload_libraries_in_progress)
		ereport(ERROR,
				(errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
				 errmsg("ironpage can only be loaded by shared_preload_libraries"),
				 errhint("Start the endpoint with the ironpage command; it sets shared_preload_libraries = 'ironpage'.")));
	if (!IsPostmasterEnvironment)
		ereport(FATAL,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("ironpage does not run in single-user mode"),
				 errdetail("Changes made in this mode would not reach the safekeepers.")));
	if (atoi(running) != PG_VERSION_NUM)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("%s, this is %s", built_for, running),
				 errdetail("Minor releases of distributions have changed the storage manager's functions."),
				 errhint("Build it again against this server's headers: ./dev build.")));
}

static void
open_credentials(void)
{
	char		why[IRONPAGE_REASON_SIZE] = "";

	if (ironpage_credentials[0] != '\0' && ironpage_rs_use_credentials(ironpage_credentials, why) < 0)
		ereport(FATAL, (errcode(ERRCODE_CONFIG_FILE_ERROR), errmsg("could not use the endpoint's credentials: %s", why)));
}

/* Refuses settings that would break a promise. Called when all settings have their final values. */
static void
check_settings(void)
{
	if (wal_level < WAL_LEVEL_REPLICA)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("ironpage needs wal_level = replica or logical"),
				 errdetail("With wal_level = minimal new relations are written without WAL, and pages come from WAL alone.")));
	if (wal_segment_size != 16 * 1024 * 1024)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("ironpage needs WAL segments of 16 MB, but those of this cluster have %d bytes", wal_segment_size),
				 errhint("Create the cluster with initdb without --wal-segsize.")));
	if (ironpage_pageserver[0] == '\0' || ironpage_safekeepers[0] == '\0')
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("%s is not set", ironpage_pageserver[0] == '\0' ? "ironpage.pageserver" : "ironpage.safekeepers"),
				 errhint("Start the endpoint with the ironpage command; it fills in the addresses.")));
}

static void
shmem_request(void)
{
	if (previous_shmem_request)
		previous_shmem_request();
	RequestAddinShmemSpace(MAXALIGN(sizeof(IronpageShared)));
	RequestNamedLWLockTranche("ironpage_cache", IRONPAGE_PARTITIONS);
	RequestNamedLWLockTranche("ironpage_lags", 1);
	ironpage_forks_request();
	ironpage_remember_request();
	ironpage_waits_request();
	ironpage_vacate_request();
	ironpage_meaning_request();
}

static void
shmem_startup(void)
{
	bool		found;

	if (previous_shmem_startup)
		previous_shmem_startup();

	check_settings();
	ironpage_check_resource_managers();
	ironpage_ticket_consume();
	ironpage_sequences_note_start();

	LWLockAcquire(AddinShmemInitLock, LW_EXCLUSIVE);
	ironpage_shared = ShmemInitStruct("ironpage", sizeof(IronpageShared), &found);
	if (!found)
	{
		memset(ironpage_shared, 0, sizeof(IronpageShared));
		pg_atomic_init_u64(&ironpage_shared->term, ironpage_ticket.term);
		pg_atomic_init_u64(&ironpage_shared->start_lsn, ironpage_ticket.start_lsn);
		pg_atomic_init_u64(&ironpage_shared->commit_lsn, ironpage_ticket.start_lsn);
		pg_atomic_init_u64(&ironpage_shared->horizon, ironpage_ticket.start_lsn);
		pg_atomic_init_u64(&ironpage_shared->applied_lsn, ironpage_ticket.start_lsn);
		pg_atomic_init_u64(&ironpage_shared->replaying_lsn, ironpage_ticket.start_lsn);
		pg_atomic_init_u64(&ironpage_shared->replica_xmin, ironpage_ticket.replica_xmin);
		pg_atomic_init_u32(&ironpage_shared->subscriptions_inherited, ironpage_ticket.subscriptions_inherited);
		pg_atomic_init_u32(&ironpage_shared->subscriptions_marker_unsaved, ironpage_ticket.subscriptions_inherited);
		pg_atomic_init_u32(&ironpage_shared->files_given_up, 0);
		pg_atomic_init_u32(&ironpage_shared->files_looks, 0);
		pg_atomic_init_u32(&ironpage_shared->active_cron_jobs, 0);
		pg_atomic_init_u32(&ironpage_shared->followed_pending, ironpage_ticket.followed);
		pg_atomic_init_u32(&ironpage_shared->is_adopted, 0);
		pg_atomic_init_u32(&ironpage_shared->adoption_steps, 0);
		pg_atomic_init_u32(&ironpage_shared->adoption_has_failed, 0);
		/* Blocks that no vacuum needs are written as of generation 0, which is over once generation 2 is open. */
		pg_atomic_init_u64(&ironpage_shared->vacuum_generation, 2);
		ConditionVariableInit(&ironpage_shared->commit_moved);
		ConditionVariableInit(&ironpage_shared->lease_renewed);
		pg_atomic_init_u64(&ironpage_shared->limit_bytes_per_s, IRONPAGE_NO_LIMIT);
		SpinLockInit(&ironpage_shared->reason_lock);
		SpinLockInit(&ironpage_shared->owner_lock);
		SpinLockInit(&ironpage_shared->recent_lock);
		ironpage_shared->lags_lock = &GetNamedLWLockTranche("ironpage_lags")->lock;
		pg_atomic_init_u32(&ironpage_shared->prewarming, 1);
	}
	ironpage_remember_startup();
	ironpage_vacate_startup();
	ironpage_meaning_startup();
	LWLockRelease(AddinShmemInitLock);
	ironpage_locks = GetNamedLWLockTranche("ironpage_cache");
	ironpage_waits_startup();
	ironpage_replication_startup();

	ironpage_cache_create();
	ironpage_forks_load();
	ironpage_sizes_create();
	ironpage_skip_create();
	pg_atomic_write_u64(&ironpage_shared->urgent_until_us, ironpage_now_us() + URGENT_WAIT_MS * 1000);
	ironpage_selftest_postmaster();
}

void
_PG_init(void)
{
	/* pg_upgrade runs on an export. It checks that the extension's functions exist (check_loadable_libraries), but calls none. */
	if (IsBinaryUpgrade)
	{
		ironpage_owner_upgrade_init();
		return;
	}
	check_environment();
	define_settings();
	ironpage_settings_define();
	ironpage_owner_define_settings();
	ironpage_slots_define_settings();
	ironpage_report_init();
	ironpage_statement_init();
	ironpage_libraries_init();
	ironpage_meaning_init();
	/* The hook of readonly.c drops lines, so it must run before that of log.c. */
	ironpage_readonly_init();
	ironpage_log_init();
	MarkGUCPrefixReserved("ironpage");
	open_credentials();
	ironpage_settings_init();

	previous_shmem_request = shmem_request_hook;
	shmem_request_hook = shmem_request;
	previous_shmem_startup = shmem_startup_hook;
	shmem_startup_hook = shmem_startup;

	ironpage_smgr_install();
	ironpage_direct_install();
	ironpage_walproposer_register();
	ironpage_janitor_register();
	ironpage_files_register();
	ironpage_subscriptions_register();
	ironpage_commit_init();
	ironpage_replication_init();
	ironpage_replay_init();
	ironpage_owner_init();
	ironpage_utility_init();
	ironpage_images_init();
	ironpage_recent_init();
	ironpage_owner_preload();
}

void
ironpage_fence(uint64 higher_term, const char *told_by)
{
	uint32		not_yet = 0;

	if (pg_atomic_compare_exchange_u32(&ironpage_shared->fenced, &not_yet, 1))
	{
		/* This file keeps the supervisor from starting the endpoint again on its own. */
		char		text[256];
		int			length = snprintf(text, sizeof(text), "term=" UINT64_FORMAT "\nhigher_term=" UINT64_FORMAT "\ntold_by=%s\n",
									  pg_atomic_read_u64(&ironpage_shared->term), higher_term, told_by);
		int			fd = open("ironpage.fenced", O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);

		if (fd >= 0)
		{
			if (write(fd, text, Min(length, (int) sizeof(text) - 1)) < 0)
				ereport(LOG, (errcode_for_file_access(), errmsg("could not write \"ironpage.fenced\": %m")));
			close(fd);
		}
		ereport(LOG,
				(errmsg("this endpoint is fenced: %s knows term " UINT64_FORMAT ", ours is " UINT64_FORMAT, told_by, higher_term,
						pg_atomic_read_u64(&ironpage_shared->term)),
				 errdetail("Another endpoint took over the branch, so this one stops at once. \"ironpage endpoint start NAME\" "
						   "takes the branch back.")));
		kill(PostmasterPid, SIGQUIT);
	}

	/*
	 * A normal exit could still send buffered output to the client. The postmaster's SIGQUIT would end this process the
	 * same way.
	 */
	_exit(2);
}

bool
ironpage_statement_must_end(void)
{
	return QueryCancelPending || ProcDiePending || TransactionTimeoutPending;
}

XLogRecPtr
ironpage_insert_record_end(void)
{
	if (RecoveryInProgress())
		return pg_atomic_read_u64(&ironpage_shared->start_lsn);
	return ironpage_rs_to_record_end(GetXLogInsertRecPtr());
}
