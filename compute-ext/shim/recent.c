/*
 * recent.c: remembers which databases sessions have used last. Only their catalogs are pinned in the cache, because the
 * catalogs of many idle databases would leave no room for data.
 */
#include "cache.h"

#include "access/xact.h"
#include "miscadmin.h"
#include "utils/timestamp.h"

/* A new database has about 8 MB of catalogs. With one database for this much cache, they take an eighth of it. */
#define CACHE_MB_PER_DATABASE 64
/* One for the application, and one for whoever watches the server. */
#define DATABASES_MIN 2
#define NOTE_EVERY_MS 1000

/* Logging in takes a transaction too. Autovacuum does not count, because it visits every database. */
static void
transaction_event(XactEvent event, void *argument)
{
	static TimestampTz noted_at;
	Oid		   *recent = ironpage_shared->recent_databases;
	int			place = 0;

	if (event != XACT_EVENT_COMMIT || MyBackendType != B_BACKEND || !OidIsValid(MyDatabaseId) ||
		!TimestampDifferenceExceeds(noted_at, GetCurrentTransactionStartTimestamp(), NOTE_EVERY_MS))
		return;
	noted_at = GetCurrentTransactionStartTimestamp();
	SpinLockAcquire(&ironpage_shared->recent_lock);
	while (place < IRONPAGE_RECENT_DATABASES - 1 && recent[place] != MyDatabaseId)
		place++;
	memmove(recent + 1, recent, place * sizeof(Oid));
	recent[0] = MyDatabaseId;
	SpinLockRelease(&ironpage_shared->recent_lock);
}

void
ironpage_recent_databases(Oid databases[IRONPAGE_RECENT_DATABASES])
{
	int			count = Min(Max(ironpage_cache_size_mb / CACHE_MB_PER_DATABASE, DATABASES_MIN), IRONPAGE_RECENT_DATABASES);

	memset(databases, 0, IRONPAGE_RECENT_DATABASES * sizeof(Oid));
	SpinLockAcquire(&ironpage_shared->recent_lock);
	memcpy(databases, ironpage_shared->recent_databases, count * sizeof(Oid));
	SpinLockRelease(&ironpage_shared->recent_lock);
}

void
ironpage_recent_init(void)
{
	RegisterXactCallback(transaction_event, NULL);
}
