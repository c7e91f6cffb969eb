# Simulated Debian 12 machines, for tests that run as root. Each has systemd as PID 1, a disk of its own, and one network link to a
# switch that leads nowhere else. Source this file: it takes over the EXIT trap, and removes all machines when the test ends.
#
#   boot NAME...             starts db1 to db4 (10.0.0.1 to 10.0.0.4), and waits until they are up
#   boot_store [ID SECRET]   starts store (10.0.0.9), with the empty bucket s3://ironpage at http://store:9000
#   boot_minio ID SECRET     the same with MinIO
#   new_machines NAME...     boots empty machines, with the packages in /root and those of an upgrade in /root/new
#   on NAME [COMMAND...]     runs COMMAND as root in /root, with the caller's input and output; without COMMAND, runs the input in bash
#   put NAME FILE...         copies files to /root
#   cut_off NAME             drops all packets from and to the machine, silently
#   reconnect NAME           ends that
#   power_off NAME           kills all its processes, and no peer is told; the next boot finds the disk as it was
#   shut_down NAME           lets systemd stop everything in order
#   lose NAME                like power_off, and the next boot is that of a new machine
#   eventually SECONDS COMMAND...   repeats COMMAND until it succeeds, and fails the test if that takes too long
#
# The machines share the real kernel. They cannot change its settings, and power_off loses nothing from the page cache.
# If the test fails, the machines' journals are saved in target/machines.
set -euo pipefail
machines_source=$(realpath "$(dirname "${BASH_SOURCE[0]}")")
repository=$(realpath "$machines_source/../..")
source "$machines_source/hardware.sh"

say() { printf '[%3d s] %s\n' "$SECONDS" "$*" >&2; }
fail() { say "FAILED: $*"; exit 1; }

eventually() {
    local limit=$1 end=$((SECONDS + $1))
    shift
    until "$@"; do
        [ $SECONDS -lt $end ] || fail "no success after $limit s: $*"
        sleep 0.1
    done
}

boot() {
    local name
    for name; do power_on "$name"; done
    for name; do
        eventually 60 has_systemd "$name"
        on "$name" timeout 120 systemctl is-system-running --wait --quiet ||
            fail "$name did not boot cleanly: $(on "$name" systemctl --failed --no-legend)"
    done </dev/null
}

boot_store() {
    local id=${1:-ironpage} secret=${2:-secret-of-the-test-store}
    "$repository/tests/stores.sh" install rclone
    boot store
    put store "$repository/target/stores/rclone/rclone"
    on store mkdir -p /srv/store/ironpage
    on store systemd-run --quiet --unit store /root/rclone serve s3 --config "" --addr 10.0.0.9:9000 --auth-key "$id,$secret" /srv/store
    eventually 60 on store curl -s -o /dev/null http://store:9000
}

boot_minio() {
    "$repository/tests/stores.sh" install minio
    boot store
    put store "$repository/target/stores/minio/minio"
    on store systemd-run --quiet --unit store -E HOME=/root -E "MINIO_ROOT_USER=$1" -E "MINIO_ROOT_PASSWORD=$2" -E MINIO_UPDATE=off \
        -E MINIO_BROWSER=off sh -c 'mkdir -p /srv/store/ironpage && exec /root/minio server --quiet --address 10.0.0.9:9000 /srv/store'
    eventually 60 on store curl -sf -o /dev/null http://store:9000/minio/health/cluster
}

