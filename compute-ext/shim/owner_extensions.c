/*
 * owner_extensions.c: lets owners create, update, move and drop the extensions on the administrator's list.
 *
 * Such an extension and its objects belong to the bootstrap superuser, so no user can change what its functions mean.
 * Extensions that need no superuser, and trusted ones, are left to Postgres, except for a change of their schema.
 */
#include "owner.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_extension.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_type.h"
#include "commands/alter.h"
#include "commands/comment.h"
#include "commands/defrem.h"
#include "commands/extension.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "storage/fd.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
#include "utils/guc.h"
#include "utils/memutils.h"
#include "utils/rel.h"
#include "utils/snapmgr.h"

/* ALLOWED_EXTENSIONS in ../../crates/agent/src/machine/access.rs. */
#define ALLOWED_FILE "allowed-extensions"

/* Set while an elevated command runs: the extensions that it has created or updated. CASCADE makes several. */
static List **changed;

static bool
is_allowed(const char *name)
{
	char	   *path = psprintf("%s/" ALLOWED_FILE, ironpage_credentials);
	FILE	   *file = AllocateFile(path, "r");
	char		line[NAMEDATALEN + 1];
	bool		found = false;

	if (file == NULL)
		ereport(ERROR, (errcode_for_file_access(), errmsg("could not read the list of allowed extensions \"%s\": %m", path)));
	while (!found && fgets(line, sizeof(line), file) != NULL)
	{
		line[strcspn(line, "\n")] = '\0';
		found = strcmp(line, name) == 0;
	}
	FreeFile(file);
	return found;
}

/* Whether a version of the extension fulfils the condition. False also if it is not installed, which Postgres then reports. */
static bool
has_version(const char *name, const char *condition)
{
	int			level = NewGUCNestLevel();
	Oid			type = TEXTOID;
	Datum		value = CStringGetTextDatum(name);
	bool		needs;

	(void) set_config_option("search_path", "pg_catalog, pg_temp", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	if (SPI_connect() != SPI_OK_CONNECT ||
		SPI_execute_with_args(psprintf("SELECT FROM pg_available_extension_versions WHERE name::text = $1 AND %s", condition),
							  1, &type, &value, NULL, false, 1) != SPI_OK_SELECT)
		elog(ERROR, "could not read the available extensions");
	needs = SPI_processed > 0;
	SPI_finish();
	AtEOXact_GUC(true, level);
	return needs;
}

static bool
needs_superuser(const char *name)
{
	return has_version(name, "superuser AND NOT trusted");
}

bool
ironpage_is_extension_for_owners(Oid extension)
{
	/* A dump has a grant for each function, and has_version() reads the files of all extensions. */
	static Oid	last;
	static bool is_last_trusted;
	const char *name = get_extension_name(extension);

	if (name == NULL || is_allowed(name))
		return name != NULL;
	if (extension != last)
	{
		is_last_trusted = has_version(name, "(trusted OR NOT superuser)");
		last = extension;
	}
	return is_last_trusted;
}

/* Users create nothing in a superuser's schema. Postgres allows pg_catalog for trusted extensions too. */
static void
check_schema(const char *name)
{
	Oid			schema = get_namespace_oid(name, true);

	if (OidIsValid(schema) && schema != PG_CATALOG_NAMESPACE && !ironpage_may_create_in_schema(schema))
		ironpage_refuse_privileged(ironpage_owner_of(NamespaceRelationId, schema), "use a schema of");
}

static void
refuse_unless_allowed(const char *name)
{
	if (!is_allowed(name))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("permission denied for extension \"%s\"", name),
				 errdetail("It needs a superuser, and is not on this server's list of allowed extensions."),
				 errhint("An administrator of the server can add it to allowed_extensions with \"ironpage extension allow\".")));
}

/* The row is not visible to the present command yet (OAT_POST_CREATE, catalog/objectaccess.h). */
static char *
name_of_new(Oid extension)
{
	Relation	catalog = table_open(ExtensionRelationId, AccessShareLock);
	ScanKeyData key;
	SysScanDesc scan;
	HeapTuple	row;
	char	   *name;

	ScanKeyInit(&key, Anum_pg_extension_oid, BTEqualStrategyNumber, F_OIDEQ, ObjectIdGetDatum(extension));
	scan = systable_beginscan(catalog, ExtensionOidIndexId, true, SnapshotSelf, 1, &key);
	row = systable_getnext(scan);
	if (!HeapTupleIsValid(row))
		elog(ERROR, "could not find extension %u", extension);
	name = pstrdup(NameStr(((Form_pg_extension) GETSTRUCT(row))->extname));
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return name;
}

static void
note_changed(Oid extension)
{
	MemoryContext context = MemoryContextSwitchTo(CurTransactionContext);

	*changed = lappend_oid(*changed, extension);
	MemoryContextSwitchTo(context);
}

void
ironpage_extension_created(Oid extension)
{
	char	   *name;

	if (changed == NULL)
		return;
	name = name_of_new(extension);
	if (needs_superuser(name))
		refuse_unless_allowed(name);
	note_changed(extension);
}

