#!/usr/bin/env bash
# Installs, uses, upgrades, removes and purges the packages on a clean machine. `./dev package --test` builds them, and runs this.
source "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
source "$machines_source/user.sh"
debs=$repository/target/debian
packages=(ironpage ironpage-safekeeper ironpage-pageserver ironpage-control postgresql-15-ironpage)
# The simulated machines can only install the Postgres of Debian 12.
files_in() { local package; for package in "${packages[@]}"; do echo "$1/$package"_*.deb; done; }
services=(ironpage-safekeeper ironpage-pageserver ironpage-keeper ironpage-postgres@main)

# apt_on NAME ARGS...: shows apt's messages only if it fails, and keeps them for apt_said.
apt_on() {
    on "$1" env DEBIAN_FRONTEND=noninteractive apt-get -y -q "${@:2}" </dev/null &>"$machines/apt.log" ||
        fail "apt-get ${*:2}: $(<"$machines/apt.log")"
    ! grep -E '^dpkg: warning' "$machines/apt.log" || fail "dpkg has warned"
}
apt_said() { grep -q "$1" "$machines/apt.log" || fail "apt should have said '$1', and said: $(<"$machines/apt.log")"; }

# install_on NAME FILE...
install_on() {
    local files=("${@:2}")
    put "$@"
    files=("${files[@]##*/}")
    apt_on "$1" install "${files[@]/#/./}"
    on "$1" rm "${files[@]}"
}

files() { on db1 find /etc /usr /opt /srv /var/lib -path /var/lib/dpkg -prune -o -print | LC_ALL=C sort; }
processes() { on db1 pgrep --uid ada --full '^/usr/lib/ironpage/'; }
property() { on db1 systemctl show --value --property "$1" "${services[@]}" | grep .; }
states() { property ActiveState | sort -u; }

# The scripts of the packages are tested here, and not the units. So the units run a program that needs no configuration.
start_idle_services() {
    local service
    for service in "${services[@]}"; do
        on db1 install -D -m 644 /dev/stdin "/run/systemd/system/$service.service.d/idle.conf" <<'UNIT'
[Unit]
ConditionPathExists=
AssertPathExists=
[Service]
Type=exec
User=nobody
Group=nogroup
WorkingDirectory=/
WatchdogSec=0
LoadCredential=
EnvironmentFile=
ExecStartPre=
ExecStart=
ExecStart=/bin/sleep infinity
ExecStartPost=
ExecStop=
ExecStopPost=
UNIT
    done
    on db1 systemctl daemon-reload
    on db1 systemctl enable --quiet --now "${services[@]}"
    expect active states
}

boot db1 db2

say "a safekeeper's machine needs no Postgres"
on db2 sh -c 'apt-get -y -q purge postgresql-15 postgresql-common postgresql-client-15 postgresql-client-common' &>/dev/null </dev/null
install_on db2 "$debs"/ironpage_*.deb "$debs"/ironpage-safekeeper_*.deb
on db2 test ! -e /usr/lib/postgresql/15/bin/postgres
on db2 ironpage --version
on db2 ironpage-safekeeper --help >/dev/null
expect "" on db2 dpkg-query -W -f '${Recommends}' ironpage ironpage-safekeeper
lose db2

