/*
 * owner_roles.c: lets owners create, change, grant and drop every role that is not privileged, in the same way on all versions.
 *
 * Names are looked up twice: for our checks, and by Postgres. No user can make a name pass to a privileged role in between,
 * because no user can rename such a role.
 */
#include "owner.h"

#include "access/htup_details.h"
#include "access/xact.h"
#include "catalog/namespace.h"
#include "catalog/pg_auth_members.h"
#include "catalog/pg_authid.h"
#include "commands/comment.h"
#include "commands/defrem.h"
#include "commands/user.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "utils/acl.h"
#include "utils/catcache.h"
#include "utils/lsyscache.h"
#include "utils/syscache.h"
#include "utils/varlena.h"

/* CURRENT_USER would mean the superuser once the command is elevated. */
static Oid
resolve(RoleSpec *role)
{
	Oid			id = get_rolespec_oid(role, false);

	role->roletype = ROLESPEC_CSTRING;
	role->rolename = GetUserNameFromId(id, false);
	return id;
}

RoleSpec *
ironpage_role_named(const char *name)
{
	RoleSpec   *role = makeNode(RoleSpec);

	role->roletype = ROLESPEC_CSTRING;
	role->rolename = pstrdup(name);
	role->location = -1;
	return role;
}

static void
check_changeable(Oid role, const char *action)
{
	/* A superuser may have made the owner itself privileged. */
	if (role != GetUserId())
		ironpage_refuse_privileged(role, action);
	if (role == get_role_oid(IRONPAGE_OWNER_ROLE, true))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("permission denied to %s role \"%s\"", action, IRONPAGE_OWNER_ROLE),
				 errdetail("That role belongs to Ironpage.")));
}

/* Postgres's own roles and ours get no memberships, because these would pass to all their members. */
static void
check_members(List *members)
{
	ListCell   *cell;

	foreach(cell, members)
	{
		ironpage_replace_superuser(lfirst(cell));
		check_changeable(resolve(lfirst(cell)), "change the memberships of");
		check_rolespec_name(lfirst(cell), "Its memberships cannot be changed.");
	}
}

/* Row security does not apply to a superuser. Without this attribute, its views and functions would silently return fewer rows. */
static List *
with_bypassrls(List *options)
{
	ListCell   *cell;

	foreach(cell, options)
		if (strcmp(lfirst_node(DefElem, cell)->defname, "bypassrls") == 0)
			options = foreach_delete_current(options, cell);
	return lappend(options, makeDefElem("bypassrls", (Node *) makeBoolean(true), -1));
}

/* Returns the options that stay. */
static List *
check_options(const char *role, List *options)
{
	ListCell   *cell,
			   *inner;
	bool		was_superuser = false;

	foreach(cell, options)
	{
		DefElem    *option = lfirst_node(DefElem, cell);
		const char *name = option->defname;
		/* In a dump, REPLICATION was mostly meant for standbys. Here it would let the role read all changes of a database. */
		const char *attribute = strcmp(name, "superuser") == 0 ? "SUPERUSER" :
			strcmp(name, "isreplication") == 0 && ironpage_replace_superusers ? "REPLICATION" : NULL;

		if (attribute != NULL && boolVal(option->arg))
		{
			if (!ironpage_replace_superusers)
				ereport(ERROR,
						(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
						 errmsg("permission denied to give a role the attribute %s", attribute),
						 errhint("To load a dump without that attribute, set ironpage.replace_superusers to on.")));
			was_superuser |= strcmp(name, "superuser") == 0;
			ereport(WARNING,
					(errmsg("role \"%s\" does not get the attribute %s", role, attribute),
					 strcmp(name, "superuser") == 0 ? errdetail("It gets BYPASSRLS, so row security still does not apply to it.") : 0));
			options = foreach_delete_current(options, cell);
		}
		else if (strcmp(name, "addroleto") == 0)
			foreach(inner, (List *) option->arg)
				ironpage_refuse_privileged(resolve(lfirst(inner)), "grant");
		else if (strcmp(name, "rolemembers") == 0 || strcmp(name, "adminmembers") == 0)
			check_members((List *) option->arg);
	}
	return was_superuser ? with_bypassrls(options) : options;
}

/* A dump of roles has some that exist here too. They stay as they are, or the session's own password would change. */
static bool
is_skipped(const char *name)
{
	Oid			role = ironpage_replace_superusers && name != NULL ? get_role_oid(name, true) : InvalidOid;

	if (!OidIsValid(role) || !(superuser_arg(role) || role == GetSessionUserId() || strcmp(name, IRONPAGE_OWNER_ROLE) == 0))
		return false;
	ereport(NOTICE, (errmsg("role \"%s\" stays as it is", name)));
	return true;
}

