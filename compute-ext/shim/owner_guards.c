/*
 * owner_guards.c: keeps users' code from running with a superuser's rights, and users from writing to the catalogs.
 *
 * An extension's script runs as a superuser, and finds names in a schema that users can write to. A function or operator with
 * better fitting arguments, or a table or type with the right name, would make it run a user's code ("Security Considerations for
 * Extensions" in Postgres's manual). So whatever runs with borrowed rights may only use objects of superusers.
 */
#include "owner.h"

#include "access/genam.h"
#include "access/htup_details.h"
#include "access/table.h"
#include "catalog/catalog.h"
#include "catalog/dependency.h"
#include "catalog/namespace.h"
#include "catalog/objectaccess.h"
#include "catalog/pg_depend.h"
#include "catalog/pg_event_trigger.h"
#include "catalog/pg_extension.h"
#include "catalog/pg_namespace.h"
#include "catalog/pg_operator.h"
#include "catalog/pg_proc.h"
#include "catalog/pg_type.h"
#include "commands/extension.h"
#include "executor/executor.h"
#include "fmgr.h"
#include "miscadmin.h"
#include "nodes/nodeFuncs.h"
#include "parser/analyze.h"
#include "utils/fmgroids.h"
#include "utils/lsyscache.h"
#include "utils/rel.h"
#include "utils/syscache.h"

static needs_fmgr_hook_type previous_needs_fmgr;
static fmgr_hook_type previous_fmgr;
static object_access_hook_type previous_object_access;
static ExecutorCheckPerms_hook_type previous_check_perms;
static post_parse_analyze_hook_type previous_after_analysis;

/* Postgres itself lends a superuser's rights to the script of a trusted extension (execute_extension_script). */
static bool
has_borrowed_rights(void)
{
	return ironpage_is_elevated() || (creating_extension && superuser() && !superuser_arg(GetOuterUserId()));
}

/* What pg_database_owner owns is a user's even in a superuser's database, which may be a copy of the user's. */
static bool
is_of_user(Oid class, Oid object)
{
	return object >= FirstNormalObjectId && !superuser_arg(ironpage_stored_owner_of(class, object));
}

static void
refuse_of_user(Oid class, Oid object)
{
	ObjectAddress address = {class, object, 0};

	if (is_of_user(class, object))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("permission denied to use %s with a superuser's rights", getObjectDescription(&address, false)),
				 errdetail("That object belongs to an ordinary role, and an extension's script would use it."),
				 errhint("Rename the object, or create the extension in a schema of its own.")));
}

/* ---- event triggers ---- */

static bool
is_used_by_trigger_of_user(Oid function)
{
	Relation	catalog = table_open(EventTriggerRelationId, AccessShareLock);
	SysScanDesc scan = systable_beginscan(catalog, InvalidOid, false, NULL, 0, NULL);
	HeapTuple	row;
	bool		found = false,
				has_any = false;

	while (HeapTupleIsValid(row = systable_getnext(scan)))
	{
		Form_pg_event_trigger trigger = (Form_pg_event_trigger) GETSTRUCT(row);

		has_any |= trigger->evtfoid == function;
		found |= trigger->evtfoid == function && !superuser_arg(trigger->evtowner);
	}
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	/* Its owner may have dropped the trigger since Postgres chose to fire it. */
	return found || !has_any;
}

/* SET ROLE does not make a privileged role's session safe, because a function could undo it. */
static bool
is_skipped_trigger(Oid function)
{
	if (get_func_rettype(function) != EVENT_TRIGGEROID)
		return false;
	if (ironpage_is_adopting)
		return true;
	if (!is_of_user(ProcedureRelationId, function) ||
		!(creating_extension || ironpage_is_elevated() || ironpage_is_privileged(GetUserId()) ||
		  ironpage_is_privileged(GetAuthenticatedUserId())))
		return false;
	/* A superuser who has made a trigger with a user's function has chosen to trust it. */
	return creating_extension || ironpage_is_elevated() || is_used_by_trigger_of_user(function);
}

static Datum
do_nothing(PG_FUNCTION_ARGS)
{
	PG_RETURN_VOID();
}

/* ---- functions ---- */

