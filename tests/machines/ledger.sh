# An application on the machine `store`, which commits rows for as long as it can, and notes each acknowledgement.
#
#   open_ledger HEAD, move_ledger HEAD   begins to write to endpoint main on that machine
#   wait_for_commits                     returns once further commits were acknowledged
#   without_pause WHAT COMMAND...        runs COMMAND, and fails if commits paused for more than $pause_max seconds meanwhile
#   hold SECONDS COMMAND...              runs COMMAND, and lets its effect last
#   check_ledger HEAD                    stops the writer, and fails unless that machine has every acknowledged row

open_ledger() {
    on "$1" ironpage psql -- -qd app -c 'set role app; create table ledger (id uuid primary key default gen_random_uuid())'
    on "$1" cat /etc/ironpage/credentials/ca.crt | on store sh -c 'cat >ca.crt'
    # psql prints a row only after its commit. Each line has the row's id and the server's clock. Without keepalives, it would
    # wait for ever for the answer of a machine that has lost power.
    on store sh -c 'cat >writer.sh' <<'WRITER'
export PGPASSWORD=YOUR-PASSWORD
while :; do
    yes "insert into ledger select from pg_sleep(0.02) returning id, extract(epoch from clock_timestamp());" |
        psql -qAt -v ON_ERROR_STOP=1 "host=$1 port=25432 user=app sslmode=verify-full sslrootcert=/root/ca.crt connect_timeout=3
            keepalives_idle=2 keepalives_interval=1 keepalives_count=100" |
        grep --line-buffered -E '^[0-9a-f-]{36}\|' >>/root/acknowledged
    sleep 0.1
done
WRITER
    on store touch acknowledged
    move_ledger "$1"
}

stop_writer() { on store systemctl stop writer 2>/dev/null || true; }

move_ledger() {
    stop_writer
    on store systemd-run --quiet --collect --unit writer bash /root/writer.sh "$1"
    wait_for_commits
}

acknowledged() { on store sh -c 'wc -l <acknowledged'; }
has_acknowledged() { [ "$(acknowledged)" -ge "$1" ]; }
wait_for_commits() { eventually 90 has_acknowledged $(($(acknowledged) + 10)); }

# The failure must last long enough for every time limit of the daemons to run out.
hold() {
    "${@:2}"
    sleep "$1"
}

without_pause() {
    local first pause
    first=$(acknowledged)
    "${@:2}"
    wait_for_commits
    pause=$(on store tail -n +"$first" acknowledged |
        awk -F'|' 'NR > 1 && $2 - last > max { max = $2 - last } { last = $2 } END { printf "%.3f", max }')
    say "$1: the longest pause of commits was $pause s"
    awk "BEGIN { exit ($pause > $pause_max) }" || fail "$1: commits paused for more than $pause_max s"
}

check_ledger() {
    local missing
    stop_writer
    missing=$(comm -23 <(on store cut -d'|' -f1 acknowledged | sort) <(on "$1" ironpage psql -- -Atd app -c 'table ledger' | sort) | wc -l)
    [ "$missing" = 0 ] || fail "$missing acknowledged commits are lost"
    say "$1 has all $(acknowledged) acknowledged commits"
}
