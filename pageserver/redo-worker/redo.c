/*
 * Applies WAL records to one page by the server's own redo routines.
 */
#include "postgres.h"

#include "access/rmgr.h"
#include "access/xlog.h"
#include "access/xlog_internal.h"
#include "access/xlogutils.h"
#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "storage/lwlock.h"
#include "storage/smgr.h"
#include "utils/memutils.h"
#include "utils/resowner.h"
#include "worker.h"

/* smgr.c remembers every relation that it has seen. They are forgotten after this many requests. */
#define REQUESTS_PER_FORGETTING 4096

/*
 * Redo does not depend on the database of a page, so the server only gets to see these two numbers: one for the database
 * of the request, and one for all others. It may keep statistics for each database whose pages it reads, and its shared
 * memory cannot grow here.
 */
#define OWN_DATABASE 1
#define OTHER_DATABASE 2

static XLogReaderState *reader;
static DecodedXLogRecord *decoded; /* grown to the largest record seen */
static size_t decoded_size;
static MemoryContext request_context; /* reset after every request */

void
redo_init(void)
{
    decoded_size = 64 * 1024;
    decoded = palloc(decoded_size);
    reader = XLogReaderAllocate(DEFAULT_XLOG_SEG_SIZE, NULL, XL_ROUTINE(), NULL);
    if (reader == NULL)
        elog(FATAL, "out of memory");
    request_context = AllocSetContextCreate(TopMemoryContext, "redo request", ALLOCSET_DEFAULT_SIZES);
}

/*
 * generic_redo() copies fragments to the offsets in the record, and then clears the bytes from pd_lower to pd_upper,
 * whatever these fields say by then. It checks nothing. Bytes that it wrote beyond the page would belong to other
 * requests.
 */
static void
check_fragments(const DecodedBkpBlock *block, XLogRecPtr end_lsn)
{
    const char *at = block->data;
    const char *end = at + block->data_len;
    Buffer buffer = storage_read_target(RBM_NORMAL);
    PGAlignedBlock after;
    PageHeader header = (PageHeader) after.data;

    memcpy(after.data, BufferGetPage(buffer), BLCKSZ);
    ReleaseBuffer(buffer);
    if (block->apply_image || PageIsNew(after.data) || end_lsn <= PageGetLSN(after.data))
        return; /* none is applied */
    while (at < end) {
        uint16 place[2]; /* offset, length */

        if (end - at < (ptrdiff_t) sizeof(place))
            elog(ERROR, "a fragment is cut short");
        memcpy(place, at, sizeof(place));
        at += sizeof(place);
        if (place[1] > end - at || place[0] + place[1] > BLCKSZ)
            elog(ERROR, "a fragment does not lie on the page");
        memcpy(after.data + place[0], at, place[1]);
        at += place[1];
    }
    if (header->pd_lower > header->pd_upper || header->pd_upper > BLCKSZ)
        elog(ERROR, "the page's free space would not lie on it");
}

/* ApplyWalRecord() (access/transam/xlogrecovery.c), reduced to its effect on pages. */
static void
apply_record(XLogRecord *record, XLogRecPtr end_lsn, Oid database)
{
    const RmgrId rmgr = record->xl_rmid;
    const size_t need = DecodeXLogRecordRequiredSpace(record->xl_tot_len);
    bool target_referenced = false;
    bool others_referenced = false;
    char *message = NULL;

    if (need > decoded_size) {
        decoded = repalloc_huge(decoded, need);
        decoded_size = need;
    }
    decoded->oversized = false;
    /* Where the record starts is not known here; redo routines look at EndRecPtr only. */
    reader->ReadRecPtr = reader->EndRecPtr = end_lsn;
    if (!DecodeXLogRecord(reader, decoded, record, end_lsn, &message))
        elog(ERROR, "%s", message);
    reader->record = decoded;

    for (int i = 0; i <= decoded->max_block_id; i++) {
        DecodedBkpBlock *block = &decoded->blocks[i];
        RelFileLocator *locator = &LOCATOR_OF_BLOCK(block);

        if (!block->in_use)
            continue;
        DATABASE_OF(*locator) = DATABASE_OF(*locator) == database ? OWN_DATABASE : OTHER_DATABASE;
        if (storage_is_target(*locator, block->forknum, block->blkno)) {
            target_referenced = true;
            if (rmgr == RM_GENERIC_ID)
                check_fragments(block, end_lsn);
            continue;
        }
        others_referenced = true;
        /* Other pages need not be restored from their images if redo accepts BLK_DONE instead. With xlog_redo(),
         * ginxlog.c and hash_xlog.c this would raise an ERROR. */
        if (rmgr == RM_HEAP_ID || rmgr == RM_HEAP2_ID || rmgr == RM_BTREE_ID)
            block->apply_image = false;
    }
    /* This also keeps out every record that acts on files, transactions or databases. */
    if (!target_referenced)
        elog(ERROR, "the record does not reference the page");
    version_confine_record(decoded);
    GetRmgr(rmgr).rm_redo(reader);
    if (others_referenced)
        storage_forget_bystanders(false);
}

