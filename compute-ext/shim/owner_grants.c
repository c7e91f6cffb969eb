/*
 * owner_grants.c: lets owners manage the privileges on objects of superusers, such as the functions of extensions.
 *
 * An owner may grant and revoke the privileges that PUBLIC had when the object was installed, because the object's author holds them
 * to be harmless. It may revoke any privilege of an ordinary role. The grantor stays the superuser, so dumps do not name our role.
 */
#include "owner.h"

#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "catalog/pg_type.h"
#include "commands/event_trigger.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "parser/parse_type.h"
#include "storage/lmgr.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc.h"
#include "utils/rel.h"
#include "utils/resowner.h"

/* For a FROM clause: the superuser's objects whose privileges are not the default ones. GRANT takes no type names like "integer". */
#define OBJECTS \
	"(SELECT * FROM (SELECT tableoid AS class, oid AS object, proowner AS owner, proacl AS acl, 'ROUTINE ' || oid::regprocedure AS name " \
	"    FROM pg_proc " \
	"  UNION ALL SELECT tableoid, oid, relowner, relacl, 'TABLE ' || oid::regclass FROM pg_class " \
	"  UNION ALL SELECT tableoid, oid, typowner, typacl, format('TYPE %s.%I', typnamespace::regnamespace, typname) FROM pg_type " \
	"  UNION ALL SELECT tableoid, oid, lanowner, lanacl, format('LANGUAGE %I', lanname) FROM pg_language WHERE lanpltrusted " \
	"  UNION ALL SELECT tableoid, oid, nspowner, nspacl, format('SCHEMA %I', nspname) FROM pg_namespace " \
	"  UNION ALL SELECT tableoid, oid, fdwowner, fdwacl, format('FOREIGN DATA WRAPPER %I', fdwname) FROM pg_foreign_data_wrapper) a " \
	"  WHERE owner = 10 AND acl IS NOT NULL) objects"

/*
 * For a FROM clause: the privileges that PUBLIC had when initdb or an extension made the object. pg_init_privs lacks objects with
 * the default privileges, and those of extensions from before Postgres 9.6, such as dblink_connect_u(), which is SECURITY DEFINER.
 */
#define PUBLIC_AT_FIRST(class, object) \
	"(SELECT privilege_type FROM aclexplode(coalesce(" \
	"  (SELECT initprivs FROM pg_init_privs WHERE (classoid, objoid, objsubid) = (" class ", " object ", 0)), " \
	"  (SELECT acldefault(kind::\"char\", 10) " \
	"    FROM (VALUES ('pg_proc'::regclass, 'f'), ('pg_type', 'T'), ('pg_language', 'l')) kinds (catalog, kind) " \
	"    WHERE catalog = " class " AND NOT EXISTS (SELECT FROM pg_proc WHERE (tableoid, oid) = (" class ", " object ") AND prosecdef)))) " \
	"  WHERE grantee = 0) at_first"

/* $1 and $2 are the object's catalog and oid. */
static const char public_privileges_query[] = "SELECT lower(privilege_type) FROM " PUBLIC_AT_FIRST("$1", "$2");

/* $1 is a role. Postgres's DROP OWNED only revokes what the user could have granted (RemoveRoleFromObjectACL, catalog/aclchk.c). */
static const char revoke_statements[] =
	"SELECT DISTINCT format('REVOKE ALL ON %s FROM %s CASCADE', name, $1::regrole) "
	"FROM pg_shdepend JOIN pg_database d ON d.oid = dbid JOIN " OBJECTS " ON (class, object) = (classid, objid) "
	"WHERE refobjid = $1 AND deptype = 'a' AND datname = current_database()";

/* $1 is an extension, or 0 for Postgres's own objects. */
static const char former_superusers_statements[] =
	"SELECT format('GRANT %s ON %s TO %I', privilege_type, name, rolname) "
	"FROM " OBJECTS ", LATERAL " PUBLIC_AT_FIRST("class", "object") ", pg_authid r "
	"WHERE r.oid <> 10 AND (rolsuper OR rolname = current_setting('ironpage.first_role')) "
	"  AND NOT acl @> makeaclitem(0, 10, privilege_type, false) AND ($1 = 0 AND object < 16384 OR (class, object) IN "
	"    (SELECT classid, objid FROM pg_depend WHERE (refclassid, refobjid, deptype) = ('pg_extension'::regclass, $1, 'e')))";

