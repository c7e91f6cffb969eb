/*
 * pool_settings.c: reads a session's settings from Postgres's variables, and puts those of another session in their place.
 *
 * Three parts describe them:
 *
 *   IPPART_DEFAULTS  what RESET returns to, if it comes from the startup packet, the role or the database
 *   IPPART_SETTINGS  what the session has set, and the custom settings that it has mentioned
 *   IPPART_REPORTED  the last ParameterStatus of each setting, as pairs of strings
 *
 * The first two are lists of Records, in the order of their names. Postgres has no hook for every change of a setting. So
 * each report looks at the source of every variable, which also finds what a function in C has set.
 */
#include "pool.h"
#include "port.h"

#include "catalog/pg_authid.h"
#include "libpq/pqformat.h"
#include "mb/pg_wchar.h"
#include "miscadmin.h"
#include "utils/builtins.h"
#include "utils/guc_tables.h"
#include "utils/memutils.h"

/* Postgres 15 sorts all its variables for each new one, so a switch would take seconds with thousands. */
#define PLACEHOLDERS_MAX 256

typedef struct config_generic Variable;

typedef struct Record
{
	const char *name;
	const char *value;			/* NULL: a custom setting without a value */
	GucSource	source;
	GucContext	context;		/* with `role`: the rights with which it was set */
	Oid			role;
	bool		is_placeholder; /* no library had checked the value */
	Oid			named_role;		/* for `role` and `session_authorization`: whom the value meant */
} Record;

typedef enum Which
{
	PRESENT_VALUE,
	RESET_VALUE
} Which;

typedef struct Variables
{
	Variable  **items;
	int			count;
} Variables;

/* The lists are made again when Postgres's variables come or go. */
static MemoryContext lists_context;
static int	listed_count;
static Variables settable;		/* those that a session can change, without placeholders */
static Variables reported;
/* A library replaces the placeholders of its settings, and frees them (define_custom_variable). So we only keep names. */
static List *placeholders;

/* The values that a session gets without any defaults of its own. Variables that are not listed have their boot value. */
static StringInfoData base;
static bool has_sent_status;

/* Literals and operators are resolved under these settings. search_path must be the first. */
static const char *const parser_names[] = {
	"search_path", "TimeZone", "DateStyle", "IntervalStyle", "timezone_abbreviations", "lc_monetary", "xmloption",
	"array_nulls", "transform_null_equals"
};
static Variable *parser_variables[lengthof(parser_names)];
static Variable *role_variable;
static Variable *authorization_variable;

/* ---- variables ---- */

static bool
is_placeholder(const Variable *variable)
{
	return variable != NULL && (variable->flags & GUC_CUSTOM_PLACEHOLDER) != 0;
}

/* RESET ALL spares the settings of a single transaction, the seed, and the two roles. Only the roles are a session's values. */
static bool
is_settable(const Variable *variable)
{
	if (variable->context < PGC_SU_BACKEND)
		return false;
	return (variable->flags & GUC_NO_RESET_ALL) == 0 || variable == role_variable || variable == authorization_variable;
}

static bool
are_lists_current(void)
{
	ListCell   *cell;

	if (listed_count != ironpage_variable_count())
		return false;
	foreach(cell, placeholders)
		if (!is_placeholder(ironpage_find_variable(lfirst(cell))))
			return false;
	return true;
}

static void
update_lists(void)
{
	MemoryContext outer;
	Variable  **all;

	if (are_lists_current())
		return;
	MemoryContextReset(lists_context);
	outer = MemoryContextSwitchTo(lists_context);
	all = ironpage_variables(&listed_count);
	settable = (Variables) {palloc(listed_count * sizeof(Variable *))};
	reported = (Variables) {palloc(listed_count * sizeof(Variable *))};
	placeholders = NIL;
	for (int i = 0; i < listed_count; i++)
	{
		if (is_placeholder(all[i]))
			placeholders = lappend(placeholders, pstrdup(all[i]->name));
		else if (is_settable(all[i]))
			settable.items[settable.count++] = all[i];
		if ((all[i]->flags & GUC_REPORT) != 0)
			reported.items[reported.count++] = all[i];
	}
	MemoryContextSwitchTo(outer);
}