static void
redo_page(const RedoRequest *request, RedoReply *reply)
{
    const char *at = (const char *) (request + 1);
    const char *end = (const char *) request + request->length;
    Buffer buffer;

    if (request->fork > MAX_FORKNUM || request->block >= MaxBlockNumber)
        elog(ERROR, "bad block address in the request");
    if (request->has_base && end - at < BLCKSZ)
        elog(ERROR, "the request lacks its base page");

    buffer = storage_read_target(RBM_ZERO_AND_LOCK);
    if (request->has_base) {
        memcpy(BufferGetPage(buffer), at, BLCKSZ);
        at += BLCKSZ;
    } else { /* bufmgr.c does not zero a page it finds in the pool */
        memset(BufferGetPage(buffer), 0, BLCKSZ);
    }
    MarkBufferDirty(buffer);      /* so that its eviction goes through storage_write() */
    UnlockReleaseBuffer(buffer);  /* LockBufferForCleanup() wants to hold the only pin */

    for (uint32 i = 0; i < request->records; i++) {
        XLogRecPtr end_lsn;
        XLogRecord *record = (XLogRecord *) (at + sizeof(end_lsn));

        if (end - at < (ptrdiff_t) (sizeof(end_lsn) + SizeOfXLogRecord) || record->xl_tot_len < SizeOfXLogRecord ||
            MAXALIGN(record->xl_tot_len) > end - at - sizeof(end_lsn))
            elog(ERROR, "the record overruns the request");
        memcpy(&end_lsn, at, sizeof(end_lsn));
        apply_record(record, end_lsn, request->database);
        if (XLogHaveInvalidPages())
            break; /* later records need the page that is missing */
        reply->applied = i + 1;
        at += sizeof(end_lsn) + MAXALIGN(record->xl_tot_len);
    }
    buffer = storage_read_target(RBM_NORMAL);
    memcpy(reply->page, BufferGetPage(buffer), BLCKSZ);
    storage_make_bystander(BufferGetPage(buffer)); /* the next request may have another target */
    ReleaseBuffer(buffer);
}

/* After an ERROR: the buffer part of AbortTransaction() (access/transam/xact.c). */
static void
recover_from_error(RedoReply *reply)
{
    ErrorData *error;

    MemoryContextSwitchTo(request_context);
    error = CopyErrorData();
    FlushErrorState();
    LWLockReleaseAll();
    version_abort_buffer_io();
    UnlockBuffers();
    ReleaseAuxProcessResources(false);
    storage_forget_bystanders(true); /* half-applied pages, the target included */
    /* A redo routine may have left a fake relcache entry (xlogutils.c) as the owner of an smgr
     * relation: unhook it before its memory is freed with the context. */
    smgrdestroyall();
    reply->failed = 1;
    memset(reply->page, 0, BLCKSZ);
    snprintf(reply->page, BLCKSZ, "%s", error->message ? error->message : "an error without text");
}

void
redo_handle(const RedoRequest *request, RedoReply *reply)
{
    static unsigned requests = 0;
    RelFileLocator locator = {request->tablespace, OWN_DATABASE, request->relation};

    memset(reply, 0, sizeof(*reply));
    if (request->op == OP_PING)
        return;

    /* There is no pg_control to say that pages have checksums; this setting has the same effect on redo. */
    wal_log_hints = request->hint_bits_logged != 0;
    storage_set_target(locator, request->fork, request->block);
    MemoryContextSwitchTo(request_context);
    PG_TRY();
    {
        redo_page(request, reply);
    }
    PG_CATCH();
    {
        recover_from_error(reply);
    }
    PG_END_TRY();

    if (XLogHaveInvalidPages()) { /* xlogutils.c noted a page it skipped */
        reply->invalid = 1;
        XLogDropDatabase(OWN_DATABASE); /* forgets the note, and the smgr relations */
    }
    if (++requests % REQUESTS_PER_FORGETTING == 0)
        smgrdestroyall();
    MemoryContextSwitchTo(TopMemoryContext);
    MemoryContextReset(request_context);
}
