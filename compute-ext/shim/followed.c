/*
 * followed.c: makes up for what a followed server keeps out of its WAL. A stock server has it in its buffers and files, but
 * a branch only knows WAL. Endpoints log these things themselves (utility.c, images.c).
 *
 * CREATE DATABASE, SET LOGGED and ALTER SEQUENCE log a sequence as it is, with log_cnt above 0. nextval() then returns that
 * many values without writing WAL (nextval_internal, commands/sequence.c). So every such sequence is advanced by log_cnt.
 * That includes those of the base backup: if it came from a standby, they are such images too.
 *
 * An access method that fills its init fork through generic WAL records logs nothing of it. So unlogged indexes of access
 * methods from extensions are built again. Their tables are empty.
 *
 * This is done until the marker of subscriptions.c exists, and at every start of a read-only endpoint before that. Sessions
 * wait for it. The catalogs are read from their pages, as CREATE DATABASE does (ScanSourceDatabasePgClass,
 * commands/dbcommands.c). That needs no process for each database, and no lock that a prepared transaction may hold.
 */
#include "ironpage.h"

#include "access/heapam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/pg_class.h"
#include "catalog/pg_database.h"
#include "catalog/pg_sequence.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "postmaster/bgworker.h"
#include "storage/bufmgr.h"
#include "storage/ipc.h"
#include "storage/procarray.h"
#include "tcop/tcopprot.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/hsearch.h"
#include "utils/lsyscache.h"
#include "utils/memutils.h"
#include "utils/relmapper.h"
#include "utils/snapmgr.h"
#include "utils/wait_event.h"

#define NAP_MS 2
/* A lock that is held this long belongs to a prepared transaction, and nobody can end that while sessions wait. */
#define LOCK_TIMEOUT "500ms"

/* A row of a catalog. A prepared transaction may yet end either way, so the rows of both outcomes count. */
typedef struct Row
{
	bool		is_added;		/* by a prepared transaction */
	bool		is_removed;		/* by a prepared transaction */
	union
	{
		FormData_pg_class class;
		FormData_pg_sequence sequence;
	};
} Row;

typedef struct FileKey
{
	Oid			sequence;
	uint32		if_committed;	/* 1: the file once prepared transactions have committed; 0: once they are rolled back */
} FileKey;

typedef struct SequenceFile
{
	FileKey		key;
	RelFileLocator file;
	FormData_pg_sequence definition;	/* seqincrement is 0 until it is found */
} SequenceFile;

typedef struct Database
{
	Oid			oid;
	Oid			tablespace;
	NameData	name;
	RelFileLocator definitions; /* of pg_sequence */
	HTAB	   *sequences;
	List	   *indexes;		/* oids of those that have to be built again */
} Database;

typedef void (*RowReader) (Database *database, const Row *row);

void
ironpage_followed_wait(void)
{
	while (pg_atomic_read_u32(&ironpage_shared->followed_pending) != 0)
	{
		(void) WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, NAP_MS, PG_WAIT_EXTENSION);
		ResetLatch(MyLatch);
		CHECK_FOR_INTERRUPTS();
	}
}

/*
 * Runs `step` in a transaction, and returns the message of its error, or NULL. One damaged page must not keep all sessions
 * out of the branch.
 */
static char *
attempt(void (*step) (void *), void *argument)
{
	MemoryContext context = CurrentMemoryContext;
	char	   *volatile message = NULL;

	PG_TRY();
	{
		StartTransactionCommand();
		MemoryContextSwitchTo(context);
		step(argument);
		CommitTransactionCommand();
	}
	PG_CATCH();
	{
		MemoryContextSwitchTo(context);
		message = CopyErrorData()->message;
		FlushErrorState();
		AbortCurrentTransaction();
	}
	PG_END_TRY();
	MemoryContextSwitchTo(context);
	return message;
}

/* ---- catalogs ---- */

/* Returns false if the tuple is dead, whatever becomes of prepared transactions. */
static bool
read_row(HeapTuple tuple, Buffer buffer, Row *row)
{
	HeapTupleHeader header = tuple->t_data;
	SnapshotData snapshot;

	InitDirtySnapshot(snapshot);
	if (!HeapTupleSatisfiesVisibility(tuple, &snapshot, buffer))
		return false;
	row->is_added = TransactionIdIsValid(snapshot.xmin);
	row->is_removed = (header->t_infomask & HEAP_XMAX_INVALID) == 0 && !HEAP_XMAX_IS_LOCKED_ONLY(header->t_infomask) &&
		TransactionIdIsInProgress(HeapTupleHeaderGetUpdateXid(header));
	memcpy(&row->class, GETSTRUCT(tuple), Min(tuple->t_len - header->t_hoff, sizeof(row->class)));
	return !(row->is_added && row->is_removed);
}

