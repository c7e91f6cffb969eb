#!/usr/bin/env bash
# Unpacks builds of other major versions of Postgres for the tests, without touching the system's packages.
#
#   tests/postgres.sh has MAJOR         succeeds if this machine has the version, or can get it
#   tests/postgres.sh bindir MAJOR      prints the directory with its programs; unpacks them first, unless the system has that version
#   tests/postgres.sh sources MAJOR     prints the directory with Debian's sources of that version; downloads them first
#   tests/postgres.sh extensions MAJOR  adds pgvector, pg_cron and wal2json to the version; the system's own needs root
#
# Most builds come from later releases of Debian, and need the C library of those. So each is unpacked together with the libraries
# of its release, and its programs are pointed at them. JIT compilation is left out, because LLVM is larger than all the rest.
# No release of Debian has Postgres 16, so micromamba gets it from conda-forge. That build lacks ICU, lz4 and zstd.
set -euo pipefail
# Not in target/: the unprivileged user that runs Postgres may be unable to reach the clone.
home=${IRONPAGE_POSTGRES_DIR:-/var/tmp/ironpage-postgres-$(id -u)}
declare -A suites=([15]=bookworm [16]=none [17]=trixie [18]=sid)

die() { echo "postgres.sh: $*" >&2; exit 1; }

verb=${1:-} major=${2:-}
[ -n "${suites[${major:-0}]:-}" ] || die "name a verb (has, bindir, sources, extensions) and one of the versions ${!suites[*]}"
root=$home/$major
umask 022

# Runs apt-get on the suite's packages, as if nothing were installed.
apt_get() {
    local state=$root.apt
    local options=(-qq -o "Dir::State=$state" -o "Dir::State::status=$state/status" -o "Dir::Cache=$state" -o Debug::NoLocking=1
        -o "Dir::Etc::SourceList=$state/sources.list" -o Dir::Etc::SourceParts=- -o APT::Sandbox::User="$(id -un)"
        -o Acquire::Languages=none -o APT::Install-Recommends=0)
    if [ ! -e "$state/complete" ]; then
        mkdir -p "$state/lists/partial" "$state/archives/partial"
        : >"$state/status"
        printf '%s [signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] %s %s main\n' \
            deb "${DEBIAN_MIRROR:-http://deb.debian.org/debian}" "${suites[$major]}" \
            deb-src "${DEBIAN_MIRROR:-http://deb.debian.org/debian}" "${suites[$major]}" >"$state/sources.list"
        apt-get "${options[@]}" update >&2 || return
        touch "$state/complete"
    fi
    apt-get "${options[@]}" "$@"
}

