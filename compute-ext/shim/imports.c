/*
 * imports.c: takes the place of an imported function in the global offset table of Postgres's program, or of one library.
 * Calls from other libraries, including this one, go to the function as before.
 */
#include "ironpage.h"

#include <dlfcn.h>
#include <link.h>
#include <sys/mman.h>
#include <unistd.h>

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

/* Takes the library whose base is in `argument`. */
static int
find_library(struct dl_phdr_info *info, size_t size, void *argument)
{
	return info->dlpi_addr == ((Program *) argument)->base && find_program(info, size, argument);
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

/* Overwrites every slot that the loader fills with the function `name`. Returns whether there is one. */
static bool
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
	return found;
}

bool
ironpage_try_replace_import(const char *name, void *function)
{
	Program		program = {0};

	dl_iterate_phdr(find_program, &program);
	return replace(&program, name, function);
}

void
ironpage_replace_import(const char *name, void *function, const char *consequence)
{
	if (!ironpage_try_replace_import(name, function))
		ereport(FATAL,
				(errcode(ERRCODE_CONFIG_FILE_ERROR),
				 errmsg("this Postgres binary does not call %s() through its global offset table", name),
				 errdetail_internal("%s", consequence),
				 errhint(IRONPAGE_OTHER_SERVER_HINT)));
}

void
ironpage_replace_import_of(void *library, const char *name, void *function)
{
	struct link_map *map;
	Program		program = {0};

	if (dlinfo(library, RTLD_DI_LINKMAP, &map) != 0)
		ereport(FATAL, (errmsg("could not inspect a library: %s", dlerror())));
	program.base = map->l_addr;
	if (dl_iterate_phdr(find_library, &program) == 0)
		ereport(FATAL, (errmsg("could not find the segments of library \"%s\"", map->l_name)));
	(void) replace(&program, name, function);
}
