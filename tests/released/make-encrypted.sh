#!/usr/bin/env bash
# Records a cluster whose bucket is encrypted, after one rotation, together with its key file.
#
#     tests/released/make-encrypted.sh target/release/ironpage tests/released/encrypted-VERSION [COMMIT]
#
# It writes OUT.tar.zst, and OUT.commit with the source's commit. tests/tests/system/released/encrypted.rs reads the archive.
. "$(dirname "$0")/recording.sh"
settle() { until ironpage encryption status --check >/dev/null; do sleep 1; done; }

ironpage encryption create-key "$scratch/key" --save-to - >/dev/null
ironpage up --port-base 26000 --detach --postgres "${majors[0]}" --encryption-key "$scratch/key" >/dev/null
ironpage tenant set main --history 3650d
ironpage psql -- -qc "create table t as select generate_series(1, 1000) g"
settle
ironpage encryption rotate --save-to - >/dev/null
settle
ironpage encryption retire
ironpage psql -- -qc "delete from t where g > 600"
ironpage down

# Encrypted objects do not compress, so only the smallest layer keeps its object. The pageserver uploads the others again.
find "$scratch/cluster/bucket" -name '*.layer.enc' -printf '%s %p\n' | sort -n | tail -n +2 | cut -d ' ' -f 2- | xargs -d '\n' rm
mv "$scratch/key" "$scratch/cluster/key"
tar -C "$scratch" --sparse --sort=name --exclude=cluster/{endpoints,logs,template,servers,pageserver-1/redo-worker} -cf - cluster |
    zstd -19 --long=27 -q -f -o "$out.tar.zst"
echo "$("$program" --version), commit $(git rev-parse --short "${3:-HEAD}")" >"$out.commit"
ls -l "$out".*
