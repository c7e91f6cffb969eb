/*
 * The redo worker's parts, and the protocol it speaks on stdin and stdout.
 *
 * Numbers are little-endian. Every request but a malformed one gets one reply, in order; requests may
 * be sent before earlier ones are answered. A malformed request ends the process, as does the end of
 * its input. A PANIC or FATAL in redo ends it too, without a reply.
 */
#ifndef IRONPAGE_REDO_WORKER_H
#define IRONPAGE_REDO_WORKER_H

#include "postgres.h"

#include "storage/block.h"
#include "storage/bufmgr.h"
#include "version.h"

/* The op of a request. */
#define OP_REDO 'R' /* apply the records to the base page */
#define OP_PING 'P' /* answer with zeros */

/*
 * Header of a request. After it comes the base page if has_base is 1; otherwise the base is all zeros. Then come
 * `records` records. Each has its end LSN (8 bytes), the record as in WAL, and zeros up to a multiple of 8 bytes.
 */
typedef struct RedoRequest {
    uint32 length; /* of header and body, a multiple of 8, at most MAX_REQUEST */
    uint8 op;
    uint8 has_base;
    uint8 hint_bits_logged; /* 1: the cluster has data checksums, see XLogHintBitIsNeeded (access/xlog.h) */
    uint8 fork;
    Oid tablespace;
    Oid database;
    Oid relation;
    BlockNumber block;
    uint32 records;
    uint32 reserved2;
} RedoRequest;

/* Maximum bytes of a request. The pageserver splits long chains of records. */
#define MAX_REQUEST (64u << 20)

typedef struct RedoReply {
    uint32 failed;  /* 1: an ERROR was raised, `page` holds its text, zero-terminated */
    uint32 invalid; /* 1: a record found an uninitialised page and did nothing: a base or a record is missing */
    uint32 applied; /* records applied before the one that failed or was invalid; all of them if none was */
    uint32 reserved;
    char page[BLCKSZ];
} RedoReply;

StaticAssertDecl(sizeof(RedoRequest) == 32, "layout of a request, pageserver/src/worker/protocol.rs");
StaticAssertDecl(sizeof(RedoReply) == 16 + BLCKSZ, "layout of a reply, pageserver/src/worker/protocol.rs");

/* storage.c: a storage manager in memory that knows one page, the target. */
extern void storage_install(void);
extern void storage_set_target(RelFileLocator locator, ForkNumber fork, BlockNumber block);
extern bool storage_is_target(RelFileLocator locator, ForkNumber fork, BlockNumber block);
extern void storage_forget_bystanders(bool target_too);
extern void storage_make_bystander(char *page);
extern Buffer storage_read_target(ReadBufferMode mode);
extern void storage_read(SMgrRelation reln, ForkNumber fork, BlockNumber block, char *page);
extern void storage_write(SMgrRelation reln, ForkNumber fork, BlockNumber block, const char *page, bool skip_fsync);

/* redo.c: a request in, a reply out. */
extern void redo_init(void);
extern void redo_handle(const RedoRequest *request, RedoReply *reply);

/* sandbox.c: gives up everything that the process does not need. Called before the first byte of input is read. */
extern void sandbox_enter(void);

#endif
