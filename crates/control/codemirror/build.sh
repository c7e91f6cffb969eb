#!/usr/bin/env bash
# Bundles CodeMirror into ../assets/codemirror.js, with the versions and licences of its packages. It needs Node.js 26 with npm.
# The result is committed, so that a build of Ironpage needs only cargo.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
scratch=$(mktemp -d)
trap 'rm -rf "$scratch"' EXIT
cp "$here"/{package.json,exports.js} "$scratch"
cd "$scratch"
npm install --loglevel error --engine-strict --ignore-scripts --no-audit --no-fund
node_modules/.bin/esbuild exports.js --bundle --minify --format=iife --global-name=CodeMirror --outfile=bundle.js --metafile=inputs.json --log-level=warning
{
    echo '/* Made by crates/control/codemirror/build.sh. Do not edit.'
    grep -oE '"node_modules/(@[^/]+/)?[^/]+' inputs.json | tr -d '"' | sort -u | while read -r package; do
        printf '\n%s %s\n' "${package#node_modules/}" "$(node -p "require('./$package/package.json').version")"
        cat "$package/LICENSE"
    done
    echo '*/'
    cat bundle.js
} >"$here/../assets/codemirror.js"
