/*
 * owner_settings.c: lets owners store custom settings, like app.tenant, in roles, databases and functions.
 *
 * Postgres keeps that for superusers, because a library may later define the setting as one for superusers, and a stored value
 * counts as checked (validate_option_array_item, utils/misc/guc.c). So we only allow names that belong to no library.
 */
#include "owner.h"

#include <glob.h>

#include "fmgr.h"
#include "miscadmin.h"
#include "pool.h"
#include "utils/acl.h"
#include "utils/guc_tables.h"

/* Libraries with settings for superusers. They may be installed later, or have another name than their prefix. */
static const char *const library_prefixes[] = {
	"anon", "auto_explain", "cron", "ironpage", "pgaudit", "pljava", "plperl", "plpython", "pltcl", "plv8", "postgis", "sepgsql",
};

static bool
belongs_to_library(const char *name)
{
	char	   *prefix = pnstrdup(name, strcspn(name, "."));
	glob_t		found;
	int			result;

	for (char *letter = prefix; *letter != '\0'; letter++)
		*letter = pg_ascii_tolower(*letter);
	for (int i = 0; i < lengthof(library_prefixes); i++)
		if (strcmp(prefix, library_prefixes[i]) == 0)
			return true;
	/* Postgres has accepted the name, so it has none of glob()'s special characters. */
	result = glob(psprintf("%s/{,pg_}%s{,-*}" DLSUFFIX, pkglib_path, prefix), GLOB_BRACE | GLOB_NOSORT, NULL, &found);
	globfree(&found);
	return result != GLOB_NOMATCH;
}

static List *
allow(List *names, const VariableSetStmt *set)
{
	struct config_generic *variable;

	if (set == NULL || set->name == NULL || strchr(set->name, '.') == NULL)
		return names;
	/* If pgvector were loaded during the command, it could not replace a placeholder that lacks its flag. */
	if (pg_strncasecmp(set->name, "hnsw.", 5) == 0 || pg_strncasecmp(set->name, "ivfflat.", 8) == 0)
	{
		if (belongs_to_library("vector."))
			load_file("$libdir/vector", false);
		return names;
	}
	/* This checks the name and creates the placeholder, without a change of its value. */
	if (ironpage_find_variable(set->name) == NULL)
		(void) set_config_option(set->name, "", PGC_USERSET, PGC_S_TEST, GUC_ACTION_SET, false, DEBUG5, false);
	variable = ironpage_find_variable(set->name);
	if (variable == NULL || !(variable->flags & GUC_CUSTOM_PLACEHOLDER) || belongs_to_library(set->name))
		return names;
	return lappend(names, set->name);
}

static VariableSetStmt *
setting_of_role_or_database(Node *statement)
{
	return IsA(statement, AlterRoleSetStmt) ? ((AlterRoleSetStmt *) statement)->setstmt :
		IsA(statement, AlterDatabaseSetStmt) ? ((AlterDatabaseSetStmt *) statement)->setstmt : NULL;
}

static VariableSetStmt *
setting_in_option(const DefElem *option)
{
	return strcmp(option->defname, "set") == 0 ? (VariableSetStmt *) option->arg : NULL;
}

List *
ironpage_allow_custom_settings(Node *statement)
{
	List	   *options = NIL,
			   *names = allow(NIL, setting_of_role_or_database(statement));
	ListCell   *cell;

	if (IsA(statement, CreateFunctionStmt))
		options = ((CreateFunctionStmt *) statement)->options;
	else if (IsA(statement, AlterFunctionStmt))
		options = ((AlterFunctionStmt *) statement)->actions;
	foreach(cell, options)
		names = allow(names, setting_in_option(lfirst_node(DefElem, cell)));
	/* Without this flag, a placeholder is an ordinary setting that every user may change. */
	foreach(cell, names)
		ironpage_find_variable(lfirst(cell))->flags &= ~GUC_CUSTOM_PLACEHOLDER;
	return names;
}

void
ironpage_restore_custom_settings(List *names)
{
	ListCell   *cell;

	/* No library can have replaced them: Postgres refuses to define a setting again that lacks the flag. */
	foreach(cell, names)
		ironpage_find_variable(lfirst(cell))->flags |= GUC_CUSTOM_PLACEHOLDER;
}

static bool
may_store(const VariableSetStmt *set)
{
	struct config_generic *variable;

	if (set->name == NULL)
		return true;
	variable = ironpage_find_variable(set->name);
	/* Postgres refuses an unknown name without a dot for everybody. */
	if (variable == NULL ? strchr(set->name, '.') == NULL :
		variable->context == PGC_USERSET && !(variable->flags & (GUC_CUSTOM_PLACEHOLDER | GUC_SUPERUSER_ONLY)))
		return true;
	return pg_parameter_aclcheck(set->name, GetUserId(), ACL_SET) == ACLCHECK_OK;
}

/* Makes the check that Postgres leaves out when the command is elevated. */
void
ironpage_check_stored_setting(VariableSetStmt *set)
{
	if (!may_store(set))
		ereport(ERROR, (errcode(ERRCODE_INSUFFICIENT_PRIVILEGE), errmsg("permission denied to set parameter \"%s\"", set->name)));
}

static bool
skips(const VariableSetStmt *set)
{
	if (!ironpage_replace_superusers || set == NULL || set->kind != VAR_SET_VALUE || may_store(set))
		return false;
	ereport(WARNING, (errmsg("parameter \"%s\" is not stored, because only a superuser may set it", set->name)));
	return true;
}

bool
ironpage_skips_stored_setting(Node *statement)
{
	if (IsA(statement, CreateFunctionStmt))
	{
		CreateFunctionStmt *function = (CreateFunctionStmt *) statement;
		ListCell   *cell;

		foreach(cell, function->options)
			if (skips(setting_in_option(lfirst_node(DefElem, cell))))
				function->options = foreach_delete_current(function->options, cell);
	}
	return skips(setting_of_role_or_database(statement));
}
