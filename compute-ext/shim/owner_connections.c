/*
 * owner_connections.c: limits the connections that dblink, postgres_fdw and subscriptions open for roles that are no superusers.
 *
 * A Unix socket would lead past the proxy, to a server that may trust this system user. And libpq reads and writes the files that
 * a connection string names. Postgres checks neither. So we take the place of libpq's functions in every library that Postgres
 * loads (imports.c).
 */
#include "owner.h"
#include "replication.h"

#include <dlfcn.h>

#include "access/xact.h"
#include "commands/defrem.h"
#include "miscadmin.h"
#include "postmaster/postmaster.h"
#include "utils/guc.h"

/* From libpq-fe.h. We do not link libpq, because most sessions never need it. */
typedef struct ConnectionOption
{
	char	   *keyword;
	char	   *envvar;
	char	   *compiled;
	char	   *val;
	char	   *label;
	char	   *dispchar;
	int			dispsize;
} ConnectionOption;

#define POLLING_OK 3

/* Public certificates, which sslmode=verify-full needs. */
#define CERTIFICATES "/etc/ssl/certs/"

static const char *const file_options[] = {
	"passfile", "service", "servicefile", "sslcert", "sslcrl", "sslcrldir", "sslkey", "sslkeylogfile", "sslrootcert",
};

/* A loaded library that imports libpq's functions. Postgres never unloads one. */
static void *libpq_user;

/* Where a connection string leads. A later option overrides an earlier one. */
typedef struct Target
{
	const char *host;
	const char *hostaddr;
	const char *user;
	bool		has_password;
} Target;

static void *
libpq(const char *name)
{
	void	   *function = dlsym(libpq_user, name);

	if (function == NULL)
		elog(ERROR, "libpq has no function %s", name);
	return function;
}

/* A subscription's worker connects outside of a transaction, where no catalog can be read. */
static bool
is_limited(void)
{
	MemoryContext context = CurrentMemoryContext;
	bool		is_outside = !IsTransactionState();
	bool		is_superuser;

	/* A replica's WAL receiver has neither a role nor a database, and only the supervisor chooses where it connects. */
	if (MyBackendType == B_WAL_RECEIVER)
		return false;
	if (is_outside)
		StartTransactionCommand();
	is_superuser = superuser_arg(ironpage_acting_role());
	if (is_outside)
		CommitTransactionCommand();
	MemoryContextSwitchTo(context);
	return !is_superuser;
}

static void
take_option(Target *target, const char *name, const char *value)
{
	if (value == NULL)
		return;
	if (strcmp(name, "host") == 0)
		target->host = pstrdup(value);
	else if (strcmp(name, "hostaddr") == 0)
		target->hostaddr = pstrdup(value);
	else if (strcmp(name, "user") == 0)
		target->user = pstrdup(value);
	else if (strcmp(name, "password") == 0)
		target->has_password = value[0] != '\0';
	else if (strcmp(name, "sslrootcert") == 0 &&
			 (strcmp(value, "system") == 0 || (strncmp(value, CERTIFICATES, strlen(CERTIFICATES)) == 0 && strstr(value, "..") == NULL)))
		return;
	for (int i = 0; i < lengthof(file_options); i++)
		if (strcmp(name, file_options[i]) == 0 && value[0] != '\0')
			ereport(ERROR,
					(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
					 errmsg("permission denied to use the connection option \"%s\"", name),
					 errdetail("It names a file on the server. Only sslrootcert is allowed, with \"system\" or a file in " CERTIFICATES ".")));
}

/* Returns false if the text is no connection string. libpq then refuses it too, or takes it for the name of a database. */
static bool
take_string(Target *target, const char *text)
{
	ConnectionOption *(*parse) (const char *, char **) = libpq("PQconninfoParse");
	void		(*free_options) (ConnectionOption *) = libpq("PQconninfoFree");
	ConnectionOption *options = parse(text, NULL);

	if (options == NULL)
		return false;
	PG_TRY();
	{
		for (ConnectionOption *option = options; option->keyword != NULL; option++)
			take_option(target, option->keyword, option->val);
	}
	PG_FINALLY();
	{
		free_options(options);
	}
	PG_END_TRY();
	return true;
}

/* An empty element of the list means libpq's default socket, and "@" an abstract one (pqConnectOptions2, fe-connect.c). */
static bool
has_socket(const char *hosts)
{
	for (const char *host = hosts; host != NULL; host = strchr(host, ',') != NULL ? strchr(host, ',') + 1 : NULL)
		if (strchr("/@,", *host) != NULL)
			return true;
	return false;
}

static void
check_target(const Target *target)
{
	const char *host = target->host != NULL ? target->host : "";
	const char *own = GetConfigOption("unix_socket_directories", false, false);

	if (!has_socket(host) || (target->hostaddr != NULL && !has_socket(target->hostaddr)))
		return;
	/* The endpoint's own socket asks for a password, except of the administrator. The setting has quotes. */
	if (strcmp(psprintf("\"%s\"", host), own) == 0 && target->user != NULL && target->user[0] != '\0' &&
		strcmp(target->user, ironpage_administrator) != 0)
		return;
	ereport(ERROR,
			(errcode(ERRCODE_INSUFFICIENT_PRIVILEGE),
			 errmsg("permission denied to connect to a Unix socket"),
			 errhint("Give a host name. For another database of this branch, give host %s and port %d, with a role and its password.",
					 own, PostPortNumber)));
}

