#!/usr/bin/env bash
# Records a cluster with a tenant of each of the versions of Postgres in $VERSIONS (default: all but the oldest), with
# their deltas in layer files and their WAL.
#
#     tests/released/make-versions.sh target/release/ironpage tests/released/versions-VERSION [COMMIT]
#
# It writes OUT.tar.zst, and OUT.commit with the source's commit. tests/tests/system/released/versions.rs reads the archive.
set -euo pipefail
[ $# = 2 ] || [ $# = 3 ] || { echo "make-versions.sh IRONPAGE OUT [COMMIT]" >&2; exit 2; }
program=$(readlink -f "$1") out=$(readlink -f "$2")
cd "$(dirname "$0")/../.."
. packaging/versions.sh
unset PG_CONFIG
for major in "${majors[@]}"; do PATH=$PATH:$(tests/postgres.sh bindir "$major"); done
scratch=$(mktemp -d /var/tmp/ironpage-release.XXXXXX)
chmod 755 "$scratch"
ironpage() { "$program" --dir "$scratch/cluster" "$@"; }
trap 'ironpage destroy >/dev/null 2>&1 || true; rm -rf "$scratch"' EXIT

read -ra recorded <<<"${VERSIONS:-${majors[*]:1}}"
ironpage up --port-base 26000 --detach --postgres "${recorded[-1]}" >/dev/null
for major in "${recorded[@]}"; do
    tenant=main
    [ "$major" = "${recorded[-1]}" ] || { tenant=v$major; ironpage tenant create "$tenant" --postgres "$major"; }
    ironpage tenant set "$tenant" --history 3650d
    ironpage --tenant "$tenant" endpoint start "$tenant"
    ironpage --tenant "$tenant" psql main -- -q -v ON_ERROR_STOP=1 <<'SQL'
create extension amcheck;
create table t (id int primary key, numbers int[]);
create index on t using gin (numbers) with (fastupdate = off);
insert into t select g, array[g % 7] from generate_series(1, 2000) g;
delete from t where id % 2 = 0;
vacuum freeze t;
update t set numbers = '{9}' where id = 1;
begin; insert into t values (0, '{9}'); prepare transaction 'waiting';
SQL
    # Without a window, the pageserver writes its memory layer to a file. The branch keeps it from folding all deltas into pages.
    ironpage --tenant "$tenant" branch create kept
    ironpage --tenant "$tenant" psql main -- -qc "delete from t where id = 3" -c "vacuum t"
    ironpage tenant set "$tenant" --history 0
    sleep 20
    ironpage tenant set "$tenant" --history 3650d
    ironpage --tenant "$tenant" psql main -- -qc "delete from t where id = 5" -c "vacuum t"
    ironpage --tenant "$tenant" layers main
done
ironpage down

tar -C "$scratch" --sparse --sort=name --exclude=cluster/{endpoints,logs,template,servers,pageserver-1/redo-worker} -cf - cluster |
    zstd -19 --long=27 -q -f -o "$out.tar.zst"
echo "$("$program" --version), commit $(git rev-parse --short "${3:-HEAD}")" >"$out.commit"
ls -l "$out".*
