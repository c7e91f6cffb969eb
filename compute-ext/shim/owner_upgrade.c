/*
 * owner_upgrade.c: lets pg_upgrade restore the event triggers and the grants of owners (docs/guides/postgres-versions.md).
 */
#include "owner.h"

#include "catalog/pg_event_trigger.h"
#include "commands/event_trigger.h"
#include "miscadmin.h"
#include "tcop/utility.h"
#include "utils/acl.h"

static ProcessUtility_hook_type previous_process_utility;

/* pg_dump repeats a grant as its grantor, and our role may lack USAGE on the object's schema. */
static bool
is_grant_by_owner_role(GrantStmt *grant)
{
	return IsA(grant, GrantStmt) && grant->objtype != OBJECT_PARAMETER_ACL && superuser_arg(GetAuthenticatedUserId()) &&
		GetUserId() == get_role_oid(IRONPAGE_OWNER_ROLE, true);
}

static void
process_utility(PlannedStmt *planned, const char *text, bool read_only_tree, ProcessUtilityContext context,
				ParamListInfo params, QueryEnvironment *environment, DestReceiver *destination, QueryCompletion *completion)
{
	ProcessUtility_hook_type next = previous_process_utility ? previous_process_utility : standard_ProcessUtility;
	AlterOwnerStmt *alter = (AlterOwnerStmt *) planned->utilityStmt;

	/* Postgres gives an event trigger only to a superuser (AlterEventTriggerOwner_internal, commands/event_trigger.c). */
	if (IsA(alter, AlterOwnerStmt) && alter->objectType == OBJECT_EVENT_TRIGGER && superuser())
	{
		ObjectAddress trigger = {EventTriggerRelationId, get_event_trigger_oid(strVal(alter->object), false), 0};

		ironpage_write_owner(trigger, get_rolespec_oid(alter->newowner, false));
	}
	else if (is_grant_by_owner_role((GrantStmt *) planned->utilityStmt))
	{
		Oid			user;
		int			security;

		/* After an error, the abort of the transaction restores the user. */
		GetUserIdAndSecContext(&user, &security);
		SetUserIdAndSecContext(GetAuthenticatedUserId(), security | SECURITY_LOCAL_USERID_CHANGE);
		ExecuteGrantStmt(copyObject((GrantStmt *) planned->utilityStmt));
		SetUserIdAndSecContext(user, security);
	}
	else
		next(planned, text, read_only_tree, context, params, environment, destination, completion);
}

void
ironpage_owner_upgrade_init(void)
{
	previous_process_utility = ProcessUtility_hook;
	ProcessUtility_hook = process_utility;
}
