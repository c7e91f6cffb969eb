# Builds the library that is preloaded into a stock "postgres" to make it a redo worker. Each major version needs its own:
#
#   make PG_CONFIG=/usr/lib/postgresql/17/bin/pg_config SO=redo-17.so
#
# Needs the server's headers (Debian: postgresql-server-dev-17).
PG_CONFIG ?= pg_config
SO        ?= redo.so
CC        ?= cc
CFLAGS    ?= -O2 -g

SOURCES = main.c redo.c sandbox.c storage.c version.c
# -fno-strict-aliasing and -fwrapv: PostgreSQL is built with them and its headers rely on it.
# The build id names the copy a pageserver pins.
REDO_CFLAGS = -Wall -Wextra -Werror -Wno-unused-parameter -Wno-sign-compare \
	-fno-strict-aliasing -fwrapv -fPIC -fvisibility=hidden \
	-D_GNU_SOURCE -I$(shell $(PG_CONFIG) --includedir-server)

# The temporary file has the shell's process id, because several tests may build at once.
$(SO): $(SOURCES) version.h worker.h Makefile
	$(CC) $(CFLAGS) $(REDO_CFLAGS) -shared -Wl,--build-id -o $@.$$$$.tmp $(SOURCES) -ldl && mv $@.$$$$.tmp $@

clean:
	rm -f $(SO) redo*.so redo*.tmp

.PHONY: clean
