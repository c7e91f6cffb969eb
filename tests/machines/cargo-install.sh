#!/usr/bin/env bash
# Installs the last commit with `cargo install --git`, and uses the result on a machine that has neither the sources nor the build.
set -euo pipefail
here=$(realpath "$(dirname "${BASH_SOURCE[0]}")")

if [ "${1:-}" != --use ]; then
    repository=$(realpath "$here/../..")
    build=$repository/target/cargo-install
    rm -rf "$build/root"
    # With a common target directory, the packages share the builds of their dependencies.
    cargo install --locked --git "file://$repository" --rev "$(git -C "$repository" rev-parse HEAD)" --root "$build/root" \
        --target-dir "$build/target" ironpage ironpage-safekeeper ironpage-pageserver ironpage-follow ironpage-libraries \
        ironpage-control ironpage-proxy
    [ "$(id -u)" = 0 ] || exec sudo "$here/cargo-install.sh" --use "$build/root"
    set -- --use "$build/root"
fi

source "$here/machines.sh"
source "$here/user.sh"
boot db1
add_user
on db1 mkdir /home/ada/.cargo
tar -C "$2" -c bin | on db1 tar -C /home/ada/.cargo -x
on db1 chown -R ada: /home/ada/.cargo
programs=$(as_user ls .cargo/bin)

as_user ironpage-libraries
follow_tutorial
start_and_write
as_user ironpage-follow --version
say "a second installation does not disturb the running cluster"
as_user ironpage-libraries
expect 2000 query "select count(*) from t"
restart_and_read
on db1 sh -c 'cp /home/ada/.cargo/bin/extension/ironpage* /usr/share/postgresql/15/extension/'
expect t query "create extension ironpage; select count(*) > 0 from ironpage_stats()"
say "the control plane"
as_user ironpage down
as_user ironpage up --detach --control
as_user ironpage project create shop
expect 1 as_user ironpage psql --project shop -- -XqAt -c "select 1"
stop_all
as_user ironpage-libraries --remove
expect "$programs" as_user ls .cargo/bin
say "passed"
