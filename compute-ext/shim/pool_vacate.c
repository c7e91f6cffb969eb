/*
 * pool_vacate.c: gets the pool's idle backends out of a database that a command needs to itself.
 *
 * DROP DATABASE and the like fail while other sessions are connected (CountOtherDBBackends, storage/ipc/procarray.c), and the
 * clients of these backends may have left long ago. Only the pool knows whether a query is on its way to a backend. So the
 * command sets a flag, the backend tells the pool, and the pool closes it.
 */
#include "pool.h"

#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/proc.h"
#include "storage/shmem.h"
#include "utils/wait_event.h"

/* The pool needs a tenth of a second. If it is frozen, the command fails with Postgres's own error. */
#define WAIT_MS_MAX 5000
#define LOOK_EVERY_MS 5

/* One for each PGPROC. `pid` is 0 unless that belongs to a pooled backend. */
typedef struct Slot
{
	pg_atomic_uint32 pid;
	pg_atomic_uint32 is_idle;
	pg_atomic_uint32 unwanted_pid;
} Slot;

static Slot *slots;

void
ironpage_vacate_request(void)
{
	RequestAddinShmemSpace(mul_size(MaxBackends, sizeof(Slot)));
}

void
ironpage_vacate_startup(void)
{
	bool		found;

	slots = ShmemInitStruct("ironpage pooled backends", mul_size(MaxBackends, sizeof(Slot)), &found);
	for (int i = 0; i < MaxBackends && !found; i++)
	{
		pg_atomic_init_u32(&slots[i].pid, 0);
		pg_atomic_init_u32(&slots[i].is_idle, 0);
		pg_atomic_init_u32(&slots[i].unwanted_pid, 0);
	}
}

static Slot *
own_slot(void)
{
	return &slots[MyProc - ProcGlobal->allProcs];
}

/* By now Postgres has given up the PGPROC, and another backend may have its slot. */
static void
leave_slot(int code, Datum slot)
{
	uint32		pid = MyProcPid;

	pg_atomic_compare_exchange_u32(&((Slot *) DatumGetPointer(slot))->pid, &pid, 0);
}

void
ironpage_vacate_enlist(void)
{
	on_proc_exit(leave_slot, PointerGetDatum(own_slot()));
	pg_atomic_write_u32(&own_slot()->is_idle, false);
	pg_atomic_write_u32(&own_slot()->unwanted_pid, 0);
	pg_write_barrier();
	pg_atomic_write_u32(&own_slot()->pid, MyProcPid);
}

bool
ironpage_vacate_note_idle(bool is_idle)
{
	pg_atomic_write_u32(&own_slot()->is_idle, is_idle);
	return pg_atomic_read_u32(&own_slot()->unwanted_pid) == MyProcPid;
}

static const char *
option_named(List *options, const char *name)
{
	ListCell   *cell;

	foreach(cell, options)
	{
		DefElem    *option = lfirst_node(DefElem, cell);

		if (strcmp(option->defname, name) == 0 && option->arg != NULL)
			return defGetString(option);
	}
	return NULL;
}

/* Returns NULL if the command needs no database to itself. */
static const char *
database_of(Node *command)
{
	const char *template;

	switch (nodeTag(command))
	{
		case T_DropdbStmt:
			return ((DropdbStmt *) command)->dbname;
		case T_CreatedbStmt:
			template = option_named(((CreatedbStmt *) command)->options, "template");
			return template != NULL ? template : "template1";
		case T_RenameStmt:
			return ((RenameStmt *) command)->renameType == OBJECT_DATABASE ? ((RenameStmt *) command)->subname : NULL;
		case T_AlterDatabaseStmt:
			return option_named(((AlterDatabaseStmt *) command)->options, "tablespace") ? ((AlterDatabaseStmt *) command)->dbname : NULL;
		default:
			return NULL;
	}
}

/* A busy backend leaves when its transaction ends. Returns whether an idle one is still there. */
static bool
ask_to_leave(Oid database)
{
	bool		has_idle = false;

	for (int i = 0; i < MaxBackends; i++)
	{
		volatile PGPROC *process = &ProcGlobal->allProcs[i];
		uint32		pid = pg_atomic_read_u32(&slots[i].pid);

		if (pid == 0 || pid == MyProcPid || process->pid != pid || process->databaseId != database)
			continue;
		if (pg_atomic_exchange_u32(&slots[i].unwanted_pid, pid) != pid)
			SetLatch(&ProcGlobal->allProcs[i].procLatch);
		has_idle |= pg_atomic_read_u32(&slots[i].is_idle);
	}
	return has_idle;
}

/* Postgres itself waits for backends to end. But WITH (FORCE) first refuses those of roles that the user may not signal. */
void
ironpage_vacate_for(Node *command)
{
	const char *name = database_of(command);
	Oid			database = name != NULL ? get_database_oid(name, true) : InvalidOid;

	for (int waited = 0; OidIsValid(database) && ask_to_leave(database) && waited < WAIT_MS_MAX; waited += LOOK_EVERY_MS)
	{
		(void) WaitLatch(NULL, WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, LOOK_EVERY_MS, PG_WAIT_EXTENSION);
		CHECK_FOR_INTERRUPTS();
	}
}
