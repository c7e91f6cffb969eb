#!/usr/bin/env bash
# stage.sh PACKAGE PROGRAMS ROOT: puts the files of a package below ROOT. PROGRAMS is a directory like target/release.
# The programs find each other and the libraries beside themselves, so all of them go to /usr/lib/ironpage.
set -euo pipefail
package=$1 programs=$2 root=$3
cd "$(dirname "${BASH_SOURCE[0]}")/.."
. packaging/versions.sh

# files DIR FILE...
files() { install -D -m 644 -t "$root/$1" "${@:2}"; }

# program FILE [COMMAND]: with COMMAND, users get it under that name.
program() {
    install -D -t "$root/usr/lib/ironpage" "$programs/$1"
    [ $# = 2 ] || return 0
    mkdir -p "$root/usr/bin"
    ln -s "../lib/ironpage/$1" "$root/usr/bin/$2"
}

daemon() {
    local file=ironpage-$1
    [ -e "$programs/$file" ] || file=$1
    program "$file" "ironpage-$1"
    packaging/describe.sh "$programs/$file" "$root"
    files usr/lib/systemd/system "systemd/ironpage-$1.service"
    files usr/share/ironpage/examples "systemd/$1.toml"
}

case $package in
    ironpage)
        program ironpage ironpage
        program ironpage-bench ironpage-bench
        program ironpage-follow ironpage-follow
        packaging/describe.sh "$programs/ironpage" "$root"
        files usr/lib/systemd/system systemd/{ironpage-keeper.service,ironpage-postgres@.service} systemd/*.slice
        install -D -m 644 systemd/sysusers.conf "$root/usr/lib/sysusers.d/ironpage.conf"
        install -D -m 644 systemd/tmpfiles.conf "$root/usr/lib/tmpfiles.d/ironpage.conf"
        install -D -m 644 systemd/sysctl.conf "$root/usr/lib/sysctl.d/60-ironpage.conf"
        # The archive and the sources are for rebuilding an extension after an upgrade of Postgres.
        files usr/lib/ironpage "$programs/libironpage_compute.a"
        cp -r "$programs/extension" "$root/usr/lib/ironpage/"
        # The pages keep their places relative to each other, so their links work.
        files usr/share/doc/ironpage ./*.md
        cp -r docs "$root/usr/share/doc/ironpage/"
        mkdir -p "$root/usr/share/ironpage"
        cp -r packaging/monitoring "$root/usr/share/ironpage/"
        ;;
    ironpage-safekeeper)
        daemon safekeeper
        ;;
    ironpage-pageserver)
        daemon pageserver
        for major in $(installed_majors); do files usr/lib/ironpage "$programs/$(library redo "$major")"; done
        ;;
    ironpage-control)
        program ironpage-control
        program ironpage-proxy
        files usr/lib/systemd/system systemd/ironpage-{agent,relay,proxy,control,etcd}.service
        ;;
    postgresql-*-ironpage)
        major=${package//[^0-9]/}
        files usr/lib/ironpage "$programs/$(library ironpage "$major")"
        files "usr/share/postgresql/$major/extension" compute-ext/ironpage.control compute-ext/ironpage--*.sql
        ;;
esac
# The umask of the checkout must not decide who can read the installed files.
chmod -R u=rwX,go=rX "$root"
