/*
 * pool_statements.c: lets the protocol's prepared statements follow their session from backend to backend.
 *
 * A switch only brings a directory of the session's names. A statement is restored when a message or a command names it,
 * and is then an ordinary one of Postgres, under the client's own name. At the next switch its plan is parked, and any
 * session with an equal definition gets it from there.
 */
#include "pool.h"

#include "commands/prepare.h"
#include "common/string.h"
#include "libpq/pqformat.h"
#include "mb/pg_wchar.h"
#include "parser/analyze.h"
#include "parser/parse_param.h"
#include "parser/parser.h"
#include "utils/guc.h"
#include "utils/memutils.h"

/* A small plan takes some 20 kB. */
#define PARKED_BYTES_MAX (12 * 1024 * 1024)
/* Each switch sends all names of a session, and perhaps all definitions. A session with more is pinned. */
#define REPORTED_MAX 4096
#define REPORTED_BYTES_MAX (8 * 1024 * 1024)

/* An entry of the directory has these fields, then the name and its final zero. */
typedef struct Entry
{
	uint8		id[IRONPAGE_DIGEST_SIZE];	/* the digest of its definition */
	uint8		prepared_at[sizeof(TimestampTz)];
	uint8		name_length;
	char		name[];
} Entry;

typedef enum Place
{
	NAMED,						/* in Postgres's table of prepared statements */
	UNNAMED,					/* Postgres's unnamed statement, if it belongs to the present session */
	PARKED,
	ABANDONED					/* the unnamed statement of an earlier session, or one that is being dropped */
} Place;

/* What we know about a CachedPlanSource. It is in the source's memory, and so ends with it. */
typedef struct Statement
{
	CachedPlanSource *source;
	IronpageOrigin origin;
	Place		place;
	dlist_node	link;			/* in `named` or `parked` */
	char		name[NAMEDATALEN];
	uint8		id[IRONPAGE_DIGEST_SIZE];
	Size		parked_bytes;
	bool		is_shared;		/* it may be parked */
	int			reported_bytes; /* of the definition that the pool has under this name; 0 if it has none */
	bool		is_changed;		/* the pool lacks its present definition */
	bool		keeps_meaning;	/* only the pool has made it invalid, as far as this backend knows */
	MemoryContextCallback at_drop;
} Statement;

typedef struct Definition
{
	uint8		id[IRONPAGE_DIGEST_SIZE];
	StringInfoData bytes;
} Definition;

typedef struct Parking
{
	uint8		id[IRONPAGE_DIGEST_SIZE];
	Statement  *statement;
} Parking;

static post_parse_analyze_hook_type previous_post_parse_analyze;

/* Postgres's own: `prepared_queries` of commands/prepare.c, and the head of `saved_plan_list` of utils/cache/plancache.c. */
static HTAB *prepared;
static dlist_node *saved_sources;

/* The pool fills this table, and decides when it is emptied. */
static MemoryContext definitions_context;
static HTAB *definitions;

/* The session's statements that are not restored yet. A restored one's entry stays, with an empty name. */
static StringInfoData directory;
static dlist_head named = DLIST_STATIC_INIT(named);
static int	named_count;
/* The names that the pool has to drop, each with a final zero. */
static StringInfoData closed;
static bool has_changes;
static bool has_oversized;

/* Postgres's unnamed statement. While `is_unnamed_stored`, the session's own is only in IPPART_UNNAMED. */
static Statement *unnamed;
static bool is_unnamed_stored;
static bool is_parsing_unnamed;

static HTAB *parkings;
static dlist_head parked = DLIST_STATIC_INIT(parked);	/* the least recently used first */
static Size parked_bytes;

/* The statement that Postgres is analysing under its earlier settings, and the GUC nest level of those. */
static Statement *analysed;
static int	analysed_level;

static MemoryContext scratch;

static HTAB *
create_table(const char *name, Size entry_size, MemoryContext context)
{
	HASHCTL		control = {.keysize = IRONPAGE_DIGEST_SIZE,.entrysize = entry_size,.hcxt = context};

	return hash_create(name, 64, &control, HASH_ELEM | HASH_BLOBS | HASH_CONTEXT);
}

#define foreach_entry(entry) \
	for (Entry *entry = (Entry *) directory.data; (char *) entry < directory.data + directory.len; \
		 entry = (Entry *) (entry->name + entry->name_length + 1))

/* ---- following Postgres's statements ---- */

