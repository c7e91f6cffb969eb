/*
 * utility.c: changes or refuses commands that would bypass the pageserver or the safekeepers.
 */
#include "forks.h"

#include "access/xact.h"
#include "access/xlog.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_database.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "commands/tablespace.h"
#include "commit.h"
#include "forks.h"
#include "miscadmin.h"
#include "monitor.h"
#include "move.h"
#include "nodes/makefuncs.h"
#include "nodes/parsenodes.h"
#include "owner.h"
#include "pool.h"
#include "postmaster/bgwriter.h"
#include "replica.h"
#include "replication.h"
#include "storage/lmgr.h"
#include "tcop/pquery.h"
#include "tcop/utility.h"
#include "utils/fmgroids.h"

/* Copied from libpq/auth.h, which needs Kerberos headers to compile. */
struct Port;
typedef void (*ClientAuthentication_hook_type) (struct Port *port, int status);
extern PGDLLIMPORT ClientAuthentication_hook_type ClientAuthentication_hook;

static ProcessUtility_hook_type previous_process_utility;
static ClientAuthentication_hook_type previous_client_authentication;
static object_access_hook_type previous_object_access;

/* The database that the running transaction creates. */
static Oid	created_database;
/* The database that the running command drops. */
static Oid	dropped_database;

static void
note_dropped(Oid database)
{
	dropped_database = database;
	ironpage_direct_drops(database);
}

/* FILE_COPY bypasses WAL and shared buffers, and local files may have holes where only the pageserver has the pages. */
static void
force_wal_log(CreatedbStmt *create)
{
	ListCell   *cell;

	foreach(cell, create->options)
	{
		DefElem    *option = lfirst_node(DefElem, cell);

		if (strcmp(option->defname, "strategy") != 0 || option->arg == NULL)
			continue;
		if (pg_strcasecmp(defGetString(option), "wal_log") != 0)
			ereport(NOTICE, (errmsg("using strategy wal_log: an Ironpage database cannot be copied as files")));
		option->arg = (Node *) makeString(pstrdup("wal_log"));
	}
}

/*
 * Keeps the tablespace inside the endpoint's directory. An outside directory would be shared with all branches made
 * from this one. Returns whether it changed the statement.
 */
static bool
keep_tablespace_inside(CreateTableSpaceStmt *create)
{
	/* Postgres itself refuses these locations (CreateTableSpace, commands/tablespace.c). */
	if (create->location == NULL || !is_absolute_path(create->location) || strchr(create->location, '\'') != NULL)
		return false;
	ereport(NOTICE,
			(errmsg("tablespace \"%s\" is kept inside the endpoint, not in \"%s\"", create->tablespacename, create->location)));
	create->location = pstrdup("");
	return true;
}

static bool
finishes_prepared(const Node *statement)
{
	if (!IsA(statement, TransactionStmt))
		return false;
	return ((const TransactionStmt *) statement)->kind == TRANS_STMT_COMMIT_PREPARED ||
		((const TransactionStmt *) statement)->kind == TRANS_STMT_ROLLBACK_PREPARED;
}

/* Returns whether the command calls ForceSyncCommit. ALTER DATABASE also does so if it moves a database. */
static bool
forces_commit(const Node *statement)
{
	return IsA(statement, CreatedbStmt) || IsA(statement, DropdbStmt) ||
		IsA(statement, CreateTableSpaceStmt) || IsA(statement, DropTableSpaceStmt);
}

/* Returns whether ALTER SEQUENCE has an option that leaves log_cnt as it was (init_params, commands/sequence.c). */
static bool
keeps_log_count(const AlterSeqStmt *alter)
{
	ListCell   *cell;

	foreach(cell, alter->options)
	{
		const char *name = lfirst_node(DefElem, cell)->defname;

		if (strcmp(name, "as") == 0 || strcmp(name, "start") == 0)
			return true;
	}
	return false;
}

static bool
sets_logged(const AlterTableStmt *alter)
{
	ListCell   *cell;

	foreach(cell, alter->cmds)
		if (lfirst_node(AlterTableCmd, cell)->subtype == AT_SetLogged)
			return true;
	return false;
}

/*
 * Returns whether the command writes a sequence's page to WAL as it is, with log_cnt above 0. nextval() then returns
 * that many values without writing WAL, unless a checkpoint has begun in between (nextval_internal,
 * commands/sequence.c). The next start only knows WAL, and would return these values again.
 */
static bool
copies_sequences(const Node *statement)
{
	return IsA(statement, CreatedbStmt) ||
		(IsA(statement, AlterTableStmt) && sets_logged((const AlterTableStmt *) statement)) ||
		(IsA(statement, AlterSeqStmt) && keeps_log_count((const AlterSeqStmt *) statement));
}