static void
scan(Database *database, Oid catalog, RelFileLocator file, RowReader reader)
{
	BlockNumber blocks = smgrnblocks(smgropen(file, INVALID_PROC_NUMBER), MAIN_FORKNUM);

	for (BlockNumber block = 0; block < blocks; block++)
	{
		Buffer		buffer = ReadBufferWithoutRelcache(file, MAIN_FORKNUM, block, RBM_NORMAL, NULL, true);
		Page		page = BufferGetPage(buffer);

		LockBuffer(buffer, BUFFER_LOCK_SHARE);
		for (OffsetNumber offset = FirstOffsetNumber; offset <= PageGetMaxOffsetNumber(page); offset++)
		{
			ItemId		item = PageGetItemId(page, offset);
			HeapTupleData tuple = {.t_len = ItemIdGetLength(item),.t_tableOid = catalog};
			Row			row = {0};

			if (!ItemIdIsNormal(item))
				continue;
			tuple.t_data = (HeapTupleHeader) PageGetItem(page, item);
			ItemPointerSet(&tuple.t_self, block, offset);
			if (read_row(&tuple, buffer, &row))
				reader(database, &row);
		}
		UnlockReleaseBuffer(buffer);
		CHECK_FOR_INTERRUPTS();
	}
}

static bool
counts_for(const Row *row, FileKey key)
{
	return key.if_committed ? !row->is_removed : !row->is_added;
}

static void
note_relation(Database *database, const Row *row)
{
	const FormData_pg_class *class = &row->class;
	Oid			tablespace = OidIsValid(class->reltablespace) ? class->reltablespace : database->tablespace;
	RelFileLocator file = {tablespace, database->oid, class->relfilenode};

	if (class->oid == SequenceRelationId && !row->is_added)
		database->definitions = file;
	if (class->relkind == RELKIND_INDEX && class->relpersistence == RELPERSISTENCE_UNLOGGED &&
		class->relam >= FirstNormalObjectId)
		database->indexes = list_append_unique_oid(database->indexes, class->oid);
	if (class->relkind != RELKIND_SEQUENCE || class->relpersistence != RELPERSISTENCE_PERMANENT)
		return;
	for (FileKey key = {class->oid, 0}; key.if_committed <= 1; key.if_committed++)
		if (counts_for(row, key))
			*(SequenceFile *) hash_search(database->sequences, &key, HASH_ENTER, NULL) = (SequenceFile) {key, file};
}

static void
note_definition(Database *database, const Row *row)
{
	for (FileKey key = {row->sequence.seqrelid, 0}; key.if_committed <= 1; key.if_committed++)
	{
		SequenceFile *sequence = hash_search(database->sequences, &key, HASH_FIND, NULL);

		if (sequence != NULL && counts_for(row, key))
			sequence->definition = row->sequence;
	}
}