/* The address has no catalog if the type of object is none of ours. The object is not locked, as in Postgres's GRANT before 18. */
static ObjectAddress
find_object(ObjectType type, Node *name)
{
	ObjectAddress object = InvalidObjectAddress;
	Relation	unused;

	switch (type)
	{
		case OBJECT_SEQUENCE:
		case OBJECT_TABLE:
			ObjectAddressSet(object, RelationRelationId, RangeVarGetRelid((RangeVar *) name, NoLock, false));
			return object;
		case OBJECT_DOMAIN:
		case OBJECT_TYPE:
			ObjectAddressSet(object, TypeRelationId, typenameTypeId(NULL, makeTypeNameFromNameList((List *) name)));
			return object;
		case OBJECT_DATABASE:
		case OBJECT_TABLESPACE:
			object = get_object_address(type, name, &unused, AccessShareLock, false);
			UnlockSharedObject(object.classId, object.objectId, 0, AccessShareLock);
			return object;
		case OBJECT_FDW:
		case OBJECT_FUNCTION:
		case OBJECT_LANGUAGE:
		case OBJECT_PROCEDURE:
		case OBJECT_ROUTINE:
		case OBJECT_SCHEMA:
			object = get_object_address(type, name, &unused, AccessShareLock, false);
			UnlockDatabaseObject(object.classId, object.objectId, 0, AccessShareLock);
			return object;
		default:
			return object;
	}
}

static bool
is_of_privileged_role(ObjectAddress object)
{
	return OidIsValid(object.classId) && ironpage_is_privileged(ironpage_owner_of(object.classId, object.objectId));
}

static bool
is_ordinary(Oid role)
{
	return role >= FirstNormalObjectId && role != get_role_oid(IRONPAGE_OWNER_ROLE, false) && !ironpage_is_privileged(role);
}

static bool
is_in_database_of_user(void)
{
	return !ironpage_is_privileged(ironpage_owner_of(DatabaseRelationId, MyDatabaseId));
}

static bool
has_grant_option(ObjectAddress object)
{
	Relation	catalog = table_open(object.classId, AccessShareLock);
	HeapTuple	row = get_catalog_object_by_oid(catalog, get_object_attnum_oid(object.classId), object.objectId);
	bool		is_null = true;
	Datum		acl = row != NULL ? heap_getattr(row, get_object_attnum_acl(object.classId), RelationGetDescr(catalog), &is_null) : 0;

	table_close(catalog, AccessShareLock);
	return !is_null && aclmask(DatumGetAclP(acl), GetUserId(), ironpage_owner_of(object.classId, object.objectId),
							   ACLITEM_ALL_GOPTION_BITS, ACLMASK_ANY) != 0;
}

/*
 * Returns the names of the privileges that PUBLIC had at first. The caller is a superuser. An imported server may have revoked other
 * objects than those of Postgres and of allowed extensions, because they are dangerous.
 */
