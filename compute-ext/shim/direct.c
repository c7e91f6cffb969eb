/*
 * direct.c: creates the files of relations before Postgres looks at them by their paths.
 *
 * Some of Postgres bypasses the storage manager, and would take a fork without files (forks.c) for one that does not
 * exist:
 *
 *   access()   GetNewRelFileNumber (catalog/catalog.c) would give a new relation the number of an existing one.
 *   stat()     pg_relation_size() and its relatives (utils/adt/dbsize.c) would return 0.
 *   opendir()  pg_database_size() and pg_tablespace_size() would leave the fork out. DROP TABLESPACE would take its
 *              directory for empty (commands/tablespace.c), and so would ALTER DATABASE SET TABLESPACE (movedb).
 *
 * Postgres has no hooks there, and extensions call these functions too, without SQL. So we take the places of the three
 * functions in the program's global offset table. Calls from libraries, including this one, go to libc as before.
 */
#include "forks.h"

#include <dirent.h>
#include <link.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include "catalog/catalog.h"
#include "catalog/pg_tablespace_d.h"
#include "common/relpath.h"
#include "miscadmin.h"

static Oid	dropping;

void
ironpage_direct_drops(Oid database)
{
	dropping = database;
}

/* ---- paths ---- */

/* Each of these moves `path` past what it has read, and returns false if something else stands there. */

static bool
take_text(const char **path, const char *text)
{
	if (strncmp(*path, text, strlen(text)) != 0)
		return false;
	*path += strlen(text);
	return true;
}

static bool
take_oid(const char **path, Oid *oid)
{
	const char *start = *path;
	uint64		value = 0;

	while (**path >= '0' && **path <= '9' && value <= PG_UINT32_MAX)
		value = value * 10 + *(*path)++ - '0';
	*oid = (Oid) value;
	return *path != start && value <= PG_UINT32_MAX;
}

/*
 * Reads what GetDatabasePath (common/relpath.c) writes. The postmaster and the startup process list these directories
 * at every start, but only look for temporary files and init forks, which are never in the list of forks.
 */
static bool
take_directory(const char **path, RelFileLocator *locator)
{
	if (!IsUnderPostmaster || AmStartupProcess())
		return false;
	*locator = (RelFileLocator) {GLOBALTABLESPACE_OID};
	if (take_text(path, "global"))
		return true;
	locator->spcOid = DEFAULTTABLESPACE_OID;
	if (take_text(path, "base/"))
		return take_oid(path, &locator->dbOid);
	return take_text(path, "pg_tblspc/") && take_oid(path, &locator->spcOid) &&
		take_text(path, "/" TABLESPACE_VERSION_DIRECTORY "/") && take_oid(path, &locator->dbOid);
}

static void
before_file(const char *path)
{
	RelFileLocator locator;
	IronpageFork *fork;

	if (!take_directory(&path, &locator) || !take_text(&path, "/") || !take_oid(&path, &locator.relNumber))
		return;
	fork = ironpage_fork_find(locator, take_text(&path, "_vm") ? VISIBILITYMAP_FORKNUM : MAIN_FORKNUM);
	if (fork != NULL && (*path == '\0' || *path == '.'))
		ironpage_fork_make_files(fork);
}

/* ---- the three functions ---- */

/* They raise an error if they cannot create a file, because several callers take any errno for "does not exist". */

static int
our_access(const char *path, int mode)
{
	before_file(path);
	return access(path, mode);
}

static int
our_stat(const char *path, struct stat *status)
{
	before_file(path);
	return stat(path, status);
}

static DIR *
our_opendir(const char *path)
{
	const char *rest = path;
	RelFileLocator locator;

	if (take_directory(&rest, &locator) && *rest == '\0')
	{
		/* DROP DATABASE lists a directory only to remove it, when nothing can undo the command any more (dropdb). */
		if (OidIsValid(dropping) && locator.dbOid == dropping)
			ironpage_forks_remove_directory(locator.spcOid, locator.dbOid);
		else
			ironpage_forks_make_directory(locator.spcOid, locator.dbOid);
	}
	return opendir(path);
}

