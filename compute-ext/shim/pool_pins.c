/*
 * pool_pins.c: finds the state of a session that cannot move to another backend.
 *
 * Locks and cursors are counted in Postgres's own tables. The other checks cost more, so hooks note when they are needed.
 */
#include "pool.h"

#include "access/genam.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_namespace.h"
#include "executor/executor.h"
#include "replication/origin.h"
#include "storage/lock.h"
#include "utils/fmgroids.h"
#include "utils/fmgrprotos.h"
#include "utils/guc_tables.h"

static HTAB *locks;
static HTAB *portals;
static GucRealAssignHook stock_assign_seed;

/* These never end: Postgres cannot tell whether the state is still there. */
static uint32 lasting_pins;
static bool may_listen;
static bool has_written;
static bool has_temporary_objects;

/* Outside a transaction, only advisory locks are held. Postgres may keep the entry of a lock that it did not get. */
static bool
holds_locks(void)
{
	HASH_SEQ_STATUS scan;
	LOCALLOCK  *lock;

	if (hash_get_num_entries(locks) == 0)
		return false;
	hash_seq_init(&scan, locks);
	while ((lock = hash_seq_search(&scan)) != NULL)
		if (lock->nLocks > 0)
		{
			hash_seq_term(&scan);
			return true;
		}
	return false;
}

/* Asks pg_listening_channels() for its first row. */
static bool
listens(void)
{
	LOCAL_FCINFO(call, 0);
	FmgrInfo	function;
	ReturnSetInfo set = {.type = T_ReturnSetInfo,.econtext = CreateStandaloneExprContext(),.allowedModes = SFRM_ValuePerCall};

	fmgr_info(F_PG_LISTENING_CHANNELS, &function);
	InitFunctionCallInfoData(*call, &function, 0, InvalidOid, NULL, (Node *) &set);
	(void) FunctionCallInvoke(call);
	FreeExprContext(set.econtext, true);
	return set.isDone == ExprMultipleResult;
}

static Oid
temporary_schema(void)
{
	Oid			schema;
	Oid			toast_schema;

	GetTempNamespaceState(&schema, &toast_schema);
	return schema;
}

bool
ironpage_has_temporary_schema(void)
{
	return OidIsValid(temporary_schema());
}

/* DISCARD TEMP finds the objects in the same way (RemoveTempRelations, catalog/namespace.c). */
static bool
has_objects(Oid schema)
{
	ScanKeyData keys[2];
	Relation	dependencies;
	SysScanDesc scan;
	bool		found;

	ironpage_begin_own_transaction();
	ScanKeyInit(&keys[0], Anum_pg_depend_refclassid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(NamespaceRelationId));
	ScanKeyInit(&keys[1], Anum_pg_depend_refobjid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(schema));
	dependencies = table_open(DependRelationId, AccessShareLock);
	scan = systable_beginscan(dependencies, DependReferenceIndexId, true, NULL, lengthof(keys), keys);
	found = HeapTupleIsValid(systable_getnext(scan));
	systable_endscan(scan);
	table_close(dependencies, AccessShareLock);
	ironpage_end_own_transaction();
	return found;
}

uint32
ironpage_pins_report(void)
{
	uint32		pins = lasting_pins;

	may_listen = may_listen && listens();
	if (has_written)
		has_temporary_objects = ironpage_has_temporary_schema() && has_objects(temporary_schema());
	has_written = false;

	pins |= holds_locks() ? IPPIN_ADVISORY_LOCK : 0;
	pins |= may_listen ? IPPIN_LISTEN : 0;
	pins |= has_temporary_objects ? IPPIN_TEMPORARY_OBJECTS : 0;
	pins |= hash_get_num_entries(portals) > 0 ? IPPIN_HELD_CURSOR : 0;
	pins |= replorigin_session_origin != InvalidRepOriginId ? IPPIN_REPLICATION : 0;
	return pins;
}

void
ironpage_pins_note_command(Node *command)
{
	may_listen |= IsA(command, ListenStmt);
}

/* A new replication slot may be temporary. */
void
ironpage_pins_note_function(Oid function)
{
	switch (function)
	{
		case F_SETSEED:
			lasting_pins |= IPPIN_RANDOM_SEED;
			break;
		case F_PG_CREATE_PHYSICAL_REPLICATION_SLOT:
		case F_PG_CREATE_LOGICAL_REPLICATION_SLOT:
		case F_PG_COPY_PHYSICAL_REPLICATION_SLOT_NAME_NAME:
		case F_PG_COPY_PHYSICAL_REPLICATION_SLOT_NAME_NAME_BOOL:
		case F_PG_COPY_LOGICAL_REPLICATION_SLOT_NAME_NAME:
		case F_PG_COPY_LOGICAL_REPLICATION_SLOT_NAME_NAME_BOOL:
		case F_PG_COPY_LOGICAL_REPLICATION_SLOT_NAME_NAME_BOOL_NAME:
			lasting_pins |= IPPIN_REPLICATION;
			break;
	}
}

/* `extra` says whether this is a SET, and not the end of one (check_random_seed, commands/variable.c). */
static void
assign_seed(double seed, void *extra)
{
	if (*(int *) extra)
		lasting_pins |= IPPIN_RANDOM_SEED;
	stock_assign_seed(seed, extra);
}

static void
transaction_event(XactEvent event, void *argument)
{
	has_written |= TransactionIdIsValid(GetTopTransactionIdIfAny());
}

void
ironpage_pins_install(void)
{
	struct config_real *seed = (struct config_real *) ironpage_find_variable("seed");

	locks = ironpage_table("LOCALLOCK hash");
	portals = ironpage_table("Portal hash");
	stock_assign_seed = seed->assign_hook;
	seed->assign_hook = assign_seed;
	RegisterXactCallback(transaction_event, NULL);
}
