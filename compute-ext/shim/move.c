/*
 * move.c: ALTER DATABASE SET TABLESPACE.
 *
 * Postgres would copy the database's files, and write zeros for all blocks that are not cached. Nobody would ever free
 * that space. Every tablespace lies in the data directory, so instead each file gets its new name as a hard link before
 * the move commits. Whichever of the two names Postgres then removes, the file stays. To keep Postgres from copying,
 * symbolic links take the places of the files meanwhile: copydir() (storage/file/copydir.c) skips them, and everybody
 * else follows them.
 *
 * Blocks that are valid in the old place are valid in the new one. All others come from the pageserver under their new
 * name, once it has the record of the move. So the map of valid blocks moves too, and nobody may connect to the
 * database in between. Connecting takes a lock on the database (InitPostgres in utils/init/postinit.c), so the session
 * holds this lock from before the move on.
 */
#include "forks.h"

#include <ctype.h>
#include <sys/stat.h>
#include <unistd.h>

#include "access/htup_details.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_database.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "commands/tablespace.h"
#include "common/relpath.h"
#include "miscadmin.h"
#include "move.h"
#include "storage/fd.h"
#include "storage/lmgr.h"
#include "utils/acl.h"
#include "utils/syscache.h"

/*
 * Names in the database's directory. HELD contains the files while links take their places, and FRESH_LINK is the link
 * that is being made there.
 */
#define HELD "ironpage.held"
#define FRESH_LINK "link"

static object_access_hook_type previous_object_access;
static const IronpageMove *moving;	/* the move whose files are held, or NULL */

/* ---- files ---- */

static char *
inside(const char *directory, const char *name)
{
	return psprintf("%s/%s", directory, name);
}

/*
 * Returns the names of the relations' files (S_IFREG), or of the links in their places (S_IFLNK). Reports a directory
 * that cannot be read at `level`.
 */
static List *
relation_files(const char *directory, mode_t type, int level)
{
	List	   *names = NIL;
	DIR		   *stream = AllocateDir(directory);
	struct dirent *entry;

	while ((entry = ReadDirExtended(stream, directory, level)) != NULL)
	{
		struct stat status;

		if (isdigit((unsigned char) entry->d_name[0]) && lstat(inside(directory, entry->d_name), &status) == 0 &&
			(status.st_mode & S_IFMT) == type)
			names = lappend(names, pstrdup(entry->d_name));
	}
	FreeDir(stream);
	return names;
}

/* Other processes may open the files meanwhile. Each name always exists, and leads to the same file. */
static void
hold_files(const char *directory)
{
	char	   *held = inside(directory, HELD);
	char	   *fresh = inside(held, FRESH_LINK);
	ListCell   *cell;

	if (MakePGDirectory(held) != 0 && errno != EEXIST)
		ereport(ERROR, (errcode_for_file_access(), errmsg("could not create directory \"%s\": %m", held)));
	foreach(cell, relation_files(directory, S_IFREG, ERROR))
	{
		const char *name = lfirst(cell);
		char	   *path = inside(directory, name);

		if (link(path, inside(held, name)) != 0 || symlink(inside(HELD, name), fresh) != 0 || rename(fresh, path) != 0)
			ereport(ERROR, (errcode_for_file_access(), errmsg("could not put a link in the place of \"%s\": %m", path)));
	}
}

static void
name_files_anew(const char *from, const char *to)
{
	char	   *held = inside(from, HELD);
	ListCell   *cell;

	foreach(cell, relation_files(from, S_IFLNK, ERROR))
	{
		char	   *path = inside(to, lfirst(cell));

		if (link(inside(held, lfirst(cell)), path) != 0)
			ereport(ERROR, (errcode_for_file_access(), errmsg("could not make the hard link \"%s\": %m", path)));
	}
}

/*
 * Puts the files back into their places, unless the database has moved away. A link that cannot be replaced stays, and
 * works as well. If the session is terminated before this call, all links stay.
 */
static void
release_files(const char *directory)
{
	char	   *held = inside(directory, HELD);
	ListCell   *cell;

	if (access(held, F_OK) != 0)
		return;
	foreach(cell, relation_files(held, S_IFREG, LOG))
	{
		char	   *file = inside(held, lfirst(cell));
		char	   *path = inside(directory, lfirst(cell));
		struct stat status;

		/* If there is no link, it was never made, or the relation was dropped. */
		if (lstat(path, &status) == 0 && S_ISLNK(status.st_mode))
			(void) rename(file, path);
		else
			(void) unlink(file);
	}
	(void) unlink(inside(held, FRESH_LINK));
	(void) rmdir(held);
}

/* Postgres calls this after it has copied files, and before the move commits (movedb in commands/dbcommands.c). */
static void
object_access(ObjectAccessType access, Oid class, Oid object, int part, void *argument)
{
	if (previous_object_access)
		previous_object_access(access, class, object, part, argument);
	if (access == OAT_POST_ALTER && class == DatabaseRelationId && moving != NULL && object == moving->database)
		name_files_anew(GetDatabasePath(object, moving->from), GetDatabasePath(object, moving->to));
}

/* ---- the move ---- */

static Oid
tablespace_of(Oid database)
{
	HeapTuple	tuple = SearchSysCache1(DATABASEOID, ObjectIdGetDatum(database));
	Oid			tablespace;

	if (!HeapTupleIsValid(tuple))
		return InvalidOid;
	tablespace = ((Form_pg_database) GETSTRUCT(tuple))->dattablespace;
	ReleaseSysCache(tuple);
	return tablespace;
}

/* Returns the tablespace that the statement names, or InvalidOid if it names none that exists. */
static Oid
target_of(const AlterDatabaseStmt *alter)
{
	ListCell   *cell;

	foreach(cell, alter->options)
	{
		DefElem    *option = lfirst_node(DefElem, cell);

		if (strcmp(option->defname, "tablespace") == 0)
			return get_tablespace_oid(defGetString(option), true);
	}
	return InvalidOid;
}

static void
unlock(Oid database)
{
	UnlockSharedObjectForSession(DatabaseRelationId, database, 0, AccessExclusiveLock);
}

/* Returns false where movedb() has nothing to do, or refuses and says why. */
bool
ironpage_move_begin(const AlterDatabaseStmt *alter, IronpageMove *move)
{
	move->to = target_of(alter);
	if (!OidIsValid(move->to))
		return false;
	move->database = get_database_oid(alter->dbname, true);
	if (!OidIsValid(move->database) || move->database == MyDatabaseId ||
		!ironpage_owns_database(move->database))
		return false;
	LockSharedObjectForSession(DatabaseRelationId, move->database, 0, AccessExclusiveLock);
	move->from = tablespace_of(move->database);
	if (OidIsValid(move->from) && move->from != move->to)
		return true;
	unlock(move->database);
	return false;
}

void
ironpage_move_hold(const IronpageMove *move)
{
	moving = move;
	ironpage_forks_move_directory(move->from, move->database);
	hold_files(GetDatabasePath(move->database, move->from));
}

void
ironpage_move_done(const IronpageMove *move)
{
	ironpage_cache_database_moved(move->database, move->from, move->to);
}

void
ironpage_move_release(const IronpageMove *move)
{
	moving = NULL;
	release_files(GetDatabasePath(move->database, move->from));
	unlock(move->database);
}

void
ironpage_move_init(void)
{
	previous_object_access = object_access_hook;
	object_access_hook = object_access;
}
