#!/bin/sh
# Installs the clients into a directory, unless it has these versions already. Usage: install.sh DIR
set -eu
here=$(cd "$(dirname "$0")" && pwd)
mkdir -p "$1"
cd "$1"
if ! cmp -s "$here/requirements.txt" requirements.txt; then
    python3 -m venv venv
    venv/bin/pip install --quiet --disable-pip-version-check -r "$here/requirements.txt"
    cp "$here/requirements.txt" .
fi
if ! cmp -s "$here/package.json" installed.json; then
    cp "$here/package.json" .
    # Prisma's install scripts download native engines. The tests use the WebAssembly build that its package has.
    # That build needs an adapter of version 7, which can read columns of type `name`.
    npm install --silent --ignore-scripts --no-package-lock --no-audit --no-fund
    cp package.json installed.json
fi
