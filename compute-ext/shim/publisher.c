/*
 * publisher.c: holds back messages to the publisher of a subscription until a quorum has this server's WAL.
 *
 * Postgres confirms rows and drops slots at the publisher on the strength of local WAL. Waiting at commits (commit.c)
 * does not cover that, because slots are dropped before the commit that records it: at the end of a table's first copy
 * (process_syncing_tables_for_sync, replication/logical/tablesync.c), and by ALTER and DROP SUBSCRIPTION. Without a
 * quorum, the next start would need a slot that is gone, and the table would never get another row.
 *
 * So every command and status message first waits until a quorum has all WAL inserted so far, committed or not. If the
 * endpoint is lost, branch and publisher are then in a state that a crash of a stock server could also leave. As there,
 * a failure in the moment between the drop of a slot and the commit leaves the subscription without that slot. The
 * opposite order would leave a forgotten slot instead, which fills the publisher's disk.
 */
#include "ironpage.h"

#include "commit.h"
#include "fmgr.h"
#include "replication/walreceiver.h"

/* Calls through `stock` need parentheses, because walreceiver.h has macros with the names of its members. */
static const WalReceiverFunctionsType *stock;
static WalReceiverFunctionsType gated;

static void
gated_send(WalReceiverConn *connection, const char *message, int length)
{
	ironpage_quorum_wait_for_all();
	(stock->walrcv_send) (connection, message, length);
}

static WalRcvExecResult *
gated_exec(WalReceiverConn *connection, const char *command, const int columns, const Oid *types)
{
	ironpage_quorum_wait_for_all();
	return (stock->walrcv_exec) (connection, command, columns, types);
}

void
ironpage_publisher_gate(void)
{
	if (stock != NULL)
		return;
	if (WalReceiverFunctions == NULL)
		load_file("libpqwalreceiver", false);
	stock = WalReceiverFunctions;
	gated = *stock;
	gated.walrcv_send = gated_send;
	gated.walrcv_exec = gated_exec;
	ironpage_gate_slot_changes(&gated, ironpage_quorum_wait_for_all);
	WalReceiverFunctions = &gated;
}
