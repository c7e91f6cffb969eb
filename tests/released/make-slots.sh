#!/usr/bin/env bash
# Records a cluster with a logical replication slot, which has changes from before a rewrite of a catalog yet to give.
#
#     tests/released/make-slots.sh target/release/ironpage tests/released/slots-VERSION [COMMIT]
#
# It writes OUT.tar.zst, and OUT.commit with the source's commit. tests/tests/system/released/slots.rs reads the archive.
. "$(dirname "$0")/recording.sh"
sql() { ironpage psql -- -Xqv ON_ERROR_STOP=1 "${@/#/--command=}" >/dev/null; }

ironpage up --port-base 26000 --detach --postgres "${majors[0]}" >/dev/null
ironpage tenant set main --history 3650d
sql "alter system set wal_level = logical" "create table t(id int primary key)"
ironpage endpoint stop main
ironpage endpoint start main >/dev/null
sql "select pg_create_logical_replication_slot('s', 'test_decoding')" "insert into t values (1)" \
    "select pg_logical_slot_get_changes('s', null, null)" "insert into t values (2)" "alter table t add n int" \
    "vacuum full pg_class" "insert into t values (3)"
ironpage down

tar -C "$scratch" --sparse --sort=name --exclude=cluster/{endpoints,logs,template,servers,pageserver-1/redo-worker} -cf - cluster |
    zstd -19 --long=27 -q -f -o "$out.tar.zst"
echo "$("$program" --version), commit $(git rev-parse --short "${3:-HEAD}")" >"$out.commit"
ls -l "$out".*