/* The creator becomes a member, so that it can use the role's objects, and SET ROLE to it. */
static void
create_role(OwnerCommand *command)
{
	CreateRoleStmt *create = (CreateRoleStmt *) command->statement;
	Oid			role = CreateRole(command->parse, create);
	GrantRoleStmt *grant = makeNode(GrantRoleStmt);
	AccessPriv *granted = makeNode(AccessPriv);

	CommandCounterIncrement();
	/* Memberships must not form a circle. */
	if (is_member_of_role_nosuper(role, ironpage_acting_role()) || is_member_of_role_nosuper(ironpage_acting_role(), role) ||
		ironpage_acting_role() == get_role_oid(IRONPAGE_OWNER_ROLE, false))
		return;
	granted->priv_name = create->role;
	grant->granted_roles = list_make1(granted);
	grant->grantee_roles = list_make1(ironpage_role_named(GetUserNameFromId(ironpage_acting_role(), false)));
	grant->is_grant = true;
	ironpage_grant_role(command->parse, grant);
}

/* Since Postgres 16, REVOKE only removes the grant of one grantor, which would be the bootstrap superuser. */
static void
revoke_from_all_grantors(ParseState *parse, const GrantRoleStmt *revoke, AccessPriv *role, RoleSpec *member)
{
	CatCList   *grants = SearchSysCacheList2(AUTHMEMROLEMEM, ObjectIdGetDatum(get_role_oid(role->priv_name, false)),
											 ObjectIdGetDatum(get_rolespec_oid(member, false)));
	GrantRoleStmt one = *revoke;

	one.granted_roles = list_make1(role);
	one.grantee_roles = list_make1(member);
	/* Without a grant, Postgres warns. */
	for (int i = 0; i < Max(grants->n_members, 1); i++)
	{
		if (i < grants->n_members)
		{
			Oid			grantor = ((Form_pg_auth_members) GETSTRUCT(&grants->members[i]->tuple))->grantor;

			one.grantor = ironpage_role_named(GetUserNameFromId(grantor, false));
		}
		ironpage_grant_role(parse, &one);
		CommandCounterIncrement();
	}
	ReleaseSysCacheList(grants);
}

static void
grant_or_revoke(ParseState *parse, GrantRoleStmt *grant)
{
	ListCell   *role,
			   *member;

	if (grant->is_grant || grant->grantor != NULL || IRONPAGE_CREATEROLE_IS_UNLIMITED)
	{
		ironpage_grant_role(parse, grant);
		return;
	}
	foreach(role, grant->granted_roles)
		foreach(member, grant->grantee_roles)
			revoke_from_all_grantors(parse, grant, lfirst(role), lfirst(member));
}

/*
 * Postgres refuses even to check a value of "role" while the user is changed (GUC_NOT_WHILE_SEC_REST, utils/misc/guc.c). The
 * value is only stored here. Each login checks that its role may become that one (check_role, commands/variable.c).
 */
static void
alter_role_set(AlterRoleSetStmt *alter)
{
	Oid			user;
	int			context;

	GetUserIdAndSecContext(&user, &context);
	if (alter->setstmt->name != NULL && pg_strcasecmp(alter->setstmt->name, "role") == 0)
		SetUserIdAndSecContext(user, context & ~SECURITY_LOCAL_USERID_CHANGE);
	AlterRoleSet(alter);
	SetUserIdAndSecContext(user, context);
}

static ObjectAddress
run(OwnerCommand *command)
{
	Node	   *statement = command->statement;

	switch (nodeTag(statement))
	{
		case T_CreateRoleStmt:
			create_role(command);
			break;
		case T_AlterRoleStmt:
			AlterRole(command->parse, (AlterRoleStmt *) statement);
			break;
		case T_AlterRoleSetStmt:
			alter_role_set((AlterRoleSetStmt *) statement);
			break;
		case T_DropRoleStmt:
			DropRole((DropRoleStmt *) statement);
			break;
		case T_GrantRoleStmt:
			grant_or_revoke(command->parse, (GrantRoleStmt *) statement);
			break;
		case T_RenameStmt:
			RenameRole(((RenameStmt *) statement)->subname, ((RenameStmt *) statement)->newname);
			break;
		case T_CommentStmt:
			CommentObject((CommentStmt *) statement);
			break;
		default:
			elog(ERROR, "unexpected statement %d", (int) nodeTag(statement));
	}
	return InvalidObjectAddress;
}

