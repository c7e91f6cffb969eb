#!/usr/bin/env bash
# Follows docs/operations/servers.md and machines.md on simulated machines with MinIO while a client writes, and loses disks and machines.
# It needs the packages in target/debian and target/debian/upgrade, which `./dev package --test` builds.
source "$(dirname "$0")/machines.sh"
source "$machines_source/manual.sh"
source "$machines_source/ledger.sh"

sql() { on store psql "$uri" -v ON_ERROR_STOP=1 -Atqc "$1"; }
expect() { [ "$("${@:2}")" = "$1" ] || fail "${*:2} does not give $1"; }
is_healthy() { on db2 ironpage status --check >"$machines/status" 2>&1; }
wait_until_healthy() { (eventually 90 is_healthy) || { cat "$machines/status" >&2; exit 1; }; }
runs_on() { [[ $(on db1 ironpage machine list) = *"awake on $1: ep-"* ]]; }
would_survive() { [[ $(on db2 ironpage status) = *"would survive the loss of machine db1 or db2 or db3"* ]]; }
install_on() { on "$1" sh -c 'apt-get install -y ./ironpage*.deb ./postgresql-15-ironpage_*.deb'; }
is_uploaded() {
    on db2 ironpage status --json | grep -Eo '"committed_lsn":"[^"]*","uploaded_lsn":[^,}]*' >"$machines/lsns" &&
        ! grep -Evq ':("[^"]*"),.*:\1' "$machines/lsns"
}

move_to_db4() {
    local name
    for name in db1 db2 db3; do on db1 ironpage machine set $name --cpus 0; done >/dev/null
    on db1 ironpage endpoint stop main --project shop
    sql select
    runs_on db4 || fail "the endpoint is not on db4"
    for name in db1 db2 db3; do on db1 ironpage machine set $name --cpus auto; done >/dev/null
}

# A command counts once for each of its machines.
count_commands() {
    local line count=0
    for line in $(awk -F '\t' -v heading="$1" '$3 == heading { print $1 }' "$manual/index"); do
        count=$((count + $(wc -w <"$manual/$line.machines") * $(grep -Evc '^(#|$)|\\$' "$manual/$line.sh")))
    done
    echo $count
}

compute_machine() {
    new_machines db4
    follow "Add a machine"
    follow Placement
    move_to_db4
    say "systemd restarts the services of a joined machine, and its endpoint runs on"
    started=$(sql "select pg_postmaster_start_time()")
    on db4 systemctl kill --signal KILL --kill-who=main ironpage-agent ironpage-relay
    expect "$started" sql "select pg_postmaster_start_time()"
    wait_until_healthy
    follow Drain
    expect 3 sql "select (table t) + (table u)"
    move_to_db4
    sql "insert into t values (4)"
    power_off db4
    follow "A machine is down"
    expect 2 sql "select count(*) from t"
    started=$(sql "select pg_postmaster_start_time()")
    boot db4
    wait_until_healthy
    follow "Remove a machine"
    expect "$started" sql "select pg_postmaster_start_time()"
    ! on db4 systemctl is-enabled ironpage-agent ironpage-relay || fail "the removed machine would start its services again"
    lose db4
}

fail_over() {
    local stop
    sql "create table outages (how text)"
    for stop in power_off shut_down; do
        say "a deputy takes over after $stop of the host"
        eventually 90 would_survive
        $stop db1
        eventually 60 on db3 ironpage psql --project shop -- -qc "insert into outages values ('$stop')"
        on db3 ironpage branch create $stop --project shop
        on db2 ironpage psql $stop --project shop -- -qc "table outages"
        boot db1
        wait_until_healthy
        on db1 ironpage branch delete $stop --project shop
    done
    expect 2 sql "select count(distinct how) from outages"
    on db1 ironpage events
    wait_for_commits
}

lose_storage() {
    say "everything starts after a power cut"
    for name in db1 db2 db3; do power_off $name; done
    for name in db3 db2 db1; do power_on $name; done
    eventually 60 has_systemd db2
    wait_until_healthy
    say "db2 loses the disk of its safekeeper"
    on db2 sh -c 'systemctl stop ironpage-safekeeper; rm -r /var/lib/ironpage/safekeeper/*; ! systemctl start ironpage-safekeeper'
    follow "Replace a safekeeper" 1
    wait_until_healthy
    on db1 ironpage tenant move main --to 3
    new_machines db3
    install_on db3
    follow "Replace a safekeeper" 2
    wait_for_commits
    wait_until_healthy
}

lose_host() {
    follow Backup
    cut_off db1
    follow "Move the pageserver host"
    on db2 sh -c 'echo "hostssl app app 10.0.0.0/24 scram-sha-256" >hba; ironpage endpoint set main --listen 0.0.0.0 --hba hba --restart'
    move_ledger db2
    reconnect db1
    sql "insert into t values (5)"
    wait_for_commits
    follow "Empty a machine"
    on db2 sh -c 'ironpage machine invite | ssh db1 ironpage join 10.0.0.2 --token-file - --roles all'
    wait_until_healthy
    check_ledger db2
}

cat "$repository"/docs/operations/{servers,machines}.md >"$machines/manuals.md"
open_manual "$machines/manuals.md"
say "the installation has $(count_commands Installation) commands"
[ "$(count_commands Installation)" -le 10 ] || fail "that is more than ten"
new_machines db1 db2 db3
boot_minio YOUR-KEY YOUR-SECRET
follow Installation
wait_until_healthy
for heading in Applications Branches Prometheus "Change a setting"; do follow "$heading"; done
open_ledger db1
uri=$(on db3 ironpage connstr --project shop --all-proxies | sed 's|sslrootcert=[^&]*|sslrootcert=/root/ca.crt|')
sql "create table t as select 1; create unlogged table u as select 2"
follow "Certificates and tokens"
follow Upgrade
wait_for_commits
fail_over
compute_machine
lose_storage
lose_host
say "all machines are lost"
eventually 90 is_uploaded
secret_keys=$(on db2 tar -C /etc/ironpage -c authority/secret-keys | base64 -w0)
new_machines db1 db2 db3
follow Installation 1
follow "Restore from the bucket"
on db1 sh -c "echo $secret_keys | base64 -d | tar -C /etc/ironpage -x authority/secret-keys"
wait_until_healthy
eventually 30 on db3 ironpage psql --project shop -- -wc select
expect 10 on db3 ironpage psql --project shop -- -Atc "select sum(t.\"?column?\") from t"
check_ledger db1
close_manual
say "passed"
