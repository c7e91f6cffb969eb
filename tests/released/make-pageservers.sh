#!/usr/bin/env bash
# Records a cluster with two pageservers and a map. Tenant main has moved to the second, and the bucket has its clean stop.
#
#     tests/released/make-pageservers.sh target/release/ironpage tests/released/pageservers-VERSION [COMMIT]
#
# It writes OUT.tar.zst, and OUT.commit with the source's commit. tests/tests/system/released/pageservers.rs reads the archive.
. "$(dirname "$0")/recording.sh"

ironpage up --port-base 26000 --detach --postgres "${majors[0]}" >/dev/null
ironpage tenant set main --history 3650d
ironpage psql -- -qc "create table t as select generate_series(1, 1000) g" -c "create unlogged table scratch as table t"
ironpage pageserver add
ironpage tenant create other --postgres "${majors[0]}"
ironpage tenant move other --to 1
ironpage branch create kept
ironpage psql -- -qc "delete from t where g > 600"
ironpage endpoint stop main
ironpage tenant move main --to 2
ironpage down

tar -C "$scratch" --sparse --sort=name --exclude=cluster/{endpoints,logs,template,servers,pageserver-*/redo-worker} -cf - cluster |
    zstd -19 --long=27 -q -f -o "$out.tar.zst"
echo "$("$program" --version), commit $(git rev-parse --short "${3:-HEAD}")" >"$out.commit"
ls -l "$out".*
