/*
 * settings.c: the settings of Postgres whose values on an endpoint are not those of the configuration files.
 *
 * The supervisor puts some on the command line (../../crates/endpoint/src/postgres.rs). Changing one of those elsewhere would have no
 * effect, so it is refused or warned of. Two others get an addition. Their check hooks add the same to the value in a file.
 * Otherwise each reload would take that value for a change that needs a restart, and report an error. And some settings have
 * defaults that follow the endpoint's size.
 */
#include "pool.h"

#include <ctype.h>

#include "lib/stringinfo.h"
#include "miscadmin.h"
#include "nodes/parsenodes.h"
#include "postmaster/postmaster.h"
#include "replication/slot.h"
#include "utils/acl.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"

/* Workers that always run: the walproposer, the janitor and that of files.c. */
#define WORKERS_OWN 3
/* These, two of subscriptions.c, and Postgres's own launcher of subscription workers. */
#define WORKERS_MIN 6

/* Without these settings, acknowledged commits could be lost. */
static const char *const fixed_settings[] = {
	"synchronous_standby_names",
	"restart_after_crash",
	"max_slot_wal_keep_size",
	"max_replication_slots",
	"max_wal_senders",
	"archive_mode",
	"data_sync_retry",
	NULL
};

/* The supervisor takes these from the configuration files at each start. */
static const char *const passed_on_settings[] = {
	"shared_preload_libraries",
	"track_commit_timestamp",
	"max_prepared_transactions",
	"wal_level",
	NULL
};

/* Settings on the command line that ALTER SYSTEM may only set to the value that they have, and why. */
static const struct
{
	const char *name;
	const char *why;
}			pointless_settings[] = {
	{"fsync", "The local files are a cache. Commits are as durable as the safekeepers' disks."},
	{"full_page_writes", "The local files are never recovered, so torn pages do no harm."},
	{"logging_collector", "The supervisor collects the log."},
	{"dynamic_library_path", "It leads to Ironpage's own library. Name other libraries by their full paths."},
};

static bool
is_among(const char *name, const char *const *names)
{
	for (; *names != NULL; names++)
		if (pg_strcasecmp(name, *names) == 0)
			return true;
	return false;
}

void
ironpage_settings_refuse_fixed(const VariableSetStmt *set)
{
	if (set == NULL || set->name == NULL)
		return;
	if (is_among(set->name, fixed_settings) || is_among(set->name, ironpage_newer_fixed_settings))
		ereport(ERROR,
				(errcode(ERRCODE_CANT_CHANGE_RUNTIME_PARAM),
				 errmsg("\"%s\" cannot be changed on an Ironpage endpoint", set->name),
				 errdetail("Ironpage relies on its value so that no acknowledged commit is lost.")));
}

static bool
has_value(const struct config_generic *variable, const char *value)
{
	bool		flag;

	if (variable->vartype == PGC_BOOL)
		return parse_bool(value, &flag) && flag == ((const struct config_bool *) variable)->reset_val;
	return strcmp(value, GetConfigOptionResetString(variable->name)) == 0;
}

static void
check_wal_level(const char *value)
{
	if (pg_strcasecmp(value, "minimal") == 0)
		ereport(ERROR,
				(errcode(ERRCODE_CANT_CHANGE_RUNTIME_PARAM),
				 errmsg("\"wal_level\" cannot be changed to minimal on an Ironpage endpoint"),
				 errdetail("With that value new relations are written without WAL, and pages come from WAL alone.")));
	if (pg_strcasecmp(value, "logical") != 0 && ReplicationSlotsComputeLogicalRestartLSN() != InvalidXLogRecPtr)
		ereport(WARNING,
				(errmsg("\"wal_level\" stays logical while the branch has logical replication slots"),
				 errhint("Drop them with pg_drop_replication_slot() before you restart the endpoint.")));
}