/* Returns a text that sets exactly this value. SHOW would round floating-point numbers. */
static const char *
text_of(Variable *variable, Which which)
{
#define VALUE(type) (which == RESET_VALUE ? ((struct type *) variable)->reset_val : *((struct type *) variable)->variable)
	static char number[32];

	switch (variable->vartype)
	{
		case PGC_BOOL:
			return VALUE(config_bool) ? "on" : "off";
		case PGC_INT:
			pg_ltoa(VALUE(config_int), number);
			return number;
		case PGC_REAL:
			snprintf(number, sizeof(number), "%.17g", VALUE(config_real));
			return number;
		case PGC_ENUM:
			return config_enum_lookup_by_value((struct config_enum *) variable, VALUE(config_enum));
		case PGC_STRING:
			return VALUE(config_string);
	}
	elog(FATAL, "setting \"%s\" has an unknown type", variable->name);
#undef VALUE
}

/* ---- records ---- */

static void
append_record(StringInfo to, Record record)
{
	ironpage_append_string(to, record.name);
	pq_sendbyte(to, record.source);
	pq_sendbyte(to, record.context);
	pq_sendint32(to, record.role);
	pq_sendbyte(to, record.is_placeholder);
	pq_sendint32(to, record.named_role);
	pq_sendbyte(to, record.value != NULL);
	if (record.value != NULL)
		ironpage_append_string(to, record.value);
}

/* Returns InvalidOid for other variables, and for the role "none". */
static Oid
role_named_by(const Variable *variable)
{
	return variable == role_variable ? GetCurrentRoleId() : variable == authorization_variable ? GetSessionUserId() : InvalidOid;
}

/* Reset values are only recorded while they are the present ones. */
static Record
record_of(Variable *it, Which which)
{
	Record		record = {it->name, text_of(it, which), it->source, it->scontext, it->srole, is_placeholder(it), role_named_by(it)};

	if (which == RESET_VALUE)
	{
		record.source = it->reset_source;
		record.context = it->reset_scontext;
		record.role = it->reset_srole;
	}
	return record;
}

static bool
next_record(StringInfo records, Record *record)
{
	if (records->cursor == records->len)
		return false;
	record->name = pq_getmsgrawstring(records);
	record->source = pq_getmsgbyte(records);
	record->context = pq_getmsgbyte(records);
	record->role = pq_getmsgint(records, 4);
	record->is_placeholder = pq_getmsgbyte(records);
	record->named_role = pq_getmsgint(records, 4);
	record->value = pq_getmsgbyte(records) ? pq_getmsgrawstring(records) : NULL;
	return true;
}

