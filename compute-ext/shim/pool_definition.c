/*
 * pool_definition.c: writes a prepared statement as bytes, from which another backend makes the same statement.
 *
 * A definition has the text, and what Postgres fixes at Parse: the types of the parameters and of the result. The other
 * backend only parses the text. Postgres analyses it at the next use, as it does after a change of the schema. So any error
 * comes at the same message and with the same words as on a direct connection.
 *
 * A definition also has a digest of the analysed tree. Sessions share a plan only if their own analyses gave equal trees.
 * Equal texts would not be enough: think of 'today'::date, or of a new table that hides an old one.
 */
#include "pool.h"

#include "catalog/pg_type.h"
#include "libpq/pqformat.h"
#include "miscadmin.h"
#include "nodes/makefuncs.h"
#include "parser/analyze.h"
#include "parser/parser.h"
#include "tcop/utility.h"

/* The digest of a longer statement's tree would cost more than its analysis. */
#define SHARED_TEXT_BYTES_MAX (64 * 1024)
#define NO_RESULT (-1)

static bool
needs_analysis(const CachedPlanSource *source)
{
	return source->raw_parse_tree != NULL && stmt_requires_parse_analysis(source->raw_parse_tree);
}

/* Returns NULL if the tree is too deep for the stack. */
static char *
tree_as_text(const CachedPlanSource *source)
{
	MemoryContext context = CurrentMemoryContext;
	char	   *volatile text = NULL;

	PG_TRY();
	{
		text = nodeToString(source->query_list);
	}
	PG_CATCH();
	{
		MemoryContextSwitchTo(context);
		FlushErrorState();
		HOLD_CANCEL_INTERRUPTS();
	}
	PG_END_TRY();
	return text;
}

/* Postgres 15 does not print the queries inside EXPLAIN, CALL and the like (_outQuery, nodes/outfuncs.c). */
static bool
digest_tree(const CachedPlanSource *source, uint8 *digest)
{
	char	   *text;

	if (!needs_analysis(source))
		return true;
	if (source->query_list == NIL || linitial_node(Query, source->query_list)->commandType == CMD_UTILITY ||
		strlen(source->query_string) > SHARED_TEXT_BYTES_MAX)
		return false;
	text = tree_as_text(source);
	return text != NULL && ironpage_rs_digest(text, strlen(text), digest) == 0;
}

static void
write_result(StringInfo to, TupleDesc result)
{
	pq_sendint32(to, result != NULL ? result->natts : NO_RESULT);
	for (int i = 0; result != NULL && i < result->natts; i++)
	{
		Form_pg_attribute column = TupleDescAttr(result, i);

		ironpage_append_string(to, NameStr(column->attname));
		pq_sendint32(to, column->atttypmod);
		pq_sendint32(to, column->atttypid);
		pq_sendint32(to, column->attcollation);
		pq_sendint16(to, column->attlen);
		pq_sendbyte(to, column->attbyval);
		pq_sendbyte(to, column->attalign);
		pq_sendbyte(to, column->attstorage);
	}
}

/* This reads no catalog, because the session may be outside a transaction or in a failed one. */
static TupleDesc
read_result(StringInfo from)
{
	int			count = (int32) pq_getmsgint(from, 4);
	TupleDesc	result = count != NO_RESULT ? CreateTemplateTupleDesc(count) : NULL;

	for (int i = 0; i < count; i++)
	{
		Form_pg_attribute column = TupleDescAttr(result, i);
		const char *name = pq_getmsgrawstring(from);

		TupleDescInitBuiltinEntry(result, i + 1, name, TEXTOID, pq_getmsgint(from, 4), 0);
		column->atttypid = pq_getmsgint(from, 4);
		column->attcollation = pq_getmsgint(from, 4);
		column->attlen = pq_getmsgint(from, 2);
		column->attbyval = pq_getmsgbyte(from);
		column->attalign = pq_getmsgbyte(from);
		column->attstorage = pq_getmsgbyte(from);
		ironpage_column_changed(result, i);
	}
	return result;
}

