/*
 * pool_login.c: begins a client's session on a backend that runs already.
 *
 * The backend itself has logged in with the same role and password, but without the client's parameters. This file repeats
 * the steps of InitPostgres (utils/init/postinit.c) that depend on the client, or on what may have changed since.
 */
#include "pool.h"
#include "port.h"

#include <unistd.h>

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/pg_db_role_setting.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "tcop/tcopprot.h"
#include "utils/acl.h"
#include "utils/guc.h"
#include "utils/snapmgr.h"
#include "utils/syscache.h"

int32		ironpage_client_pid;

/* The versions of the rows that this backend's own login has checked. */
static TransactionId role_version;
static TransactionId database_version;
/* The settings that named the libraries which it has preloaded. */
static char *preloaded;
/* Its warning about the database's collation version, if it got one. */
static StringInfoData warning;
/* The end of the session's last commit that did not wait for a quorum, until a quorum is known to have it. */
static XLogRecPtr unconfirmed;
static bool has_identity_changed;

static TransactionId
version_of(int cache, Datum key)
{
	HeapTuple	row = SearchSysCache1(cache, key);
	TransactionId version = InvalidTransactionId;

	if (HeapTupleIsValid(row))
	{
		version = HeapTupleHeaderGetRawXmin(row->t_data);
		ReleaseSysCache(row);
	}
	return version;
}

static char *
libraries_to_preload(void)
{
	return psprintf("%s\n%s", session_preload_libraries_string, local_preload_libraries_string);
}

void
ironpage_login_install(void)
{
	initStringInfo(&warning);
	role_version = version_of(AUTHNAME, CStringGetDatum(MyProcPort->user_name));
}

static void
transaction_event(XactEvent event, void *argument)
{
	if (event == XACT_EVENT_COMMIT && synchronous_commit == SYNCHRONOUS_COMMIT_OFF && TransactionIdIsValid(GetTopTransactionIdIfAny()))
	{
		unconfirmed = XactLastCommitEnd;
		has_identity_changed = true;
	}
}

void
ironpage_login_started(void)
{
	RegisterXactCallback(transaction_event, NULL);
	preloaded = libraries_to_preload();
	ironpage_begin_own_transaction();
	database_version = version_of(DATABASEOID, ObjectIdGetDatum(MyDatabaseId));
	ironpage_end_own_transaction();
}

/* Warnings about settings have codes of their own, and each session's login raises them again. */
void
ironpage_login_keep_notice(const char *body, size_t length)
{
	static const char plain_warning[] = "\0C01000";

	if (warning.len == 0 && memmem(body, length, plain_warning, sizeof(plain_warning)) != NULL)
		appendBinaryStringInfo(&warning, body, length);
}

/* A new backend repeats the checks, so the client gets Postgres's own errors. */
bool
ironpage_login_is_current(void)
{
	bool		is_current;

	ironpage_begin_own_transaction();
	is_current = role_version == version_of(AUTHOID, ObjectIdGetDatum(GetAuthenticatedUserId())) &&
		database_version == version_of(DATABASEOID, ObjectIdGetDatum(MyDatabaseId)) &&
		ironpage_may_connect(MyDatabaseId, GetAuthenticatedUserId());
	ironpage_end_own_transaction();
	return is_current;
}

static void
apply_switches(const char *options, GucContext context)
{
	char	  **words = palloc0(sizeof(char *) * (3 + strlen(options) / 2));
	int			count = 1;

	words[0] = "postgres";
	pg_split_opts(words, &count, options);
	/* getopt() still points into the words of the previous login. Only this value resets it (getopt(3), glibc). */
	optind = 0;
	process_postgres_switches(count, words, context, NULL);
}

/* As in process_startup_options, only the last `options` counts, and the other parameters override it. */
static void
apply_parameters(StringInfo parameters)
{
	GucContext	context = superuser() ? PGC_SU_BACKEND : PGC_BACKEND;
	const char *options = "";
	List	   *others = NIL;

	while (parameters->cursor < parameters->len)
	{
		const char *name = pq_getmsgrawstring(parameters);
		const char *value = pq_getmsgrawstring(parameters);

		if (strcmp(name, "options") == 0)
			options = value;
		else
			others = lappend(lappend(others, (void *) name), (void *) value);
	}
	apply_switches(options, context);
	for (int i = 0; i < list_length(others); i += 2)
		SetConfigOption(list_nth(others, i), list_nth(others, i + 1), context, PGC_S_CLIENT);
}

/*
 * A library of an earlier session may refuse a value that a new backend would take as a placeholder. So only a backend's first
 * login fails for its parameters. Returns false if the backend must end.
 */
static bool
try_parameters(StringInfo parameters)
{
	MemoryContext context = CurrentMemoryContext;
	volatile bool are_applied = true;

	PG_TRY();
	{
		apply_parameters(parameters);
	}
	PG_CATCH();
	{
		MemoryContextSwitchTo(context);
		FlushErrorState();
		are_applied = false;
	}
	PG_END_TRY();
	return are_applied;
}