/*
 * Makes the next nextval() write WAL, by a checkpoint. Nobody else uses the sequences before the transaction ends.
 * CREATE DATABASE must not be interrupted here, because its files would remain: Postgres removes them only after
 * earlier errors.
 */
static void
have_sequences_logged(const Node *statement)
{
	bool		made_database = IsA(statement, CreatedbStmt);

	if (made_database)
	{
		HOLD_INTERRUPTS();
		ironpage_commit_hold_cancels();
		/* This comes first, because a sequence that is logged after the checkpoint would need another one. */
		ironpage_images_log();
	}
	RequestCheckpoint(CHECKPOINT_IMMEDIATE | CHECKPOINT_FORCE | CHECKPOINT_WAIT);
	if (made_database)
		RESUME_INTERRUPTS();
}

static void
call_next(PlannedStmt *planned, const char *text, bool read_only_tree, ProcessUtilityContext context, ParamListInfo params,
		  QueryEnvironment *environment, DestReceiver *destination, QueryCompletion *completion)
{
	if (previous_process_utility)
		previous_process_utility(planned, text, read_only_tree, context, params, environment, destination, completion);
	else
		standard_ProcessUtility(planned, text, read_only_tree, context, params, environment, destination, completion);
}

static void
call_next_in_place(PlannedStmt *planned, const char *text, bool read_only_tree, ProcessUtilityContext context,
				   ParamListInfo params, QueryEnvironment *environment, DestReceiver *destination,
				   QueryCompletion *completion)
{
	bool		was_allowed = allow_in_place_tablespaces;

	allow_in_place_tablespaces = true;
	PG_TRY();
	{
		call_next(planned, text, read_only_tree, context, params, environment, destination, completion);
	}
	PG_FINALLY();
	{
		allow_in_place_tablespaces = was_allowed;
	}
	PG_END_TRY();
}

static void
call_next_moving(const IronpageMove *move, PlannedStmt *planned, const char *text, bool read_only_tree,
				 ProcessUtilityContext context, ParamListInfo params, QueryEnvironment *environment,
				 DestReceiver *destination, QueryCompletion *completion)
{
	PG_TRY();
	{
		ironpage_move_hold(move);
		call_next(planned, text, read_only_tree, context, params, environment, destination, completion);
		ironpage_move_done(move);
	}
	PG_FINALLY();
	{
		ironpage_move_release(move);
	}
	PG_END_TRY();
}

static void
process_utility(PlannedStmt *planned, const char *text, bool read_only_tree, ProcessUtilityContext context,
				ParamListInfo params, QueryEnvironment *environment, DestReceiver *destination, QueryCompletion *completion)
{
	Node	   *statement = planned->utilityStmt;
	bool		inside = false;
	bool		moves = false;
	IronpageMove move;

	ironpage_statement_trace();
	if (!IsA(statement, TransactionStmt))
		ironpage_check_contact();

	/* During recovery, Postgres refuses commands in its own words. It has to do so before anything below. */
	if (RecoveryInProgress() && !IsA(statement, AlterSystemStmt) && !IsA(statement, VariableSetStmt))
	{
		call_next(planned, text, read_only_tree, context, params, environment, destination, completion);
		return;
	}

	if (forces_commit(statement) || finishes_prepared(statement) || IsA(statement, AlterDatabaseStmt))
		ironpage_check_ingest();
	if (forces_commit(statement))
		ironpage_commit_force();
	ironpage_vacate_for(statement);

	switch (nodeTag(statement))
	{
		case T_CreatedbStmt:
		case T_CreateTableSpaceStmt:
			/* The tree may be a cached plan's: change a copy. */
			planned = copyObject(planned);
			statement = planned->utilityStmt;
			read_only_tree = false;
			if (IsA(statement, CreatedbStmt))
				force_wal_log((CreatedbStmt *) statement);
			else
				inside = keep_tablespace_inside((CreateTableSpaceStmt *) statement);
			break;
		case T_AlterSystemStmt:
			ironpage_settings_check_alter_system(((AlterSystemStmt *) statement)->setstmt);
			break;
		case T_VariableSetStmt:
			ironpage_settings_refuse_fixed((VariableSetStmt *) statement);
			break;
		case T_AlterDatabaseSetStmt:
			ironpage_settings_refuse_fixed(((AlterDatabaseSetStmt *) statement)->setstmt);
			break;
		case T_AlterRoleSetStmt:
			ironpage_settings_refuse_fixed(((AlterRoleSetStmt *) statement)->setstmt);
			break;
		case T_AlterDatabaseStmt:
			moves = ironpage_move_begin((AlterDatabaseStmt *) statement, &move);
			if (moves)
				ironpage_commit_force();
			break;
		case T_CreateSubscriptionStmt:
		case T_AlterSubscriptionStmt:
		case T_DropSubscriptionStmt:
			/* Dropping an inherited subscription would drop the original's slot. */
			ironpage_subscriptions_wait();
			ironpage_publisher_gate();
			break;
		default:
			break;
	}

	if (finishes_prepared(statement))
		ironpage_commit_hold_cancels();
	if (moves)
		call_next_moving(&move, planned, text, read_only_tree, context, params, environment, destination, completion);
	else if (inside)
		call_next_in_place(planned, text, read_only_tree, context, params, environment, destination, completion);
	else
		call_next(planned, text, read_only_tree, context, params, environment, destination, completion);

	/* The prepared transaction is committed or rolled back locally. If there was an error, the abort has released the cancels. */
	if (finishes_prepared(statement))
	{
		ironpage_commit_wait_last();
		ironpage_commit_release_cancels();
	}
	if (IsA(statement, DropdbStmt) && OidIsValid(dropped_database))
	{
		ironpage_cache_database_dropped(dropped_database);
		note_dropped(InvalidOid);
	}
	/* The control plane reports a changed setting as durable, and its client may create a branch at once. */
	if (IsA(statement, AlterSystemStmt) && !RecoveryInProgress() && MyProcPort != NULL &&
		strcmp(ironpage_session_role(), ironpage_administrator) == 0)
		ironpage_files_wait();
	if (copies_sequences(statement))
		have_sequences_logged(statement);
	ironpage_commit_end_command();
}