static void
move_to(Statement *statement, Place place)
{
	if (statement->place == NAMED || statement->place == PARKED)
		dlist_delete(&statement->link);
	if (statement->place == PARKED)
	{
		hash_search(parkings, statement->id, HASH_REMOVE, NULL);
		parked_bytes -= statement->parked_bytes;
	}
	named_count += (place == NAMED) - (statement->place == NAMED);
	statement->place = place;
	if (place == NAMED || place == PARKED)
		dlist_push_tail(place == NAMED ? &named : &parked, &statement->link);
}

static const StringInfoData *
definition_of(const uint8 *id)
{
	Definition *definition = hash_search(definitions, id, HASH_FIND, NULL);

	if (definition == NULL)
		elog(FATAL, "the pool has not sent the definition of a prepared statement");
	return &definition->bytes;
}

static void
note_drop(void *argument)
{
	Statement  *statement = argument;

	if (statement->place == NAMED && statement->reported_bytes > 0)
		ironpage_append_string(&closed, statement->name);
	has_changes |= statement->place == NAMED;
	if (statement == unnamed)
		unnamed = NULL;
	if (statement == analysed)
		analysed = NULL;
	move_to(statement, ABANDONED);
}

/* Postgres calls this before it analyses one of our statements again (RevalidateCachedQuery). */
static void
before_analysis(ParseState *state, void *argument)
{
	Statement  *statement = argument;

	setup_parse_fixed_parameters(state, statement->source->param_types, statement->source->num_params);
	if (statement->keeps_meaning && ironpage_meaning_holds(&statement->origin.meaning))
		analysed_level = ironpage_settings_push_parser(&statement->origin.meaning);
	else
	{
		analysed_level = 0;
		resetStringInfo(&statement->origin.meaning);
	}
	analysed = statement;
	statement->is_changed = has_changes = true;
}

static void
after_analysis(ParseState *state, Query *query, JumbleState *jumble)
{
	if (analysed != NULL && state->p_sourcetext == analysed->source->query_string)
	{
		resetStringInfo(&analysed->origin.meaning);
		ironpage_meaning_of_query(&analysed->origin.meaning, query, state->p_sourcetext);
		if (analysed_level != 0)
			AtEOXact_GUC(true, analysed_level);
		analysed->keeps_meaning = false;
		analysed = NULL;
	}
	/* Postgres looks up the statement of an EXECUTE before it runs the command (UtilityReturnsTuples). */
	if (query->utilityStmt != NULL)
		ironpage_statements_before_command(query->utilityStmt);
	if (previous_post_parse_analyze)
		previous_post_parse_analyze(state, query, jumble);
}

static Statement *
follow(CachedPlanSource *source)
{
	MemoryContext outer = MemoryContextSwitchTo(source->context);
	Statement  *statement = palloc0(sizeof(Statement));

	statement->source = source;
	statement->place = ABANDONED;
	statement->origin.meaning = (StringInfoData) {.data = palloc0(128),.maxlen = 128};
	statement->at_drop = (MemoryContextCallback) {.func = note_drop,.arg = statement};
	MemoryContextRegisterResetCallback(source->context, &statement->at_drop);
	source->parserSetup = before_analysis;
	source->parserSetupArg = statement;
	MemoryContextSwitchTo(outer);
	return statement;
}

/* Returns NULL for the unnamed statement. Postgres has cut the name, and converted it to the server's encoding. */
static const char *
name_of(const CachedPlanSource *source)
{
	HASH_SEQ_STATUS scan;
	PreparedStatement *entry;

	if (is_parsing_unnamed)
		return NULL;
	hash_seq_init(&scan, prepared);
	while ((entry = hash_seq_search(&scan)) != NULL)
		if (entry->plansource == source)
		{
			hash_seq_term(&scan);
			return entry->stmt_name;
		}
	return NULL;
}

/* ---- restoring ---- */

static void
read_definition(Statement *statement, const StringInfoData *definition)
{
	MemoryContext outer = MemoryContextSwitchTo(scratch);

	statement->is_shared = ironpage_definition_read(ironpage_reader(definition->data, definition->len), statement->source,
													&statement->origin);
	statement->keeps_meaning = true;
	MemoryContextSwitchTo(outer);
	MemoryContextReset(scratch);
}

/* The same as Postgres makes of a Parse without a query (exec_parse_message). */
static CachedPlanSource *
create_empty_source(void)
{
	CachedPlanSource *source = CreateCachedPlan(NULL, "", CMDTAG_UNKNOWN);

	CompleteCachedPlan(source, NIL, NULL, NULL, 0, NULL, NULL, CURSOR_OPT_PARALLEL_OK, true);
	return source;
}

