#!/usr/bin/env bash
# Prints the path of axe-core's script, which checks a page for accessibility. The first run downloads it with npm into target/axe.
set -euo pipefail
version=4.14.2 sha256=e371a5d1ea99627ab4c1a55c4bcea983e309887f5e86d91472c28a56c84f4d5c
script=$(realpath -m "$(dirname "${BASH_SOURCE[0]}")/../target/axe/$version.js")

if [ ! -f "$script" ]; then
    mkdir -p "${script%/*}"
    scratch=$(mktemp -d "$script.XXXXXX")
    trap 'rm -rf "$scratch"' EXIT
    cd "$scratch"
    npm pack --silent "axe-core@$version" >&2 || { echo "axe: cannot download axe-core: this needs npm" >&2; exit 1; }
    sha256sum --check --quiet <<<"$sha256  axe-core-$version.tgz" >&2
    tar -xzf "axe-core-$version.tgz" package/axe.min.js
    mv package/axe.min.js "$script"
fi
echo "$script"