/* ---- taking their places ---- */

typedef struct Program
{
	uintptr_t	base;
	const		ElfW(Dyn) * dynamic;
	uintptr_t	read_only_start;	/* the pages that the loader has protected after relocation */
	uintptr_t	read_only_end;
} Program;

/* dl_iterate_phdr() reports the main program first. */
static int
find_program(struct dl_phdr_info *info, size_t size, void *argument)
{
	Program    *program = argument;
	uintptr_t	page_mask = ~(uintptr_t) (sysconf(_SC_PAGESIZE) - 1);

	program->base = info->dlpi_addr;
	for (int i = 0; i < info->dlpi_phnum; i++)
	{
		const		ElfW(Phdr) * header = &info->dlpi_phdr[i];
		uintptr_t	start = info->dlpi_addr + header->p_vaddr;

		if (header->p_type == PT_DYNAMIC)
			program->dynamic = (const ElfW(Dyn) *) start;
		if (header->p_type == PT_GNU_RELRO)
		{
			program->read_only_start = start & page_mask;
			program->read_only_end = (start + header->p_memsz) & page_mask;
		}
	}
	return 1;
}

/* Returns an entry of the dynamic section, or 0. */
static uintptr_t
dynamic_value(const Program *program, int tag)
{
	for (const ElfW(Dyn) * entry = program->dynamic; entry != NULL && entry->d_tag != DT_NULL; entry++)
		if (entry->d_tag == tag)
			return entry->d_un.d_val;
	return 0;
}

/* The loader has added the program's base to these entries, unless the section is read-only. */
static const void *
dynamic_address(const Program *program, int tag)
{
	uintptr_t	value = dynamic_value(program, tag);

	return (const void *) (value < program->base ? program->base + value : value);
}

static void
overwrite(const Program *program, uintptr_t slot, void *function)
{
	uintptr_t	page_size = sysconf(_SC_PAGESIZE);
	void	   *page = (void *) (slot & ~(page_size - 1));
	bool		is_protected = slot >= program->read_only_start && slot < program->read_only_end;

	if (is_protected && mprotect(page, page_size, PROT_READ | PROT_WRITE) != 0)
		ereport(FATAL,
				(errmsg("could not make the global offset table writable: %m"),
				 errhint("A security policy forbids mprotect(2) for this process; allow it for the endpoint's Postgres.")));
	*(void **) slot = function;
	if (is_protected && mprotect(page, page_size, PROT_READ) != 0)
		ereport(FATAL, (errmsg("could not make the global offset table read-only again: %m")));
}

/* Overwrites every slot that the loader fills with the function `name`. */
static void
replace(const Program *program, const char *name, void *function)
{
	static const int tables[][2] = {{DT_JMPREL, DT_PLTRELSZ}, {DT_RELA, DT_RELASZ}};
	const		ElfW(Sym) * symbols = dynamic_address(program, DT_SYMTAB);
	const char *names = dynamic_address(program, DT_STRTAB);
	bool		found = false;

	for (int table = 0; table < (int) lengthof(tables); table++)
	{
		const		ElfW(Rela) * relocations = dynamic_address(program, tables[table][0]);
		size_t		count = dynamic_value(program, tables[table][1]) / sizeof(ElfW(Rela));

		for (size_t i = 0; i < count; i++)
		{
			size_t		symbol = ELF64_R_SYM(relocations[i].r_info);

			if (symbol != STN_UNDEF && strcmp(names + symbols[symbol].st_name, name) == 0)
			{
				overwrite(program, program->base + relocations[i].r_offset, function);
				found = true;
			}
		}
	}
	if (!found)
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("this Postgres binary does not call %s() through its global offset table", name),
				 errdetail("It would overlook relations whose files are not created yet."),
				 errhint(IRONPAGE_OTHER_SERVER_HINT)));
}

void
ironpage_direct_install(void)
{
	Program		program = {0};

	dl_iterate_phdr(find_program, &program);
	replace(&program, "access", our_access);
	replace(&program, "stat", our_stat);
	replace(&program, "opendir", our_opendir);
}
