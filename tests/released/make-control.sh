#!/usr/bin/env bash
# Records a cluster with a control plane: its tables, the agent's records, usage that is not collected yet, and an operation that has not
# finished.
#
#     tests/released/make-control.sh target/release/ironpage tests/released/control-VERSION [COMMIT]
#
# It writes OUT.tar.zst, and OUT.txt with the source's commit, the connection string of branch dev, an API key, the time, and the
# compute seconds of dev that were collected. Run it as root, before anything changes one of these formats.
# tests/tests/system/released/control.rs reads both files.
set -euo pipefail
[ $# = 2 ] || [ $# = 3 ] || { echo "make-control.sh IRONPAGE OUT [COMMIT]" >&2; exit 2; }
program=$(readlink -f "$1") out=$(readlink -f "$2")
scratch=$(mktemp -d /var/tmp/ironpage-release.XXXXXX)
chmod 755 "$scratch"
ironpage() { "$program" --dir "$scratch/cluster" "$@"; }
shop() { ironpage --project shop "$@"; }
trap 'ironpage destroy >/dev/null 2>&1 || true; rm -rf "$scratch"' EXIT

key=$(ironpage up --control --port-base 26000 --detach --no-restart 2>&1 | grep -o 'ipk_[0-9a-f]*')
ironpage project create shop --history 3650d
shop psql -- -qc "create table t as select 'main' as branch"
shop branch create dev
shop endpoint set dev --max-connections 7 --allow 127.0.0.0/8
shop psql dev -- -qc "update t set branch = 'dev'"
uri=$(shop connstr dev)
api() {
    curl --fail --silent --cacert "$scratch/cluster/credentials/ca.crt" --header @<(echo "Authorization: Bearer $key") \
        "https://127.0.0.1:26008/v1$1" "${@:2}"
}
link=$(ironpage member invite ada@example.com --role owner)
api /sign-up --output /dev/null --data "{\"link\": \"$link\", \"password\": \"correct horse battery\"}"
api_key=$(shop key create ci)
api /prices --output /dev/null -X PUT \
    --data '{"toml": "currency = \"EUR\"\ncompute_hour = 3600\ndata_gib_month = 0\nhistory_gib_month = 0\nwal_gib = 0"}'
shop quota set --branches 50
ironpage quota set --max-cpu 1
link=$(ironpage member invite bob@example.com --role viewer)
api /sign-up --output /dev/null --data "{\"link\": \"$link\", \"password\": \"correct horse battery\"}"
shop project grant bob@example.com --role admin
ironpage export main "$scratch/source" >/dev/null
ironpage import "$scratch/source" --project shop --branch imported --role chief
shop psql imported -- -qc "create table t as select 'imported' as branch"
# The server stores a provider's client secret only if that provider shows its configuration.
issuer=http://127.61.0.1:26020
mkdir -p "$scratch/provider/.well-known"
printf '{"issuer": "%s", "authorization_endpoint": "%s/a", "token_endpoint": "%s/t", "jwks_uri": "%s/k"}' \
    $issuer $issuer $issuer $issuer >"$scratch/provider/.well-known/openid-configuration"
timeout 60 python3 -m http.server --bind 127.61.0.1 --directory "$scratch/provider" 26020 >/dev/null 2>&1 &
provider=$!
curl --silent --retry 10 --retry-connrefused --output /dev/null $issuer
api /settings --output /dev/null -X PATCH \
    --data "{\"provider\": {\"name\": \"Acme\", \"issuer\": \"$issuer\", \"client_id\": \"ironpage\", \"client_secret\": \"hush\"}}"
kill $provider
ironpage project undelete-period 3650d
shop branch create staging --from dev --protect
shop branch set staging --unprotect
shop branch delete staging
shop mask set t branch --with value --value hidden --branch dev
shop branch create masked --from dev
ironpage project create blog --history 3650d
ironpage --project blog psql -- -qc "create table t as select 'blog' as branch"
ironpage project delete blog --recursive
now=$(date -u +%FT%TZ)
seconds=$(api '/projects/shop/usage?branch=dev&step=month' | grep -o '"compute_seconds":[0-9]*' | cut -d: -f2)
# Without the pageserver, this operation stays at its first step that needs the storage.
pid_of() { ironpage status | awk -v kind="$1" '$1 == kind { print $3 }'; }
pageserver=$(pid_of pageserver) control=$(pid_of control)
kill -STOP "$pageserver"
api /projects/shop/branches --output /dev/null --data '{"name": "unfinished"}'
kill -KILL "$control"
kill -CONT "$pageserver"
# These seconds are only in the file of the run.
sleep 3
ironpage down

# Certificates would expire, so they are left out with their keys: `up` makes new ones. The secret key stays.
find "$scratch/cluster/authority" -mindepth 1 -maxdepth 1 ! -name secret-keys -exec rm -r {} +
tar -C "$scratch" --sparse --sort=name --exclude=cluster/{endpoints,access,logs,template,servers,services,credentials} \
    --exclude=cluster/control/issued.pem --exclude=cluster/pageserver-1/redo-worker -cf - cluster |
    zstd -19 --long=27 -q -f -o "$out.tar.zst"
echo "$("$program" --version), commit $(git -C "$(dirname "$0")" rev-parse --short "${3:-HEAD}")" >"$out.txt"
echo "${uri%%\?*}?$(grep -o 'options=[^&]*' <<<"$uri")" >>"$out.txt"
printf '%s\n' "$api_key" "$now" "$seconds" >>"$out.txt"
ls -l "$out".*