/* Postgres asks this before it calls or inlines a function that is not built in. True makes it call around_call(). */
static bool
needs_fmgr(Oid function)
{
	if (function >= FirstNormalObjectId && is_skipped_trigger(function))
		return true;
	if (has_borrowed_rights())
		refuse_of_user(ProcedureRelationId, function);
	return previous_needs_fmgr != NULL && previous_needs_fmgr(function);
}

/* For a function with SECURITY DEFINER or a SET clause, Postgres calls only this (fmgr_security_definer, utils/fmgr/fmgr.c). */
static void
around_call(FmgrHookEventType event, FmgrInfo *function, Datum *state)
{
	if (event == FHET_START && function->fn_oid >= FirstNormalObjectId)
	{
		if (function->fn_nargs == 0 && is_skipped_trigger(function->fn_oid))
			function->fn_addr = do_nothing;
		else if (has_borrowed_rights())
			refuse_of_user(ProcedureRelationId, function->fn_oid);
	}
	if (previous_fmgr)
		previous_fmgr(event, function, state);
}

static void
object_access(ObjectAccessType access, Oid class, Oid object, int part, void *argument)
{
	if (previous_object_access)
		previous_object_access(access, class, object, part, argument);
	if (access == OAT_FUNCTION_EXECUTE && has_borrowed_rights())
		refuse_of_user(ProcedureRelationId, object);
	if (access == OAT_POST_CREATE && class == ExtensionRelationId)
		ironpage_extension_created(object);
}

/* ---- relations ---- */

/*
 * A member of pg_write_all_data may write to every view. Some of Postgres's views, like pg_group, pass that on to a catalog with
 * the rights of their owner (pg_class_aclmask_ext, catalog/aclchk.c).
 */
static bool
check_perms(IRONPAGE_CHECK_PERMS_PARAMETERS)
{
	ListCell   *cell;

	foreach(cell, relations)
	{
		IronpageCheckedRelation *relation = lfirst(cell);

		if (!OidIsValid(relation->relid))
			continue;
		if ((relation->requiredPerms & (ACL_INSERT | ACL_UPDATE | ACL_DELETE)) && IsCatalogRelationOid(relation->relid) && !superuser())
			ereport(ERROR,
					(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE), errmsg("permission denied for table %s", get_rel_name(relation->relid))));
		if (has_borrowed_rights())
			refuse_of_user(RelationRelationId, relation->relid);
	}
	return previous_check_perms == NULL || previous_check_perms(IRONPAGE_CHECK_PERMS_ARGUMENTS);
}

/* ---- operators and types ---- */

/* A user's operator or domain can make a built-in function run any query, for example ts_stat() or query_to_xml(). */
static bool
refuse_in_tree(Node *node, void *context)
{
	if (node == NULL)
		return false;
	if (IsA(node, OpExpr) || IsA(node, DistinctExpr) || IsA(node, NullIfExpr))
		refuse_of_user(OperatorRelationId, ((OpExpr *) node)->opno);
	else if (IsA(node, ScalarArrayOpExpr))
		refuse_of_user(OperatorRelationId, ((ScalarArrayOpExpr *) node)->opno);
	else if (IsA(node, CoerceToDomain))
		refuse_of_user(TypeRelationId, ((CoerceToDomain *) node)->resulttype);
	else if (IsA(node, Query))
		return query_tree_walker((Query *) node, refuse_in_tree, context, 0);
	return expression_tree_walker(node, refuse_in_tree, context);
}

/* The rows of pg_depend that refer to an object, or else those that it has. A key of 0 matches all objects of the class. */
static List *
dependencies(bool is_referenced, Oid class, Oid object)
{
	Relation	catalog = table_open(DependRelationId, AccessShareLock);
	ScanKeyData keys[2];
	SysScanDesc scan;
	HeapTuple	row;
	List	   *found = NIL;

	ScanKeyInit(&keys[0], is_referenced ? Anum_pg_depend_refclassid : Anum_pg_depend_classid, BTEqualStrategyNumber, F_OIDEQ,
				ObjectIdGetDatum(class));
	ScanKeyInit(&keys[1], is_referenced ? Anum_pg_depend_refobjid : Anum_pg_depend_objid, BTEqualStrategyNumber, F_OIDEQ,
				ObjectIdGetDatum(object));
	scan = systable_beginscan(catalog, is_referenced ? DependReferenceIndexId : DependDependerIndexId, true, NULL,
							  OidIsValid(object) ? 2 : 1, keys);
	while (HeapTupleIsValid(row = systable_getnext(scan)))
		found = lappend(found, memcpy(palloc(sizeof(FormData_pg_depend)), GETSTRUCT(row), sizeof(FormData_pg_depend)));
	systable_endscan(scan);
	table_close(catalog, AccessShareLock);
	return found;
}

