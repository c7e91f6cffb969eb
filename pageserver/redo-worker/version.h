/*
 * Everything that differs between the major versions of PostgreSQL. The other files use the names of the newest one.
 */
#ifndef IRONPAGE_REDO_VERSION_H
#define IRONPAGE_REDO_VERSION_H

#include "postgres.h"

#include "access/xlogreader.h"
#include "storage/buf_internals.h"
#include "storage/smgr.h"

#if PG_MAJORVERSION_NUM < 15 || PG_MAJORVERSION_NUM > 18
#error "the smgr layout, the order of shared memory and the redo behaviour relied upon are those of PostgreSQL 15 to 18"
#endif

#if PG_MAJORVERSION_NUM < 16
typedef RelFileNode RelFileLocator;
#define RelFileLocatorEquals(a, b) RelFileNodeEquals(a, b)
#define InitBufferTag(tag, locator, fork, block) INIT_BUFFERTAG(*(tag), *(locator), fork, block)
#define BufferTagsEqual(a, b) BUFFERTAGS_EQUAL(*(a), *(b))
#define BufTagGetRelFileLocator(tag) ((tag)->rnode)
#define LOCATOR_OF_BLOCK(block) ((block)->rnode)
#define LOCATOR_OF_SMGR(reln) ((reln)->smgr_rnode.node)
#define DATABASE_OF(locator) ((locator).dbNode)
#else
#define LOCATOR_OF_BLOCK(block) ((block)->rlocator)
#define LOCATOR_OF_SMGR(reln) ((reln)->smgr_rlocator.locator)
#define DATABASE_OF(locator) ((locator).dbOid)
#endif

#if PG_MAJORVERSION_NUM < 17
#define smgrdestroyall smgrcloseall
#endif

#if PG_MAJORVERSION_NUM < 18
#define BufferManagerShmemInit InitBufferPool
#define InitBufferManagerAccess InitBufferPoolAccess
#endif

/* version.c. The version's own steps of the start: before shared memory exists, to fill it, and once there is a MyProc. */
extern void version_configure(void);
extern void version_init_shared_memory(void);
extern void version_init_process(void);

/* Removes from a record whatever would make its redo routine act on something other than pages. */
extern void version_confine_record(DecodedXLogRecord *record);

/* After an ERROR, ends the I/O of a buffer unless the resource owner does that. */
extern void version_abort_buffer_io(void);

/* The members of struct f_smgr in order (storage/smgr/smgr.c): those of md.c, and their replacements. */
extern const void *const version_stock_methods[];
extern const void *const version_our_methods[];
extern const size_t version_methods_size;

#endif