static void
check_drop(DropRoleStmt *drop)
{
	ListCell   *cell;

	foreach(cell, drop->roles)
	{
		RoleSpec   *role = lfirst(cell);
		Oid			id = role->roletype == ROLESPEC_CSTRING ? get_role_oid(role->rolename, true) : InvalidOid;

		if (OidIsValid(id))
			check_changeable(id, "drop");
		if (id == GetUserId())
			ereport(ERROR, (errcode(ERRCODE_OBJECT_IN_USE), errmsg("current user cannot be dropped")));
	}
}

/* A dump of another project's roles has the grants that owner_setup.c makes. */
static bool
is_skipped_grant(List *grantees)
{
	return ironpage_replace_superusers && list_length(grantees) == 1 && linitial_node(RoleSpec, grantees)->roletype == ROLESPEC_CSTRING &&
		strcmp(linitial_node(RoleSpec, grantees)->rolename, IRONPAGE_OWNER_ROLE) == 0;
}

static void
check_grant(GrantRoleStmt *grant)
{
	ListCell   *cell;

	foreach(cell, grant->granted_roles)
	{
		const char *name = lfirst_node(AccessPriv, cell)->priv_name;

		if (name == NULL)
			ereport(ERROR, (errcode(ERRCODE_INVALID_GRANT_OPERATION), errmsg("a grant of roles must name them")));
		if (ironpage_replace_superusers && grant->is_grant && ironpage_is_privileged(get_role_oid(name, false)))
		{
			ListCell   *member;

			foreach(member, grant->grantee_roles)
				ereport(WARNING,
						(errmsg("role \"%s\" does not become a member of role \"%s\"", get_rolespec_name(lfirst(member)), name),
						 errdetail("That role has access to the server's files or programs.")));
			grant->granted_roles = foreach_delete_current(grant->granted_roles, cell);
		}
		else
			ironpage_refuse_privileged(get_role_oid(name, false), grant->is_grant ? "grant" : "revoke");
	}
	check_members(grant->grantee_roles);
	/* Since Postgres 16, a grant depends on a grant to its grantor, unless that is the bootstrap superuser (check_role_grantor). */
	if (grant->is_grant || (grant->grantor != NULL && resolve(grant->grantor) == GetUserId()))
		grant->grantor = NULL;
}

/* An elevated command has another search_path, so FROM CURRENT would store that. */
static void
spell_out_search_path(VariableSetStmt *set)
{
	List	   *names;
	ListCell   *cell;

	if (set->kind != VAR_SET_CURRENT || pg_strcasecmp(set->name, "search_path") != 0)
		return;
	if (!SplitIdentifierString(pstrdup(namespace_search_path), ',', &names))
		elog(ERROR, "invalid list syntax");
	set->kind = VAR_SET_VALUE;
	set->args = NIL;
	if (names == NIL)
		names = list_make1(pstrdup(""));
	foreach(cell, names)
	{
		A_Const    *name = makeNode(A_Const);

		name->val.sval = *makeString(lfirst(cell));
		name->location = -1;
		set->args = lappend(set->args, name);
	}
}