bool
ironpage_definition_write(StringInfo to, CachedPlanSource *source, const IronpageOrigin *origin, bool wants_sharing)
{
	uint8		digest[IRONPAGE_DIGEST_SIZE] = {0};
	bool		is_shared = wants_sharing && digest_tree(source, digest);

	ironpage_append_string(to, source->query_string);
	pq_sendbyte(to, origin->standard_strings);
	pq_sendint32(to, origin->meaning.len);
	pq_sendbytes(to, origin->meaning.data, origin->meaning.len);
	pq_sendint32(to, source->num_params);
	for (int i = 0; i < source->num_params; i++)
		pq_sendint32(to, source->param_types[i]);
	write_result(to, source->resultDesc);
	pq_sendbytes(to, (char *) digest, sizeof(digest));
	pq_sendbyte(to, is_shared);
	return is_shared;
}

/* The text has passed the parser before, and the client has got its notices then. */
static RawStmt *
parse_again(const char *text, bool standard_strings)
{
	bool		was_muted = ironpage_stream_mute(true);
	bool		was_standard = standard_conforming_strings;
	bool		was_warning = escape_string_warning;
	int			was_quoting = backslash_quote;
	List	   *statements;

	standard_conforming_strings = standard_strings;
	escape_string_warning = false;
	backslash_quote = BACKSLASH_QUOTE_ON;
	PG_TRY();
	{
		statements = raw_parser(text, RAW_PARSE_DEFAULT);
	}
	PG_FINALLY();
	{
		standard_conforming_strings = was_standard;
		escape_string_warning = was_warning;
		backslash_quote = was_quoting;
		ironpage_stream_mute(was_muted);
	}
	PG_END_TRY();
	return statements != NIL ? linitial_node(RawStmt, statements) : NULL;
}

/* Postgres never analyses such a command again (RevalidateCachedQuery). Its analysis only wraps it (transformStmt). */
static List *
wrap_command(const RawStmt *raw, const char *text)
{
	Query	   *query = makeNode(Query);

	query->commandType = CMD_UTILITY;
	query->utilityStmt = copyObject(raw->stmt);
	query->querySource = QSRC_ORIGINAL;
	query->canSetTag = true;
	query->stmt_location = raw->stmt_location;
	query->stmt_len = raw->stmt_len;
	ironpage_set_query_id(query, text);
	return list_make1(query);
}

bool
ironpage_definition_read(StringInfoData definition, CachedPlanSource *source, IronpageOrigin *origin)
{
	const char *text = pq_getmsgrawstring(&definition);
	RawStmt    *raw;
	MemoryContext outer;
	int			length;

	origin->standard_strings = pq_getmsgbyte(&definition);
	raw = parse_again(text, origin->standard_strings);
	length = pq_getmsgint(&definition, 4);
	resetStringInfo(&origin->meaning);
	appendBinaryStringInfo(&origin->meaning, pq_getmsgbytes(&definition, length), length);

	outer = MemoryContextSwitchTo(source->context);
	source->query_string = pstrdup(text);
	source->raw_parse_tree = copyObject(raw);
	source->commandTag = raw != NULL ? CreateCommandTag(raw->stmt) : CMDTAG_UNKNOWN;
	source->num_params = pq_getmsgint(&definition, 4);
	source->param_types = palloc(source->num_params * sizeof(Oid));
	for (int i = 0; i < source->num_params; i++)
		source->param_types[i] = pq_getmsgint(&definition, 4);
	source->resultDesc = read_result(&definition);
	source->is_valid = !needs_analysis(source);
	if (raw != NULL && source->is_valid)
		source->query_list = wrap_command(raw, text);
	MemoryContextSwitchTo(outer);

	(void) pq_getmsgbytes(&definition, IRONPAGE_DIGEST_SIZE);
	return pq_getmsgbyte(&definition);
}