/*
 * Postgres calls this before each function call (InvokeFunctionExecuteHook), after it creates an object, and before it
 * drops one.
 */
static void
object_access(ObjectAccessType access, Oid class, Oid object, int part, void *argument)
{
	if (previous_object_access)
		previous_object_access(access, class, object, part, argument);
	/* A client may call a function without a statement (tcop/fastpath.c), and only statements are checked elsewhere. */
	if (access == OAT_FUNCTION_EXECUTE && ActivePortal == NULL)
		ironpage_check_contact();
	if (access == OAT_FUNCTION_EXECUTE && object == F_PG_BACKUP_START)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("the files of an Ironpage endpoint cannot be used as a backup"),
				 errdetail("They hold only part of the pages."),
				 errhint("\"ironpage branch create\" keeps the present state; \"ironpage export\" writes a data directory.")));
	/* Only now is the database locked (dropdb). Before, its name could still pass to another one. */
	if (access == OAT_DROP && class == DatabaseRelationId)
		note_dropped(object);
	if (access != OAT_POST_CREATE || class != DatabaseRelationId)
		return;

	/*
	 * The lock keeps others from creating a database with the same OID until this transaction has ended and
	 * transaction_event() has cleaned up.
	 */
	LockSharedObject(DatabaseRelationId, object, 0, AccessExclusiveLock);
	created_database = object;
}

/*
 * If CREATE DATABASE fails, Postgres removes the files without telling the storage manager (createdb_failure_callback
 * in commands/dbcommands.c). So the database's blocks and sizes are forgotten here. That must not happen where the
 * error is raised, which may be under a lock of the cache: an abort first releases those locks.
 */
static void
transaction_event(XactEvent event, void *argument)
{
	if (event != XACT_EVENT_COMMIT && event != XACT_EVENT_ABORT)
		return;
	if (event == XACT_EVENT_ABORT && OidIsValid(created_database))
	{
		ironpage_cache_database_dropped(created_database);
		ironpage_sizes_forget();
	}
	created_database = InvalidOid;
	note_dropped(InvalidOid);
}

/* DROP DATABASE refuses to run in a subtransaction, whose error may be caught. */
static void
subtransaction_event(SubXactEvent event, SubTransactionId id, SubTransactionId parent, void *argument)
{
	if (event == SUBXACT_EVENT_ABORT_SUB)
		note_dropped(InvalidOid);
}

static void
client_authentication(struct Port *port, int status)
{
	if (previous_client_authentication)
		previous_client_authentication(port, status);
	if (strcmp(ironpage_session_role(), ironpage_administrator) == 0)
		ironpage_shield_session();
	if (status != STATUS_OK)
		return;
	ironpage_replication_admit();
	ironpage_feedback_wait();
	ironpage_followed_wait();
	ironpage_adoption_wait();
	ironpage_pool_authenticated();
}

void
ironpage_utility_init(void)
{
	previous_process_utility = ProcessUtility_hook;
	ProcessUtility_hook = process_utility;
	previous_client_authentication = ClientAuthentication_hook;
	ClientAuthentication_hook = client_authentication;
	previous_object_access = object_access_hook;
	object_access_hook = object_access;
	RegisterXactCallback(transaction_event, NULL);
	RegisterSubXactCallback(subtransaction_event, NULL);
	ironpage_move_init();
}
