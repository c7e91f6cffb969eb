/*
 * owner_objects.c: lets owners hand objects over, and create event triggers, publications for all tables, and subscriptions.
 */
#include "owner.h"

#include "access/htup_details.h"
#include "access/relation.h"
#include "access/table.h"
#include "access/xact.h"
#include "catalog/dependency.h"
#include "catalog/indexing.h"
#include "catalog/namespace.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_authid.h"
#include "catalog/pg_database.h"
#include "catalog/pg_event_trigger.h"
#include "catalog/pg_publication.h"
#include "catalog/pg_subscription.h"
#include "commands/alter.h"
#include "commands/dbcommands.h"
#include "commands/defrem.h"
#include "commands/event_trigger.h"
#include "commands/publicationcmds.h"
#include "commands/subscriptioncmds.h"
#include "commands/tablecmds.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "utils/acl.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"

/* What hand_over() changes. No code of a user runs between its assignment and its use. */
static ObjectAddress handed_object;
static Oid	new_owner;

void
ironpage_check_own_database(void)
{
	if (ironpage_is_privileged(ironpage_owner_of(DatabaseRelationId, MyDatabaseId)) && !ironpage_may_create_in_database())
		aclcheck_error(ACLCHECK_NO_PRIV, OBJECT_DATABASE, get_database_name(MyDatabaseId));
}

static HeapTuple
row_of(Relation catalog, Oid object)
{
	HeapTuple	row = get_catalog_object_by_oid(catalog, get_object_attnum_oid(RelationGetRelid(catalog)), object);

	if (!HeapTupleIsValid(row))
		ereport(ERROR, (errcode(ERRCODE_UNDEFINED_OBJECT), errmsg("the object was dropped meanwhile")));
	return row;
}

void
ironpage_write_owner(ObjectAddress object, Oid owner)
{
	Relation	catalog = table_open(object.classId, RowExclusiveLock);
	int			column = get_object_attnum_owner(object.classId);
	Datum		value = ObjectIdGetDatum(owner);
	bool		is_null = false;
	HeapTuple	row;

	CommandCounterIncrement();
	row = heap_modify_tuple_by_cols(row_of(catalog, object.objectId), RelationGetDescr(catalog), 1, &column, &value, &is_null);
	CatalogTupleUpdate(catalog, &row->t_self, row);
	changeDependencyOnOwner(object.classId, object.objectId, owner);
	InvokeObjectPostAlterHook(object.classId, object.objectId, 0);
	table_close(catalog, RowExclusiveLock);
}

/* ---- OWNER TO ---- */

/* Postgres looks the name up again. So we check afterwards that this command has changed the row which we had checked. */
static void
alter_owner_by_name(AlterOwnerStmt *alter)
{
	Relation	catalog = table_open(ironpage_catalog_with_owner(handed_object.classId), AccessShareLock);
	HeapTuple	before = row_of(catalog, handed_object.objectId),
				after;

	(void) ExecAlterOwnerStmt(alter);
	CommandCounterIncrement();
	after = row_of(catalog, handed_object.objectId);
	if (ItemPointerEquals(&before->t_self, &after->t_self) ||
		!TransactionIdIsCurrentTransactionId(HeapTupleHeaderGetXmin(after->t_data)))
		ereport(ERROR, (errcode(ERRCODE_T_R_SERIALIZATION_FAILURE), errmsg("the object was changed meanwhile; try again")));
	table_close(catalog, AccessShareLock);
}

static ObjectAddress
hand_over(OwnerCommand *command)
{
	Oid			class = handed_object.classId;

	if (class == RelationRelationId)
	{
		Relation	relation = relation_open(handed_object.objectId, NoLock);

		CheckTableNotInUse(relation, "ALTER TABLE");
		relation_close(relation, NoLock);
		ATExecChangeOwner(handed_object.objectId, new_owner, false, AccessExclusiveLock);
	}
	else if (class == EventTriggerRelationId || class == PublicationRelationId || class == SubscriptionRelationId)
		ironpage_write_owner(handed_object, new_owner);
	else
		alter_owner_by_name((AlterOwnerStmt *) command->statement);
	return handed_object;
}

