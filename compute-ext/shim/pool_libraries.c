/*
 * pool_libraries.c: decides what a library that a session has loaded means for the pool.
 *
 * Nobody can tell what a library keeps in its variables, and Postgres cannot unload it. So a session keeps its backend for good
 * once it has loaded one, unless the library is known to keep nothing for a session besides settings. Such a library is loaded
 * wherever the session goes, so that its settings exist there.
 */
#include "pool.h"

#include "fmgr.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "utils/guc.h"
#include "utils/varlena.h"

#define STATELESS_BY_DEFAULT \
	"_int, amcheck, autoinc, bloom, btree_gin, btree_gist, citext, cube, dict_int, dict_snowball, dict_xsyn, earthdistance, " \
	"file_fdw, fuzzystrmatch, hstore, insert_username, lo, ltree, moddatetime, pageinspect, pg_buffercache, pg_freespacemap, " \
	"pg_prewarm, pg_stat_statements, pg_trgm, pg_visibility, pg_walinspect, pgcrypto, pgrowlocks, pgstattuple, plpgsql, " \
	"postgis-3, postgis_raster-3, postgis_topology-3, postgres_fdw, seg, tablefunc, tcn, tsm_system_rows, tsm_system_time, " \
	"unaccent, uuid-ossp, vector"

static char *stateless_libraries;

/* Postgres's list of loaded files only grows. These many bytes of it are known (SerializeLibraryState, utils/fmgr/dfmgr.c). */
static Size known_bytes;
/* The names of the stateless libraries that were loaded after the start, each with a final zero. */
static StringInfoData stateless;
static bool has_other;

void
ironpage_libraries_init(void)
{
	DefineCustomStringVariable("ironpage.stateless_libraries", "Libraries that keep nothing for a session besides settings.",
							   "A session of the pooled address that loads any other library keeps its backend.",
							   &stateless_libraries, STATELESS_BY_DEFAULT, PGC_SIGHUP, GUC_LIST_INPUT, NULL, NULL, NULL);
}

void
ironpage_libraries_started(void)
{
	initStringInfo(&stateless);
	known_bytes = EstimateLibraryStateSpace() - 1;
}

/* Postgres loads these by itself when it needs them: JIT compilation, the client for publishers, conversions of encodings. */
static bool
is_part_of_postgres(const char *name)
{
	static const char *const prefixes[] = {"llvmjit", "libpqwalreceiver", "utf8_and_", "euc_", "euc2004_", "latin_and_",
	"latin2_and_", "cyrillic_and_"};

	for (int i = 0; i < lengthof(prefixes); i++)
		if (strncmp(name, prefixes[i], strlen(prefixes[i])) == 0)
			return true;
	return false;
}

static bool
is_listed_as_stateless(const char *name)
{
	List	   *names;
	ListCell   *cell;

	if (SplitGUCList(pstrdup(stateless_libraries), ',', &names))
		foreach(cell, names)
			if (strcmp(lfirst(cell), name) == 0)
				return true;
	return false;
}

static void
note_new_libraries(void)
{
	Size		size = EstimateLibraryStateSpace();
	char	   *paths;

	if (size - 1 == known_bytes)
		return;
	paths = palloc(size);
	SerializeLibraryState(size, paths);
	for (const char *path = paths + known_bytes; *path != '\0'; path += strlen(path) + 1)
	{
		const char *file = last_dir_separator(path) != NULL ? last_dir_separator(path) + 1 : path;
		char	   *name = pnstrdup(file, strcspn(file, "."));

		if (is_listed_as_stateless(name))
			ironpage_append_string(&stateless, name);
		else if (!is_part_of_postgres(name))
			has_other = true;
	}
	known_bytes = size - 1;
}

static bool
is_loaded(const char *name)
{
	for (const char *other = stateless.data; other < stateless.data + stateless.len; other += strlen(other) + 1)
		if (strcmp(other, name) == 0)
			return true;
	return false;
}

void
ironpage_libraries_switch(const StringInfoData *part)
{
	StringInfoData names = ironpage_reader(part->data, part->len);

	while (names.cursor < names.len)
	{
		const char *name = pq_getmsgrawstring(&names);

		if (is_loaded(name))
			continue;
		/* Postgres reads catalogs when it gives a library the values of its placeholders. */
		ironpage_begin_own_transaction();
		load_file(name, false);
		ironpage_end_own_transaction();
	}
}

/* The session could have used any library of this backend. Lists of equal length differ only in their order. */
uint32
ironpage_libraries_report(void)
{
	note_new_libraries();
	if (stateless.len != ironpage_parts[IPPART_LIBRARIES].len)
		ironpage_pool_update(IPPART_LIBRARIES, &stateless);
	return has_other ? IPPIN_LIBRARY : 0;
}
