/*
 * A storage manager in memory. It has a single page, the target of the request. Every other page is a bystander: it is
 * initialised, and has an LSN beyond that of any record, so that redo believes that it has the change already
 * (XLogReadBufferForRedoExtended, access/transam/xlogutils.c). If bystanders were uninitialised, redo would note them
 * as invalid pages, and visibilitymap.c and freespace.c would initialise them without this LSN.
 */
#include "postgres.h"

#include <link.h>
#include <sys/mman.h>
#include <unistd.h>

#include "storage/buf_internals.h"
#include "storage/bufmgr.h"
#include "storage/bufpage.h"
#include "worker.h"

#define FUTURE_LSN ((XLogRecPtr) PG_UINT64_MAX)

static BufferTag target;
/* The target, once the buffer pool's clock sweep has written it out. */
static char evicted[BLCKSZ];
static bool evicted_valid;

void
storage_make_bystander(char *page)
{
    PageInit((Page) page, BLCKSZ, 0);
    PageSetLSN((Page) page, FUTURE_LSN);
}

void
storage_set_target(RelFileLocator locator, ForkNumber fork, BlockNumber block)
{
    InitBufferTag(&target, &locator, fork, block);
    evicted_valid = false;
}

bool
storage_is_target(RelFileLocator locator, ForkNumber fork, BlockNumber block)
{
    return block == target.blockNum && fork == target.forkNum && RelFileLocatorEquals(locator, BufTagGetRelFileLocator(&target));
}

Buffer
storage_read_target(ReadBufferMode mode)
{
    return ReadBufferWithoutRelcache(BufTagGetRelFileLocator(&target), target.forkNum, target.blockNum, mode, NULL, true);
}

/*
 * If a record changes several pages, redo sets its LSN on those that it initialises or restores from an image. This
 * function turns them into bystanders again, because later records would otherwise be applied to them.
 */
void
storage_forget_bystanders(bool target_too)
{
    for (int i = 0; i < NBuffers; i++) {
        BufferDesc *desc = GetBufferDescriptor(i);
        Page page = BufferGetPage(BufferDescriptorGetBuffer(desc));

        if (!(pg_atomic_read_u32(&desc->state) & BM_VALID))
            continue;
        if (!target_too && BufferTagsEqual(&desc->tag, &target))
            continue;
        if (target_too || PageIsNew(page)) /* new: restored from an image of zeros */
            storage_make_bystander(page);
        else
            PageSetLSN(page, FUTURE_LSN);
    }
}

void
storage_read(SMgrRelation reln, ForkNumber fork, BlockNumber block, char *page)
{
    if (!storage_is_target(LOCATOR_OF_SMGR(reln), fork, block))
        storage_make_bystander(page);
    else if (evicted_valid)
        memcpy(page, evicted, BLCKSZ);
    else /* it was loaded dirty, so that a write comes before any read */
        elog(ERROR, "the page was lost from the buffer pool");
}

void
storage_write(SMgrRelation reln, ForkNumber fork, BlockNumber block, const char *page, bool skip_fsync)
{
    if (storage_is_target(LOCATOR_OF_SMGR(reln), fork, block)) {
        memcpy(evicted, page, BLCKSZ);
        evicted_valid = true;
    }
}

/*
 * smgrsw[] is private to smgr.c, but can be found by its content: known pointers in a known order. It is const and
 * consists of relocated pointers, so it lies in RELRO, the part of the writable segment that ld.so makes read-only
 * after relocation. This is why mprotect() is needed.
 */
static int
replace_methods(struct dl_phdr_info *info, size_t size, void *arg)
{
    const size_t page_mask = (size_t) sysconf(_SC_PAGESIZE) - 1;
    char *found = NULL;
    char *from;
    int matches = 0;
    int protection = PROT_READ | PROT_WRITE;

    for (int i = 0; i < info->dlpi_phnum; i++) {
        const ElfW(Phdr) *header = &info->dlpi_phdr[i];
        char *at = (char *) MAXALIGN(info->dlpi_addr + header->p_vaddr);
        char *end = (char *) info->dlpi_addr + header->p_vaddr + header->p_filesz;

        /* Program headers list RELRO after the segments it lies in. */
        if (header->p_type == PT_GNU_RELRO && found >= at && found < end)
            protection = PROT_READ;
        if (header->p_type != PT_LOAD || !(header->p_flags & PF_W))
            continue;
        for (; at + version_methods_size <= end; at += sizeof(void *)) {
            if (memcmp(at, version_stock_methods, version_methods_size) == 0) {
                found = at;
                matches++;
            }
        }
    }
    if (matches != 1)
        elog(FATAL, "found %d candidates for smgrsw, expected 1: this build of postgres is not supported", matches);

    from = (char *) ((uintptr_t) found & ~page_mask);
    if (mprotect(from, found + version_methods_size - from, PROT_READ | PROT_WRITE) != 0)
        elog(FATAL, "could not make smgrsw writable: %m");
    memcpy(found, version_our_methods, version_methods_size);
    if (mprotect(from, found + version_methods_size - from, protection) != 0)
        elog(FATAL, "could not protect smgrsw: %m");
    return 1; /* The first object is the executable: stop here. */
}

void
storage_install(void)
{
    dl_iterate_phdr(replace_methods, NULL);
}