#define foreach_record(record, records) \
	for (StringInfoData record##_reader = ironpage_reader((records)->data, (records)->len); next_record(&record##_reader, &record);)

static bool
find_record(const StringInfoData *records, const char *name, Record *found)
{
	Record		record;

	foreach_record(record, records)
		if (strcmp(record.name, name) == 0)
		{
			*found = record;
			return true;
		}
	return false;
}

static bool
has_record(const StringInfoData *records, const Record *wanted)
{
	Record		it;

	if (!find_record(records, wanted->name, &it) || (it.value == NULL) != (wanted->value == NULL))
		return false;
	return it.source == wanted->source && it.context == wanted->context && it.role == wanted->role &&
		it.named_role == wanted->named_role && (it.value == NULL || strcmp(it.value, wanted->value) == 0);
}

static bool
comes_from_login(GucSource source)
{
	return source >= PGC_S_GLOBAL && source <= PGC_S_CLIENT;
}

static bool
comes_from_server(GucSource source)
{
	return source > PGC_S_DEFAULT && source < PGC_S_GLOBAL;
}

static void
append_reset_values(StringInfo to, bool (*is_wanted) (GucSource))
{
	ListCell   *cell;

	update_lists();
	for (int i = 0; i < settable.count; i++)
		if (is_wanted(settable.items[i]->reset_source))
			append_record(to, record_of(settable.items[i], RESET_VALUE));
	foreach(cell, placeholders)
	{
		Variable   *variable = ironpage_find_variable(lfirst(cell));

		if (is_wanted(variable->reset_source))
			append_record(to, record_of(variable, RESET_VALUE));
	}
}

/* A custom setting that was only mentioned reads as '' instead of NULL. It gets a record without a value. */
static void
append_session_values(StringInfo to)
{
	ListCell   *cell;

	update_lists();
	for (int i = 0; i < settable.count; i++)
		if (unlikely(settable.items[i]->source == PGC_S_SESSION))
			append_record(to, record_of(settable.items[i], PRESENT_VALUE));
	foreach(cell, placeholders)
	{
		Variable   *variable = ironpage_find_variable(lfirst(cell));

		if (variable->source == PGC_S_SESSION)
			append_record(to, record_of(variable, PRESENT_VALUE));
		else if (variable->reset_source == PGC_S_DEFAULT)
			append_record(to, (Record) {variable->name, NULL, PGC_S_DEFAULT, PGC_USERSET,.is_placeholder = true});
	}
}

/* ---- changing values ---- */

static void
explain_failure(void *name)
{
	errcontext("while moving the session's setting \"%s\" to another backend of the pool; connect again", (char *) name);
}

/*
 * Postgres reads catalogs to check the right to a setting that is not open to all (set_config_option_ext), and in three check
 * hooks. Its other hooks work outside a transaction, and then accept what they have accepted before (commands/variable.c).
 * Nothing is known about the hooks of a library.
 */
static bool
needs_transaction(const Record *record, const Variable *variable)
{
	if (variable == NULL || is_placeholder(variable))
		return false;
	if (variable->context != PGC_USERSET || strchr(variable->name, GUC_QUALIFIER_SEPARATOR) != NULL)
		return true;
	if (record->value != NULL && strcmp(variable->name, "client_encoding") == 0)
		return PrepareClientEncoding(pg_char_to_encoding(record->value)) < 0;
	return OidIsValid(record->named_role);
}

/*
 * This backend may have loaded the library of a placeholder, and the library may refuse the value. Postgres would then drop the
 * value with a warning too (define_custom_variable).
 *
 * Postgres has cut a name to 63 bytes before its check hook ran, and must not cut it again: since version 16, the hook of
 * application_name turns each byte beyond ASCII into four (pg_clean_ascii, common/string.c).
 */
static void
set(const Record *record)
{
	ErrorContextCallback callback = {error_context_stack, explain_failure, (void *) record->name};
	Variable   *variable = ironpage_find_variable(record->name);
	bool		in_transaction = needs_transaction(record, variable);
	bool		is_name = variable != NULL && (variable->flags & GUC_IS_NAME) != 0;

	error_context_stack = &callback;
	if (in_transaction)
		ironpage_begin_own_transaction();
	if (is_name)
		variable->flags &= ~GUC_IS_NAME;
	(void) set_config_option_ext(record->name, record->value, record->context, record->source, record->role, GUC_ACTION_SET,
								 true, record->is_placeholder ? WARNING : ERROR, true);
	if (is_name)
		variable->flags |= GUC_IS_NAME;
	if (OidIsValid(record->named_role) && role_named_by(variable) != record->named_role)
		ereport(ERROR, (errcode(ERRCODE_INVALID_PARAMETER_VALUE), errmsg("role \"%s\" is now another role", record->value)));
	if (in_transaction)
		ironpage_end_own_transaction();
	error_context_stack = callback.previous;
}

/* This also creates the placeholder of a custom setting. */
static void
reset(const Record *record)
{
	set(&(Record) {record->name, NULL, PGC_S_SESSION, PGC_SUSET, BOOTSTRAP_SUPERUSERID, record->is_placeholder});
}

/* Sets the value that RESET returns to, even if the present one has a source of higher priority. */
static void
set_default(const Record *record)
{
	Variable   *variable = ironpage_find_variable(record->name);

	if (variable != NULL)
		ironpage_forget_source(variable);
	set(record);
}

static void
reset_session_values(void)
{
	Record		record;

	foreach_record(record, &ironpage_parts[IPPART_SETTINGS])
		if (record.source == PGC_S_SESSION)
			reset(&record);
}

static void
switch_defaults(const StringInfoData *old, const StringInfoData *new)
{
	Record		record;
	Record		other;

	foreach_record(record, old)
	{
		/* The old value must go even if a new one follows, because that may be refused. */
		if (has_record(new, &record))
			continue;
		if (!find_record(&base, record.name, &other))
			other = (Record) {record.name, NULL, PGC_S_DEFAULT, PGC_POSTMASTER, BOOTSTRAP_SUPERUSERID, record.is_placeholder};
		set_default(&other);
	}
	foreach_record(record, new)
		if (!has_record(old, &record))
			set_default(&record);
}

static void
remove_placeholders(const StringInfoData *settings)
{
	ListCell   *cell;
	Record		record;

	update_lists();
	foreach(cell, placeholders)
	{
		Variable   *variable = ironpage_find_variable(lfirst(cell));

		if (variable->reset_source == PGC_S_DEFAULT && !find_record(settings, variable->name, &record))
			ironpage_remove_placeholder(variable);
	}
}

/* Whether the role may be set depends on the session's user, so that comes first. */
static void
set_session_values(const StringInfoData *settings)
{
	Record		record;

	foreach_record(record, settings)
	{
		if (record.source != PGC_S_SESSION)
			reset(&record);
		else if (strcmp(record.name, "role") != 0)
			set(&record);
	}
	if (find_record(settings, "role", &record))
		set(&record);
}

void
ironpage_settings_switch(const StringInfoData *defaults, const StringInfoData *settings)
{
	if (ironpage_same_bytes(defaults, &ironpage_parts[IPPART_DEFAULTS]) &&
		ironpage_same_bytes(settings, &ironpage_parts[IPPART_SETTINGS]))
		return;
	reset_session_values();
	switch_defaults(&ironpage_parts[IPPART_DEFAULTS], defaults);
	remove_placeholders(settings);
	set_session_values(settings);
}

/* ---- reports ---- */

void
ironpage_settings_note_status(void)
{
	has_sent_status = true;
}

static void
append_status(StringInfo to)
{
	update_lists();
	for (int i = 0; i < reported.count; i++)
		if (reported.items[i]->last_reported != NULL)
		{
			ironpage_append_string(to, reported.items[i]->name);
			ironpage_append_string(to, reported.items[i]->last_reported);
		}
}

static bool
was_told(const char *name, const char *value)
{
	StringInfoData told = ironpage_reader(ironpage_parts[IPPART_REPORTED].data, ironpage_parts[IPPART_REPORTED].len);

	while (told.cursor < told.len)
	{
		bool		has_name = strcmp(pq_getmsgrawstring(&told), name) == 0;

		if (strcmp(pq_getmsgrawstring(&told), value) == 0 && has_name)
			return true;
	}
	return false;
}

/* The values differ for a new client, and after a reload or a restart with other settings. */
void
ironpage_settings_tell_client(void)
{
	bool		was_muted = ironpage_stream_mute(true);
	StringInfoData status;

	ReportChangedGUCOptions();
	ironpage_stream_mute(was_muted);
	has_sent_status = false;
	initStringInfo(&status);
	append_status(&status);
	if (ironpage_same_bytes(&status, &ironpage_parts[IPPART_REPORTED]))
		return;
	while (status.cursor < status.len)
	{
		const char *name = pq_getmsgrawstring(&status);
		const char *value = pq_getmsgrawstring(&status);
		StringInfoData message;

		if (was_told(name, value))
			continue;
		pq_beginmessage(&message, 'S');
		pq_sendstring(&message, name);
		pq_sendstring(&message, value);
		pq_endmessage(&message);
	}
	ironpage_pool_update(IPPART_REPORTED, &status);
}

void
ironpage_settings_logged_in(void)
{
	StringInfoData defaults;

	initStringInfo(&defaults);
	append_reset_values(&defaults, comes_from_login);
	ironpage_pool_update(IPPART_DEFAULTS, &defaults);
}

uint32
ironpage_settings_report(void)
{
	StringInfoData part;

	initStringInfo(&part);
	append_session_values(&part);
	if (ironpage_pool_update(IPPART_SETTINGS, &part))
		ironpage_caches_note_settings();
	if (has_sent_status)
	{
		resetStringInfo(&part);
		append_status(&part);
		ironpage_pool_update(IPPART_REPORTED, &part);
		has_sent_status = false;
	}
	return list_length(placeholders) > PLACEHOLDERS_MAX ? IPPIN_LARGE_STATE : 0;
}

/* ---- for cached plans ---- */

void
ironpage_settings_describe_session(StringInfo to)
{
	Record		record;

	for (IronpagePart part = IPPART_DEFAULTS; part <= IPPART_SETTINGS; part++)
		foreach_record(record, &ironpage_parts[part])
			if (!record.is_placeholder && strcmp(record.name, "application_name") != 0)
				append_record(to, record);
}

void
ironpage_settings_describe_parser(StringInfo to)
{
	for (int i = 0; i < lengthof(parser_variables); i++)
		ironpage_append_string(to, text_of(parser_variables[i], PRESENT_VALUE));
}

bool
ironpage_settings_parser_is_local(void)
{
	for (int i = 1; i < lengthof(parser_variables); i++)
		for (const GucStack *level = parser_variables[i]->stack; level != NULL; level = level->prev)
			if (level->state == GUC_LOCAL || level->state == GUC_SET_LOCAL)
				return true;
	return false;
}

void
ironpage_settings_skip_parser(StringInfo described)
{
	for (int i = 0; i < lengthof(parser_variables); i++)
		(void) pq_getmsgrawstring(described);
}

int
ironpage_settings_push_parser(const StringInfoData *described)
{
	StringInfoData values = ironpage_reader(described->data, described->len);
	int			level;

	if (strcmp(pq_getmsgrawstring(&values), text_of(parser_variables[0], PRESENT_VALUE)) != 0)
		return 0;
	level = NewGUCNestLevel();
	for (int i = 1; i < lengthof(parser_variables); i++)
	{
		const char *value = pq_getmsgrawstring(&values);

		if (strcmp(value, text_of(parser_variables[i], PRESENT_VALUE)) != 0)
			(void) set_config_option(parser_names[i], value, PGC_USERSET, PGC_S_SESSION, GUC_ACTION_SAVE, true, ERROR, false);
	}
	return level;
}

/* ---- the start ---- */

/* The defaults of the role and the database are not applied yet. Afterwards, Postgres no longer knows the values under them. */
void
ironpage_settings_install(void)
{
	lists_context = AllocSetContextCreate(ironpage_pool_context, "ironpage variables", ALLOCSET_DEFAULT_SIZES);
	role_variable = ironpage_find_variable("role");
	authorization_variable = ironpage_find_variable("session_authorization");
	for (int i = 0; i < lengthof(parser_names); i++)
		parser_variables[i] = ironpage_find_variable(parser_names[i]);
	initStringInfo(&base);
	append_reset_values(&base, comes_from_server);
}

void
ironpage_settings_started(void)
{
	StringInfoData early = base;
	Record		record;

	/* Of two records for one name, the first counts. */
	initStringInfo(&base);
	append_reset_values(&base, comes_from_server);
	/* CheckMyDatabase (utils/init/postinit.c) has set this default in between, and one of the role may hide it now. */
	if (!find_record(&early, "client_encoding", &record) || record.source == PGC_S_DYNAMIC_DEFAULT)
		append_record(&base, (Record) {"client_encoding", GetDatabaseEncodingName(), PGC_S_DYNAMIC_DEFAULT, PGC_BACKEND,
									   BOOTSTRAP_SUPERUSERID});
	appendBinaryStringInfo(&base, early.data, early.len);
	append_reset_values(&ironpage_parts[IPPART_DEFAULTS], comes_from_login);
	append_session_values(&ironpage_parts[IPPART_SETTINGS]);
}