/*
 * A domain's check also runs where no parsed query shows it, for example for a variable of PL/pgSQL. Postgres's own types come
 * first in the search path, and the script's own types could not be created. So only a required extension's can be hidden.
 */
static void
refuse_hiding_types(void)
{
	ListCell   *required,
			   *cell;

	foreach(required, dependencies(false, ExtensionRelationId, CurrentExtensionObject))
	{
		Form_pg_depend extension = lfirst(required);

		if (extension->refclassid != ExtensionRelationId)
			continue;
		foreach(cell, dependencies(true, ExtensionRelationId, extension->refobjid))
		{
			Form_pg_depend member = lfirst(cell);
			HeapTuple	row = member->classid == TypeRelationId ? SearchSysCacheCopy1(TYPEOID, ObjectIdGetDatum(member->objid)) : NULL;

			if (HeapTupleIsValid(row))
				refuse_of_user(TypeRelationId, TypenameGetTypid(NameStr(((Form_pg_type) GETSTRUCT(row))->typname)));
		}
	}
}

/* Postgres calls this for each statement of a script, also for utility statements. */
static void
after_analysis(ParseState *parse, Query *query, JumbleState *jumble)
{
	if (has_borrowed_rights())
	{
		if (creating_extension)
			refuse_hiding_types();
		(void) refuse_in_tree((Node *) query, NULL);
	}
	if (previous_after_analysis)
		previous_after_analysis(parse, query, jumble);
}

/*
 * An extension must not depend on an object of a user, who would then decide what its functions are called with. This also checks
 * the parts of the extension's objects, such as constraints, defaults and the rules of views.
 */
void
ironpage_check_extension_objects(Oid extension)
{
	List	   *parts = dependencies(true, ExtensionRelationId, extension);
	ListCell   *outer,
			   *inner;

	/* The list grows during the loop. */
	foreach(outer, parts)
	{
		Form_pg_depend part = lfirst(outer);

		if (part->deptype == DEPENDENCY_NORMAL)
			continue;
		foreach(inner, dependencies(false, part->classid, part->objid))
		{
			Form_pg_depend used = lfirst(inner);
			Oid			class = used->refclassid;

			if (class == TypeRelationId || class == ProcedureRelationId || class == OperatorRelationId || class == RelationRelationId)
				refuse_of_user(class, used->refobjid);
		}
		/* Only members are followed, because a partitioned table depends on itself. */
		if (part->deptype == DEPENDENCY_EXTENSION)
			parts = list_concat(parts, dependencies(true, part->classid, part->objid));
	}
}

/* Superusers trust whatever is in pg_catalog, and a user can add its own objects to its own extension. */
void
ironpage_refuse_members_of_users(Oid extension)
{
	ListCell   *cell;

	foreach(cell, dependencies(true, ExtensionRelationId, extension))
	{
		Form_pg_depend member = lfirst(cell);
		ObjectAddress address = {member->classid, member->objid, 0};

		if (member->deptype == DEPENDENCY_EXTENSION && is_objectclass_supported(member->classid) &&
			get_object_attnum_owner(member->classid) != InvalidAttrNumber && is_of_user(member->classid, member->objid))
			ereport(ERROR,
					(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
					 errmsg("permission denied to move %s into schema pg_catalog", getObjectDescription(&address, false)),
					 errdetail("That object belongs to an ordinary role.")));
	}
}

void
ironpage_owner_guards_init(void)
{
	previous_needs_fmgr = needs_fmgr_hook;
	needs_fmgr_hook = needs_fmgr;
	previous_fmgr = fmgr_hook;
	fmgr_hook = around_call;
	previous_object_access = object_access_hook;
	object_access_hook = object_access;
	previous_check_perms = ExecutorCheckPerms_hook;
	ExecutorCheckPerms_hook = check_perms;
	previous_after_analysis = post_parse_analyze_hook;
	post_parse_analyze_hook = after_analysis;
}