new_machines() {
    local name
    for name; do lose "$name"; done
    boot "$@"
    for name; do
        put "$name" "$repository"/target/debian/*.deb
        on "$name" mkdir new
        tar -C "$repository/target/debian/upgrade" -c . | on "$name" tar -C new -x --no-same-owner
    done
}

on() {
    local name=$1 pid
    shift
    is_on "$name" || fail "$name is not running"
    pid=$(<"$machines/$name/pid")
    [ $# -gt 0 ] || set -- bash -e -o pipefail -c "$(cat)"
    (
        mkdir -p "$machines_cgroup/$name/commands"
        echo $BASHPID >"$machines_cgroup/$name/commands/cgroup.procs"
        exec nsenter --target "$pid" --mount --uts --ipc --net --pid --cgroup \
            "${confined[@]}" HOME=/root USER=root LOGNAME=root LANG=C.UTF-8 env --chdir=/root "$@"
    )
}

put() {
    local name=$1 file
    shift
    for file; do
        tar -C "$(dirname "$file")" -ch "$(basename "$file")" | on "$name" tar -x --no-same-owner
    done
}

# The link stays up, so the machine does not notice anything but the silence.
cut_off() { on_switch ip link set "$1" nomaster; }
reconnect() { on_switch ip link set "$1" master switch; }

power_off() {
    # The kernel closes the connections of killed processes, which a machine without power could not do.
    cut_off "$1"
    echo 1 >"$machines_cgroup/$1/cgroup.kill"
    wait_until_off "$1"
}

shut_down() {
    # The command may be ended before it returns.
    on "$1" systemctl poweroff || true
    wait_until_off "$1"
}

wait_until_off() {
    eventually 120 grep -q 'populated 0' "$machines_cgroup/$1/cgroup.events"
    rm "$machines/$1/pid"
    find "$machines_cgroup/$1" -depth -type d -delete
    # Closed connections can keep the network namespace, and so the link, for minutes.
    on_switch ip link delete "$1" 2>/dev/null || true
}

lose() {
    if is_on "$1"; then
        save_journal "$1" "$machines/logs/$1-lost-after-$SECONDS-s.log"
        power_off "$1"
    fi
    rm -rf --one-file-system "${machines:?}/${1:?}"
}

is_on() { [ -s "$machines/$1/pid" ]; }
on_switch() { nsenter --net="$(<"$machines/switch")" "$@"; }
save_journal() { on "$1" journalctl --no-pager --output short-precise >"$2" </dev/null || true; }

has_systemd() {
    [ ! -s "$machines/$1/errors" ] || fail "$1 cannot boot: $(<"$machines/$1/errors")"
    is_on "$1" && [ -S "/proc/$(<"$machines/$1/pid")/root/run/systemd/private" ]
}

power_on() {
    local name=$1 dir=$machines/$1
    address_of "$name" >/dev/null
    ! is_on "$name" || fail "$name is running already"
    [ -d "$dir" ] || make_disk "$name"
    mkdir "$machines_cgroup/$name"
    : >"$dir/errors"
    (
        echo $BASHPID >"$machines_cgroup/$name/cgroup.procs"
        # unshare forks and then ends, which leaves systemd alone in the cgroup, as it expects to be.
        exec setsid unshare --mount --uts --ipc --net --pid --cgroup \
            bash -c '"$@" &' - "$machines_source/init.sh" "$name" "$dir" "$machines_root" "$(<"$machines/switch")"
    ) </dev/null &>"$dir/errors"
}

make_disk() {
    local name=$1 disk=$machines/$1/disk other
    install -d "$machines/$name"/{work,root} "$disk" "$disk/etc"
    echo "$name" >"$disk/etc/hostname"
    {
        echo "127.0.0.1 localhost"
        for other in "${machine_names[@]}"; do echo "$(address_of "$other") $other"; done
    } >"$disk/etc/hosts"
    install -d -m 700 "$disk/root" "$disk/root/.ssh"
    install -m 600 "$machines/key" "$disk/root/.ssh/id_ed25519"
    install -m 600 "$machines/key.pub" "$disk/root/.ssh/authorized_keys"
    # All machines have the host key of their common root.
    echo "* $(<"$machines_root/etc/ssh/ssh_host_ed25519_key.pub")" >"$disk/root/.ssh/known_hosts"
}

remove_machines() {
    local status=$? name logs=$repository/target/machines
    trap '' INT TERM
    if [ $status != 0 ]; then
        for name in "${machine_names[@]}"; do
            ! is_on "$name" || save_journal "$name" "$machines/logs/$name.log"
        done
        rm -rf "$logs" && mkdir -p "${logs%/*}" && cp -r "$machines/logs" "$logs" && say "the test failed; the machines' journals are in $logs"
    fi
    kill "$machines_janitor"
    wait "$machines_janitor" || true
    exit $status
}

prepare_machines() {
    local hierarchy
    [ "$(id -u)" = 0 ] || fail "simulated machines need root"
    hierarchy=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || fail "simulated machines need cgroup v2"
    machines_root=$("$machines_source/root.sh")
    # /tmp may be in memory, where O_DIRECT means nothing.
    machines=$(mktemp -d /var/tmp/ironpage-machines.XXXXXX)
    # Below the test's own cgroup, so that its limits apply to the machines too.
    machines_cgroup=$hierarchy$(sed -n 's/^0:://p' /proc/self/cgroup)/${machines##*/}
    mkdir "$machines_cgroup" "$machines/logs"
    # In a session of its own, the janitor does not get the test's Ctrl-C.
    setsid unshare --net "$machines_source/janitor.sh" $$ "$machines" "$machines_cgroup" </dev/null >/dev/null &
    machines_janitor=$!
    trap remove_machines EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    ssh_key
    eventually 10 test -s "$machines/switch"
}

# The real machine need not have ssh, so the key is made by the root's program.
ssh_key() {
    unshare --mount sh -ec 'mount --bind "$2" "$1/mnt"; chroot "$1" ssh-keygen -q -t ed25519 -N "" -f /mnt/key' - \
        "$machines_root" "$machines"
}

prepare_machines
