/*
 * old_wal.c: gives logical decoding the WAL that pg_wal lacks.
 *
 * A start brings only the last segment, and a slot that lags must not fill this machine's disk. So when Postgres opens a missing
 * segment, it gets a temporary file with the pageserver's copy. That file goes away when Postgres closes it.
 */
#include "replication.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "connection.h"
#include "miscadmin.h"
#include "replication/slot.h"

/* Returns whether `path` names a segment that a quorum has completely. */
static bool
is_committed_segment(const char *path, XLogSegNo *segment)
{
	const char *name = path + strlen(XLOGDIR "/");
	TimeLineID	timeline;

	if (strncmp(path, XLOGDIR "/", strlen(XLOGDIR "/")) != 0 || !IsXLogFileName(name))
		return false;
	XLogFromFileName(name, &timeline, segment, wal_segment_size);
	return timeline == 1 && *segment < pg_atomic_read_u64(&ironpage_shared->commit_lsn) / wal_segment_size;
}

static int
fetch(XLogSegNo segment)
{
	int			fd = open(XLOGDIR, O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);

	if (fd < 0)
		return -1;
	PG_TRY();
	{
		ironpage_fetch_wal(segment * wal_segment_size, fd);
	}
	PG_CATCH();
	{
		close(fd);
		PG_RE_THROW();
	}
	PG_END_TRY();
	return fd;
}

static int
our_open(const char *path, int flags,...)
{
	mode_t		mode = 0;
	XLogSegNo	segment;
	va_list		arguments;
	int			fd;

	va_start(arguments, flags);
	if ((flags & O_CREAT) != 0 || (flags & O_TMPFILE) == O_TMPFILE)
		mode = va_arg(arguments, mode_t);
	va_end(arguments);

	if ((flags & O_CREAT) != 0)
		ironpage_mappings_note(path);
	fd = open(path, flags, mode);
	if (fd < 0 && errno == ENOENT && (flags & O_ACCMODE) == O_RDONLY && MyReplicationSlot != NULL &&
		is_committed_segment(path, &segment))
		return fetch(segment);
	return fd;
}

/*
 * Postgres does not learn of this, because it would then refuse to read these segments (CheckXLogRemoved). Older ones stay its own
 * to remove. The last checkpoint may still have to read the records of prepared transactions (CheckPointTwoPhase).
 */
void
ironpage_old_wal_trim(void)
{
	static XLogSegNo next;
	XLogRecPtr	oldest = ReplicationSlotsComputeLogicalRestartLSN(),
				end = GetXLogInsertRecPtr(),
				kept_bytes = (uint64) Max(max_wal_size_mb, wal_keep_size_mb) << 20,
				needed;
	TimeLineID	timeline;

	if (oldest == InvalidXLogRecPtr)
		return;
	GetOldestRestartPoint(&needed, &timeline);
	needed = Min(Min(needed, ironpage_slots_proposer_lsn()), end - Min(end, kept_bytes));
	for (next = Max(next, Max(oldest, ironpage_ticket.start_lsn) / wal_segment_size); next < needed / wal_segment_size; next++)
	{
		char		path[MAXPGPATH];

		XLogFilePath(path, 1, next, wal_segment_size);
		if (unlink(path) != 0 && errno != ENOENT)
			ereport(LOG, (errcode_for_file_access(), errmsg("could not remove file \"%s\": %m", path)));
	}
}

void
ironpage_old_wal_init(void)
{
	ironpage_replace_import("open", our_open, "Logical decoding could not read WAL from before the endpoint's start.");
}
