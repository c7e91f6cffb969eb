# ironpage.so: the C shim and the Rust library, in one shared object.
#
#   make                                   against the dev profile (target/debug)
#   make PROFILE=release
#   make FEATURES=planted-drop-xid-pin TARGET_DIR=../target/planted SO=../target/planted/ironpage.so
#   make PREBUILT=libironpage_compute.a     the shim alone, for the headers of another server
#   make PG_CONFIG=/usr/lib/postgresql/18/bin/pg_config SO=../target/debug/ironpage-18.so
#   make install                           where PG_CONFIG says that this Postgres looks for extensions

PG_CONFIG ?= pg_config
CARGO ?= cargo
PROFILE ?= dev
FEATURES ?=
TARGET_DIR ?= ../target
SO ?= ironpage.so

PROFILE_DIR := $(if $(filter dev,$(PROFILE)),debug,$(PROFILE))
RUST_LIB := $(TARGET_DIR)/$(PROFILE_DIR)/libironpage_compute.a
# "PostgreSQL 17.12 (Debian ...)" gives 17.12. The objects of one release must never be linked into the library for another.
PG_RELEASE := $(word 2,$(shell $(PG_CONFIG) --version))
OBJ_DIR := $(TARGET_DIR)/$(PROFILE_DIR)/compute-ext/$(PG_RELEASE)

SOURCES := $(wildcard shim/*.c)
OBJECTS := $(patsubst shim/%.c,$(OBJ_DIR)/%.o,$(SOURCES))

# Postgres's headers are system headers to us: -Wextra is for the shim alone.
CPPFLAGS += -isystem $(shell $(PG_CONFIG) --includedir-server) -D_GNU_SOURCE
CFLAGS ?= -O2 -g
CFLAGS += -std=gnu11 -fPIC -fwrapv -fno-strict-aliasing -fexcess-precision=standard -fno-omit-frame-pointer \
	-fvisibility=default -Wall -Wextra -Wmissing-prototypes -Wpointer-arith -Werror=vla -Wno-unused-parameter \
	-Wno-sign-compare -Wno-clobbered -Wno-missing-field-initializers -Werror=implicit-function-declaration \
	-Werror=incompatible-pointer-types
# Every symbol is resolved at load: a Postgres that lacks one is found then, not by the first query that needs it.
LDFLAGS += -shared -Wl,-z,relro,-z,now -Wl,--version-script=shim/exports.map -Wl,--gc-sections

all: $(SO)

# PREBUILT=FILE: the Rust part is there already, and only the shim is compiled, for the headers of another server.
ifdef PREBUILT
RUST_LIB := $(PREBUILT)
else
$(RUST_LIB): FORCE
	$(CARGO) build -q -p ironpage-compute --lib --profile $(PROFILE) --target-dir $(TARGET_DIR) $(if $(FEATURES),--features $(FEATURES))
endif

$(OBJ_DIR)/%.o: shim/%.c $(wildcard shim/*.h) Makefile
	@mkdir -p $(OBJ_DIR)
	$(CC) $(CPPFLAGS) $(CFLAGS) -c -o $@ $<

$(SO): $(OBJECTS) $(RUST_LIB) shim/exports.map
	$(CC) $(LDFLAGS) -o $@.new $(OBJECTS) $(RUST_LIB) -lgcc_s -lpthread -lm -ldl
	mv $@.new $@

# Renamed into place: a running Postgres keeps the file it mapped.
install: all
	install -d '$(DESTDIR)$(shell $(PG_CONFIG) --pkglibdir)' '$(DESTDIR)$(shell $(PG_CONFIG) --sharedir)/extension'
	install -m 755 $(SO) '$(DESTDIR)$(shell $(PG_CONFIG) --pkglibdir)/ironpage.so.new'
	mv '$(DESTDIR)$(shell $(PG_CONFIG) --pkglibdir)/ironpage.so.new' '$(DESTDIR)$(shell $(PG_CONFIG) --pkglibdir)/ironpage.so'
	install -m 644 ironpage.control $(wildcard ironpage--*.sql) '$(DESTDIR)$(shell $(PG_CONFIG) --sharedir)/extension/'

clean:
	rm -rf $(OBJ_DIR) $(SO) $(SO).new

FORCE:
.PHONY: all install clean FORCE