bool
ironpage_owner_run_role(OwnerCommand *command)
{
	Node	   *statement = command->statement;

	if (IsA(statement, CreateRoleStmt))
	{
		CreateRoleStmt *create = (CreateRoleStmt *) statement;

		if (ironpage_replace_superusers && get_role_oid(create->role, true) == GetSessionUserId())
			ereport(WARNING,
					(errmsg("the source's role \"%s\" is merged with you, the owner", create->role),
					 errdetail("It gets the objects of the source's superuser too, so row security and missing privileges no longer restrict it."),
					 errhint("If an application relies on those, load into a project made with \"ironpage project create --role NAME\".")));
		if (is_skipped(create->role))
			return true;
		create->options = check_options(create->role, create->options);
	}
	else if (IsA(statement, AlterRoleStmt))
	{
		AlterRoleStmt *alter = (AlterRoleStmt *) statement;
		Oid			role = resolve(alter->role);

		if (is_skipped(alter->role->rolename))
			return true;
		check_changeable(role, "alter");
		alter->options = check_options(alter->role->rolename, alter->options);
	}
	else if (IsA(statement, AlterRoleSetStmt) && ((AlterRoleSetStmt *) statement)->role != NULL)
	{
		AlterRoleSetStmt *alter = (AlterRoleSetStmt *) statement;
		Oid			role;

		ironpage_replace_superuser(alter->role);
		role = resolve(alter->role);
		/* All later sessions of the load would be no owners. */
		if (ironpage_replace_superusers && role == GetSessionUserId() && alter->setstmt->kind == VAR_SET_VALUE &&
			pg_strcasecmp(alter->setstmt->name, "role") == 0)
		{
			ereport(WARNING, (errmsg("parameter \"role\" is not stored for role \"%s\", because that is you", alter->role->rolename)));
			return true;
		}
		/* Postgres lets a role change its own settings, but would keep the custom ones in a RESET ALL. */
		if (role == GetUserId() && alter->setstmt->kind != VAR_RESET_ALL)
			return false;
		check_changeable(role, "alter");
		ironpage_check_stored_setting(alter->setstmt);
		spell_out_search_path(alter->setstmt);
	}
	else if (IsA(statement, DropRoleStmt))
		check_drop((DropRoleStmt *) statement);
	else if (IsA(statement, GrantRoleStmt))
	{
		if (is_skipped_grant(((GrantRoleStmt *) statement)->grantee_roles))
			return true;
		check_grant((GrantRoleStmt *) statement);
	}
	else if (IsA(statement, RenameStmt) && ((RenameStmt *) statement)->renameType == OBJECT_ROLE)
		check_changeable(get_role_oid(((RenameStmt *) statement)->subname, false), "rename");
	else if (IsA(statement, CommentStmt) && ((CommentStmt *) statement)->objtype == OBJECT_ROLE)
	{
		if (is_skipped(strVal(((CommentStmt *) statement)->object)))
			return true;
		check_changeable(get_role_oid(strVal(((CommentStmt *) statement)->object), false), "comment on");
	}
	else
		return false;
	(void) ironpage_elevate(run, command);
	return true;
}

/* ---- roles with CREATEROLE that are no owners ---- */

static void
check_within_reach(Oid role, const char *action)
{
	if (!OidIsValid(role))
		return;
	ironpage_refuse_privileged(role, action);

	if (is_member_of_role_nosuper(role, get_role_oid(IRONPAGE_OWNER_ROLE, true)))
		ereport(ERROR,
				(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
				 errmsg("permission denied to %s role \"%s\"", action, GetUserNameFromId(role, false)),
				 errdetail("Only a member of \"%s\" can do that.", IRONPAGE_OWNER_ROLE)));
}

/*
 * In Postgres 15, CREATEROLE allows any change of a role that is no superuser, and any grant of such a role
 * (AddRoleMems, commands/user.c). That includes pg_execute_server_program, and the password of an owner.
 */
void
ironpage_check_createrole(Node *statement)
{
	ListCell   *cell,
			   *inner;

	if (!IRONPAGE_CREATEROLE_IS_UNLIMITED || !has_createrole_privilege(GetUserId()))
		return;
	if (IsA(statement, GrantRoleStmt))
	{
		foreach(cell, ((GrantRoleStmt *) statement)->granted_roles)
			if (lfirst_node(AccessPriv, cell)->priv_name != NULL)
				check_within_reach(get_role_oid(lfirst_node(AccessPriv, cell)->priv_name, true), "grant or revoke");
	}
	else if (IsA(statement, CreateRoleStmt))
	{
		foreach(cell, ((CreateRoleStmt *) statement)->options)
			if (strcmp(lfirst_node(DefElem, cell)->defname, "addroleto") == 0)
				foreach(inner, (List *) lfirst_node(DefElem, cell)->arg)
					check_within_reach(get_rolespec_oid(lfirst(inner), true), "grant");
	}
	else if (IsA(statement, AlterRoleStmt))
		check_within_reach(get_rolespec_oid(((AlterRoleStmt *) statement)->role, true), "alter");
	else if (IsA(statement, AlterRoleSetStmt) && ((AlterRoleSetStmt *) statement)->role != NULL)
		check_within_reach(get_rolespec_oid(((AlterRoleSetStmt *) statement)->role, true), "alter");
	else if (IsA(statement, RenameStmt) && ((RenameStmt *) statement)->renameType == OBJECT_ROLE)
		check_within_reach(get_role_oid(((RenameStmt *) statement)->subname, true), "rename");
	else if (IsA(statement, DropRoleStmt))
		foreach(cell, ((DropRoleStmt *) statement)->roles)
			if (lfirst_node(RoleSpec, cell)->roletype == ROLESPEC_CSTRING)
				check_within_reach(get_rolespec_oid(lfirst(cell), true), "drop");
}
