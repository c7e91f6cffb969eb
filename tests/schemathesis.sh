#!/bin/sh
# Runs all checks of schemathesis against the control plane of a new cluster. The programs must be built.
# Usage: tests/schemathesis.sh [COMMAND...]    COMMAND runs the whole-system tests; the default is cargo's.
set -eu
cd "$(dirname "$0")/.."
version=4.32.5
venv=$PWD/target/schemathesis/venv
if ! "$venv/bin/schemathesis" --version 2>/dev/null | grep -qF "$version"; then
    python3 -m venv "$venv"
    "$venv/bin/pip" install --quiet --disable-pip-version-check "schemathesis==$version"
fi
[ $# -gt 0 ] || set -- cargo test --profile ci -p ironpage-tests --test system --
IRONPAGE_SCHEMATHESIS=$venv/bin/schemathesis exec "$@" schemathesis_finds_no_problem --ignored --nocapture