/* This statement has a type's name as a list, which get_object_address() does not expect. */
static ObjectAddress
find_object(const AlterOwnerStmt *alter)
{
	bool		is_type = alter->objectType == OBJECT_TYPE || alter->objectType == OBJECT_DOMAIN;
	Node	   *name = is_type ? (Node *) makeTypeNameFromNameList((List *) alter->object) : alter->object;
	Relation	relation;

	return get_object_address(alter->objectType, name, &relation, AccessShareLock, false);
}

static RoleSpec *
new_owner_of_table(const AlterTableStmt *alter)
{
	AlterTableCmd *only = list_length(alter->cmds) == 1 ? linitial(alter->cmds) : NULL;

	return only != NULL && IsA(only, AlterTableCmd) && only->subtype == AT_ChangeOwner ? only->newowner : NULL;
}

/* Postgres would want the user to be a member of both roles, and the new owner to have CREATE on the schema. */
static ObjectAddress
change_owner(OwnerCommand *command)
{
	ObjectAddress object;
	RoleSpec   *role;
	Oid			old,
				wanted;

	if (IsA(command->statement, AlterTableStmt))
	{
		AlterTableStmt *alter = (AlterTableStmt *) command->statement;

		role = new_owner_of_table(alter);
		ObjectAddressSet(object, RelationRelationId, RangeVarGetRelid(alter->relation, AccessExclusiveLock, false));
	}
	else
	{
		AlterOwnerStmt *alter = (AlterOwnerStmt *) command->statement;

		role = alter->newowner;
		object = find_object(alter);
	}
	old = ironpage_owner_of(object.classId, object.objectId);
	wanted = get_rolespec_oid(role, false);
	role->roletype = ROLESPEC_CSTRING;
	role->rolename = GetUserNameFromId(wanted, false);
	ironpage_refuse_privileged(old, "take an object from");
	ironpage_refuse_privileged(wanted, "give an object to");
	if (old == wanted)
		return object;
	handed_object = object;
	new_owner = wanted;
	return ironpage_elevate(hand_over, command);
}

/* Row security never applied to the superusers whose place the user takes. */
static void
warn_of_forced_row_security(const AlterTableStmt *alter)
{
	AlterTableCmd *first = linitial(alter->cmds);

	if (ironpage_replace_superusers && IsA(first, AlterTableCmd) && first->subtype == AT_ForceRowSecurity &&
		!has_bypassrls_privilege(GetUserId()))
		ereport(WARNING,
				(errmsg("the row security of table \"%s\" now applies to the views and functions of former superusers",
						alter->relation->relname),
				 errhint("If they must see all rows, run ALTER ROLE CURRENT_USER BYPASSRLS.")));
}

static bool
run_alter_table(OwnerCommand *command)
{
	AlterTableStmt *alter = (AlterTableStmt *) command->statement;
	RoleSpec   *role = new_owner_of_table(alter);
	Oid			table = role != NULL ? RangeVarGetRelid(alter->relation, NoLock, true) : InvalidOid;

	warn_of_forced_row_security(alter);
	ironpage_replace_superuser(role);
	/* Postgres has the errors for these cases. And nobody may lock a catalog by asking for it. */
	if (!OidIsValid(table) || ironpage_is_privileged(ironpage_owner_of(RelationRelationId, table)) ||
		(alter->objtype != OBJECT_TABLE && alter->objtype != get_relkind_objtype(get_rel_relkind(table))))
		return false;
	ironpage_run_command(change_owner, command);
	return true;
}

static bool
run_alter_owner(OwnerCommand *command)
{
	AlterOwnerStmt *alter = (AlterOwnerStmt *) command->statement;
	ObjectAddress object;
	Oid			wanted,
				old;

	ironpage_replace_superuser(alter->newowner);
	/* Only superusers own these. */
	if (alter->objectType == OBJECT_FDW || alter->objectType == OBJECT_TABLESPACE)
		return false;
	object = find_object(alter);
	wanted = get_rolespec_oid(alter->newowner, false);
	old = ironpage_owner_of(object.classId, object.objectId);
	if (old == wanted || wanted == ROLE_PG_DATABASE_OWNER || ironpage_is_privileged(old))
		return false;
	if (EventTriggerSupportsObjectType(alter->objectType))
		ironpage_run_command(change_owner, command);
	else
		(void) change_owner(command);
	return true;
}

/* ---- CREATE ---- */