/* Applies ALTER ROLE ... SET and ALTER DATABASE ... SET, like process_settings. */
static void
apply_stored_settings(void)
{
	Relation	table = table_open(DbRoleSettingRelationId, AccessShareLock);
	Snapshot	snapshot = RegisterSnapshot(GetCatalogSnapshot(DbRoleSettingRelationId));
	Oid			role = GetSessionUserId();

	ApplySetting(snapshot, MyDatabaseId, role, table, PGC_S_DATABASE_USER);
	ApplySetting(snapshot, InvalidOid, role, table, PGC_S_USER);
	ApplySetting(snapshot, MyDatabaseId, InvalidOid, table, PGC_S_DATABASE);
	ApplySetting(snapshot, InvalidOid, InvalidOid, table, PGC_S_GLOBAL);
	UnregisterSnapshot(snapshot);
	table_close(table, AccessShareLock);
}

/* A read-only endpoint always shows the same moment, even if it gets a new snapshot of it. */
static const char *
timeline(void)
{
	static const char none[IRONPAGE_ID_SIZE];

	return ironpage_ticket.read_only && !ironpage_ticket.is_replica ? none : (const char *) ironpage_ticket.timeline;
}

void
ironpage_login_report_identity(void)
{
	StringInfoData identity;

	if (unconfirmed != InvalidXLogRecPtr && pg_atomic_read_u64(&ironpage_shared->commit_lsn) >= unconfirmed)
		unconfirmed = InvalidXLogRecPtr;
	else if (!has_identity_changed)
		return;
	has_identity_changed = false;
	initStringInfo(&identity);
	pq_sendbytes(&identity, timeline(), IRONPAGE_ID_SIZE);
	pq_sendint32(&identity, MyDatabaseId);
	pq_sendint32(&identity, GetAuthenticatedUserId());
	pq_sendint32(&identity, ironpage_client_pid);
	if (unconfirmed != InvalidXLogRecPtr)
	{
		pq_sendint64(&identity, ironpage_ticket.term);
		pq_sendint64(&identity, unconfirmed);
	}
	ironpage_pool_update(IPPART_IDENTITY, &identity);
}

/*
 * A direct client learns of a crash by losing its connection, so this one must not go on without its own commit. If a term
 * lies between, that one may have written other WAL in the commit's place, and we cannot tell.
 */
static void
check_unconfirmed(uint64 term)
{
	if (term != ironpage_ticket.term && (term + 1 != ironpage_ticket.term || ironpage_ticket.start_lsn < unconfirmed))
		ereport(FATAL,
				(errcode(ERRCODE_CRASH_SHUTDOWN),
				 errmsg("terminating connection because the endpoint has restarted, and may have lost this session's last "
						"commits with synchronous_commit = off; connect again")));
}

void
ironpage_login_check_identity(void)
{
	StringInfoData identity = ironpage_reader(ironpage_parts[IPPART_IDENTITY].data, ironpage_parts[IPPART_IDENTITY].len);
	const char *event = NULL;

	if (memcmp(pq_getmsgbytes(&identity, IRONPAGE_ID_SIZE), timeline(), IRONPAGE_ID_SIZE) != 0)
		event = "the branch was reset or restored";
	else if (pq_getmsgint(&identity, 4) != MyDatabaseId)
		event = "the database was dropped or renamed";
	else if (pq_getmsgint(&identity, 4) != GetAuthenticatedUserId())
		event = "the role was dropped or renamed";
	if (event != NULL)
		ereport(FATAL,
				(errcode(ERRCODE_ADMIN_SHUTDOWN), errmsg("terminating connection because %s; connect again", event)));
	ironpage_client_pid = pq_getmsgint(&identity, 4);
	unconfirmed = InvalidXLogRecPtr;
	if (identity.cursor < identity.len)
	{
		uint64		term = pq_getmsgint64(&identity);

		unconfirmed = pq_getmsgint64(&identity);
		check_unconfirmed(term);
	}
}

bool
ironpage_login(StringInfo parameters, bool is_first)
{
	bool		has_right_libraries;

	if (warning.len > 0)
		pq_putmessage('N', warning.data, warning.len);
	SetCurrentStatementStartTimestamp();
	ironpage_begin_own_transaction();
	if (is_first)
		apply_parameters(parameters);
	else if (!try_parameters(parameters))
		return false;
	apply_stored_settings();
	has_right_libraries = is_first || strcmp(preloaded, libraries_to_preload()) == 0;
	if (has_right_libraries && is_first)
		process_session_preload_libraries();
	ironpage_end_own_transaction();
	if (!has_right_libraries)
		return false;
	ironpage_settings_logged_in();
	ironpage_client_pid = MyProcPid;
	unconfirmed = InvalidXLogRecPtr;
	has_identity_changed = true;
	ironpage_run_login_triggers();
	return true;
}
