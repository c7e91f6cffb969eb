/*
 * ticket.c: the launch ticket, "ironpage.launch" in the data directory.
 *
 * The supervisor writes it after the base backup. A primary's ticket has the term that was won before. The postmaster
 * reads the ticket once, and removes it. A data directory without a ticket never starts: with fsync = off, its crash
 * recovery could write different WAL under a term that already has some.
 */
#include "ironpage.h"

#include <fcntl.h>
#include <unistd.h>

#include "access/xlog.h"
#include "storage/fd.h"

#define TICKET_FILE "ironpage.launch"

IronpageTicket ironpage_ticket;

pg_noreturn static void malformed(const char *key);

static void
malformed(const char *key)
{
	ereport(FATAL,
			(errcode(ERRCODE_CONFIG_FILE_ERROR),
			 errmsg("\"%s\" has no valid value of \"%s\"", TICKET_FILE, key),
			 errhint("Start the endpoint with the ironpage command: it makes a new data directory.")));
}

/* Returns the value of `key`, or NULL. `text` has lines of key=value, each of which ends with a zero. */
static const char *
find_value(const char *text, size_t length, const char *key)
{
	size_t		key_length = strlen(key);
	const char *line = text;

	while (line < text + length)
	{
		if (strncmp(line, key, key_length) == 0 && line[key_length] == '=')
			return line + key_length + 1;
		line += strlen(line) + 1;
	}
	return NULL;
}

/* The same, but raises FATAL if the key is missing. */
static const char *
value_of(const char *text, size_t length, const char *key)
{
	const char *value = find_value(text, length, key);

	if (value == NULL)
		malformed(key);
	return value;
}

static bool
read_only_of(const char *text, size_t length)
{
	const char *value = value_of(text, length, "mode");

	if (strcmp(value, "read-only") == 0 || strcmp(value, "replica") == 0)
		return true;
	if (strcmp(value, "primary") != 0)
		malformed("mode");
	return false;
}

static uint64
number_of(const char *text, size_t length, const char *key)
{
	const char *value = value_of(text, length, key);
	char	   *end;
	uint64		number;

	errno = 0;
	number = strtou64(value, &end, 10);
	if (errno != 0 || end == value || *end != '\0')
		malformed(key);
	return number;
}

static uint32
voters_of(const char *text, size_t length)
{
	const char *value = find_value(text, length, "voters");
	uint64		voters;

	/* A supervisor of an earlier release may still run after an upgrade. It means that all addresses count, and 1 does that. */
	if (value == NULL)
		return 1;
	if (strcmp(value, "unknown") == 0)
		return IRONPAGE_VOTERS_UNKNOWN;
	voters = number_of(text, length, "voters");
	if (voters == 0 || voters > IRONPAGE_FIRST_CONNECTIONS_MAX)
		malformed("voters");
	return (uint32) voters;
}

static void
id_of(const char *text, size_t length, const char *key, uint8 *id)
{
	const char *value = value_of(text, length, key);

	if (strlen(value) != 2 * IRONPAGE_ID_SIZE || strspn(value, "0123456789abcdefABCDEF") != 2 * IRONPAGE_ID_SIZE)
		malformed(key);
	for (int i = 0; i < IRONPAGE_ID_SIZE; i++)
	{
		unsigned int byte;

		if (sscanf(value + 2 * i, "%2x", &byte) != 1)
			malformed(key);
		id[i] = (uint8) byte;
	}
}

static XLogRecPtr
lsn_of(const char *text, size_t length, const char *key)
{
	const char *value = value_of(text, length, key);
	uint32		high,
				low;
	int			taken = 0;

	if (sscanf(value, "%X/%X%n", &high, &low, &taken) != 2 || value[taken] != '\0')
		malformed(key);
	return ((uint64) high << 32) | low;
}

/* The removal must be durable before the first byte of WAL. pg_fsync() does nothing with fsync = off, so this calls fsync(2). */
static void
remove_durably(void)
{
	int			directory = open(".", O_RDONLY | O_DIRECTORY | O_CLOEXEC);

	if (directory < 0 || unlink(TICKET_FILE) != 0 || fsync(directory) != 0)
		ereport(FATAL, (errcode_for_file_access(), errmsg("could not remove \"%s\" durably: %m", TICKET_FILE)));
	close(directory);
}

void
ironpage_ticket_consume(void)
{
	/* Room for a history of 65,536 terms, the most that the wire allows, at up to 48 bytes each, and for some lines. */
	static char text[4 * 1024 * 1024];
	int			fd = open(TICKET_FILE, O_RDONLY | O_CLOEXEC);
	ssize_t		length;

	if (fd < 0)
		ereport(FATAL,
				(errcode_for_file_access(),
				 errmsg("could not open \"%s\": %m", TICKET_FILE),
				 errdetail("An endpoint's data directory can be started only once; its data is in the pageserver."),
				 errhint("Start the endpoint with the ironpage command: it makes a new data directory.")));
	length = read(fd, text, sizeof(text) - 1);
	if (length < 0)
		ereport(FATAL, (errcode_for_file_access(), errmsg("could not read \"%s\": %m", TICKET_FILE)));
	close(fd);
	if (length == sizeof(text) - 1)
		malformed("history");

	text[length] = '\0';
	for (ssize_t i = 0; i < length; i++)
		if (text[i] == '\n' || text[i] == '\r')
			text[i] = '\0';

	ironpage_ticket.read_only = read_only_of(text, length);
	ironpage_ticket.is_replica = strcmp(value_of(text, length, "mode"), "replica") == 0;
	ironpage_ticket.term = number_of(text, length, "term");
	ironpage_ticket.start_lsn = lsn_of(text, length, "start_lsn");
	id_of(text, length, "tenant", ironpage_ticket.tenant);
	id_of(text, length, "timeline", ironpage_ticket.timeline);
	ironpage_ticket.system_id = number_of(text, length, "system_id");
	ironpage_ticket.subscriptions_inherited = strcmp(value_of(text, length, "subscriptions"), "inherited") == 0;
	/* These lines are there only if they apply. */
	ironpage_ticket.copy = find_value(text, length, "copy") != NULL ? (int64) number_of(text, length, "copy") : -1;
	ironpage_ticket.followed = find_value(text, length, "followed") != NULL;
	ironpage_ticket.replica_xmin = find_value(text, length, "replica_xmin") != NULL ? number_of(text, length, "replica_xmin") : 0;
	if (!ironpage_ticket.read_only)
	{
		ironpage_ticket.history = strdup(value_of(text, length, "history"));
		if (ironpage_ticket.history == NULL || ironpage_ticket.history[0] == '\0')
			malformed("history");
		ironpage_ticket.voters = voters_of(text, length);
		ironpage_ticket.needs_lease = find_value(text, length, "lease") != NULL;
	}
	if ((ironpage_ticket.term == 0) != ironpage_ticket.read_only)
		malformed("term");
	if (ironpage_ticket.start_lsn == InvalidXLogRecPtr)
		malformed("start_lsn");
	if (ironpage_ticket.system_id != GetSystemIdentifier())
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("\"%s\" is for system identifier " UINT64_FORMAT ", pg_control has " UINT64_FORMAT, TICKET_FILE,
						ironpage_ticket.system_id, GetSystemIdentifier())));
	if (ironpage_ticket.read_only)
		ironpage_readonly_check();
	remove_durably();
}
