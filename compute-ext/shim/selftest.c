/*
 * selftest.c: checks that Postgres really calls our storage manager.
 *
 * Postgres's table of functions was found and overwritten. But a compiler that knows a constant array may have compiled
 * direct calls of md.c's functions. So each function that we rely on is called once through Postgres's own entry
 * points, for a relation that cannot exist. Our functions then only note that they were called, and a read returns a
 * poisoned page.
 */
#include "cache.h"

#include <signal.h>

#include "miscadmin.h"
#include "storage/ipc.h"
#include "storage/smgr.h"

#define POISON 0xA5

/* The functions that may wait, and so rely on IRONPAGE_SMGR_HOLDS. */
#define WAITING_PROBES (IPP_READ | IPP_START_READ | IPP_EXTEND | IPP_ZERO_EXTEND | IPP_NBLOCKS)

static uint32 probes_seen;
static uint32 holds_before;		/* InterruptHoldoffCount outside the storage manager */

void
ironpage_note_probe(IronpageProbe probe)
{
	if (!IsUnderPostmaster && (probe & WAITING_PROBES) != 0 && InterruptHoldoffCount != holds_before + IRONPAGE_SMGR_HOLDS)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("this Postgres binary holds off interrupts in an unknown way when it calls its storage (function %#x)",
						probe),
				 errhint("Use a release of Ironpage that knows PostgreSQL " PG_VERSION ".")));
	probes_seen |= probe;
}

void
ironpage_poison(char *page)
{
	memset(page, POISON, BLCKSZ);
}

static SMgrRelation
probe_relation(void)
{
	RelFileLocator locator = {InvalidOid, InvalidOid, 1};

	return smgropen(locator, INVALID_PROC_NUMBER);
}

static void
report_missing(uint32 wanted, int level)
{
	uint32		missing = wanted & ~probes_seen;

	if (missing != 0)
		ereport(level,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("this Postgres binary bypasses ironpage when it calls its storage (functions %#x)", missing),
				 errdetail("It would read pages from local files that do not contain them."),
				 errhint(IRONPAGE_OTHER_SERVER_HINT)));
}

/* Tests the functions that need no locks. Runs in the postmaster, before there is any other process. */
void
ironpage_selftest_postmaster(void)
{
	SMgrRelation reln = probe_relation();
	PGIOAlignedBlock page = {0};
	uint32		newer;

	holds_before = InterruptHoldoffCount;
	smgrread(reln, MAIN_FORKNUM, 0, page.data);
	for (int i = 0; i < BLCKSZ; i++)
		if ((uint8) page.data[i] != POISON)
			probes_seen &= ~IPP_READ;
	smgrwrite(reln, MAIN_FORKNUM, 0, page.data, true);
	smgrextend(reln, MAIN_FORKNUM, 0, page.data, true);
	smgrcreate(reln, MAIN_FORKNUM, false);
	newer = ironpage_probe_newer_calls(reln, page.data);
	(void) smgrexists(reln, MAIN_FORKNUM);
	(void) smgrnblocks(reln, MAIN_FORKNUM);
	smgrclose(reln);
	report_missing(IPP_READ | IPP_WRITE | IPP_EXTEND | IPP_CREATE | IPP_EXISTS | IPP_NBLOCKS | newer, FATAL);
}

/* Tests truncating and removing. Both look at buffers and notify other processes, which takes locks, so the janitor does it. */
void
ironpage_selftest_worker(void)
{
	ForkNumber	fork = MAIN_FORKNUM;
	BlockNumber blocks = 0;
	SMgrRelation reln = probe_relation();

	ironpage_smgrtruncate(reln, &fork, 1, &blocks, &blocks);
	reln = probe_relation();
	smgrdounlinkall(&reln, 1, false);
	report_missing(IPP_TRUNCATE | IPP_UNLINK, LOG);
	if ((probes_seen & (IPP_TRUNCATE | IPP_UNLINK)) != (IPP_TRUNCATE | IPP_UNLINK))
	{
		kill(PostmasterPid, SIGQUIT);
		proc_exit(1);
	}
}
