#!/usr/bin/env bash
# Lets two machines join an installed cluster as docs/operations/machines.md says, and powers one off.
# It needs the packages in target/debian.
source "$(dirname "$0")/machines.sh"
source "$machines_source/manual.sh"

sql() { on db2 psql "$uri" -v ON_ERROR_STOP=1 -Atqc "$1"; }
expect() { [ "$("${@:2}")" = "$1" ] || fail "${*:2} does not give $1"; }
is_healthy() { on db1 ironpage status --check >/dev/null 2>&1; }
runs_on() { [[ $(on db1 ironpage machine list) = *"awake on $1: ep-"* ]]; }
move_to_db3() {
    on db1 ironpage machine drain db2
    eventually 60 runs_on db3
    on db1 ironpage machine drain db2 --cancel
}

boot db1 db2 db3
boot_store YOUR-KEY YOUR-SECRET
for name in db1 db2 db3; do put $name "$repository"/target/debian/*.deb; done
open_manual "$repository/docs/operations/servers.md"
for heading in Packages Certificates Safekeepers Pageserver; do follow $heading; done
on db1 sh -c 'apt-get install -y ./ironpage-control_*.deb && ironpage up --control --proxy-listen 10.0.0.1'
open_manual "$repository/docs/operations/machines.md"
follow "Add a machine"
follow Placement
on db1 sh -c 'ironpage machine drain db1 && ironpage project create shop'
uri=$(on db1 ironpage connstr --project shop --all-proxies)
sql "create table t as select 1; create unlogged table u as select 2"
move_to_db3

say "systemd restarts the services of a joined machine, and its endpoint runs on"
started=$(sql "select pg_postmaster_start_time()")
on db3 systemctl kill --signal KILL --kill-who=main ironpage-agent ironpage-relay
expect "$started" sql "select pg_postmaster_start_time()"

follow "Drain and upgrade"
expect 3 sql "select (table t) + (table u)"
move_to_db3
sql "insert into t values (4)"
power_off db3
follow "A machine is down"
expect 2 sql "select count(*) from t"
started=$(sql "select pg_postmaster_start_time()")
boot db3
eventually 60 is_healthy
follow "Remove a machine"
close_manual
expect "$started" sql "select pg_postmaster_start_time()"
! on db3 systemctl is-enabled ironpage-agent ironpage-relay || fail "the removed machine would start its services again"
eventually 60 is_healthy
say "passed"