/* postgres_fdw connects with the options of a view's owner, also when a superuser reads that view. */
void
ironpage_check_foreign_options(Node *statement)
{
	Target		target = {.user = "any"};
	List	   *options = IsA(statement, CreateForeignServerStmt) ? ((CreateForeignServerStmt *) statement)->options :
		IsA(statement, AlterForeignServerStmt) ? ((AlterForeignServerStmt *) statement)->options : NIL;
	ListCell   *cell;

	if (options == NIL || superuser())
		return;
	foreach(cell, options)
		if (lfirst_node(DefElem, cell)->arg != NULL)
			take_option(&target, lfirst_node(DefElem, cell)->defname, defGetString(lfirst(cell)));
	if (target.host != NULL)
		check_target(&(Target) {.host = target.host, .user = target.user});
}

static void
check_string(const char *text)
{
	Target		target = {0};

	if (is_limited() && take_string(&target, text))
		check_target(&target);
}

/* Follows conninfo_array_parse (fe-connect.c): empty values are ignored, and only the first dbname may be a connection string. */
static Target
check_arrays(const char *const *names, const char *const *values, int expands)
{
	Target		target = {0};

	if (!is_limited())
		return (Target) {.has_password = true};
	for (int i = 0; names[i] != NULL; i++)
	{
		if (values[i] == NULL || values[i][0] == '\0')
			continue;
		if (expands && strcmp(names[i], "dbname") == 0)
		{
			(void) take_string(&target, values[i]);
			expands = false;
		}
		else
			take_option(&target, names[i], values[i]);
	}
	check_target(&target);
	return target;
}

static void *
our_connectdb(const char *text)
{
	check_string(text);
	return ((void *(*) (const char *)) libpq("PQconnectdb")) (text);
}

static void *
our_connect_start(const char *text)
{
	check_string(text);
	return ((void *(*) (const char *)) libpq("PQconnectStart")) (text);
}

typedef void *(*ConnectWithArrays) (const char *const *names, const char *const *values, int expands);

static void *
our_connectdb_params(const char *const *names, const char *const *values, int expands)
{
	(void) check_arrays(names, values, expands);
	return ((ConnectWithArrays) libpq("PQconnectdbParams")) (names, values, expands);
}

static void *
our_connect_start_params(const char *const *names, const char *const *values, int expands)
{
	(void) check_arrays(names, values, expands);
	return ((ConnectWithArrays) libpq("PQconnectStartParams")) (names, values, expands);
}

/* ---- the subscriptions of Postgres 15 ---- */

/* Later versions make these two checks themselves (libpqrcv_connect). Without them, a server could trust this machine. */
static void
refuse_without_password(void)
{
	ereport(ERROR,
			(errcode(ERRCODE_S_R_E_PROHIBITED_SQL_STATEMENT_ATTEMPTED),
			 errmsg("password is required"),
			 errdetail("The connection string must have a password, and the publisher must ask for it.")));
}

static void *
start_subscriber(const char *const *names, const char *const *values, int expands)
{
	if (!check_arrays(names, values, expands).has_password)
		refuse_without_password();
	return ((ConnectWithArrays) libpq("PQconnectStartParams")) (names, values, expands);
}

static int
poll_subscriber(void *connection)
{
	int			status = ((int (*) (void *)) libpq("PQconnectPoll")) (connection);

	if (status == POLLING_OK && !((int (*) (void *)) libpq("PQconnectionUsedPassword")) (connection) && is_limited())
	{
		((void (*) (void *)) libpq("PQfinish")) (connection);
		refuse_without_password();
	}
	return status;
}

static void *
our_dlopen(const char *path, int flags)
{
	void	   *library;

	ironpage_decoding_check_plugin();
	library = dlopen(path, flags);
	if (library == NULL || path == NULL)
		return library;
	if (dlsym(library, "PQconninfoParse") == NULL)
	{
		(void) dlerror();
		return library;
	}
	libpq_user = library;
	ironpage_replace_import_of(library, "PQconnectdb", our_connectdb);
	ironpage_replace_import_of(library, "PQconnectStart", our_connect_start);
	ironpage_replace_import_of(library, "PQconnectdbParams", our_connectdb_params);
	ironpage_replace_import_of(library, "PQconnectStartParams", our_connect_start_params);
	if (!IRONPAGE_USERS_CAN_SUBSCRIBE && strstr(path, "libpqwalreceiver") != NULL)
	{
		ironpage_replace_import_of(library, "PQconnectStartParams", start_subscriber);
		ironpage_replace_import_of(library, "PQconnectPoll", poll_subscriber);
	}
	return library;
}

void
ironpage_owner_connections_init(void)
{
	ironpage_replace_import("dlopen", our_dlopen, "Users could reach the server's sockets and files through dblink.");
}