static Statement *
statement_for(const uint8 *id)
{
	Parking    *parking = hash_search(parkings, id, HASH_FIND, NULL);
	Statement  *statement;

	if (parking != NULL)
	{
		parking->statement->keeps_meaning = !parking->statement->source->is_valid;
		return parking->statement;
	}
	statement = follow(create_empty_source());
	memcpy(statement->id, id, IRONPAGE_DIGEST_SIZE);
	read_definition(statement, definition_of(id));
	SaveCachedPlan(statement->source);
	return statement;
}

static void
restore(Entry *entry)
{
	Statement  *statement = statement_for(entry->id);
	PreparedStatement *slot = hash_search(prepared, entry->name, HASH_ENTER, NULL);

	slot->plansource = statement->source;
	slot->from_sql = false;
	memcpy(&slot->prepare_time, entry->prepared_at, sizeof(slot->prepare_time));
	move_to(statement, NAMED);
	strlcpy(statement->name, entry->name, sizeof(statement->name));
	statement->reported_bytes = definition_of(entry->id)->len;
	entry->name[0] = '\0';
}

void
ironpage_statements_restore_all(void)
{
	foreach_entry(entry)
		if (entry->name[0] != '\0')
			restore(entry);
}

/* Postgres compares only the first 63 bytes of a name. Returns NULL if the session has no such statement. */
static PreparedStatement *
restore_named(const char *name)
{
	PreparedStatement *slot = hash_search(prepared, name, HASH_FIND, NULL);
	int			length = strnlen(name, NAMEDATALEN - 1);

	if (slot != NULL)
		return slot;
	foreach_entry(entry)
		if (entry->name_length == length && memcmp(entry->name, name, length) == 0)
		{
			restore(entry);
			return hash_search(prepared, name, HASH_FIND, NULL);
		}
	return NULL;
}

/* Only a message can replace or drop Postgres's unnamed statement, because its variable is static (tcop/postgres.c). */
static void
restore_unnamed(void)
{
	if (is_unnamed_stored)
		ironpage_stream_inject('P', "\0\0\0", 4);
	else if (unnamed != NULL && unnamed->place == ABANDONED)
		ironpage_stream_inject('C', "S", 2);
	else if (unnamed != NULL && unnamed->source->raw_parse_tree != NULL)
		ironpage_statements_before_command(unnamed->source->raw_parse_tree->stmt);
}

/* Converting the name could fail, and Postgres has to raise that error itself. */
static bool
needs_conversion(const char *name)
{
	return pg_get_client_encoding() != GetDatabaseEncoding() && !pg_is_ascii(name);
}

void
ironpage_statements_before(char type, const char *name)
{
	bool		is_use = type == 'B' || type == 'D';
	PreparedStatement *slot;

	is_parsing_unnamed = type == 'P' && name != NULL && name[0] == '\0';
	if (is_use && (name == NULL || name[0] != '\0'))
		ironpage_caches_check();
	if (name == NULL || needs_conversion(name))
	{
		ironpage_statements_restore_all();
		if (name == NULL && type == 'B')
			restore_unnamed();
	}
	else if (name[0] != '\0')
	{
		slot = restore_named(name);
		if (slot != NULL && is_use && slot->plansource->raw_parse_tree != NULL)
			ironpage_statements_before_command(slot->plansource->raw_parse_tree->stmt);
	}
	else if (is_use)
		restore_unnamed();
	else
		is_unnamed_stored = false;
}

void
ironpage_statements_before_command(Node *command)
{
	const char *name = NULL;

	switch (command != NULL ? nodeTag(command) : T_Invalid)
	{
		case T_ExecuteStmt:
			ironpage_caches_check();
			name = ((ExecuteStmt *) command)->name;
			break;
		case T_PrepareStmt:
			/* After a flush, Postgres would analyse its statement under other settings. */
			ironpage_caches_claim();
			name = ((PrepareStmt *) command)->name;
			break;
		case T_DeallocateStmt:
			name = ((DeallocateStmt *) command)->name;
			break;
		case T_ExplainStmt:
			ironpage_statements_before_command(((ExplainStmt *) command)->query);
			break;
		case T_CreateTableAsStmt:
			ironpage_statements_before_command(((CreateTableAsStmt *) command)->query);
			break;
		case T_Query:
			ironpage_statements_before_command(((Query *) command)->utilityStmt);
			break;
		default:
			break;
	}
	if (name != NULL)
		(void) restore_named(name);
}

