#!/usr/bin/env bash
# build.sh PROGRAMS OUTPUT [REVISION] [--fast]: makes the Debian packages of a directory of built programs, and replaces those in OUTPUT.
#
# Dependencies name the version that is built and the release of Postgres that it is built for, and cargo-deb has no variables.
# So each package gets a generated Cargo.toml, made of packages/NAME.toml and the list of the files that stage.sh has chosen.
# There is an extension's package for each installed version of Postgres, made of packages/postgresql-N-ironpage.toml.
set -euo pipefail
programs=$(realpath "$1") output=$(realpath -m "$2") revision=${3:-1} compression=()
# The gzip that is built into cargo-deb takes minutes even with --fast.
[ "${4:-}" != --fast ] || compression=(--fast --compress-type gz --compress-system)
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. packaging/versions.sh
cargo_deb_version=3.8.0
cargo_deb=$PWD/target/tools/bin/cargo-deb

die() { echo "package: $*" >&2; exit 1; }

# The units that the scripts of a package stop and disable, in that order. The keeper would start stopped endpoints again.
units_of() {
    case $1 in
        ironpage) echo 'ironpage-keeper.service ironpage-postgres@*.service' ;;
        ironpage-control) echo 'ironpage-control.service ironpage-proxy.service ironpage-relay.service ironpage-agent.service ironpage-etcd.service' ;;
        ironpage-*) echo "$1.service" ;;
    esac
}

# any_of PATTERN: a dependency on one of the installed versions, newest first. N in PATTERN stands for the version.
any_of() { installed_majors | tac | while read -r major; do echo "${1/N/$major}"; done | paste -s -d '|' | sed 's/|/ | /g'; }

# fill PACKAGE FILE
fill() {
    local major=${1//[^0-9]/} built_for minor=0
    if [ -n "$major" ]; then
        built_for=$(grep -a -o -m 1 "ironpage is built for PostgreSQL $major[0-9]\{4\}" "$programs/$(library ironpage "$major")") ||
            die "$programs/$(library ironpage "$major") does not say which PostgreSQL $major it is built for"
        minor=$((10#${built_for: -4}))
    fi
    sed -e "s/@ANY_SERVER@/$(any_of postgresql-N)/; s/@ANY_EXTENSION@/$(any_of "postgresql-N-ironpage (= $version-$revision)")/" \
        -e "s/@PACKAGE@/$1/g; s/@UNITS@/$(units_of "$1")/g; s/@VERSION@/$version-$revision/g; s/@OLDEST@/${majors[0]}/" \
        -e "s/@MAJOR@/$major/g; s/@MINOR@/$minor/g; s/@NEXT_MINOR@/$((minor + 1))/g" "$2"
}

# manifest PACKAGE ROOT
manifest() {
    local filled
    filled=$(fill "$1" "packaging/packages/${1/-[0-9]*-/-N-}.toml")
    cat <<TOML
[workspace]
[lib]
path = "/dev/null"
[package]
name = "$1"
version = "$version"
edition = "2024"
license = "Apache-2.0"
description = $(sed -n 's/^synopsis = //p' <<<"$filled")
[package.metadata.deb]
maintainer = "${DEBFULLNAME:-The Ironpage authors} <${DEBEMAIL:-root@localhost}>"
copyright = "The Ironpage authors"
license-file = ["$PWD/LICENSE", "0"]
section = "database"
revision = "$revision"
$([ -z "$(units_of "$1")" ] || echo 'maintainer-scripts = "scripts"')
$(grep -v '^synopsis = ' <<<"$filled")
assets = [
$(find "$2" -type f -printf '["root/%P", "%P", "%m"],\n' -o -type l -printf '{ dest = "%P", link_name = "%l" },\n' | LC_ALL=C sort)
]
TOML
}

packages=$(basename -s .toml packaging/packages/ironpage*.toml) libraries=
for major in $(installed_majors); do
    packages+=" postgresql-$major-ironpage" libraries+=" $(library ironpage "$major") $(library redo "$major")"
done
[ -n "$libraries" ] || die "no PostgreSQL is installed in /usr/lib/postgresql: packages are built for Debian's or PGDG's servers"
for file in ironpage ironpage-bench ironpage-follow ironpage-control ironpage-proxy $libraries libironpage_compute.a extension/Makefile; do
    [ -f "$programs/$file" ] || die "$programs has no $file: it should be a directory like target/release after ./dev build"
done
command -v dpkg-shlibdeps >/dev/null || die "dpkg-shlibdeps is missing: apt-get install dpkg-dev"
if [ "$("$cargo_deb" --version 2>/dev/null)" != "cargo-deb $cargo_deb_version" ]; then
    cargo install --locked --root target/tools --version "$cargo_deb_version" cargo-deb
fi

version=$("$programs/ironpage" --version | awk '{ print $2 }')

mkdir -p "$output"
work=$(mktemp -d "$output/work.XXXXXX")
trap 'rm -rf "$work"' EXIT
for package in $packages; do
    dir=$work/$package
    mkdir -p "$dir/root" "$dir/scripts"
    packaging/stage.sh "$package" "$programs" "$dir/root"
    # The extension has no units, and so needs no scripts.
    if [ -n "$(units_of "$package")" ]; then
        for script in postinst prerm postrm; do fill "$package" "packaging/scripts/$script" >"$dir/scripts/$script"; done
    fi
    manifest "$package" "$dir/root" >"$dir/Cargo.toml"
    # The line tables stay in the programs, so that the backtrace in an operator's log names source lines.
    CARGO_TARGET_DIR=$dir/target "$cargo_deb" --manifest-path "$dir/Cargo.toml" --no-build --no-strip "${compression[@]}" \
        --output "$work/" >/dev/null
done
rm -f "$output"/*.deb
mv "$work"/*.deb "$output/"
ls "$output"/*.deb