void
ironpage_settings_check_alter_system(VariableSetStmt *set)
{
	struct config_generic *variable;

	ironpage_settings_refuse_fixed(set);
	/* Postgres refuses a role without the right in its own words. */
	if (set->kind != VAR_SET_VALUE || pg_parameter_aclcheck(set->name, GetUserId(), ACL_ALTER_SYSTEM) != ACLCHECK_OK)
		return;
	if (pg_strcasecmp(set->name, "wal_level") == 0)
		check_wal_level(ExtractSetVariableArgs(set));
	variable = ironpage_find_variable(set->name);
	if (variable == NULL || variable->reset_source != PGC_S_ARGV || is_among(set->name, passed_on_settings) ||
		has_value(variable, ExtractSetVariableArgs(set)))
		return;
	for (int i = 0; i < lengthof(pointless_settings); i++)
		if (strcmp(variable->name, pointless_settings[i].name) == 0)
			ereport(ERROR,
					(errcode(ERRCODE_CANT_CHANGE_RUNTIME_PARAM),
					 errmsg("\"%s\" cannot be changed on an Ironpage endpoint", variable->name),
					 errdetail("%s", pointless_settings[i].why)));
	ereport(WARNING,
			(errmsg("the new value of \"%s\" has no effect on this endpoint", variable->name),
			 errdetail("Ironpage sets it on the server's command line, which overrides the configuration files."),
			 errhint("\"ironpage endpoint --help\" shows how an endpoint gets its address, its access rules and its size.")));
}

/*
 * Our workers must not take the places of parallel workers. And if there is too little room, Postgres leaves out workers,
 * and only logs it. Without the walproposer, commits would wait forever; without the janitor, the cache would only grow.
 */
static int
with_own_workers(int asked)
{
	return Min(Max(asked + WORKERS_OWN, WORKERS_MIN), MAX_BACKENDS);
}

static GucIntCheckHook stock_check_workers;

static bool
check_workers(int *value, void **extra, GucSource source)
{
	if (source == PGC_S_FILE)
		*value = with_own_workers(*value);
	return stock_check_workers == NULL || stock_check_workers(value, extra, source);
}

/* Does the same as preload_libraries() of the supervisor. */
static bool
check_libraries(char **value, void **extra, GucSource source)
{
	StringInfoData list;
	char	   *asked,
			   *rest,
			   *copy;

	if (source != PGC_S_FILE || *value == NULL)
		return true;
	initStringInfo(&list);
	appendStringInfoString(&list, "ironpage");
	asked = pstrdup(*value);
	for (char *name = strtok_r(asked, ",", &rest); name != NULL; name = strtok_r(NULL, ",", &rest))
	{
		char	   *end = name + strlen(name);

		while (isspace((unsigned char) *name))
			name++;
		while (end > name && isspace((unsigned char) end[-1]))
			*--end = '\0';
		if (*name != '\0' && strcmp(name, "ironpage") != 0)
			appendStringInfo(&list, ", %s", name);
	}
	copy = ironpage_guc_strdup(list.data);
	pfree(asked);
	pfree(list.data);
	if (copy == NULL)
		return false;
	ironpage_guc_free(*value);
	*value = copy;
	return true;
}

static char *defaults;

/* A reload gives a setting its boot_val once no file names it any more (ProcessConfigFileInternal, utils/misc/guc.c). */
static void
replace_defaults(void)
{
	char	   *list = pstrdup(defaults);
	char	   *rest;

	for (char *item = strtok_r(list, ",", &rest); item != NULL; item = strtok_r(NULL, ",", &rest))
	{
		char	   *name,
				   *value;
		struct config_generic *variable;

		ParseLongOption(item, &name, &value);
		variable = ironpage_find_variable(name);
		if (variable == NULL || variable->vartype != PGC_INT || value == NULL ||
			!parse_int(value, &((struct config_int *) variable)->boot_val, variable->flags, NULL))
			ereport(FATAL, (errcode(ERRCODE_INVALID_PARAMETER_VALUE), errmsg("\"%s\" in ironpage.defaults sets no integer", item)));
		SetConfigOption(name, value, PGC_POSTMASTER, PGC_S_DEFAULT);
	}
}

void
ironpage_settings_define(void)
{
	DefineCustomStringVariable("ironpage.defaults", "Defaults of Postgres's settings that follow the endpoint's size.",
							   "name=value of each, separated by commas. The configuration files override them.",
							   &defaults, "", PGC_POSTMASTER, 0, NULL, NULL, NULL);
}

/* Modules may still change settings at this point (PostmasterMain, postmaster/postmaster.c). */
void
ironpage_settings_init(void)
{
	struct config_int *workers = (struct config_int *) ironpage_find_variable("max_worker_processes");
	struct config_string *libraries = (struct config_string *) ironpage_find_variable("shared_preload_libraries");
	char		count[16];

	replace_defaults();
	snprintf(count, sizeof(count), "%d", with_own_workers(max_worker_processes));
	SetConfigOption("max_worker_processes", count, PGC_POSTMASTER, PGC_S_OVERRIDE);
	stock_check_workers = workers->check_hook;
	workers->check_hook = check_workers;
	/* Postgres has no check of its own for this one (utils/misc/guc_tables.c). */
	libraries->check_hook = check_libraries;
}
