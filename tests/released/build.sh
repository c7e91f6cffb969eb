#!/usr/bin/env bash
# Builds the programs of an earlier commit from git, once, and prints their directory.
#
#   tests/released/build.sh COMMIT
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../.."
commit=${1:?name a commit}
programs=$PWD/target/releases/$commit

if [ ! -d "$programs" ]; then
    git cat-file -e "$commit^{commit}" || { echo "build.sh: this clone lacks $commit: run git fetch --unshallow" >&2; exit 1; }
    work=$programs.work
    rm -rf "$work"
    mkdir -p "$work/programs"
    git archive "$commit" | tar -x -C "$work"
    (
        cd "$work"
        export CARGO_TARGET_DIR=$work/target PG_CONFIG=${PG_CONFIG:-/usr/lib/postgresql/15/bin/pg_config}
        # These have the names of their crates. The earliest releases have no control plane.
        names=(ironpage)
        ! grep -q ironpage-control Cargo.lock || names+=(ironpage-control ironpage-proxy)
        cargo build --locked --profile ci "${names[@]/#/--package=}" -p ironpage-safekeeper -p ironpage-pageserver -p ironpage-compute
        make --no-print-directory -s -C compute-ext CARGO=: PROFILE=ci SO=../programs/ironpage.so
        make --no-print-directory -s -C pageserver/redo-worker
        cp "${names[@]/#/target/ci/}" target/ci/{safekeeper,pageserver} pageserver/redo-worker/redo.so programs
    ) >&2
    mv "$work/programs" "$programs"
    rm -rf "$work"
fi
echo "$programs"
