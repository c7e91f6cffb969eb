/*
 * readonly.c: keeps a read-only endpoint or a replica a hot standby until it is stopped.
 *
 * Stock Postgres does the work: a standby without a source of WAL waits forever, answers reads and refuses writes. Only
 * a promotion would end that. A promoted server would write WAL that no safekeeper gets, and acknowledge commits that
 * no quorum has. So the SQL function for it is refused, and a promotion by other means (pg_ctl, a trigger file) ends
 * the endpoint.
 */
#include "ironpage.h"

#include <signal.h>
#include <unistd.h>

#include "access/xlog.h"
#include "access/xlogrecovery.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_proc.h"
#include "miscadmin.h"
#include "storage/ipc.h"
#include "utils/fmgroids.h"

static object_access_hook_type previous_object_access;
static emit_log_hook_type previous_emit_log;

void
ironpage_readonly_check(void)
{
	if (access(STANDBY_SIGNAL_FILE, F_OK) != 0 || !EnableHotStandby)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("this data directory belongs to a read-only endpoint, but is not set up as a hot standby"),
				 errdetail("It has no \"%s\", or hot_standby is off.", STANDBY_SIGNAL_FILE),
				 errhint("Start the endpoint with the ironpage command: it makes a new data directory.")));
}

void
ironpage_readonly_promoted(void)
{
	ereport(LOG,
			(errmsg("a read-only endpoint was promoted: this postmaster stops at once"),
			 errdetail("Changes made here would not reach the safekeepers."),
			 errhint("To write, make a branch at this LSN with \"ironpage branch create\" and start an endpoint on it.")));
	kill(PostmasterPid, SIGQUIT);

	/* Nothing is committed yet, so the client must not get a success. */
	_exit(2);
}

/*
 * Keeps two warnings of the startup process out of the log. What they warn of is normal here, and their advice, to
 * remove the tablespaces' directories, would ruin the endpoint. `message_id` is the text before translation.
 */
static void
emit_log(ErrorData *error)
{
	static const char *const expected[] = {
		IRONPAGE_NO_WAL_SOURCE_MESSAGE,	/* validateRecoveryParameters, xlogrecovery.c */
		"unexpected directory entry \"%s\" found in %s",	/* CheckTablespaceDirectory, xlogrecovery.c */
	};

	if (previous_emit_log)
		previous_emit_log(error);
	if (!ironpage_ticket.read_only || MyBackendType != B_STARTUP || error->elevel != WARNING || error->message_id == NULL)
		return;
	for (int i = 0; i < (int) lengthof(expected); i++)
		if (strcmp(error->message_id, expected[i]) == 0)
			error->output_to_server = false;
}

/* Postgres calls this before each function call (InvokeFunctionExecuteHook). */
static void
object_access(ObjectAccessType access, Oid class, Oid object, int part, void *argument)
{
	if (previous_object_access)
		previous_object_access(access, class, object, part, argument);
	if (access == OAT_FUNCTION_EXECUTE && object == F_PG_PROMOTE && ironpage_ticket.is_replica)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("a read replica cannot be promoted"),
				 errhint("Start a read-write endpoint on the branch instead. It copies no data, and has every commit.")));
	if (access == OAT_FUNCTION_EXECUTE && object == F_PG_PROMOTE && ironpage_ticket.read_only)
		ereport(ERROR,
				(errcode(ERRCODE_FEATURE_NOT_SUPPORTED),
				 errmsg("a read-only endpoint cannot be promoted"),
				 errdetail("It always shows the branch as it was at %X/%X.",
						   LSN_FORMAT_ARGS(ironpage_ticket.start_lsn)),
				 errhint("To write, make a branch at this LSN with \"ironpage branch create\" and start an endpoint on it.")));
}

void
ironpage_readonly_init(void)
{
	previous_object_access = object_access_hook;
	object_access_hook = object_access;
	previous_emit_log = emit_log_hook;
	emit_log_hook = emit_log;
}
