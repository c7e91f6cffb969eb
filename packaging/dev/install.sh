# Sourced by ./dev: installs missing packages, and finds the versions of Postgres.

. packaging/versions.sh
# The pg_config of each version that the libraries are built for. Tests run on the one in `pg_config`: $PG_CONFIG, or the newest.
chosen=${PG_CONFIG:-}
declare -A pg_configs

prepare() {
    install_missing
    find_postgres
    # `up` passes on only what the user has set: PG_CONFIG would override the version of an existing cluster for new tenants.
    [ "$subcommand" = up ] || export PG_CONFIG=$pg_config
}

as_root() {
    if [ "$(id -u)" = 0 ]; then
        "$@"
    elif command -v sudo >/dev/null; then
        sudo "$@"
    else
        die "needs root for: $* (run it as root, or install sudo)"
    fi
}

# The version of Postgres that this release of Debian or Ubuntu has.
debians_major() {
    case $(cat /etc/debian_version 2>/dev/null) in
        12.*) echo 15 ;;
        13.*) echo 17 ;;
        # Ubuntu 24.04.
        trixie/sid) echo 16 ;;
        *) echo "${majors[-1]}" ;;
    esac
}

install_missing() {
    command -v cargo >/dev/null || die "no Rust toolchain: install one from https://rustup.rs"
    local packages=()
    command -v cc >/dev/null || packages+=(gcc libc6-dev)
    command -v make >/dev/null || packages+=(make)
    command -v curl >/dev/null || packages+=(curl)
    if [ -n "${IRONPAGE_SOAK:-}" ]; then
        # For tests/stores.sh.
        python3 -m pip --version &>/dev/null || packages+=(python3-pip)
    fi
    if [ -z "$chosen" ]; then
        local major wanted
        wanted=$(installed_majors)
        for major in ${wanted:-$(debians_major)}; do
            [ -x "/usr/lib/postgresql/$major/bin/postgres" ] || packages+=("postgresql-$major")
            [ -f "/usr/include/postgresql/$major/server/postgres.h" ] || packages+=("postgresql-server-dev-$major")
        done
    fi
    [ ${#packages[@]} -gt 0 ] || return 0
    apt_install "${packages[@]}"
}

apt_install() {
    command -v apt-get >/dev/null || die "missing: $*. This is no Debian: install them your way; PG_CONFIG=/path/to/pg_config chooses the PostgreSQL"
    say "dev: installing $*"
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@" ||
        { as_root apt-get update -q && as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "$@"; } ||
        die "could not install $*: are the package mirrors reachable?"
}

find_postgres() {
    local major
    for major in $(installed_majors); do
        [ ! -f "/usr/include/postgresql/$major/server/postgres.h" ] || pg_config=/usr/lib/postgresql/$major/bin/pg_config pg_configs[$major]=$pg_config
    done
    pg_config=${chosen:-$pg_config}
    [ -x "$pg_config" ] || die "$pg_config is missing: install postgresql-server-dev-$(debians_major), or set PG_CONFIG"
    main_major=$(major_of "$pg_config")
    [[ " ${majors[*]} " = *" $main_major "* ]] || die "$pg_config is of $("$pg_config" --version); the supported versions are ${majors[*]}"
    pg_configs[$main_major]=$pg_config
}

# For tests: unpacks the versions that are not installed.
all_versions() {
    local major
    for major in "${majors[@]}"; do
        if [ -n "${pg_configs[$major]:-}" ]; then
            continue
        elif tests/postgres.sh has "$major"; then
            pg_configs[$major]=$(tests/postgres.sh bindir "$major")/pg_config
        else
            say "dev: no test runs on Postgres $major; install it, or micromamba, which gets it from conda-forge"
        fi
    done
}

# with_version MAJOR COMMAND...
with_version() { PG_CONFIG=${pg_configs[$1]} "${@:2}"; }

# need PROGRAM:PACKAGE...: installs the Debian packages whose programs are missing.
need() {
    local pair packages=()
    for pair; do PATH=$PATH:/usr/sbin command -v "${pair%:*}" >/dev/null || packages+=("${pair#*:}"); done
    [ ${#packages[@]} = 0 ] || apt_install "${packages[@]}"
}
