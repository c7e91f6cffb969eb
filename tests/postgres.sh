#!/usr/bin/env bash
# Unpacks Debian's builds of other major versions of Postgres for the tests, without touching the system's packages.
#
#   tests/postgres.sh bindir MAJOR      prints the directory with its programs; unpacks them first, unless the system has that version
#   tests/postgres.sh sources MAJOR     prints the directory with Debian's sources of that version; downloads them first
#   tests/postgres.sh extensions MAJOR  adds pgvector and pg_cron to the version; the system's own needs root
#
# The builds come from later releases of Debian, and need the C library of those. So each is unpacked together with the libraries
# of its release, and its programs are pointed at them. JIT compilation is left out, because LLVM is larger than all the rest.
set -euo pipefail
# Not in target/: the unprivileged user that runs Postgres may be unable to reach the clone.
home=${IRONPAGE_POSTGRES_DIR:-/var/tmp/ironpage-postgres-$(id -u)}
declare -A suites=([15]=bookworm [17]=trixie [18]=sid)

die() { echo "postgres.sh: $*" >&2; exit 1; }

verb=${1:-} major=${2:-}
[ -n "${suites[${major:-0}]:-}" ] || die "name a verb (bindir, sources, extensions) and one of the versions ${!suites[*]}"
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
    for program in "usr/lib/postgresql/$major/bin/"* "usr/lib/postgresql/$major/lib/pgxs/src/test/regress/pg_regress"; do
        [ "$(head -c 2 "$program")" != '#!' ] || continue
        "$loader" --library-path "$lib" usr/bin/patchelf --set-interpreter "$loader" --force-rpath --set-rpath "$lib" "$program"
    done
    touch complete
}

sources() {
    rm -rf "$root.sources"
    mkdir "$root.sources"
    cd "$root.sources"
    apt_get source "postgresql-$major" >&2 || die "cannot download the sources of Postgres $major"
    touch complete
}

# extensions PG_CONFIG. The packages are only unpacked, because apt could upgrade the server with them.
extensions() {
    local to=$root packages=("postgresql-$major-cron") package
    [[ $1 = "$root"/* ]] || to=
    work=$(mktemp -d)
    trap 'rm -rf "$work"' EXIT
    cd "$work"
    if [ "$major" != 15 ]; then
        packages+=("postgresql-$major-pgvector")
    elif [ ! -e "$("$1" --sharedir)/extension/vector.control" ]; then
        # Debian 12 has no such package, so this builds the sources of the next release.
        (major=17 root=$home/17 && apt_get source pgvector >&2) || die "cannot download the sources of pgvector"
        make -s -j"$(nproc)" -C pgvector-*/ PG_CONFIG="$1" OPTFLAGS=-O1 with_llvm=no install >&2
    fi
    apt_get download "${packages[@]}" || die "cannot download ${packages[*]}"
    for package in *.deb; do dpkg-deb --extract "$package" .; done
    cp "usr/lib/postgresql/$major/lib/"*.so "$to/usr/lib/postgresql/$major/lib/"
    cp -d "usr/share/postgresql/$major/extension/"* "$to/usr/share/postgresql/$major/extension/"
}

system=/usr/lib/postgresql/$major/bin
mkdir -p "$home"
[ -O "$home" ] || die "$home belongs to another user: set IRONPAGE_POSTGRES_DIR to a directory that every user can read"
exec 9>"$root.lock"
flock 9
if [ -x "$system/postgres" ] && [ -d "/usr/include/postgresql/$major/server" ]; then
    bindir=$system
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
    *) die "$verb? There are bindir, sources and extensions" ;;
esac
