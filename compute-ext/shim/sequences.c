/*
 * sequences.c: lets sequences continue where they were after a clean stop.
 *
 * nextval() writes the sequence to WAL as if it were 32 values ahead (SEQ_LOG_VALS, commands/sequence.c). The next
 * start only knows WAL, and would skip these values. So when no process uses sequences any more, their true state is
 * written to WAL.
 *
 * The opposite is needed for a followed server, whose sequences may be ahead of its WAL (followed.c).
 */
#include "cache.h"

#include "access/htup_details.h"
#include "access/xlog.h"
#include "access/xloginsert.h"
#include "catalog/pg_sequence.h"
#include "commands/sequence.h"
#include "miscadmin.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "storage/bufpage.h"
#include "utils/resowner.h"
#include "utils/wait_event.h"

#define SEQ_MAGIC 0x1717		/* commands/sequence.c */

/*
 * Most pinned blocks that are read from one bucket of the map. Buckets are short. A sequence beyond this limit skips
 * some values.
 */
#define ENTRIES_MAX 64

static bool
is_sequence(Page page)
{
	return !PageIsNew(page) && PageGetSpecialSize(page) == MAXALIGN(sizeof(uint32)) &&
		*(uint32 *) PageGetSpecialPointer(page) == SEQ_MAGIC;
}

static Form_pg_sequence_data
state_of(Page page)
{
	HeapTupleHeader header = (HeapTupleHeader) PageGetItem(page, PageGetItemId(page, FirstOffsetNumber));

	return (Form_pg_sequence_data) ((char *) header + header->t_hoff);
}

/*
 * Sets the sequence to `last_value`, and writes it to WAL like nextval_internal(). Returns the end of the record, or
 * InvalidXLogRecPtr if WAL has this state already.
 */
static XLogRecPtr
log_state(RelFileLocator locator, Buffer buffer, int64 last_value)
{
	Page		page = BufferGetPage(buffer);
	ItemId		item = PageGetItemId(page, FirstOffsetNumber);
	HeapTupleData tuple = {.t_data = (HeapTupleHeader) PageGetItem(page, item),.t_len = ItemIdGetLength(item)};
	Form_pg_sequence_data sequence = state_of(page);
	xl_seq_rec	record = {.locator = locator};
	XLogRecPtr	end;

	if (sequence->log_cnt == 0)
		return InvalidXLogRecPtr;
	START_CRIT_SECTION();
	sequence->last_value = last_value;
	sequence->log_cnt = 0;
	MarkBufferDirty(buffer);
	XLogBeginInsert();
	XLogRegisterBuffer(0, buffer, REGBUF_WILL_INIT);
	XLogRegisterData((char *) &record, sizeof(record));
	XLogRegisterData((char *) tuple.t_data, tuple.t_len);
	end = XLogInsert(RM_SEQ_ID, XLOG_SEQ_LOG);
	PageSetLSN(page, end);
	END_CRIT_SECTION();
	return end;
}

/*
 * Writes the relation's state to WAL if it is a sequence. Returns the end of the record, or `last` if there was nothing
 * to write.
 */
static XLogRecPtr
log_if_sequence(RelFileLocator locator, XLogRecPtr last)
{
	RelFileLocatorBackend relation = {locator, INVALID_PROC_NUMBER};
	XLogRecPtr	end = InvalidXLogRecPtr;
	uint64		generation;
	Buffer		buffer;

	/* Unlogged sequences have no WAL. */
	if (ironpage_is_local(relation, MAIN_FORKNUM, &generation))
		return last;
	buffer = ReadBufferWithoutRelcache(locator, MAIN_FORKNUM, 0, RBM_NORMAL, NULL, true);
	LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
	if (is_sequence(BufferGetPage(buffer)))
		end = log_state(locator, buffer, state_of(BufferGetPage(buffer))->last_value);
	UnlockReleaseBuffer(buffer);
	return end == InvalidXLogRecPtr ? last : end;
}

