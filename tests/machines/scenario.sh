#!/usr/bin/env bash
# Follows docs/operations/by-hand.md on simulated machines while a client writes, and cuts off and loses each machine in turn.
# It needs the packages in target/debian and target/debian/upgrade, which `./dev package --test` builds.
source "$(dirname "$0")/machines.sh"
source "$machines_source/manual.sh"
source "$machines_source/ledger.sh"

# The longest pause of commits that the loss of one safekeeper's machine may cause, in seconds.
pause_max=1

# follow_with SED_SCRIPT HEADING [N...]: follows the manual with other machines or numbers, as a reader would.
follow_with() (
    sed "$1" "$manual_file" >"$machines/changed.md"
    manual=$machines/changed manual_file=$machines/changed.md
    rm -rf "$manual" && mkdir "$manual"
    awk -v dir="$manual" -f "$machines_source/blocks.awk" "$manual_file"
    follow "${@:2}"
)

follow_shared() { manual_file=$repository/docs/operations/servers.md follow_with "" "$@"; }
packages_on() { follow_with "s/^# on db1, db2 and db3/# on $1/" Packages 1; }
is_healthy() { on "$1" ironpage status --check >"$machines/status" 2>&1; }
wait_until_healthy() { (eventually 90 is_healthy "$1") || { cat "$machines/status" >&2; exit 1; }; }
has_problem() { ! is_healthy "$1" && grep -q "$2" "$machines/status"; }
has_phase() { on "$1" ironpage endpoint list | grep -Eq "^$2 .* $3 "; }

configure() {
    new_machines db1 db2 db3
    follow Packages
    follow Certificates
    follow Safekeepers
    follow Pageserver 1
}

install_cluster() {
    # A pageserver that still ran would write to the new bucket.
    for name in db1 db2 db3 store; do lose $name; done
    boot_store YOUR-KEY YOUR-SECRET
    configure
    follow Pageserver 2
    follow_shared Applications
    open_ledger db1
}

check_isolation() {
    say "an endpoint's superuser reaches no other endpoint, and no key"
    local path run=(ironpage psql dev -- -v ON_ERROR_STOP=1 -Atc)
    [ "$(on db1 "${run[@]}" "create temp table t(a text); copy t from program 'id -un'; table t" | tail -1)" = ironpg-dev ] ||
        fail "endpoint dev does not run as its own user"
    for path in /var/lib/ironpage/{cluster/{access,endpoints}/main,pageserver,safekeeper} /etc/ironpage/{credentials,authority}; do
        ! on db1 "${run[@]}" "select pg_ls_dir('$path')" 2>/dev/null || fail "endpoint dev can list $path"
    done
    ! on db1 psql -w -h 127.0.0.1 -p 25432 -U postgres -c select 2>/dev/null || fail "loopback needs no password"
}

check_commands() {
    say "a copy of the head's directory controls nothing"
    on db1 cp -a /var/lib/ironpage/cluster/. /root/copy
    [[ $(on db1 ironpage --dir /root/copy up 2>&1) = *"copy of the installed cluster"* ]] || fail "a copy was not refused"
    say "temporary endpoints leave no user, and a restart keeps a moment of the past"
    on db1 <<'COMMANDS'
rm -r /root/copy
ironpage branch create other --from dev
ironpage branch diff dev other
[ "$(grep -c ^ironpg- /etc/passwd)" = 2 ]
ironpage endpoint start past --branch main --at '1 second ago'
ironpage layers --check
before=$(systemctl show --property MainPID ironpage-postgres@past)
ironpage restart
[ "$(systemctl show --property MainPID ironpage-postgres@past)" = "$before" ]
ironpage endpoint stop past
ironpage endpoint delete past
[ "$(grep -c ^ironpg- /etc/passwd)" = 2 ]
COMMANDS
    wait_for_commits
}

check_restarts() {
    say "systemd restarts what is killed, and everything starts at boot"
    on db1 systemctl kill --signal KILL ironpage-pageserver ironpage-postgres@main
    wait_for_commits
    say "after a power cut, the head boots without the others, and waits for them"
    for name in db1 db2 db3; do power_off $name; done
    power_on db1
    eventually 60 has_systemd db1
    eventually 60 on db1 systemctl is-active --quiet multi-user.target
    boot db2 db3
    wait_for_commits
    eventually 60 has_phase db1 dev running
    wait_until_healthy db1
}

lose_safekeepers() {
    local name
    for name in db2 db3; do
        without_pause "$name cut off" hold 7 cut_off $name
        ! is_healthy db1 || fail "status does not notice that $name is cut off"
        without_pause "$name back" reconnect $name
        wait_until_healthy db1
    done
    without_pause "db2 lost" hold 7 lose db2
    new_machines db2
    packages_on db2
    without_pause "db2 replaced" follow "Replace a safekeeper"
    without_pause "db3 lost" hold 7 lose db3
    new_machines db3
    packages_on db3
    without_pause "db3 replaced" replace db3 3 5 3 "db1 db2" db1
    wait_until_healthy db1
}