static void
read_catalogs(void *argument)
{
	Database   *database = argument;
	HASHCTL		sizes = {.keysize = sizeof(FileKey),.entrysize = sizeof(SequenceFile),.hcxt = CurrentMemoryContext};
	char	   *directory = GetDatabasePath(database->oid, database->tablespace);
	RelFileLocator classes = {database->tablespace, database->oid,
	RelationMapOidToFilenumberForDatabase(directory, RelationRelationId)};

	database->sequences = hash_create("sequences", 64, &sizes, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
	scan(database, RelationRelationId, classes, note_relation);
	if (hash_get_num_entries(database->sequences) > 0)
		scan(database, SequenceRelationId, database->definitions, note_definition);
}

/* Returns all databases except for those whose DROP was interrupted. */
static List *
list_databases(void)
{
	MemoryContext context = CurrentMemoryContext;
	List	   *databases = NIL;
	Relation	catalog;
	TableScanDesc rows;
	HeapTuple	tuple;

	StartTransactionCommand();
	(void) GetTransactionSnapshot();
	MemoryContextSwitchTo(context);
	catalog = table_open(DatabaseRelationId, AccessShareLock);
	rows = table_beginscan_catalog(catalog, 0, NULL);
	while (HeapTupleIsValid(tuple = heap_getnext(rows, ForwardScanDirection)))
	{
		Form_pg_database row = (Form_pg_database) GETSTRUCT(tuple);
		Database   *database;

		if (database_is_invalid_form(row))
			continue;
		database = palloc(sizeof(Database));
		*database = (Database) {row->oid, row->dattablespace, row->datname};
		databases = lappend(databases, database);
	}
	table_endscan(rows);
	table_close(catalog, AccessShareLock);
	CommitTransactionCommand();
	MemoryContextSwitchTo(context);
	return databases;
}

/* ---- indexes ---- */

static void
rebuild_index(void *argument)
{
	Oid			index = *(Oid *) argument;
	const char *name;

	/* The branch's configuration may make transactions read-only by default. */
	XactReadOnly = false;
	PushActiveSnapshot(GetTransactionSnapshot());
	name = get_rel_name(index);
	if (name == NULL)
		ereport(ERROR, (errcode(ERRCODE_OBJECT_IN_USE), errmsg("it belongs to a prepared transaction")));
	name = quote_qualified_identifier(get_namespace_name(get_rel_namespace(index)), name);
	if (SPI_connect() != SPI_OK_CONNECT || SPI_execute(psprintf("REINDEX INDEX %s", name), false, 0) < 0)
		ereport(ERROR, (errcode(ERRCODE_INTERNAL_ERROR), errmsg("could not run REINDEX through SPI")));
	SPI_finish();
	PopActiveSnapshot();
}

/* A process cannot change its database, so each database with such indexes gets a worker. */
void
ironpage_followed_database_main(Datum oid)
{
	Database	database = {DatumGetObjectId(oid)};
	ListCell   *cell;

	pqsignal(SIGTERM, die);
	BackgroundWorkerUnblockSignals();
	BackgroundWorkerInitializeConnectionByOid(database.oid, InvalidOid, BGWORKER_BYPASS_ALLOWCONN);
	SetConfigOption("lock_timeout", LOCK_TIMEOUT, PGC_SUSET, PGC_S_OVERRIDE);
	ironpage_shield_session();

	MemoryContextSwitchTo(TopMemoryContext);
	database.tablespace = MyDatabaseTableSpace;
	/* The first worker has read the same pages, and has warned of any error. */
	(void) attempt(read_catalogs, &database);
	foreach(cell, database.indexes)
	{
		const char *error = attempt(rebuild_index, &lfirst_oid(cell));

		if (error != NULL)
			ereport(WARNING,
					(errmsg("could not build the unlogged index %u of database %u again: %s", lfirst_oid(cell), database.oid,
							error),
					 errdetail("The followed server may not have logged its initial state."),
					 errhint("If the index refuses rows, run REINDEX on it.")));
	}
	proc_exit(0);
}

/* ---- sequences ---- */

static void
advance_sequence(void *argument)
{
	const SequenceFile *sequence = argument;

	if (sequence->definition.seqincrement == 0)
		ereport(ERROR, (errcode(ERRCODE_DATA_CORRUPTED), errmsg("pg_sequence has no row for it")));
	ironpage_sequence_advance(sequence->file, &sequence->definition);
}

static void
advance_sequences(const Database *database)
{
	HASH_SEQ_STATUS position;
	SequenceFile *each;
	List	   *sequences = NIL;
	ListCell   *cell;

	/* The end of a transaction would end the scan. Most files come twice, and the second visit finds nothing to do. */
	hash_seq_init(&position, database->sequences);
	while ((each = hash_seq_search(&position)) != NULL)
		sequences = lappend(sequences, each);
	foreach(cell, sequences)
	{
		SequenceFile *sequence = lfirst(cell);
		const char *error = attempt(advance_sequence, sequence);

		if (error != NULL)
			ereport(WARNING,
					(errmsg("could not advance the sequence %u of database \"%s\": %s", sequence->key.sequence,
							NameStr(database->name), error),
					 errdetail("It may return values that the followed server has used.")));
	}
}

void
ironpage_followed_complete(void)
{
	MemoryContext context;
	ListCell   *cell;

	if (pg_atomic_read_u32(&ironpage_shared->followed_pending) == 0)
		return;
	context = AllocSetContextCreate(TopMemoryContext, "ironpage followed database", ALLOCSET_DEFAULT_SIZES);
	MemoryContextSwitchTo(TopMemoryContext);
	foreach(cell, list_databases())
	{
		Database   *database = lfirst(cell);
		const char *error;

		MemoryContextSwitchTo(context);
		error = attempt(read_catalogs, database);
		if (error == NULL)
			advance_sequences(database);
		else
			ereport(WARNING,
					(errmsg("could not read the catalogs of database \"%s\": %s", NameStr(database->name), error),
					 errdetail("Its sequences may return values that the followed server has used.")));
		/* A standby does not read unlogged relations. */
		if (database->indexes != NIL && !ironpage_ticket.read_only)
			ironpage_run_in_database(database->oid, "ironpage_followed_database_main", "ironpage unlogged indexes");
		MemoryContextSwitchTo(TopMemoryContext);
		MemoryContextReset(context);
	}
	pg_atomic_write_u32(&ironpage_shared->followed_pending, 0);
}
