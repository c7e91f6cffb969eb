/*
 * drain.c: decides when the walproposer may end.
 *
 * At a smart or fast shutdown, the postmaster sends SIGTERM to backends and workers at the same time, and waits until
 * all of them have ended, including the walproposer. Only then does the checkpointer write its last checkpoint. Nobody
 * needs that checkpoint: the next start begins at the last record that a quorum has. The same goes for a checkpoint that
 * was under way, and for whatever else the checkpointer and the background writer still log.
 */
#include "proposer.h"

#include <fcntl.h>
#include <signal.h>
#include <unistd.h>

#include "miscadmin.h"
#include "postmaster/interrupt.h"
#include "replication/walsender.h"
#include "replication/walsender_private.h"
#include "storage/proc.h"

/* Tells the supervisor where the WAL of the branch ends (../../crates/endpoint/src/clean_stop/local.rs). */
#define END_FILE "ironpage.wal_end"

/*
 * Returns whether the server is shutting down. A SIGTERM does not tell, because pg_terminate_backend() sends it too.
 * The postmaster writes its state to its lock file (utils/pidfile.h).
 */
bool
ironpage_postmaster_stops(void)
{
	FILE	   *file = fopen("postmaster.pid", "r");
	char		line[MAXPGPATH];
	bool		stops = false;

	if (file == NULL)
		return true;
	while (fgets(line, sizeof(line), file) != NULL)
		stops = strncmp(line, "stopping", 8) == 0;
	fclose(file);
	return stops;
}

/* The walproposer poses as a walsender, and gives up its entry when it ends. */
bool
ironpage_walproposer_is_there(void)
{
	for (int i = 0; i < max_wal_senders; i++)
		if (WalSndCtl->walsnds[i].pid != 0 && WalSndCtl->walsnds[i].pid == ironpage_shared->walproposer_pid)
			return true;
	return false;
}

/* Postgres ends walsenders last. But their slots must be saved while WAL still reaches the safekeepers. */
static void
end_subscribers(void)
{
	for (int i = 0; i < max_wal_senders; i++)
	{
		int			pid = WalSndCtl->walsnds[i].pid;

		if (pid != 0 && pid != MyProcPid)
			kill(pid, SIGTERM);
	}
}

bool
ironpage_others_ended(void)
{
	Latch	   *janitor = ironpage_shared->janitor_latch;

	for (int i = 0; i < MaxBackends; i++)
	{
		PGPROC	   *proc = &ProcGlobal->allProcs[i];
		/* proc->pid remains when a process has ended, but ProcKill (storage/lmgr/proc.c) gives up the latch. */
		int			pid = proc->procLatch.owner_pid;

		if (pid != 0 && pid != MyProcPid && &proc->procLatch != janitor && pid != ironpage_shared->walproposer_pid)
			return false;
	}
	return true;
}

bool
ironpage_drain_begins(void)
{
	if (!ironpage_postmaster_stops())
	{
		ereport(LOG,
				(errmsg("walproposer ignores a request to terminate"),
				 errdetail("It ends when the server shuts down; commits could not be acknowledged without it.")));
		ShutdownRequestPending = false;
		return false;
	}
	end_subscribers();
	return ironpage_others_ended();
}

void
ironpage_drain_note_end(XLogRecPtr end)
{
	char		text[32];
	int			length = snprintf(text, sizeof(text), "%X/%X\n", LSN_FORMAT_ARGS(end));
	int			fd = open(END_FILE, O_WRONLY | O_CREAT | O_TRUNC | O_CLOEXEC, 0600);

	if (fd < 0 || write(fd, text, length) != length)
		ereport(LOG, (errcode_for_file_access(), errmsg("could not write \"%s\": %m", END_FILE)));
	if (fd >= 0)
		close(fd);
}