# replace MACHINE OLD_ID NEW_ID SERIAL OTHERS HEAD
replace() {
    follow_with "/^### Replace a safekeeper/,/^### Move/ {
        s/db2/$1/g; s/10.0.0.2/10.0.0.${1#db}/g; s/in db1 db3/in $5/; s/^# on db1/# on $6/
        s/\"2=/\"$2=/; s/\"4=/\"$3=/; s/id = 4/id = $3/; s/safekeeper 2 /safekeeper $2 /; s/safekeeper 4 /safekeeper $3 /
        s/seat 2/seat $2/; s/serial 2/serial $4/
    }" "Replace a safekeeper"
}

# The old head may refuse only once its pageserver has found out.
knows_its_successor() {
    [[ $(on db1 ironpage status) =~ "has claimed the tenant"|"directory is older" ]] || return 1
    [[ $(on db1 ironpage endpoint start main 2>&1) = *"no longer the pageserver host"* ]] || fail "the old host took over"
}

check_forgotten_key() {
    say "status notices a safekeeper that lacks the new signing key"
    on db1 <<'COMMANDS'
ironpage certs renew --new-signing-key
scp /etc/ironpage/authority/issued/db2/* db2:/etc/ironpage/credentials/
cp /etc/ironpage/authority/issued/db1/* /etc/ironpage/credentials/
ironpage tokens renew
ssh db3 systemctl restart ironpage-safekeeper
COMMANDS
    wait_for_commits
    eventually 30 has_problem db1 'safekeeper-3: gets no WAL from endpoint main'
    grep -q 'no failure' "$machines/status" || fail "status counts on safekeeper 3: $(<"$machines/status")"
    on db1 sh -c 'scp /etc/ironpage/authority/issued/db3/* db3:/etc/ironpage/credentials/'
    wait_until_healthy db1
}

lose_head() {
    follow Backup
    say "the head is cut off, and comes back"
    hold 3 cut_off db1
    reconnect db1
    wait_for_commits
    say "the head is cut off for long, and comes back beside its successor"
    cut_off db1
    follow "Move the pageserver host" 1
    move_ledger db2
    reconnect db1
    eventually 60 has_phase db1 main fenced
    eventually 60 knows_its_successor
    power_off db1
    # Its endpoints refuse to start, which counts as a failed boot.
    power_on db1
    eventually 60 has_systemd db1
    eventually 60 has_phase db1 main fenced
    eventually 60 knows_its_successor
    wait_for_commits
    follow "Move the pageserver host" 2
    without_pause "db1 lost" hold 7 lose db1
    new_machines db1
    packages_on db1
    without_pause "db1 replaced" replace db1 1 6 4 "db2 db3" db2
    wait_until_healthy db2
    check_ledger db2
}

is_uploaded() { on db1 ironpage status --json | grep -Eq '"committed_lsn":("[^"]*"),"uploaded_lsn":\1'; }

open_manual "$repository/docs/operations/by-hand.md"
if [[ ${1:-all} = @(all|failures) ]]; then
    install_cluster
    follow_shared Prometheus
    follow_shared Branches
    check_isolation
    check_commands
    without_pause "a reload" follow_shared "Change a setting"
    without_pause "new certificates" follow "Renew certificates"
    check_forgotten_key
    check_restarts
    lose_safekeepers
    follow Upgrade
    wait_for_commits
    # The manual's next steps install from /root, and all packages of a machine have one version.
    for name in db1 db2 db3; do on $name sh -c 'rm ./*.deb; cp new/*.deb .'; done
    lose_head
fi

if [[ ${1:-all} = @(all|convert) ]]; then
    install_cluster
    follow Convert
    wait_for_commits
    wait_until_healthy db3
    [[ $(on db3 ironpage machine list) = *safekeeper-1,pageserver-1,etcd*safekeeper-2,pageserver-2,etcd*safekeeper-3,etcd* ]] ||
        fail "the daemons have not kept their ids"
    on db3 ironpage safekeeper replace 3
    on db2 ironpage tenant move main --to 2
    wait_for_commits
    wait_until_healthy db1
    check_ledger db1
fi

if [[ ${1:-all} = @(all|disasters) ]]; then
    install_cluster
    say "two safekeepers are lost"
    lose db2
    new_machines db2 db3
    packages_on "db2 and db3"
    follow "Lose a majority of safekeepers"
    wait_for_commits
    wait_until_healthy db1
    check_ledger db1
    say "all machines are lost"
    eventually 60 is_uploaded
    configure
    follow "Restore from the bucket"
    check_ledger db1
fi
[ $# -gt 0 ] || close_manual
say "passed"
