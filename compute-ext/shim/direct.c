/*
 * direct.c: creates the files of relations before Postgres looks at them by their paths.
 *
 * Some of Postgres bypasses the storage manager, and would take a fork without files (forks.c) for one that does not
 * exist:
 *
 *   access()   GetNewRelFileNumber (catalog/catalog.c) would give a new relation the number of an existing one.
 *   stat()     pg_relation_size() and its relatives (utils/adt/dbsize.c) would return 0.
 *   opendir()  pg_database_size() and pg_tablespace_size() would leave the fork out. DROP TABLESPACE would take its
 *              directory for empty (commands/tablespace.c), and so would ALTER DATABASE SET TABLESPACE (movedb).
 *
 * Postgres has no hooks there, and extensions call these functions too, without SQL. So we take the places of the three
 * functions (imports.c).
 */
#include "forks.h"

#include <dirent.h>
#include <sys/stat.h>
#include <unistd.h>

#include "catalog/catalog.h"
#include "catalog/pg_tablespace_d.h"
#include "common/relpath.h"
#include "miscadmin.h"

static Oid	dropping;

void
ironpage_direct_drops(Oid database)
{
	dropping = database;
}

/* ---- paths ---- */

/* Each of these moves `path` past what it has read, and returns false if something else stands there. */

static bool
take_text(const char **path, const char *text)
{
	if (strncmp(*path, text, strlen(text)) != 0)
		return false;
	*path += strlen(text);
	return true;
}

static bool
take_oid(const char **path, Oid *oid)
{
	const char *start = *path;
	uint64		value = 0;

	while (**path >= '0' && **path <= '9' && value <= PG_UINT32_MAX)
		value = value * 10 + *(*path)++ - '0';
	*oid = (Oid) value;
	return *path != start && value <= PG_UINT32_MAX;
}

/*
 * Reads what GetDatabasePath (common/relpath.c) writes. The postmaster and the startup process list these directories
 * at every start, but only look for temporary files and init forks, which are never in the list of forks.
 */
static bool
take_directory(const char **path, RelFileLocator *locator)
{
	if (!IsUnderPostmaster || AmStartupProcess())
		return false;
	*locator = (RelFileLocator) {GLOBALTABLESPACE_OID};
	if (take_text(path, "global"))
		return true;
	locator->spcOid = DEFAULTTABLESPACE_OID;
	if (take_text(path, "base/"))
		return take_oid(path, &locator->dbOid);
	return take_text(path, "pg_tblspc/") && take_oid(path, &locator->spcOid) &&
		take_text(path, "/" TABLESPACE_VERSION_DIRECTORY "/") && take_oid(path, &locator->dbOid);
}

static void
before_file(const char *path)
{
	RelFileLocator locator;
	IronpageFork *fork;

	if (!take_directory(&path, &locator) || !take_text(&path, "/") || !take_oid(&path, &locator.relNumber))
		return;
	fork = ironpage_fork_find(locator, take_text(&path, "_vm") ? VISIBILITYMAP_FORKNUM : MAIN_FORKNUM);
	if (fork != NULL && (*path == '\0' || *path == '.'))
		ironpage_fork_make_files(fork);
}

/* ---- the three functions ---- */

/* They raise an error if they cannot create a file, because several callers take any errno for "does not exist". */

static int
our_access(const char *path, int mode)
{
	before_file(path);
	return access(path, mode);
}

static int
our_stat(const char *path, struct stat *status)
{
	before_file(path);
	return stat(path, status);
}

/* A program that was built with glibc before 2.33 calls this instead. `version` names the only layout of struct stat. */
static int
our_xstat(int version, const char *path, struct stat *status)
{
	return our_stat(path, status);
}

static DIR *
our_opendir(const char *path)
{
	const char *rest = path;
	RelFileLocator locator;

	if (take_directory(&rest, &locator) && *rest == '\0')
	{
		/* DROP DATABASE lists a directory only to remove it, when nothing can undo the command any more (dropdb). */
		if (OidIsValid(dropping) && locator.dbOid == dropping)
			ironpage_forks_remove_directory(locator.spcOid, locator.dbOid);
		else
			ironpage_forks_make_directory(locator.spcOid, locator.dbOid);
	}
	return opendir(path);
}

void
ironpage_direct_install(void)
{
	const char *consequence = "It would overlook relations whose files are not created yet.";

	ironpage_replace_import("access", our_access, consequence);
	if (!ironpage_try_replace_import("__xstat", our_xstat))
		ironpage_replace_import("stat", our_stat, consequence);
	ironpage_replace_import("opendir", our_opendir, consequence);
}
