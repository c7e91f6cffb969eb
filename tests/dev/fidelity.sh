# Sourced by ./dev: compares Ironpage with stock Postgres, using Postgres's own test suites.

# sources_of PACKAGE: downloads the sources of the installed version of a Debian package once, and prints their directory.
sources_of() {
    local source dir
    source=$(dpkg-query -W -f '${source:Package}=${source:Version}' "$1") || return
    dir=$PWD/target/fidelity/${source/=/_}
    if [ ! -e "$dir/complete" ]; then
        (rm -rf "$dir" && mkdir -p "$dir" && cd "$dir" && apt-get source -q "$source" >&2 && touch complete) || return
    fi
    realpath "$dir"/*/
}

# fidelity [redo|regression]: runs Postgres's regression suite with each version, or only with that of $PG_CONFIG. `redo` compares native
# redo with stock Postgres, and writes the results to docs/internals/redo.md. `regression` compares an endpoint with a stock server.
fidelity() {
    local major suite versions=("$main_major") status=0
    [ -n "$chosen" ] || { all_versions; versions=("${!pg_configs[@]}"); }
    build ci || return
    for major in "${versions[@]}"; do
        # PG_REGRESS_DIR can only be that of one version.
        suite=${chosen:+${PG_REGRESS_DIR:-}}
        if [ -z "$suite$chosen" ] && [ "$major" = 16 ]; then
            say "dev: skipped Postgres 16, whose sources Debian does not have; run it alone, with PG_CONFIG and PG_REGRESS_DIR"
            continue
        fi
        suite=${suite:-$(tests/postgres.sh sources "$major")/src/test/regress}
        [ -f "$suite/parallel_schedule" ] || die "$suite has no parallel_schedule: it should be src/test/regress of PostgreSQL $major"
        if [ "$1" = redo ]; then
            PG_REGRESS_DIR=$suite IRONPAGE_REDO_DOC=$PWD/docs/internals/redo.md main_major=$major run_tests ci all --ignored --nocapture \
                native::native_redo_is_the_stock_one_at_length || status=1
        else
            PG_REGRESS_DIR=$suite main_major=$major run_tests ci all --ignored --nocapture regression:: logical::suites:: || status=1
        fi
    done
    return $status
}

# Runs the test suites of contrib/bloom and rum on an endpoint. $BLOOM_DIR and $RUM_DIR name sources to use instead of Debian's.
extension_suites() {
    if [ ! -f "$("$pg_config" --sharedir)/extension/rum.control" ]; then
        [ -z "$chosen" ] || die "rum is not installed for $pg_config"
        # Naming the server's version keeps apt from upgrading it.
        as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "postgresql-$main_major-rum" \
            "postgresql-$main_major=$(dpkg-query -W -f '${Version}' "postgresql-$main_major")" ||
            die "could not install postgresql-$main_major-rum for the installed version of PostgreSQL"
    fi
    BLOOM_DIR=${BLOOM_DIR:-$(sources_of "postgresql-$main_major")/contrib/bloom} ||
        die "no sources of PostgreSQL $main_major: add deb-src to apt's sources, or set BLOOM_DIR to their contrib/bloom"
    RUM_DIR=${RUM_DIR:-$(sources_of "postgresql-$main_major-rum")} ||
        die "no sources of rum: add deb-src to apt's sources, or set RUM_DIR to the sources of the installed version"
    [ -f "$BLOOM_DIR/sql/bloom.sql" ] || die "$BLOOM_DIR has no sql/bloom.sql: BLOOM_DIR should be contrib/bloom of PostgreSQL $main_major"
    [ -f "$RUM_DIR/sql/rum.sql" ] || die "$RUM_DIR has no sql/rum.sql: RUM_DIR should be the sources of rum"
    build ci
    BLOOM_DIR=$(realpath "$BLOOM_DIR") RUM_DIR=$(realpath "$RUM_DIR") run_tests ci all --ignored --nocapture extension_wal::suites
}