/* Like log_if_sequence(), but a page that cannot be read costs only its own sequence some values. */
static XLogRecPtr
log_or_warn(RelFileLocator locator, XLogRecPtr last)
{
	MemoryContext context = CurrentMemoryContext;
	volatile XLogRecPtr end = last;

	PG_TRY();
	{
		end = log_if_sequence(locator, last);
	}
	PG_CATCH();
	{
		ErrorData  *error;

		MemoryContextSwitchTo(context);
		error = CopyErrorData();
		FlushErrorState();
		/* There is no transaction whose abort would release these (compare BackgroundWriterMain, postmaster/bgwriter.c). */
		LWLockReleaseAll();
		ConditionVariableCancelSleep();
		pgstat_report_wait_end();
		ironpage_abort_reads();
		UnlockBuffers();
		ReleaseAuxProcessResources(false);
		ereport(WARNING,
				(errmsg("could not save the state of the sequence in file %u of database %u: %s",
						locator.relNumber, locator.dbOid, error->message),
				 errdetail("The sequence may skip some values after the next start.")));
		FreeErrorData(error);
	}
	PG_END_TRY();
	return end;
}

void
ironpage_sequences_log(void)
{
	XLogRecPtr	last = InvalidXLogRecPtr;

	CreateAuxProcessResourceOwner();

	/* Sequences that were used since the last checkpoint have dirty pages in shared buffers. */
	for (int i = 0; i < NBuffers; i++)
	{
		BufferDesc *buffer = GetBufferDescriptor(i);
		uint32		state = LockBufHdr(buffer);
		BufferTag	tag = buffer->tag;

		UnlockBufHdr(buffer, state);
		if ((state & BM_VALID) != 0 && (state & BM_DIRTY) != 0 && tag.forkNum == MAIN_FORKNUM && tag.blockNum == 0)
			last = log_or_warn(BufTagGetRelFileLocator(&tag), last);
	}
	/* The pages of all others that this server has changed are in the local files, pinned. */
	for (uint32 bucket = 0; bucket < ironpage_rs_map_buckets(ironpage_map); bucket++)
	{
		LWLock	   *lock = ironpage_lock_of_bucket(bucket);
		IronpageEntry entries[ENTRIES_MAX];
		int			count;

		LWLockAcquire(lock, LW_SHARED);
		count = ironpage_rs_map_pinned(ironpage_map, bucket, IPV_PIN_SEQUENCE, entries, ENTRIES_MAX);
		LWLockRelease(lock);
		for (int i = 0; i < Min(count, ENTRIES_MAX); i++)
		{
			const IronpageKey *key = &entries[i].key;

			last = log_or_warn(ironpage_locator_of(key), last);
		}
	}
	if (last != InvalidXLogRecPtr)
		XLogFlush(last);

	ReleaseAuxProcessResources(true);
}

/* Returns the last value that nextval() returns without writing WAL. It does not cycle before that (nextval_internal). */
static int64
last_without_wal(const FormData_pg_sequence_data *state, const FormData_pg_sequence *definition)
{
	int128		increment = definition->seqincrement;
	int128		limit = increment > 0 ? definition->seqmax : definition->seqmin;
	int128		steps = Min(state->log_cnt, (limit - state->last_value) / increment);

	return (int64) (state->last_value + Max(steps, 0) * increment);
}

void
ironpage_sequence_advance(RelFileLocator locator, const FormData_pg_sequence *definition)
{
	Buffer		buffer = ReadBufferWithoutRelcache(locator, MAIN_FORKNUM, 0, RBM_NORMAL, NULL, true);
	Form_pg_sequence_data state;

	LockBuffer(buffer, BUFFER_LOCK_EXCLUSIVE);
	state = is_sequence(BufferGetPage(buffer)) ? state_of(BufferGetPage(buffer)) : NULL;
	if (state != NULL && state->is_called && state->log_cnt > 0)
	{
		int64		last_value = last_without_wal(state, definition);

		if (!ironpage_ticket.read_only)
			(void) log_state(locator, buffer, last_value);
		else
		{
			/* The page stays in the local files (ironpage_written_now, cache.c). */
			state->last_value = last_value;
			state->log_cnt = 0;
			MarkBufferDirty(buffer);
		}
	}
	UnlockReleaseBuffer(buffer);
}
