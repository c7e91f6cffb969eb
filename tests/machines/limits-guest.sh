#!/usr/bin/env bash
# Checks the sizes of hosted endpoints with cgroup v2 and systemd. limits.sh runs this as root in its virtual machine.
set -euo pipefail
cluster=/srv/cluster

say() { printf '[%3d s] %s\n' "$SECONDS" "$*"; }
fail() { say "FAILED: $*"; tail -n 30 "$cluster"/logs/{agent,postgres-ep-*}.log "${group:-}"/cpu.{max,stat}; exit 1; }
eventually() {
    local end=$((SECONDS + 180))
    until "$@"; do
        [ $SECONDS -lt $end ] || fail "no success after 180 s: $*"
        sleep 0.5
    done
}
local_ironpage() { ironpage --dir "$cluster" "$@"; }
project() { local_ironpage --project shop "$@"; }
sql() { psql "$uri" -v ON_ERROR_STOP=1 -Atqc "$1"; }
has() { [ "$(cat "$group/$1" 2>/dev/null)" = "$2" ]; }
counter() { awk -v name="$2" '$1 == name { print $2 }' "$group/$1"; }
has_counted() { [ "$(counter "$1" "$2")" -gt "$3" ]; }
has_warning() { [[ $(project endpoint list --json) = *"$1"* ]]; }
answers() { sql "select 1" &>/dev/null; }
mib() { echo $(($1 << 20)); }

[ -e /sys/fs/cgroup/cgroup.controllers ] || fail "the machine does not have cgroup v2 alone"
local_ironpage up --control --detach >/dev/null
# Under emulation, an idle Postgres takes a good part of a CPU.
local_ironpage project create shop --superuser --min-cpu 0.7 --max-cpu 0.8 --min-memory 256M --max-memory 512M \
    --suspend-after 1h >/dev/null
uri=$(project connstr main)
sql "create table t as select 1"
group=/sys/fs/cgroup$(sql "select rtrim(substr(pg_read_file('/proc/self/cgroup'), 4), E'\n')")
scope=${group%/endpoints/*}

say "the endpoint is in a scope that systemd has delegated"
[[ $scope = /sys/fs/cgroup/ironpage.slice/ironpage-postgres.slice/*.scope ]] || fail "it is in $group"
[ "$(systemctl show --property Delegate --value "${scope##*/}")" = yes ] || fail "$scope is not delegated"
! compgen -G '/sys/fs/cgroup/ironpage-*' || fail "the agent has written at the top"

say "an idle endpoint shrinks, and keeps its limits when systemd reloads"
eventually has cpu.max "70000 100000"
eventually has memory.high "$(mib 256)"
systemctl daemon-reload
has memory.max "$(mib 512)" && has memory.swap.max 0 && ! has pids.max max || fail "limits are missing in $group"

say "a busy query gets the maximum CPU, and no more"
sql "set statement_timeout = '20s'; do 'begin loop end loop; end'" 2>/dev/null &
eventually has cpu.max "80000 100000"
used=$(counter cpu.stat usage_usec) began=${EPOCHREALTIME/./}
eventually has_counted cpu.stat nr_throttled $(($(counter cpu.stat nr_throttled) + 50))
percent=$((($(counter cpu.stat usage_usec) - used) * 100 / (${EPOCHREALTIME/./} - began)))
[ $percent -le 85 ] || fail "it has used $percent % of a CPU"
wait

say "a query gets memory beyond the minimum, and is killed at the maximum"
[ "$(sql "select length(repeat(repeat('x', 1000), 300000 + (random() * 0)::int))")" = 300000000 ] || fail "a query below the maximum failed"
! sql "select length(repeat(repeat('x', 1000), 900000 + (random() * 0)::int))" 2>/dev/null || fail "a query got more than the maximum"
has_counted memory.events oom_kill 0 || fail "the kernel has killed nothing"
eventually answers
eventually has_warning "needed more than its 512 MiB"
[ "$(sql "table t")" = 1 ] || fail "a commit is lost"

say "a start gets the maximum memory"
project endpoint stop main >/dev/null
[ ! -e "$group" ] || fail "a suspended endpoint has a cgroup"
sql "table t" >/dev/null &
# The login needs the pageserver before it wakes anything, so only a frozen supervisor holds the start up.
until supervisor=$(pgrep --oldest -f "endpoint supervise.* ${group##*/}"); do kill -0 $! || fail "no supervisor has started"; done
kill -STOP "$supervisor"
eventually has memory.max "$(mib 512)"
sleep 3
has memory.high max || fail "the start is slowed down from $(cat "$group/memory.high") bytes"
kill -CONT "$supervisor"
wait $! || fail "the endpoint did not wake"
eventually has memory.high "$(mib 256)"

say "the endpoint outlives its agent and the scope's idle process"
started=$(sql "select pg_postmaster_start_time()")
kill -KILL "$(pgrep -f 'control agent')" "$(<"$scope/holder/cgroup.procs")"
local_ironpage up --detach >/dev/null
[ "$(sql "select pg_postmaster_start_time()")" = "$started" ] || fail "Postgres has restarted"
project endpoint stop main >/dev/null

say "the scope ends with its last endpoint, and the next start makes another"
# The control plane's database is in the scope too, and the control plane would wake it at once.
control=$(pgrep -f 'ironpage-control --dir')
kill -STOP "$control"
kill -INT "$(pgrep --oldest -f 'endpoint supervise control')"
eventually test ! -e "$scope"
kill -CONT "$control"
answers && has memory.max "$(mib 512)" || fail "the next start has no limits"

say "a stop of the cluster ends the scope"
local_ironpage down >/dev/null
[ ! -e "$scope" ] || fail "$scope is left"
say passed
