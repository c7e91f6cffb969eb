#!/usr/bin/env bash
# Adds the control plane to an installed cluster as docs/operations/control-plane.md says, and uses it from another machine.
# It needs the packages in target/debian.
source "$(dirname "$0")/machines.sh"
source "$machines_source/manual.sh"

sql() { on db2 ironpage psql "$1" -- -v ON_ERROR_STOP=1 -Atqc "$2"; }
expect() { [ "$("${@:2}")" = "$1" ] || fail "${*:2} does not give $1"; }
is_healthy() { on db1 ironpage status --check >/dev/null 2>&1; }

boot db1 db2 db3
boot_store YOUR-KEY YOUR-SECRET
for name in db1 db2 db3; do put $name "$repository"/target/debian/*.deb; done
open_manual "$repository/docs/operations/by-hand.md"
for heading in Packages Certificates Safekeepers Pageserver; do follow $heading; done
open_manual "$repository/docs/operations/control-plane.md"
follow "With systemd"
close_manual

say "a developer on another machine"
on db1 ironpage control new-key | on db2 sh -c 'cat >key'
on db2 <<'COMMANDS'
echo '10.0.0.1 db.example.com' >>/etc/hosts
ironpage login https://db.example.com --ca /etc/ironpage/credentials/ca.crt <key
ironpage project create shop --superuser
ironpage branch create dev
# There is no DNS server here, so no wildcard.
for id in $(ironpage endpoint list | grep -o 'ep-[a-z0-9]*'); do echo "10.0.0.1 $id.db.example.com $id-pooler.db.example.com"; done >>/etc/hosts
psql "$(ironpage connstr dev --pooled)" -c 'create table t as select 1'
COMMANDS
shell() { sql dev "create temp table said(line text); copy said from program \$\$($1) 2>&1; true\$\$; table said"; }
[ "$(shell 'id -u')" -gt 65535 ] || fail "the endpoint has no user of its own"
expect "" shell "grep -rlsE 'PRIVATE KEY|AWS_SECRET|k4.secret' /etc/ironpage /var/lib/ironpage --exclude=*.so --exclude-dir=servers"
[[ $(shell 'cat /proc/self/cgroup') = *0::/ironpage.slice/ironpage-postgres.slice/*.scope/endpoints/ep-* ]] ||
    fail "the endpoint is not in a scope of systemd"

say "systemd restarts the services, and endpoints run on"
started=$(sql dev "select pg_postmaster_start_time()")
on db1 systemctl restart ironpage-agent
on db1 systemctl kill --signal KILL --kill-who=main ironpage-agent ironpage-control
expect "$started" sql dev "select pg_postmaster_start_time()"
eventually 60 is_healthy

say "the endpoints of projects serve metrics, and leave the pageserver its port"
on db1 systemctl stop ironpage-pageserver
# A supervisor that lacks its port tries again every 2 s. Nothing should happen in this time, so there is no condition to wait for.
sleep 3
on db1 systemctl start ironpage-pageserver
eventually 60 is_healthy
on db1 <<'COMMANDS'
ironpage tokens issue --metrics --out prometheus
addresses=$(ironpage status --json | grep -o '127\.1\.[0-9.]*:[0-9]*')
for address in $addresses; do
    curl -fsS --cacert prometheus/ca.crt -H "Authorization: Bearer $(cat prometheus/token)" -o page \
        --connect-to "::$address" https://db1/metrics
    grep -q ^ironpage_endpoint_up page
done
COMMANDS

say "a shutdown stops the endpoints cleanly, and they wake after the boot"
sql dev "create unlogged table u as select 2"
shut_down db1
boot db1
eventually 60 is_healthy
expect 3 sql dev "select (table t) + (table u)"

say "an upgrade, and a stop"
on db1 ironpage restart
expect 1 sql dev "table t"
on db1 ironpage down
for program in postgres 'ironpage.*' sleep; do ! on db1 pgrep -lx "$program" || fail "these processes are left"; done
say "passed"
