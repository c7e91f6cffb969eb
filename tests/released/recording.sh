# shellcheck shell=bash
# The beginning of a script that records a cluster. It takes IRONPAGE OUT [COMMIT], and sets `out`, `scratch` and `majors`.
set -euo pipefail
[ $# = 2 ] || [ $# = 3 ] || { echo "$(basename "$0") IRONPAGE OUT [COMMIT]" >&2; exit 2; }
program=$(readlink -f "$1") out=$(readlink -f "$2")
cd "$(dirname "$0")/../.."
. packaging/versions.sh
unset PG_CONFIG
scratch=$(mktemp -d /var/tmp/ironpage-release.XXXXXX)
chmod 755 "$scratch"
ironpage() { "$program" --dir "$scratch/cluster" "$@"; }
trap 'ironpage destroy >/dev/null 2>&1 || true; rm -rf "$scratch"' EXIT
