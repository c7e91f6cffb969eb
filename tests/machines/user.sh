# What a user without privileges does with an installation on db1. Source this file after machines.sh.

# as_user COMMAND...: runs in the user's home, with the programs of `cargo install` on the PATH.
as_user() {
    on db1 setpriv --reuid ada --regid ada --init-groups --reset-env env --chdir /home/ada LANG=C.UTF-8 \
        PATH=/home/ada/.cargo/bin:/usr/bin:/bin "$@" </dev/null
}

add_user() { on db1 useradd --create-home ada; }
query() { as_user ironpage psql -- -XqAt -v ON_ERROR_STOP=1 -c "$1"; }

# expect WANTED COMMAND...: the command must succeed, and print exactly WANTED.
expect() {
    local got
    got=$("${@:2}") || fail "${*:2} ended with status $?: $got"
    [ "$got" = "$1" ] || fail "${*:2} should print '$1', and printed '$got'"
}

# Keeps the lines that psql prints. tests/tests/system/manual/tutorial.rs compares the others too.
answers_of_psql() { grep -E '^( |-|\(|[A-Z]+ (TABLE|[0-9 ]+)$)' | sed 's/ *$//'; }

follow_tutorial() {
    local blocks printed
    say "the tutorial"
    blocks=$(sed -n '/^```console/,/^```$/p' "$machines_source/../../docs/getting-started/tutorial.md")
    printed=$(as_user timeout --foreground 300 bash -ec "mkdir demo; cd demo; $(sed -n 's/^\$ //p' <<<"$blocks")") ||
        fail "a command of the tutorial ended with status $?: $printed"
    diff <(answers_of_psql <<<"$blocks") <(answers_of_psql <<<"$printed") || fail "the tutorial shows other answers"
    eventually 10 has_no_processes
}

start_and_write() {
    as_user ironpage up --detach
    query "create table t as select generate_series(1, 1000) n"
    # The WAL of a GIN index is replayed by redo.so.
    query "create index on t using gin ((array[n])); insert into t select generate_series(1001, 2000)"
}

restart_and_read() {
    as_user ironpage down
    as_user ironpage up --detach
    expect 2001000 query "select sum(n) from t"
    expect 1500 query "set enable_seqscan = off; select n from t where array[n] @> '{1500}'"
}

has_no_processes() { ! on db1 pgrep --uid ada --runstates D,R,S >/dev/null; }

stop_all() {
    as_user ironpage down
    eventually 10 has_no_processes
}