static ObjectAddress
run_script(OwnerCommand *command)
{
	List	   *volatile extensions = NIL;
	ObjectAddress address;
	ListCell   *cell;

	changed = (List **) &extensions;
	PG_TRY();
	{
		if (IsA(command->statement, CreateExtensionStmt))
			address = CreateExtension(command->parse, (CreateExtensionStmt *) command->statement);
		else
			address = ExecAlterExtensionStmt(command->parse, (AlterExtensionStmt *) command->statement);
		if (OidIsValid(address.objectId))
			note_changed(address.objectId);
	}
	PG_FINALLY();
	{
		changed = NULL;
	}
	PG_END_TRY();
	CommandCounterIncrement();
	foreach(cell, extensions)
	{
		ironpage_check_extension_objects(lfirst_oid(cell));
		ironpage_grant_to_owners(lfirst_oid(cell));
	}
	return address;
}

/* This checks afterwards, because an event trigger or another session may have replaced the extension since we looked at it. */
static ObjectAddress
move(AlterObjectSchemaStmt *statement)
{
	ObjectAddress extension = ExecAlterObjectSchemaStmt(statement, NULL);

	CommandCounterIncrement();
	if (OidIsValid(extension.objectId) && get_namespace_oid(statement->newschema, false) == PG_CATALOG_NAMESPACE)
		ironpage_refuse_members_of_users(extension.objectId);
	return extension;
}

static ObjectAddress
run_elevated(OwnerCommand *command)
{
	Node	   *statement = command->statement;

	if (IsA(statement, CommentStmt))
		return CommentObject((CommentStmt *) statement);
	if (IsA(statement, AlterObjectSchemaStmt))
		return move((AlterObjectSchemaStmt *) statement);
	if (!IsA(statement, DropStmt))
		return run_script(command);
	RemoveObjects((DropStmt *) statement);
	return InvalidObjectAddress;
}

static ObjectAddress
run(OwnerCommand *command)
{
	ListCell   *cell;

	ironpage_check_own_database();
	if (IsA(command->statement, AlterObjectSchemaStmt))
		check_schema(((AlterObjectSchemaStmt *) command->statement)->newschema);
	else if (IsA(command->statement, CreateExtensionStmt))
		foreach(cell, ((CreateExtensionStmt *) command->statement)->options)
			if (strcmp(lfirst_node(DefElem, cell)->defname, "schema") == 0)
				check_schema(defGetString(lfirst(cell)));
	return ironpage_elevate(run_elevated, command);
}

/* For an extension that exists. A trusted one belongs to a superuser if an elevated CASCADE has created it. */
static bool
needs_elevation(const char *name)
{
	Oid			extension = get_extension_oid(name, true);

	if (!OidIsValid(extension) || !superuser_arg(ironpage_owner_of(ExtensionRelationId, extension)))
		return false;
	if (needs_superuser(name) || extension < FirstNormalObjectId)
		refuse_unless_allowed(name);
	return true;
}

/* An extension that needs no superuser may require one that does. Postgres then refuses, and names the latter. */
static bool
needs_elevation_to_create(const CreateExtensionStmt *create)
{
	if (OidIsValid(get_extension_oid(create->extname, true)) || !needs_superuser(create->extname))
		return false;
	refuse_unless_allowed(create->extname);
	return true;
}

/* The objects of a user's trusted extension belong to the superuser, so Postgres would not let the user move them. */
static bool
needs_elevation_to_move(const AlterObjectSchemaStmt *alter)
{
	Oid			extension = get_extension_oid(strVal(alter->object), true);
	Oid			schema = get_namespace_oid(alter->newschema, true);

	return needs_elevation(strVal(alter->object)) ||
		(OidIsValid(extension) && OidIsValid(schema) && !ironpage_is_privileged(ironpage_owner_of(ExtensionRelationId, extension)) &&
		 !ironpage_is_privileged(ironpage_owner_of(NamespaceRelationId, schema)));
}

bool
ironpage_owner_run_extension(OwnerCommand *command)
{
	Node	   *statement = command->statement;
	bool		elevates = false;
	ListCell   *cell;

	if (IsA(statement, CreateExtensionStmt))
		elevates = needs_elevation_to_create((CreateExtensionStmt *) statement);
	else if (IsA(statement, AlterExtensionStmt))
	{
		const char *name = ((AlterExtensionStmt *) statement)->extname;

		/* The script of an extension that needs no superuser is not written to run as one. */
		elevates = needs_elevation(name) && has_version(name, "superuser");
	}
	else if (IsA(statement, CommentStmt) && ((CommentStmt *) statement)->objtype == OBJECT_EXTENSION)
		elevates = needs_elevation(strVal(((CommentStmt *) statement)->object));
	else if (IsA(statement, AlterObjectSchemaStmt) && ((AlterObjectSchemaStmt *) statement)->objectType == OBJECT_EXTENSION)
		elevates = needs_elevation_to_move((AlterObjectSchemaStmt *) statement);
	else if (IsA(statement, DropStmt) && ((DropStmt *) statement)->removeType == OBJECT_EXTENSION)
		foreach(cell, ((DropStmt *) statement)->objects)
			elevates |= needs_elevation(strVal(lfirst(cell)));
	if (elevates)
		ironpage_run_command(run, command);
	return elevates;
}
