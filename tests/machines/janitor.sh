#!/usr/bin/env bash
# janitor.sh PID DIR CGROUP: removes all machines of a test when it gets SIGTERM, or when the test's process PID has ended.
# A trap in the test would not be enough, because the test may get SIGKILL. The janitor's network namespace holds the switch.
set -euo pipefail
test_pid=$1 dir=$2 cgroup=$3

clean_up() {
    trap '' TERM
    echo 1 >"$cgroup/cgroup.kill"
    while grep -q 'populated 1' "$cgroup/cgroup.events"; do sleep 0.1; done
    find "$cgroup" -depth -type d -delete
    rm -rf --one-file-system "$dir"
}
trap clean_up EXIT
trap exit TERM

ip link add switch up type bridge
echo "/proc/$$/ns/net" >"$dir/switch"
while [ -e "/proc/$test_pid" ]; do sleep 0.2; done
