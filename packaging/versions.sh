# Sourced by scripts in the repository's root: the supported major versions of Postgres, oldest first, and the names of our libraries.
mapfile -t majors < <(sed -n 's/^    number: \([0-9]*\),$/\1/p' layout/src/postgres/version.rs)

# library NAME MAJOR: the file of a library, as Major::library names it.
library() { if [ "$2" = "${majors[0]}" ]; then echo "$1.so"; else echo "$1-$2.so"; fi; }

# major_of PG_CONFIG
major_of() { "$1" --version | sed -n 's/^PostgreSQL \([0-9]*\)\..*/\1/p'; }

# The versions whose server is in Debian's place, oldest first.
installed_majors() {
    local major
    for major in "${majors[@]}"; do [ ! -x "/usr/lib/postgresql/$major/bin/postgres" ] || echo "$major"; done
}