static ObjectAddress
create_elevated(OwnerCommand *command)
{
	Node	   *statement = command->statement;
	ObjectAddress object;

	if (IsA(statement, CreateEventTrigStmt))
		ObjectAddressSet(object, EventTriggerRelationId, CreateEventTrigger((CreateEventTrigStmt *) statement));
	else if (IsA(statement, CreatePublicationStmt))
		object = CreatePublication(command->parse, (CreatePublicationStmt *) statement);
	else
		object = CreateSubscription(command->parse, (CreateSubscriptionStmt *) statement, command->is_top_level);
	ironpage_write_owner(object, ironpage_acting_role());
	return object;
}

static ObjectAddress
create(OwnerCommand *command)
{
	ironpage_check_own_database();
	return ironpage_elevate(create_elevated, command);
}

/* A table may have a row filter, and Postgres can run a user's code while it parses that, for example the check of a domain. */
static bool
names_only_schemas(List *objects)
{
	ListCell   *cell;
	int			tables = 0;

	foreach(cell, objects)
		tables += lfirst_node(PublicationObjSpec, cell)->pubobjtype == PUBLICATIONOBJ_TABLE;
	if (tables > 0 && tables < list_length(objects))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("only a superuser can name tables and schemas of a publication in one command"),
				 errhint("Name the schemas first, and then use ALTER PUBLICATION ... ADD TABLE.")));
	return objects != NIL && tables == 0;
}

static ObjectAddress
alter_publication_elevated(OwnerCommand *command)
{
	AlterPublication(command->parse, (AlterPublicationStmt *) command->statement);
	/* It has told the event triggers of its changes. */
	return InvalidObjectAddress;
}

static ObjectAddress
alter_publication(OwnerCommand *command)
{
	Oid			publication = get_publication_oid(((AlterPublicationStmt *) command->statement)->pubname, false);

	ironpage_refuse_privileged(ironpage_owner_of(PublicationRelationId, publication), "alter a publication of");
	return ironpage_elevate(alter_publication_elevated, command);
}

/* ---- other mentions of superusers in a dump ---- */

static void
replace_all(List *roles)
{
	ListCell   *cell;

	foreach(cell, roles)
		ironpage_replace_superuser(lfirst(cell));
}

static void
replace_in_options(List *options)
{
	ListCell   *cell;

	foreach(cell, options)
	{
		DefElem    *option = lfirst_node(DefElem, cell);

		if (strcmp(option->defname, "roles") == 0)
			replace_all((List *) option->arg);
	}
}

bool
ironpage_owner_run_object(OwnerCommand *command)
{
	Node	   *statement = command->statement;

	switch (nodeTag(statement))
	{
		case T_AlterTableStmt:
			return run_alter_table(command);
		case T_AlterOwnerStmt:
			return run_alter_owner(command);
		case T_CreateEventTrigStmt:
			/* Event triggers do not fire for commands that concern them. */
			(void) create(command);
			return true;
		case T_CreatePublicationStmt:
			if (!((CreatePublicationStmt *) statement)->for_all_tables &&
				!names_only_schemas(((CreatePublicationStmt *) statement)->pubobjects))
				return false;
			ironpage_run_command(create, command);
			return true;
		case T_AlterPublicationStmt:
			if (((AlterPublicationStmt *) statement)->action == AP_DropObjects ||
				!names_only_schemas(((AlterPublicationStmt *) statement)->pubobjects))
				return false;
			ironpage_run_command(alter_publication, command);
			return true;
		case T_CreateSubscriptionStmt:
			if (IRONPAGE_USERS_CAN_SUBSCRIBE)
				return false;
			ironpage_run_command(create, command);
			return true;
		case T_AlterDefaultPrivilegesStmt:
			replace_in_options(((AlterDefaultPrivilegesStmt *) statement)->options);
			replace_all(((AlterDefaultPrivilegesStmt *) statement)->action->grantees);
			return false;
		case T_CreatePolicyStmt:
			replace_all(((CreatePolicyStmt *) statement)->roles);
			return false;
		case T_CreateSchemaStmt:
			ironpage_replace_superuser(((CreateSchemaStmt *) statement)->authrole);
			return false;
		case T_CreateUserMappingStmt:
			ironpage_replace_superuser(((CreateUserMappingStmt *) statement)->user);
			return false;
		case T_AlterUserMappingStmt:
			ironpage_replace_superuser(((AlterUserMappingStmt *) statement)->user);
			return false;
		case T_DropUserMappingStmt:
			ironpage_replace_superuser(((DropUserMappingStmt *) statement)->user);
			return false;
		default:
			return false;
	}
}
