#!/usr/bin/env bash
# Runs promtool with the given arguments. The first run unpacks it from Debian's package prometheus into target/promtool, because
# installing that package would start a server.
set -euo pipefail
target=$(realpath -m "$(dirname "${BASH_SOURCE[0]}")/../target")

if [ ! -x "$target/promtool" ]; then
    mkdir -p "$target"
    work=$(mktemp -d "$target/promtool.XXXXXX")
    trap 'rm -rf "$work"' EXIT
    (cd "$work" && apt-get download -qq prometheus 2>log) ||
        { cat "$work/log"; echo "cannot download the package prometheus: this needs Debian, after apt-get update"; exit 1; } >&2
    dpkg-deb --fsys-tarfile "$work"/*.deb | tar -x -C "$work" ./usr/bin/promtool
    mv "$work/usr/bin/promtool" "$target/promtool"
    rm -rf "$work"
fi
exec "$target/promtool" "$@"