/* The source that Postgres has just saved is the last of its list. */
void
ironpage_statements_parsed(bool was_injected)
{
	CachedPlanSource *source = dlist_container(CachedPlanSource, node, saved_sources->prev);
	Statement  *statement = follow(source);
	const char *name = was_injected ? NULL : name_of(source);

	move_to(statement, name != NULL ? NAMED : UNNAMED);
	if (name != NULL)
		strlcpy(statement->name, name, sizeof(statement->name));
	else
		unnamed = statement;
	if (was_injected)
	{
		read_definition(statement, &ironpage_parts[IPPART_UNNAMED]);
		is_unnamed_stored = false;
		return;
	}
	statement->origin.standard_strings = standard_conforming_strings;
	ironpage_meaning_of_source(&statement->origin.meaning, source);
	statement->is_changed = true;
	has_changes |= name != NULL;
}

void
ironpage_statements_drop_all(void)
{
	foreach_entry(entry)
		if (entry->name[0] != '\0')
		{
			ironpage_append_string(&closed, entry->name);
			has_changes = true;
		}
	resetStringInfo(&directory);
}

void
ironpage_statements_keep_meaning(void)
{
	dlist_iter	iterator;

	dlist_foreach(iterator, &named)
	{
		Statement  *statement = dlist_container(Statement, link, iterator.cur);

		statement->keeps_meaning |= statement->source->is_valid;
	}
	if (unnamed != NULL)
		unnamed->keeps_meaning |= unnamed->source->is_valid;
}

void
ironpage_statements_forget_meaning(void)
{
	dlist_iter	iterator;

	ironpage_statements_restore_all();
	dlist_foreach(iterator, &named)
	{
		Statement  *statement = dlist_container(Statement, link, iterator.cur);

		resetStringInfo(&statement->origin.meaning);
		statement->is_changed = has_changes = true;
	}
}

/* ---- reports ---- */

/* What the pool still takes of this session. */
typedef struct Allowance
{
	int			count;
	int			bytes;
} Allowance;

static Allowance
allowance_left(void)
{
	Allowance	left = {REPORTED_MAX, REPORTED_BYTES_MAX};
	dlist_iter	iterator;

	foreach_entry(entry)
		if (entry->name[0] != '\0')
			left = (Allowance) {left.count - 1, left.bytes - definition_of(entry->id)->len};
	dlist_foreach(iterator, &named)
	{
		int			bytes = dlist_container(Statement, link, iterator.cur)->reported_bytes;

		left = (Allowance) {left.count - (bytes > 0), left.bytes - bytes};
	}
	return left;
}

/* Returns false if it is too large for the pool. `left` is NULL if the pool has the name already. */
static bool
report_named(Statement *statement, Allowance *left)
{
	PreparedStatement *slot = hash_search(prepared, statement->name, HASH_FIND, NULL);
	StringInfoData definition;
	StringInfoData note;
	uint8		id[IRONPAGE_DIGEST_SIZE];

	if (left != NULL && (left->count <= 0 || strlen(statement->source->query_string) > Min(Max(left->bytes, 0), IRONPAGE_POOL_BYTES_MAX)))
		return false;
	initStringInfo(&definition);
	statement->is_shared = ironpage_definition_write(&definition, statement->source, &statement->origin, true);
	if (definition.len > IRONPAGE_POOL_BYTES_MAX)
		return false;
	if (ironpage_rs_digest(definition.data, definition.len, id) != 0)
		elog(FATAL, "could not compute the digest of a prepared statement");
	if (left != NULL || memcmp(id, statement->id, sizeof(id)) != 0)
	{
		initStringInfo(&note);
		pq_sendbytes(&note, (char *) id, sizeof(id));
		pq_sendbytes(&note, (char *) &slot->prepare_time, sizeof(slot->prepare_time));
		ironpage_append_string(&note, statement->name);
		pq_sendbytes(&note, definition.data, definition.len);
		ironpage_stream_note(IPNOTE_PREPARED, note.data, note.len);
	}
	memcpy(statement->id, id, sizeof(id));
	if (left != NULL)
		*left = (Allowance) {left->count - 1, left->bytes - definition.len};
	statement->reported_bytes = definition.len;
	statement->is_changed = false;
	return true;
}

