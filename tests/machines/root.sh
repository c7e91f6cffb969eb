#!/usr/bin/env bash
# Prints the directory of a clean Debian 12 root, which all simulated machines share as the lower layer of their disks.
# The first run makes it with debootstrap, from the mirror that this machine's apt uses. Delete it to get newer packages.
set -euo pipefail

packages=(systemd systemd-sysv dbus iproute2 procps sudo curl ca-certificates openssh-server openssh-client man-db bash-completion etcd-server)
# The extension is built for one minor release of Postgres, so the root gets the release that this machine builds for. If the mirror no
# longer has it, or with IRONPAGE_ROOT_POSTGRES=newest, the root gets the newest one and the tools that rebuild the extension.
postgres=${IRONPAGE_ROOT_POSTGRES:-$(dpkg-query -W -f '${Version}' postgresql-server-dev-15 2>/dev/null || echo newest)}
cache=${IRONPAGE_ROOTS:-/var/tmp/ironpage-roots}
# The name changes with this file, so that a change of the recipe makes a new root.
root=$cache/bookworm-$postgres-$(sha256sum <"${BASH_SOURCE[0]}" | cut -c1-12)

die() { echo "machines: $*" >&2; exit 1; }

# The lines of sources.list for Debian 12 itself and its security updates.
sources() {
    apt-get indextargets --format 'deb $(REPO_URI) $(RELEASE) main' 'Origin: Debian' 'Component: main' 'Created-By: Packages' |
        grep -E ' bookworm(-security)? main$' | sort -u
}

# make_root DIR MIRROR SOURCES: runs in namespaces of its own, so no mount and no process outlives it.
make_root() {
    local new=$1
    debootstrap --variant=minbase bookworm "$new" "$2"
    echo "$3" >"$new/etc/apt/sources.list"
    # For as long as packages are installed, the root finds the mirror in the way that this machine does.
    cp /etc/hosts "$new/etc/hosts"
    apt-config dump Acquire::http Acquire::https >"$new/etc/apt/apt.conf.d/00outside"
    printf '#!/bin/sh\nexit 101\n' | install /dev/stdin "$new/usr/sbin/policy-rc.d"
    mount -t proc proc "$new/proc"
    inside() { LC_ALL=C.UTF-8 DEBIAN_FRONTEND=noninteractive chroot "$new" "$@"; }
    inside apt-get update -q
    if inside apt-cache madison postgresql-15 | grep -F "| $postgres |"; then
        packages+=("postgresql-15=$postgres" "postgresql-client-15=$postgres" "libpq5=$postgres")
    else
        packages+=(postgresql-15 postgresql-server-dev-15 gcc libc6-dev make)
    fi
    # postgresql-common comes first, so that its setting can keep the server's package from making a cluster.
    inside apt-get install -y -q --no-install-recommends -o Dpkg::Options::=--force-unsafe-io postgresql-common
    echo 'create_main_cluster = false' >>"$new/etc/postgresql-common/createcluster.conf"
    inside apt-get install -y -q --no-install-recommends -o Dpkg::Options::=--force-unsafe-io "${packages[@]}"
    inside apt-get clean
    # The machines have no route to a mirror. Without sources, apt works with local files and says at once if a package is missing.
    : >"$new/etc/apt/sources.list"
    inside apt-get update -q
    # These would only take CPU time from the tests.
    inside systemctl mask apt-daily.timer apt-daily-upgrade.timer man-db.timer fstrim.timer e2scrub_all.timer e2scrub_reap.service etcd.service
    # The kernel is not the machine's own, so nothing may load modules or binary formats, or set the clock.
    inside systemctl mask modprobe@.service systemd-modules-load.service systemd-binfmt.service proc-sys-fs-binfmt_misc.automount \
        systemd-timesyncd.service systemd-pstore.service sys-kernel-config.mount sys-kernel-debug.mount sys-kernel-tracing.mount \
        sys-fs-fuse-connections.mount dev-hugepages.mount console-getty.service getty-static.service
    rm "$new/usr/sbin/policy-rc.d" "$new/etc/apt/apt.conf.d/00outside"
    : >"$new/etc/resolv.conf"
    : >"$new/etc/machine-id"
    rm -f "$new/var/lib/dbus/machine-id"
}

if [ "${1:-}" = --make ]; then
    make_root "${@:2}"
    exit
fi
mkdir -p "$cache"
exec 9>"$cache/lock"
flock 9
if [ ! -d "$root" ]; then
    command -v debootstrap >/dev/null || die "debootstrap is missing: apt-get install debootstrap"
    list=$(sources) || die "apt knows no mirror of Debian 12: this needs Debian 12, after apt-get update"
    echo "machines: making a Debian 12 root, which takes a few minutes; the log is $root.log" >&2
    rm -rf --one-file-system "$root.new"
    unshare --mount --uts --pid --fork --kill-child --mount-proc "${BASH_SOURCE[0]}" --make "$root.new" \
        "$(awk '$3 == "bookworm" { print $2; exit }' <<<"$list")" "$list" &>"$root.log" || die "could not make the root: see $root.log"
    mv "$root.new" "$root"
fi
echo "$root"
