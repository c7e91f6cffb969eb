/*
 * detour.c: reads the agent's list of failed pageservers. ../../crates/endpoint/src/detour.rs has the format.
 *
 * Pages are also read in critical sections, so this allocates nothing and raises no error.
 */
#include "connection.h"

#include <fcntl.h>
#include <unistd.h>

#define TEXT_SIZE	4096

/* Returns the text after the first `start` in the file, or NULL. */
static const char *
find(const char *start, char text[TEXT_SIZE])
{
	char		path[MAXPGPATH];
	const char *found;
	ssize_t		length;
	int			fd;

	if (ironpage_credentials[0] == '\0')
		return NULL;
	snprintf(path, sizeof(path), "%s/../.detour", ironpage_credentials);
	if ((fd = open(path, O_RDONLY | O_CLOEXEC)) < 0)
		return NULL;
	length = read(fd, text, TEXT_SIZE - 1);
	close(fd);
	text[Max(length, 0)] = '\0';
	found = strstr(text, start);
	return found != NULL ? found + strlen(start) : NULL;
}

bool
ironpage_detour_has_failed(const char *address)
{
	char		text[TEXT_SIZE];
	char		line[IRONPAGE_ADDRESS_SIZE + 16];

	snprintf(line, sizeof(line), "failed %s\n", address);
	return find(line, text) != NULL;
}

void
ironpage_detour_substitute(char address[IRONPAGE_ADDRESS_SIZE])
{
	char		text[TEXT_SIZE];
	const char *found = find("ask ", text);

	address[0] = '\0';
	if (found != NULL)
		strlcpy(address, found, Min(strcspn(found, "\n") + 1, IRONPAGE_ADDRESS_SIZE));
}