static void
report_all_named(void)
{
	dlist_iter	iterator;
	Allowance	left;
	bool		knows_left = false;

	while (closed.cursor < closed.len)
	{
		const char *name = pq_getmsgrawstring(&closed);

		ironpage_stream_note(IPNOTE_CLOSED, name, strlen(name));
	}
	resetStringInfo(&closed);
	has_changes = has_oversized = false;
	dlist_foreach(iterator, &named)
	{
		Statement  *statement = dlist_container(Statement, link, iterator.cur);
		bool		is_new = statement->reported_bytes == 0;

		if (is_new && !knows_left)
			left = allowance_left();
		knows_left |= is_new;
		if (statement->is_changed && !report_named(statement, is_new ? &left : NULL))
			has_oversized = true;
	}
}

/* Returns false if it is too large for the pool. */
static bool
report_unnamed(void)
{
	bool		exists = unnamed != NULL && unnamed->place == UNNAMED;
	StringInfoData definition;

	if (is_unnamed_stored || (exists && !unnamed->is_changed))
		return true;
	if (exists && strlen(unnamed->source->query_string) > IRONPAGE_POOL_BYTES_MAX)
		return false;
	initStringInfo(&definition);
	if (exists)
	{
		(void) ironpage_definition_write(&definition, unnamed->source, &unnamed->origin, false);
		unnamed->is_changed = false;
	}
	ironpage_pool_update(IPPART_UNNAMED, &definition);
	return true;
}

uint32
ironpage_statements_report(void)
{
	uint32		pins = 0;

	if (has_changes)
		report_all_named();
	if (!report_unnamed() || has_oversized)
		pins |= IPPIN_LARGE_STATE;
	if (hash_get_num_entries(prepared) > named_count)
		pins |= IPPIN_SQL_PREPARE;
	return pins;
}

/* ---- switches ---- */

static void
park(Statement *statement)
{
	hash_search(prepared, statement->name, HASH_REMOVE, NULL);
	if (!statement->is_shared || hash_search(parkings, statement->id, HASH_FIND, NULL) != NULL)
	{
		move_to(statement, ABANDONED);
		DropCachedPlan(statement->source);
		return;
	}
	move_to(statement, PARKED);
	((Parking *) hash_search(parkings, statement->id, HASH_ENTER, NULL))->statement = statement;
	statement->parked_bytes = MemoryContextMemAllocated(statement->source->context, true);
	if (statement->source->gplan != NULL)
		statement->parked_bytes += MemoryContextMemAllocated(statement->source->gplan->context, true);
	parked_bytes += statement->parked_bytes;
	while (parked_bytes > PARKED_BYTES_MAX)
		DropCachedPlan(dlist_head_element(Statement, link, &parked)->source);
}

void
ironpage_statements_switch(const StringInfoData *next_directory, const StringInfoData *next_unnamed)
{
	while (!dlist_is_empty(&named))
		park(dlist_head_element(Statement, link, &named));
	if (hash_get_num_entries(prepared) != 0)
		elog(FATAL, "the pool has taken a backend from a session that holds prepared statements");
	if (unnamed != NULL)
		move_to(unnamed, ABANDONED);
	is_unnamed_stored = next_unnamed->len > 0;
	ironpage_copy_bytes(&directory, next_directory);
}

void
ironpage_statements_define(StringInfo payload)
{
	Definition *definition = hash_search(definitions, pq_getmsgbytes(payload, IRONPAGE_DIGEST_SIZE), HASH_ENTER, NULL);
	int			length = payload->len - payload->cursor;

	definition->bytes = ironpage_reader(MemoryContextAlloc(definitions_context, length), length);
	pq_copymsgbytes(payload, definition->bytes.data, length);
}

void
ironpage_statements_forget(void)
{
	MemoryContextReset(definitions_context);
	definitions = create_table("ironpage definitions", sizeof(Definition), definitions_context);
}

void
ironpage_statements_install(void)
{
	CachedPlanSource *probe = create_empty_source();

	/* This makes Postgres create its table. The probe is the last of a circular list, so the list's head follows it. */
	StorePreparedStatement("probe", probe, false);
	saved_sources = probe->node.next;
	DropPreparedStatement("probe", true);
	prepared = ironpage_table("Prepared Queries");

	scratch = AllocSetContextCreate(ironpage_pool_context, "ironpage parsing", ALLOCSET_DEFAULT_SIZES);
	definitions_context = AllocSetContextCreate(ironpage_pool_context, "ironpage definitions", ALLOCSET_DEFAULT_SIZES);
	ironpage_statements_forget();
	parkings = create_table("ironpage parked plans", sizeof(Parking), ironpage_pool_context);
	initStringInfo(&directory);
	initStringInfo(&closed);
	previous_post_parse_analyze = post_parse_analyze_hook;
	post_parse_analyze_hook = after_analysis;
}