say "install"
add_user
files >"$machines/before"
install_on db1 $(files_in "$debs")
expect "" on db1 dpkg --verify "${packages[@]}"
expect "" on db1 dpkg-query -W -f '${Conffiles}' "${packages[@]}"
expect inactive states
expect "" on db1 find /etc/systemd -name 'ironpage*'
on db1 <<'CHECKS'
trap 'echo "failed: $BASH_COMMAND" >&2' ERR
for program in ironpage ironpage-safekeeper ironpage-pageserver ironpage-follow ironpage-bench; do
    [[ $(realpath "/usr/bin/$program") = /usr/lib/ironpage/* ]]
    "$program" --help >/dev/null
done
for page in ironpage.1 ironpage-safekeeper.8 ironpage-pageserver.8; do
    [[ $(man "$page") = *SYNOPSIS* ]]
done
users=$(awk '$1 == "u" { print $2 }' /usr/lib/sysusers.d/ironpage.conf)
[ -n "$users" ]
getent passwd $users >/dev/null
for dir in $(awk '$1 == "d" { print $2 }' /usr/lib/tmpfiles.d/ironpage.conf); do test -d "$dir"; done
systemd-analyze verify /usr/lib/systemd/system/ironpage*.{service,slice}
for file in /usr/lib/sysctl.d/60-ironpage.conf /usr/share/doc/ironpage/docs/operations/servers.md /usr/share/ironpage/monitoring/* \
    /usr/share/ironpage/examples/{safekeeper,pageserver}.toml /usr/share/zsh/vendor-completions/_ironpage \
    /usr/share/fish/vendor_completions.d/ironpage.fish /usr/lib/ironpage/{libironpage_compute.a,extension/Makefile}; do
    test -s "$file"
done
[ -z "$(find /usr/lib/ironpage /usr/share/ironpage /usr/share/doc/ironpage ! -user root -o -perm /022 -o ! -perm -004)" ]
CHECKS
expect branch on db1 bash -c 'source /usr/share/bash-completion/bash_completion; __load_completion ironpage
    COMP_WORDS=(ironpage bran) COMP_CWORD=1 COMP_LINE="ironpage bran" COMP_POINT=13
    "$(complete -p ironpage | sed -E "s/.*-F ([^ ]+).*/\1/")" ironpage bran ironpage; echo "${COMPREPLY[@]}"'

follow_tutorial

say "use"
start_and_write
expect t query "create extension ironpage; select count(*) > 0 from ironpage_stats()"

say "upgrade under a running cluster"
start_idle_services
service_pids=$(property MainPID)
cluster_pids=$(processes)
started=$(query "select pg_postmaster_start_time()")
install_on db1 $(files_in "$debs/upgrade")
apt_said "^ironpage-safekeeper: running processes keep the old version"
for package in "${packages[@]}"; do
    expect "$(dpkg-deb --field "$debs/upgrade/${package}"_*.deb Version)" on db1 dpkg-query -W -f '${Version}' "$package"
done
expect "" on db1 dpkg --verify "${packages[@]}"
expect "$service_pids" property MainPID
expect "$cluster_pids" processes
expect "$started" query "select pg_postmaster_start_time()"
query "create table after_upgrade as select 1"
restart_and_read
expect 1 query "table after_upgrade"
stop_all

say "remove"
on db1 sh -c 'mkdir -p /var/lib/ironpage /etc/ironpage; echo data >/var/lib/ironpage/precious; echo key >/etc/ironpage/precious'
apt_on db1 remove "${packages[@]}"
expect inactive states
for pid in $service_pids; do on db1 test ! -e "/proc/$pid"; done
on db1 test ! -e /usr/lib/ironpage

say "purge"
apt_on db1 purge "${packages[@]}"
apt_said "/var/lib/ironpage was kept"
apt_said "/etc/ironpage were kept"
expect $'data\nkey' on db1 cat /var/lib/ironpage/precious /etc/ironpage/precious
files >"$machines/after"
# apt, systemd and the tools that add users keep notes of their own.
left=$(LC_ALL=C comm -3 "$machines/before" "$machines/after" | tr -d '\t' |
    grep -vE '^/(etc|var/lib)/ironpage(/|$)|^/var/lib/(apt|systemd)/|^/etc/[a-z]+-$' || true)
[ -z "$left" ] || fail "these files were left behind or lost: $left"

say "a new installation finds the user's data"
install_on db1 $(files_in "$debs")
expect inactive states
as_user ironpage up --detach
expect 2001000 query "select sum(n) from t"
stop_all
say "passed"
