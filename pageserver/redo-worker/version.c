/*
 * The functions and tables that differ between the major versions of PostgreSQL.
 */
#include "postgres.h"

#include "miscadmin.h"
#include "storage/md.h"
#include "utils/guc.h"
#include "worker.h"

#if PG_MAJORVERSION_NUM >= 18
#include "access/heapam_xlog.h"
#include "storage/aio_internal.h"
#include "storage/aio_subsys.h"
#include "storage/shmem.h"
#include "utils/pgstat_internal.h"

/* Room for the statistics of the two databases that the server gets to see (redo.c). */
#define STATISTICS_SIZE (512u << 10)
#endif

/* The storage manager. Signatures as in storage/md.h. Every relation exists and is as large as can be, so that
 * xlogutils.c and visibilitymap.c never extend one. */

/* These three stand in for several signatures: they read no argument. */
static void
mem_ignore(void)
{
}

static bool
mem_true(void)
{
    return true;
}

static void
mem_refuse(void)
{
    elog(ERROR, "the record tries to change a relation's files");
}

static BlockNumber
mem_nblocks(SMgrRelation reln, ForkNumber fork)
{
    return MaxBlockNumber;
}

#if PG_MAJORVERSION_NUM >= 17
static void
mem_readv(SMgrRelation reln, ForkNumber fork, BlockNumber block, void **pages, BlockNumber count)
{
    for (BlockNumber i = 0; i < count; i++)
        storage_read(reln, fork, block + i, pages[i]);
}

static void
mem_writev(SMgrRelation reln, ForkNumber fork, BlockNumber block, const void **pages, BlockNumber count, bool skip_fsync)
{
    for (BlockNumber i = 0; i < count; i++)
        storage_write(reln, fork, block + i, pages[i], skip_fsync);
}
#endif

#if PG_MAJORVERSION_NUM >= 18
static uint32
mem_maxcombine(SMgrRelation reln, ForkNumber fork, BlockNumber block)
{
    return 1;
}

/*
 * The buffer manager reads only through the AIO subsystem, which would call preadv() for a synchronous handle
 * (pgaio_io_stage, storage/aio/aio.c). So the pages are filled here, and the handle goes to complete_at_once().
 */
static void
mem_startreadv(PgAioHandle *handle, SMgrRelation reln, ForkNumber fork, BlockNumber block, void **pages, BlockNumber count)
{
    mem_readv(reln, fork, block, pages, count);
    handle->flags &= ~PGAIO_HF_SYNCHRONOUS;
    pgaio_io_set_target_smgr(handle, reln, fork, block, count, false);
    pgaio_io_start_readv(handle, -1, 0, 0);
}

/* The result counts blocks, as buffer_readv_complete (storage/buffer/bufmgr.c) expects it from a storage manager. */
static int
complete_at_once(uint16 count, PgAioHandle **handles)
{
    for (int i = 0; i < count; i++) {
        pgaio_io_prepare_submit(handles[i]);
        pgaio_io_process_completion(handles[i], pgaio_io_get_target_data(handles[i])->smgr.nblocks);
    }
    return count;
}

static const IoMethodOps in_memory_method = {.submit = complete_at_once};
#endif

/* The members of struct f_smgr in order (storage/smgr/smgr.c), each with its replacement. */
#if PG_MAJORVERSION_NUM < 16
#define SINCE_16(member)
#else
#define SINCE_16(member) member
#endif
#if PG_MAJORVERSION_NUM < 17
#define SINCE_17(member)
#define BEFORE_17(member) member
#else
#define SINCE_17(member) member
#define BEFORE_17(member)
#endif
#if PG_MAJORVERSION_NUM < 18
#define SINCE_18(member)
#else
#define SINCE_18(member) member
#endif
#define METHODS(M)                              \
    M(mdinit, NULL)                             \
    M(NULL, NULL)                               \
    M(mdopen, mem_ignore)                       \
    M(mdclose, mem_ignore)                      \
    M(mdcreate, mem_ignore)                     \
    M(mdexists, mem_true)                       \
    M(mdunlink, mem_refuse)                     \
    M(mdextend, mem_refuse)                     \
    SINCE_16(M(mdzeroextend, mem_refuse))       \
    M(mdprefetch, mem_true)                     \
    SINCE_18(M(mdmaxcombine, mem_maxcombine))   \
    BEFORE_17(M(mdread, storage_read))          \
    SINCE_17(M(mdreadv, mem_readv))             \
    SINCE_18(M(mdstartreadv, mem_startreadv))   \
    BEFORE_17(M(mdwrite, storage_write))        \
    SINCE_17(M(mdwritev, mem_writev))           \
    M(mdwriteback, mem_ignore)                  \
    M(mdnblocks, mem_nblocks)                   \
    M(mdtruncate, mem_refuse)                   \
    M(mdimmedsync, mem_refuse)                  \
    SINCE_17(M(mdregistersync, mem_refuse))     \
    SINCE_18(M(mdfd, mem_refuse))
#define STOCK(stock, ours) stock,
#define OURS(stock, ours) ours,

const void *const version_stock_methods[] = {METHODS(STOCK)};
const void *const version_our_methods[] = {METHODS(OURS)};
const size_t version_methods_size = sizeof(version_stock_methods);

void
version_configure(void)
{
#if PG_MAJORVERSION_NUM < 17
    MyAuxProcType = StartupProcess;
#endif
#if PG_MAJORVERSION_NUM >= 18
    SetConfigOption("io_method", "sync", PGC_POSTMASTER, PGC_S_ARGV);
    SetConfigOption("io_max_concurrency", "1", PGC_POSTMASTER, PGC_S_ARGV);
    pgaio_method_ops = &in_memory_method;
    InitializeFastPathLocks(); /* InitProcGlobal() sizes its arrays by the result */
#endif
}

void
version_init_shared_memory(void)
{
#if PG_MAJORVERSION_NUM >= 18
    StatsShmemInit(); /* each read looks up the statistics of its database (AsyncReadBuffers, bufmgr.c) */
    AioShmemInit();
#endif
}

void
version_init_process(void)
{
#if PG_MAJORVERSION_NUM >= 18
    pgstat_attach_shmem();
    /* StatsShmemInit() leaves room only for the table of entries. Their contents would go to a new segment of dynamic
     * shared memory, which is a file (pgstat_init_entry, utils/activity/pgstat_shmem.c). */
    pgStatLocal.dsa = dsa_create_in_place(ShmemAlloc(STATISTICS_SIZE), STATISTICS_SIZE, LWTRANCHE_PGSTATS_DSA, NULL);
    pgaio_init_backend();
#endif
}

void
version_confine_record(DecodedXLogRecord *record)
{
#if PG_MAJORVERSION_NUM >= 18
    /* heap_xlog_inplace (access/heap/heapam_xlog.c) would send invalidations to backends, and delete their cache files. */
    if (record->header.xl_rmid == RM_HEAP_ID && (record->header.xl_info & XLOG_HEAP_OPMASK) == XLOG_HEAP_INPLACE) {
        if (record->main_data_len < MinSizeOfHeapInplace)
            elog(ERROR, "the record is shorter than its fields");
        ((xl_heap_inplace *) record->main_data)->nmsgs = 0;
    }
#endif
}

void
version_abort_buffer_io(void)
{
#if PG_MAJORVERSION_NUM < 16
    AbortBufferIO();
#endif
}
