#!/bin/sh
# Installs the clients into a directory, unless it has these versions already. Usage: install.sh DIR
# JDBC, ActiveRecord and lib/pq are Debian's packages. Missing ones are installed on the system, which needs root or sudo.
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
    npm install --loglevel error --engine-strict --ignore-scripts --no-package-lock --no-audit --no-fund
    cp package.json installed.json
fi

apt_get() {
    set -- env DEBIAN_FRONTEND=noninteractive apt-get -qq --no-install-recommends "$@"
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

missing=
command -v javac >/dev/null || missing=default-jdk-headless
for package in libpostgresql-jdbc-java ruby-activerecord ruby-pg golang-github-lib-pq-dev golang-go; do
    dpkg-query --status "$package" 2>/dev/null | grep -q '^Status: .* installed$' || missing="$missing $package"
done
if [ -n "$missing" ]; then
    apt_get update
    plan=$(apt_get install --simulate $missing)
    # Other tests are running on the installed Postgres, and Ironpage's libraries were built for it.
    if echo "$plan" | grep -E '^(Inst|Remv) (postgresql|libpq)' >&2; then
        echo "install.sh: apt would also change the packages of Postgres above. Install these yourself: $missing" >&2
        exit 1
    fi
    apt_get install -y $missing
fi

if ! cmp -s "$here/WithJdbc.java" WithJdbc.java; then
    javac -encoding UTF-8 -cp /usr/share/java/postgresql.jar -d classes "$here/WithJdbc.java"
    cp "$here/WithJdbc.java" .
fi
if ! cmp -s "$here/with_pq.go" with_pq.go; then
    # Debian installs Go libraries as sources in a GOPATH, which Go reads only with modules turned off.
    GO111MODULE=off GOPATH=/usr/share/gocode GOCACHE=$PWD/go-cache /usr/bin/go build -o with_pq "$here/with_pq.go"
    cp "$here/with_pq.go" .
fi
