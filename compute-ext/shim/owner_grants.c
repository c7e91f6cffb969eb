/*
 * owner_grants.c: lets owners manage the privileges on objects of superusers, such as the functions of extensions.
 *
 * An owner may grant the privileges that PUBLIC had when the object was installed, because the object's author holds them to be
 * harmless, and those that owner_setup.c gives it with a grant option. It may revoke these from PUBLIC, and any privilege from an
 * ordinary role. The grantor is the superuser, so dumps of databases do not name our role.
 */
#include "owner.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "commands/event_trigger.h"
#include "executor/spi.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "parser/parse_type.h"
#include "storage/lmgr.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/fmgroids.h"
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

/* $1 and $2 are the object's catalog and oid. $3 says whether its author is trusted. */
static const char grantable_query[] =
	"SELECT lower(privilege_type) FROM " PUBLIC_AT_FIRST("$1", "$2") " WHERE $3 "
	"UNION SELECT lower(privilege_type) FROM " OBJECTS ", aclexplode(acl) "
	"  WHERE (class, object) = ($1, $2) AND grantee = '" IRONPAGE_OWNER_ROLE "'::regrole AND is_grantable";

/* $1 is a role. Postgres's DROP OWNED only revokes what the user could have granted (RemoveRoleFromObjectACL, catalog/aclchk.c). */
static const char revoke_statements[] =
	"SELECT DISTINCT format('REVOKE ALL ON %s FROM %s CASCADE', name, $1::regrole) "
	"FROM pg_shdepend JOIN pg_database d ON d.oid = dbid JOIN " OBJECTS " ON (class, object) = (classid, objid) "
	"WHERE refobjid = $1 AND deptype = 'a' AND datname = current_database()";

/* $1 is an extension, or 0 for Postgres's own objects. */
static const char former_superusers_statements[] =
	"SELECT format('GRANT %s ON %s TO %I', privilege_type, name, rolname) "
	"FROM " OBJECTS ", LATERAL " PUBLIC_AT_FIRST("class", "object") ", pg_authid r "
	"WHERE r.oid <> 10 AND rolsuper "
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
 * Returns the names of the privileges that an owner may grant. The caller is a superuser. An imported server may have revoked other
 * objects than those of Postgres and of allowed extensions from PUBLIC, because they are dangerous.
 */
static List *
grantable_privileges(ObjectAddress object)
{
	bool		is_trusted = object.objectId < FirstNormalObjectId ||
		ironpage_is_extension_for_owners(getExtensionOfObject(object.classId, object.objectId));
	Oid			types[] = {OIDOID, OIDOID, BOOLOID};
	Datum		values[] = {ObjectIdGetDatum(object.classId), ObjectIdGetDatum(object.objectId), BoolGetDatum(is_trusted)};
	MemoryContext context = CurrentMemoryContext;
	List	   *names = NIL;
	int			level = NewGUCNestLevel();

	(void) set_config_option("search_path", "pg_catalog, pg_temp", PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, 0, false);
	if (SPI_connect() != SPI_OK_CONNECT || SPI_execute_with_args(grantable_query, 3, types, values, NULL, false, 0) != SPI_OK_SELECT)
		elog(ERROR, "could not find the privileges of object %u", object.objectId);
	MemoryContextSwitchTo(context);
	for (uint64 row = 0; row < SPI_processed; row++)
		names = lappend(names, makeString(SPI_getvalue(SPI_tuptable->vals[row], SPI_tuptable->tupdesc, 1)));
	SPI_finish();
	AtEOXact_GUC(true, level);
	return names;
}

