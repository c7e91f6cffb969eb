/*
 * decoding.c: lets logical decoding see only WAL that a quorum has, keeps it from skipping changes, and chooses the output plugins that it may load.
 *
 * Walsenders and SQL functions decode WAL as soon as it is flushed locally. If this endpoint is lost then, its successor writes
 * other records at those LSNs. Waiting only at commits would not do: keepalives report the end of any decoded record, and a
 * subscriber that confirmed such a position would skip the successor's transactions. So every record waits.
 */
#include "replication.h"

#include "access/xlog_internal.h"
#include "commit.h"
#include "pool.h"
#include "replication/decode.h"
#include "replication/logical.h"
#include "replication/slot.h"
#include "replication/snapbuild.h"
#include "utils/guc.h"

/* Recent minor releases only load the plugins that this setting names (StartupDecodingContext, replication/logical/logical.c). */
#define PLUGINS_SETTING "output_plugin_libraries"
#define PLUGINS "pgoutput, test_decoding, wal2json"

static const char *const plugins[] = {"pgoutput", "test_decoding", "wal2json"};

static void (*stock_decode[RM_N_BUILTIN_IDS]) (LogicalDecodingContext *context, XLogRecordBuffer *buffer);

/*
 * Without its file in pg_logical/snapshots, Postgres builds a slot's snapshot anew, and skips all commits until it has one
 * (SnapBuildCommitTxn, snapbuild.c). An intact slot has its snapshot before it gets to changes that are not confirmed.
 */
static void
refuse_gap(LogicalDecodingContext *context, XLogRecPtr lsn)
{
	ReplicationSlotPersistentData *slot = &context->slot->data;

	/* A slot that is being created has no position yet. */
	if (slot->confirmed_flush == InvalidXLogRecPtr || lsn < slot->confirmed_flush ||
		SnapBuildCurrentState(context->snapshot_builder) == SNAPBUILD_CONSISTENT)
		return;
	ereport(ERROR,
			(errcode(ERRCODE_DATA_CORRUPTED),
			 errmsg("replication slot \"%s\" would skip changes, because its file in pg_logical/snapshots is missing", NameStr(slot->name)),
			 errhint("Drop the slot, and copy the data to its subscriber again.")));
}

static void
decode(LogicalDecodingContext *context, XLogRecordBuffer *buffer)
{
	RmgrId		manager = XLogRecGetRmid(buffer->record);

	/* commit_lsn only stands at the ends of records. */
	ironpage_quorum_wait(buffer->origptr + 1);
	if (stock_decode[manager] != NULL)
		stock_decode[manager] (context, buffer);
	else
		/* LogicalDecodingProcessRecord (replication/logical/decode.c) does the same. */
		ReorderBufferProcessXid(context->reorder, XLogRecGetXid(buffer->record), buffer->origptr);
	refuse_gap(context, buffer->origptr);
}

/* Earlier minor releases let a role with REPLICATION name any file as its plugin. */
void
ironpage_decoding_check_plugin(void)
{
	if (MyReplicationSlot == NULL || !SlotIsLogical(MyReplicationSlot) || ironpage_find_variable(PLUGINS_SETTING) != NULL)
		return;
	for (int i = 0; i < lengthof(plugins); i++)
		if (strcmp(NameStr(MyReplicationSlot->data.plugin), plugins[i]) == 0)
			return;
	ereport(ERROR,
			(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
			 errmsg("library \"%s\" may not be used as an output plugin", NameStr(MyReplicationSlot->data.plugin)),
			 errhint("Projects can use these: " PLUGINS ".")));
}

void
ironpage_decoding_init(void)
{
	for (int manager = 0; manager < RM_N_BUILTIN_IDS; manager++)
	{
		stock_decode[manager] = RmgrTable[manager].rm_decode;
		RmgrTable[manager].rm_decode = decode;
	}
	if (ironpage_find_variable(PLUGINS_SETTING) != NULL)
		SetConfigOption(PLUGINS_SETTING, PLUGINS, PGC_POSTMASTER, PGC_S_DYNAMIC_DEFAULT);
}