static List *
harmless_privileges(ObjectAddress object)
{
	Oid			types[] = {OIDOID, OIDOID};
	Datum		values[] = {ObjectIdGetDatum(object.classId), ObjectIdGetDatum(object.objectId)};
	MemoryContext context = CurrentMemoryContext;
	List	   *names = NIL;
	int			level;

	if (object.objectId >= FirstNormalObjectId && !ironpage_is_extension_for_owners(getExtensionOfObject(object.classId, object.objectId)))
		return NIL;
	level = NewGUCNestLevel();
	(void) set_config_option("search_path", "pg_catalog, pg_temp", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	if (SPI_connect() != SPI_OK_CONNECT ||
		SPI_execute_with_args(public_privileges_query, 2, types, values, NULL, false, 0) != SPI_OK_SELECT)
		elog(ERROR, "could not find the initial privileges of object %u", object.objectId);
	MemoryContextSwitchTo(context);
	for (uint64 row = 0; row < SPI_processed; row++)
		names = lappend(names, makeString(SPI_getvalue(SPI_tuptable->vals[row], SPI_tuptable->tupdesc, 1)));
	SPI_finish();
	AtEOXact_GUC(true, level);
	return names;
}

static bool
has_only_privileges(const GrantStmt *grant, List *names)
{
	ListCell   *cell;

	/* ALL has no names. Only relations and schemas have more than one privilege. */
	if (grant->privileges == NIL)
		return names != NIL && grant->objtype != OBJECT_TABLE && grant->objtype != OBJECT_SEQUENCE && grant->objtype != OBJECT_SCHEMA;
	foreach(cell, grant->privileges)
	{
		char	   *name = lfirst_node(AccessPriv, cell)->priv_name;

		if (name == NULL || !list_member(names, makeString(name)))
			return false;
	}
	return true;
}

/*
 * A dump may have grants that no owner can give, such as on pg_read_file(). Postgres only warns of that if the user has some
 * privilege on the object (restrict_and_check_grant, catalog/aclchk.c). This also warns if the user has none.
 */
static void
grant_or_warn(GrantStmt *grant)
{
	MemoryContext context = CurrentMemoryContext;
	ResourceOwner resources = CurrentResourceOwner;
	ErrorData  *volatile error = NULL;

	BeginInternalSubTransaction(NULL);
	MemoryContextSwitchTo(context);
	PG_TRY();
	{
		ExecuteGrantStmt(grant);
		ReleaseCurrentSubTransaction();
	}
	PG_CATCH();
	{
		MemoryContextSwitchTo(context);
		error = CopyErrorData();
		FlushErrorState();
		RollbackAndReleaseCurrentSubTransaction();
	}
	PG_END_TRY();
	MemoryContextSwitchTo(context);
	CurrentResourceOwner = resources;
	if (error != NULL && error->sqlerrcode != ERRCODE_INSUFFICIENT_PRIVILEGE)
		ReThrowError(error);
	if (error != NULL)
		ereport(WARNING, (errmsg("no privileges were changed: %s", error->message)));
}

/* ---- GRANT and REVOKE on one object ---- */

static bool
are_public_or_ordinary(List *grantees)
{
	ListCell   *cell;

	foreach(cell, grantees)
		if (lfirst_node(RoleSpec, cell)->roletype != ROLESPEC_PUBLIC && !is_ordinary(get_rolespec_oid(lfirst(cell), false)))
			return false;
	return true;
}

static bool
names_public(List *grantees)
{
	ListCell   *cell;

	foreach(cell, grantees)
		if (lfirst_node(RoleSpec, cell)->roletype == ROLESPEC_PUBLIC)
			return true;
	return false;
}

/* Returns the object if it has run the statement. */
static ObjectAddress
run_elevated(OwnerCommand *command)
{
	GrantStmt  *grant = (GrantStmt *) command->statement;
	ObjectAddress object = find_object(grant->objtype, linitial(grant->objects));
	List	   *harmless = is_of_privileged_role(object) ? harmless_privileges(object) : NIL;
	bool		is_harmless = has_only_privileges(grant, harmless);
	bool		is_revoked_from_public = !grant->is_grant && names_public(grant->grantees);

	/* PUBLIC must not lose what no owner could give back. */
	if (!is_of_privileged_role(object) || (grant->is_grant && !is_harmless) || (is_revoked_from_public && harmless == NIL))
		return InvalidObjectAddress;
	ExecuteGrantStmt(copyObject(grant));
	/* The user takes the place of a superuser, whose views and functions did not need the privileges of PUBLIC. */
	if (ironpage_replace_superusers && is_revoked_from_public && is_harmless)
	{
		GrantStmt  *own = copyObject(grant);

		own->is_grant = true;
		own->grant_option = false;
		own->grantees = list_make1(ironpage_role_named(GetUserNameFromId(ironpage_acting_role(), false)));
		CommandCounterIncrement();
		ExecuteGrantStmt(own);
	}
	return object;
}

/* The objects without event triggers are those that all databases share. */
static bool
may_elevate(const GrantStmt *grant)
{
	return EventTriggerSupportsObjectType(grant->objtype) && grant->grantor == NULL && are_public_or_ordinary(grant->grantees) &&
		is_in_database_of_user();
}

static void
run_for_object(OwnerCommand *command)
{
	GrantStmt  *grant = (GrantStmt *) command->statement;
	ObjectAddress object = find_object(grant->objtype, linitial(grant->objects));
	bool		is_of_superuser = grant->objtype == OBJECT_PARAMETER_ACL || is_of_privileged_role(object);

	if (is_of_superuser && may_elevate(grant))
	{
		/* With a grant option, the user grants in its own name. Then a REVOKE concerns both grantors. */
		bool		has_own_grants = has_grant_option(object);

		if (!(grant->is_grant && has_own_grants) && OidIsValid(ironpage_elevate(run_elevated, command).objectId) && !has_own_grants)
			return;
	}
	if (is_of_superuser && ironpage_replace_superusers)
		grant_or_warn(grant);
	else
		ExecuteGrantStmt(grant);
	CommandCounterIncrement();
}

static ObjectAddress
run_for_each_object(OwnerCommand *command)
{
	GrantStmt	grant = *(GrantStmt *) command->statement;
	OwnerCommand one = {(Node *) &grant, command->parse, command->is_top_level};
	ListCell   *cell;

	/* CURRENT_USER would mean the superuser once the command is elevated. */
	foreach(cell, grant.grantees)
		if (lfirst_node(RoleSpec, cell)->roletype != ROLESPEC_PUBLIC)
			lfirst(cell) = ironpage_role_named(get_rolespec_name(lfirst(cell)));
	foreach(cell, ((GrantStmt *) command->statement)->objects)
	{
		grant.objects = list_make1(lfirst(cell));
		run_for_object(&one);
	}
	/* Postgres has told the event triggers of the changes. */
	return InvalidObjectAddress;
}

static bool
run_grant(OwnerCommand *command)
{
	GrantStmt  *grant = (GrantStmt *) command->statement;
	bool		is_ours = grant->objtype == OBJECT_PARAMETER_ACL && ironpage_replace_superusers;
	ListCell   *cell;

	foreach(cell, grant->grantees)
		ironpage_replace_superuser(lfirst(cell));
	if (grant->targtype != ACL_TARGET_OBJECT)
		return false;
	foreach(cell, grant->objects)
		is_ours |= is_of_privileged_role(find_object(grant->objtype, lfirst(cell)));
	if (!is_ours)
		return false;
	if (EventTriggerSupportsObjectType(grant->objtype))
		ironpage_run_command(run_for_each_object, command);
	else
		(void) run_for_each_object(command);
	return true;
}

/* ---- DROP OWNED ---- */

static ObjectAddress
revoke_from_roles(OwnerCommand *command)
{
	ListCell   *cell;

	foreach(cell, ((DropOwnedStmt *) command->statement)->roles)
	{
		Oid			role = get_rolespec_oid(lfirst(cell), false);

		/* For other roles, Postgres is about to refuse. */
		if (is_ordinary(role) && has_privs_of_role(ironpage_acting_role(), role))
			ironpage_run_statements(revoke_statements, role);
	}
	return InvalidObjectAddress;
}

bool
ironpage_owner_run_grant(OwnerCommand *command)
{
	ListCell   *cell;

	if (IsA(command->statement, GrantStmt))
		return run_grant(command);
	if (IsA(command->statement, DropOwnedStmt) && is_in_database_of_user())
	{
		foreach(cell, ((DropOwnedStmt *) command->statement)->roles)
			lfirst(cell) = ironpage_role_named(get_rolespec_name(lfirst(cell)));
		(void) ironpage_elevate(revoke_from_roles, command);
	}
	return false;
}

/* ---- adoption ---- */

void
ironpage_grant_to_former_superusers(void)
{
	SPITupleTable *extensions;

	/* In a database of the superuser, no owner could revoke these grants, so their roles could never be dropped. */
	if (ironpage_owner_of(DatabaseRelationId, MyDatabaseId) == BOOTSTRAP_SUPERUSERID)
		return;
	if (SPI_execute("SELECT oid FROM pg_extension", false, 0) != SPI_OK_SELECT)
		elog(ERROR, "could not read the extensions");
	extensions = SPI_tuptable;
	ironpage_run_statements(former_superusers_statements, InvalidOid);
	for (uint64 row = 0; row < extensions->numvals; row++)
	{
		bool		is_null;
		Oid			extension = DatumGetObjectId(SPI_getbinval(extensions->vals[row], extensions->tupdesc, 1, &is_null));

		if (ironpage_is_extension_for_owners(extension))
			ironpage_run_statements(former_superusers_statements, extension);
	}
}