/* Returns those of the `wanted` privileges that have one of these names. No privileges mean ALL. */
static List *
privileges_among(List *wanted, List *names)
{
	List	   *found = NIL;
	ListCell   *name,
			   *cell;

	if (wanted == NIL)
		wanted = list_make1(makeNode(AccessPriv));
	foreach(name, names)
		foreach(cell, wanted)
		{
			AccessPriv *privilege = copyObject(lfirst_node(AccessPriv, cell));

			if (privilege->priv_name != NULL && strcmp(privilege->priv_name, strVal(lfirst(name))) != 0)
				continue;
			privilege->priv_name = strVal(lfirst(name));
			/* Columns have no such privilege. */
			if (privilege->cols == NIL || strcmp(privilege->priv_name, "delete") != 0)
				found = lappend(found, privilege);
		}
	return found;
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

/* ---- GRANT and REVOKE for one object and one grantee ---- */

static bool
is_revoke_from_public(const GrantStmt *grant)
{
	return !grant->is_grant && linitial_node(RoleSpec, grant->grantees)->roletype == ROLESPEC_PUBLIC;
}

/* Postgres does not warn if ALL gives fewer privileges, but a dump means all of them. */
static bool
is_less_than_asked(const GrantStmt *asked, List *privileges)
{
	if (asked->privileges != NIL)
		return list_length(privileges) < list_length(asked->privileges);
	return ironpage_replace_superusers && (asked->objtype == OBJECT_TABLE || asked->objtype == OBJECT_SCHEMA);
}

/* Returns the object if it has run the statement. */
static ObjectAddress
run_elevated(OwnerCommand *command)
{
	GrantStmt  *asked = (GrantStmt *) command->statement,
			   *grant = copyObject(asked);
	RoleSpec   *grantee = linitial(asked->grantees);
	ObjectAddress object = find_object(asked->objtype, linitial(asked->objects));
	List	   *grantable = is_of_privileged_role(object) ? grantable_privileges(object) : NIL;

	grant->privileges = privileges_among(asked->privileges, grantable);
	if (asked->is_grant)
	{
		if (grant->privileges == NIL)
			return InvalidObjectAddress;
		if (is_less_than_asked(asked, grant->privileges))
			ereport(WARNING, (errmsg("not all privileges were granted for %s", getObjectDescription(&object, false))));
		ExecuteGrantStmt(grant);
		return object;
	}
	/* PUBLIC and Postgres's own roles must not lose an object that no owner could give back. */
	if (grantable == NIL && (grantee->roletype == ROLESPEC_PUBLIC || !is_ordinary(get_rolespec_oid(grantee, false))))
		return InvalidObjectAddress;
	ExecuteGrantStmt(asked);
	/* The user takes the place of a superuser, whose views and functions did not need the privileges of PUBLIC. */
	if (ironpage_replace_superusers && is_revoke_from_public(asked) && grant->privileges != NIL)
	{
		grant->is_grant = true;
		grant->grant_option = false;
		grant->grantees = list_make1(ironpage_role_named(GetUserNameFromId(ironpage_acting_role(), false)));
		CommandCounterIncrement();
		ExecuteGrantStmt(grant);
	}
	return object;
}

/* `is_named` is false for ALL ... IN SCHEMA. The object is a superuser's. */
static void
run_for_one(OwnerCommand *command, bool is_named)
{
	GrantStmt  *grant = (GrantStmt *) command->statement;
	RoleSpec   *grantee = linitial(grant->grantees);
	Oid			role = grantee->roletype == ROLESPEC_PUBLIC ? InvalidOid : get_rolespec_oid(grantee, false);
	bool		is_our_role = role == get_role_oid(IRONPAGE_OWNER_ROLE, false);

	/* A dump of a project can have the grants that owner_setup.c makes. */
	if (ironpage_replace_superusers && is_our_role)
		return;
	/* The objects without event triggers are those that all databases share. */
	if (EventTriggerSupportsObjectType(grant->objtype) && !is_our_role && !(OidIsValid(role) && ironpage_is_privileged(role)) &&
		is_in_database_of_user())
	{
		ObjectAddress object = find_object(grant->objtype, linitial(grant->objects));

		/* Scripts for other hosts revoke all of a schema from PUBLIC, and rely on keeping the objects of extensions. */
		if (!is_named && is_revoke_from_public(grant))
		{
			/* Otherwise Postgres warns. */
			if (has_grant_option(object))
				ereport(WARNING, (errmsg("PUBLIC keeps the superuser's grants on %s", getObjectDescription(&object, false))));
		}
		/* With a grant option, the user may also have given grants in its own name. */
		else if (OidIsValid(ironpage_elevate(run_elevated, command).objectId) && (grant->is_grant || !has_grant_option(object)))
			return;
	}
	if (ironpage_replace_superusers || !is_named)
		grant_or_warn(grant);
	else
		ExecuteGrantStmt(grant);
	CommandCounterIncrement();
}

/* ---- whole statements ---- */

/* Returns NULL unless ALL ... IN SCHEMA means this row of pg_class or pg_proc (objectsInSchemaToOids, catalog/aclchk.c). */
static Node *
name_in_schema(ObjectType type, char *schema, HeapTuple row)
{
	Form_pg_class relation = (Form_pg_class) GETSTRUCT(row);
	Form_pg_proc routine = (Form_pg_proc) GETSTRUCT(row);
	ObjectWithArgs *name;

	if (type == OBJECT_TABLE || type == OBJECT_SEQUENCE)
		return strchr(type == OBJECT_TABLE ? "rvmfp" : "S", relation->relkind) == NULL ? NULL :
			(Node *) makeRangeVar(schema, pstrdup(NameStr(relation->relname)), -1);
	if (type != OBJECT_ROUTINE && (type == OBJECT_PROCEDURE) != (routine->prokind == PROKIND_PROCEDURE))
		return NULL;
	name = makeNode(ObjectWithArgs);
	name->objname = list_make2(makeString(schema), makeString(pstrdup(NameStr(routine->proname))));
	for (int i = 0; i < routine->pronargs; i++)
		name->objargs = lappend(name->objargs, makeTypeNameFromOid(routine->proargtypes.values[i], -1));
	return (Node *) name;
}

static List *
names_in_schemas(ObjectType type, List *schemas)
{
	Oid			class = type == OBJECT_TABLE || type == OBJECT_SEQUENCE ? RelationRelationId : ProcedureRelationId;
	Relation	catalog = table_open(class, AccessShareLock);
	List	   *names = NIL;
	ListCell   *cell;

	foreach(cell, schemas)
	{
		ScanKeyData key;
		SysScanDesc scan;
		HeapTuple	row;
		Node	   *name;

		ScanKeyInit(&key, get_object_attnum_namespace(class), BTEqualStrategyNumber, F_OIDEQ,
					ObjectIdGetDatum(LookupExplicitNamespace(strVal(lfirst(cell)), false)));
		scan = systable_beginscan(catalog, InvalidOid, false, NULL, 1, &key);
		while (HeapTupleIsValid(row = systable_getnext(scan)))
			if ((name = name_in_schema(type, strVal(lfirst(cell)), row)) != NULL)
				names = lappend(names, name);
		systable_endscan(scan);
	}
	table_close(catalog, AccessShareLock);
	return names;
}

/* Returns the names of the statement's objects that belong to superusers, or else of the others. */
static List *
names_of(const GrantStmt *grant, bool of_superusers)
{
	List	   *names = NIL;
	ListCell   *cell;

	foreach(cell, grant->targtype == ACL_TARGET_OBJECT ? grant->objects : names_in_schemas(grant->objtype, grant->objects))
		if (of_superusers == (grant->objtype == OBJECT_PARAMETER_ACL || is_of_privileged_role(find_object(grant->objtype, lfirst(cell)))))
			names = lappend(names, lfirst(cell));
	return names;
}

static ObjectAddress
run_in_parts(OwnerCommand *command)
{
	GrantStmt  *whole = (GrantStmt *) command->statement,
				part = *whole;
	OwnerCommand one = {(Node *) &part, command->parse, command->is_top_level};
	ListCell   *object,
			   *cell;

	part.targtype = ACL_TARGET_OBJECT;
	part.grantor = NULL;
	part.objects = names_of(whole, false);
	if (part.objects != NIL)
		ExecuteGrantStmt(copyObject(&part));
	CommandCounterIncrement();
	foreach(object, names_of(whole, true))
		foreach(cell, whole->grantees)
		{
			RoleSpec   *grantee = lfirst(cell);

			part.objects = list_make1(lfirst(object));
			/* CURRENT_USER would mean the superuser once the command is elevated. */
			part.grantees = list_make1(grantee->roletype == ROLESPEC_PUBLIC ? grantee : ironpage_role_named(get_rolespec_name(grantee)));
			run_for_one(&one, whole->targtype == ACL_TARGET_OBJECT);
		}
	/* Postgres has told the event triggers of the changes. */
	return InvalidObjectAddress;
}

static bool
run_grant(OwnerCommand *command)
{
	GrantStmt  *grant = (GrantStmt *) command->statement;
	ListCell   *cell;

	foreach(cell, grant->grantees)
		ironpage_replace_superuser(lfirst(cell));
	/* Postgres refuses another grantor. */
	if ((grant->grantor != NULL && get_rolespec_oid(grant->grantor, false) != GetUserId()) || names_of(grant, true) == NIL)
		return false;
	if (EventTriggerSupportsObjectType(grant->objtype))
		ironpage_run_command(run_in_parts, command);
	else
		(void) run_in_parts(command);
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