unpack() {
    local wanted=("postgresql-$major" "postgresql-client-$major") libraries package program
    rm -rf "$root" "$root.apt"
    mkdir -p "$root"
    cd "$root"
    libraries=$(apt_get install --simulate "${wanted[@]}" libgcc-s1 | awk '$1 == "Inst" && $2 ~ /^(lib|zlib)/ &&
        $2 !~ /llvm|z3|perl|-bin$|-modules$|-runtime$|-common$/ { print $2 }') &&
        apt_get download "${wanted[@]}" "postgresql-server-dev-$major" libpq-dev patchelf $libraries ||
        die "cannot download Postgres $major from Debian ${suites[$major]}: is the mirror reachable? DEBIAN_MIRROR names another"
    for package in *.deb; do dpkg-deb --extract "$package" .; done
    rm -rf ./*.deb "usr/lib/postgresql/$major/lib/"{llvmjit*,bitcode}
    local lib=$root/usr/lib/$(uname -m)-linux-gnu
    local loader=$(echo "$lib"/ld-linux*.so.*)
    # DT_RPATH, unlike DT_RUNPATH, also applies to what libraries and extensions load (ld.so(8)).
    for program in "usr/lib/postgresql/$major/bin/"* "usr/lib/postgresql/$major/lib/pgxs/src/test/"{regress,isolation}/*; do
        [ "$(head -c 2 "$program")" != '#!' ] || continue
        "$loader" --library-path "$lib" usr/bin/patchelf --set-interpreter "$loader" --force-rpath --set-rpath "$lib" "$program"
    done
    touch complete
}

unpack_conda() {
    command -v micromamba >/dev/null || die "Postgres $major comes from conda-forge: install micromamba, or the packages of that version"
    rm -rf "$root"
    micromamba create -q -y -p "$root" --always-copy --override-channels -c conda-forge "postgresql=$major" pgvector patchelf >&2 ||
        die "cannot download Postgres $major from conda-forge"
    # The pageserver runs a copy of the server, and names it after its build id. This build finds its libraries relative to itself,
    # and has no such id. So its ABI tag, a note of the same size that the loader does not need, becomes one (elf(5)).
    local server=$root/bin/postgres note id
    "$root/bin/patchelf" --force-rpath --set-rpath "$root/lib" "$server"
    note=$(objdump -h "$server" | awk '$2 == ".note.ABI-tag" { print $6 }') id=$(md5sum <"$server" | cut -c -32 | sed 's/../\\x&/g')
    printf "\3\0\0\0GNU\0$id" | dd of="$server" bs=1 seek=$((0x$note + 8)) conv=notrunc status=none
    touch "$root/complete"
}

sources() {
    [ "$major" != 16 ] || die "Debian has no sources of Postgres 16: set PG_REGRESS_DIR to their src/test/regress"
    rm -rf "$root.sources"
    mkdir "$root.sources"
    cd "$root.sources"
    apt_get source "postgresql-$major" >&2 || die "cannot download the sources of Postgres $major"
    touch complete
}

# build_extension PG_CONFIG PACKAGE: compiles the sources that Debian 13 has. conda-forge's build names a compiler of its own.
build_extension() {
    (major=17 root=$home/17 && apt_get source "$2" >&2) || die "cannot download the sources of $2"
    make -s -j"$(nproc)" -C "$2"-*/ PG_CONFIG="$1" CC=cc OPTFLAGS=-O1 with_llvm=no install >&2
}

# extensions PG_CONFIG. The packages are only unpacked, because apt could upgrade the server with them.
extensions() {
    local to=$root packages=("postgresql-$major-"{cron,wal2json}) package
    [[ $1 = "$root"/* ]] || to=
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    cd "$work"
    if [ "$major" -ge 17 ]; then
        packages+=("postgresql-$major-pgvector")
    elif [ ! -e "$("$1" --sharedir)/extension/vector.control" ]; then
        build_extension "$1" pgvector
    fi
    if [ "$major" = 16 ]; then
        build_extension "$1" pg-cron
        build_extension "$1" wal2json
        return
    fi
    apt_get download "${packages[@]}" || die "cannot download ${packages[*]}"
    for package in *.deb; do dpkg-deb --extract "$package" .; done
    cp "usr/lib/postgresql/$major/lib/"*.so "$to/usr/lib/postgresql/$major/lib/"
    cp -d "usr/share/postgresql/$major/extension/"* "$to/usr/share/postgresql/$major/extension/"
}

system=/usr/lib/postgresql/$major/bin
is_installed() { [ -x "$system/postgres" ] && [ -d "/usr/include/postgresql/$major/server" ]; }

if [ "$verb" = has ]; then
    [ "$major" != 16 ] || is_installed || [ -e "$root/complete" ] || command -v micromamba >/dev/null
    exit
fi
mkdir -p "$home"
[ -O "$home" ] || die "$home belongs to another user: set IRONPAGE_POSTGRES_DIR to a directory that every user can read"
exec 9>"$root.lock"
flock 9
if is_installed; then
    bindir=$system
elif [ "$major" = 16 ]; then
    [ -e "$root/complete" ] || unpack_conda
    bindir=$root/bin
else
    [ -e "$root/complete" ] || (unpack)
    bindir=$root$system
fi
case $verb in
    bindir) echo "$bindir" ;;
    sources)
        [ -e "$root.sources/complete" ] || (sources)
        realpath "$root.sources"/*/
        ;;
    extensions) extensions "$bindir/pg_config" ;;
    *) die "$verb? There are has, bindir, sources and extensions" ;;
esac
