/*
 * replay.c: surrounds the redo functions of a read replica. It notes how far replay is, and handles the records for which
 * stock redo would bypass the storage manager, or would need what happened before the start.
 */
#include "forks.h"
#include "replica.h"

#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

#include "access/twophase.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogrecovery.h"
#include "access/xlogutils.h"
#include "catalog/pg_control.h"
#include "catalog/storage_xlog.h"
#include "commands/dbcommands_xlog.h"
#include "commands/tablespace.h"
#include "common/controldata_utils.h"
#include "miscadmin.h"
#include "replication/walsender.h"
#include "storage/lock.h"
#include "storage/standby.h"
#include "utils/guc.h"

/* Tells the supervisor that this end is no crash (../../crates/endpoint/src/supervisor/replica.rs). */
#define RESTART_FILE "ironpage.restart"

static void (*stock_redo[RM_N_BUILTIN_IDS]) (XLogReaderState *record);

/*
 * Transactions below this id may have taken locks before the start. It is invalid once the primary has listed all its locks, which
 * it does every 15 seconds while it writes (LogStandbySnapshot, storage/ipc/standby.c).
 */
static TransactionId unseen_before;

pg_noreturn static void restart(const char *why);

/* The next start begins after this record. */
static void
restart(const char *why)
{
	int			fd = open(RESTART_FILE, O_WRONLY | O_CREAT | O_CLOEXEC, 0600);

	if (fd >= 0)
		close(fd);
	ereport(LOG, (errmsg("this replica restarts, because %s", why), errhidecontext(true)));
	kill(PostmasterPid, SIGQUIT);
	_exit(2);
}

static bool
may_have_unseen_locks(TransactionId xid)
{
	return InHotStandby && TransactionIdIsValid(unseen_before) && TransactionIdIsValid(xid) &&
		TransactionIdPrecedes(xid, unseen_before);
}

/* Readers must be gone before a relation changes or disappears. Each such change invalidates the relation's cache entry. */
static void
take_unseen_locks(XLogReaderState *record)
{
	uint8		kind = XLogRecGetInfo(record) & XLOG_XACT_OPMASK;
	xl_xact_parsed_commit commit;
	TransactionId xid;

	if (!TransactionIdIsValid(unseen_before) || (kind != XLOG_XACT_COMMIT && kind != XLOG_XACT_COMMIT_PREPARED))
		return;
	ParseCommitRecord(XLogRecGetInfo(record), (xl_xact_commit *) XLogRecGetData(record), &commit);
	xid = kind == XLOG_XACT_COMMIT ? XLogRecGetXid(record) : commit.twophase_xid;
	if ((commit.xinfo & XACT_XINFO_HAS_AE_LOCKS) == 0 || !may_have_unseen_locks(xid))
		return;
	for (int i = 0; i < commit.nmsgs; i++)
		if (commit.msgs[i].id == SHAREDINVALRELCACHE_ID && OidIsValid(commit.msgs[i].rc.relId))
			StandbyAcquireAccessExclusiveLock(xid, commit.msgs[i].rc.dbId, commit.msgs[i].rc.relId);
}

/* Stock redo would pause until somebody raises the settings (CheckRequiredParameterValues, access/transam/xlog.c). */
static void
check_limits(XLogReaderState *record)
{
	xl_parameter_change limits;

	memcpy(&limits, XLogRecGetData(record), sizeof(limits));
	if (limits.MaxConnections > MaxConnections || limits.max_worker_processes > max_worker_processes ||
		limits.max_wal_senders > max_wal_senders || limits.max_prepared_xacts > max_prepared_xacts ||
		limits.max_locks_per_xact > max_locks_per_xact)
		restart("the primary allows more connections, workers, prepared transactions or locks than before");
}

static void
drop_database(XLogReaderState *record)
{
	xl_dbase_drop_rec *drop = (xl_dbase_drop_rec *) XLogRecGetData(record);

	for (int i = 0; i < drop->ntablespaces; i++)
		ironpage_forks_remove_directory(drop->tablespace_ids[i], drop->db_id);
	stock_redo[RM_DBASE_ID] (record);
	ironpage_cache_database_dropped(drop->db_id);
}

static void
replay(XLogReaderState *record)
{
	RmgrId		manager = XLogRecGetRmid(record);
	uint8		kind = XLogRecGetInfo(record) & ~XLR_INFO_MASK;

	if (manager == RM_XACT_ID)
		take_unseen_locks(record);
	else if (manager == RM_STANDBY_ID && kind == XLOG_RUNNING_XACTS && record->EndRecPtr > ironpage_ticket.start_lsn)
		unseen_before = InvalidTransactionId;
	else if (manager == RM_SMGR_ID && kind == XLOG_SMGR_TRUNCATE && may_have_unseen_locks(XLogRecGetXid(record)))
		restart("a table is truncated under a lock that the primary took before this start");
	else if (manager == RM_XLOG_ID && kind == XLOG_PARAMETER_CHANGE)
		check_limits(record);
	else if (manager == RM_DBASE_ID && kind == XLOG_DBASE_CREATE_FILE_COPY)
		restart("the primary has copied or moved the files of a database");
	else if (manager == RM_TBLSPC_ID && kind == XLOG_TBLSPC_CREATE &&
			 ((xl_tblspc_create_rec *) XLogRecGetData(record))->ts_path[0] != '\0')
		restart("the primary has created a tablespace outside of its data directory");

	if (manager == RM_DBASE_ID && kind == XLOG_DBASE_DROP)
		drop_database(record);
	else if (!ironpage_skip(record))
		stock_redo[manager] (record);
}

static void
redo(XLogReaderState *record)
{
	static bool has_begun;

	if (!ironpage_ticket.is_replica)
	{
		stock_redo[XLogRecGetRmid(record)] (record);
		return;
	}
	if (!has_begun)
		unseen_before = ReadNextTransactionId();
	has_begun = true;

	/* The supervisor's made-up records end at the start LSN or before, and these two must never go back. */
	ironpage_raise(&ironpage_shared->replaying_lsn, record->EndRecPtr);
	replay(record);
	ironpage_raise(&ironpage_shared->applied_lsn, record->EndRecPtr);
}

static void
raise_setting(const char *name, int value, int least)
{
	if (value < least)
		SetConfigOption(name, psprintf("%d", least), PGC_POSTMASTER, PGC_S_OVERRIDE);
}

/* A standby needs room for all transactions and locks of its primary. Shared memory is sized after libraries are preloaded. */
static void
adopt_limits(void)
{
	bool		is_intact;
	ControlFileData *control = get_controlfile(DataDir, &is_intact);

	raise_setting("max_connections", MaxConnections, control->MaxConnections);
	raise_setting("max_worker_processes", max_worker_processes, control->max_worker_processes);
	raise_setting("max_wal_senders", max_wal_senders, control->max_wal_senders);
	raise_setting("max_prepared_transactions", max_prepared_xacts, control->max_prepared_xacts);
	raise_setting("max_locks_per_transaction", max_locks_per_xact, control->max_locks_per_xact);
	pfree(control);
}

void
ironpage_replay_init(void)
{
	/* The ticket is not read yet. */
	if (access(STANDBY_SIGNAL_FILE, F_OK) != 0)
		return;
	adopt_limits();
	for (int manager = 0; manager < RM_N_BUILTIN_IDS; manager++)
	{
		stock_redo[manager] = RmgrTable[manager].rm_redo;
		RmgrTable[manager].rm_redo = redo;
	}
}
