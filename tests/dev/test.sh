# Sourced by ./dev: the suites of tests. tests/suites.toml says which tests each one has.

test_log=target/test.log

# run_tests PROFILE SUITE [FILTERS AND FLAGS OF LIBTEST]
run_tests() {
    local major versions=("$main_major=${pg_configs[$main_major]}")
    for major in "${majors[@]}"; do
        [ "$major" = "$main_major" ] || [ -z "${pg_configs[$major]:-}" ] || versions+=("$major=${pg_configs[$major]}")
    done
    IRONPAGE_BIN=$PWD/target/$1 python3 -B tests/dev/runner.py --built "target/$1/built.json" --suite "$2" \
        "${versions[@]/#/--postgres=}" "${@:3}" 2>&1 | tee -a "$test_log"
}

prepare_tests() {
    prepare
    need python3:python3 openssl:openssl systemd-analyze:systemd etcd:etcd-server ip:iproute2 nft:nftables "$@"
    all_versions
    test_extensions
    mkdir -p target
    rm -f "$test_log" target/test-times.tsv
}

# The tests need pgvector, pg_cron and wal2json, on the versions that tests/postgres.sh knows.
test_extensions() {
    local major extensions
    for major in "${!pg_configs[@]}"; do
        extensions=$("${pg_configs[$major]}" --sharedir)/extension
        [ ! -e "$extensions/vector.control" ] || [ ! -e "$extensions/pg_cron.control" ] ||
            [ ! -e "$("${pg_configs[$major]}" --pkglibdir)/wal2json.so" ] || continue
        [ "${pg_configs[$major]}" = "$(tests/postgres.sh bindir "$major")/pg_config" ] || die "install pgvector, pg_cron and wal2json for ${pg_configs[$major]}"
        need dpkg-source:dpkg-dev
        if [ -w "$extensions" ]; then tests/postgres.sh extensions "$major"; else as_root tests/postgres.sh extensions "$major"; fi
    done
}

# Prints the hash of HEAD's tree, unless the files differ from it.
committed_tree() { [ -n "$(git status --porcelain 2>&1)" ] || git rev-parse 'HEAD^{tree}'; }

check() {
    local tree
    [ $# = 0 ] || die "check takes no arguments; ./dev test FILTER runs single tests"
    rm -f target/checked
    tree=$(committed_tree)
    prepare_tests
    lint || die "format or clippy failed; cargo fmt --all corrects the format"
    build ci
    run_tests ci check || die "tests failed; $test_log has their output"
    if [ -n "$tree" ] && [ "$tree" = "$(committed_tree)" ]; then
        echo "$tree" >target/checked
        say "dev: the check passed in $SECONDS s"
    else
        say "dev: the check passed in $SECONDS s; target/checked is not written, because the checked files are not those of HEAD"
    fi
}

# Tests go on after a failure, so that one run reports all of them.
failed=()

# test_suite [--all] [FILTERS AND FLAGS OF LIBTEST]
test_suite() {
    local argument filters=() suite=test
    for argument; do
        if [ "$argument" = --all ]; then export IRONPAGE_SOAK=1; else filters+=("$argument"); fi
        suite=all
    done
    prepare_tests chromium:chromium npm:npm
    if [ ${#filters[@]} = 0 ]; then
        lint || die "format or clippy failed; cargo fmt --all corrects the format"
        check_outside_crates || failed+=("the crates outside the workspace")
        check_dependencies || failed+=("deny.toml")
    fi
    build ci
    say "dev: built after $SECONDS s"
    run_tests ci "$suite" "${filters[@]}" || failed+=("the tests")
    [ -z "${IRONPAGE_SOAK:-}" ] || long_runs "${filters[*]}"
    [ ${#failed[@]} = 0 ] || die "failed: ${failed[*]}; $test_log has the output of the tests"
    say "dev: passed in $SECONDS s"
}

# long_runs FILTERS: what --all runs after the tests.
long_runs() {
    if [ -z "$1" ]; then
        consensus_schedules 50 members_change_under_all_faults || failed+=("changes of members")
        # The other mutation tests need builds of their own: ./dev planted.
        tests/planted.sh sim || failed+=("the mutation tests of consensus")
        tests/planted.sh simulator || failed+=("the mutation tests of the simulator")
        (fidelity regression) || failed+=("the regression suite")
        run_tests ci all --ignored control::resting:: waking:: || failed+=("the long tests of sleeping and waking")
    fi
    if [[ -z $1 || $1 = *bucket::stores* || $1 = *bucket::vault* ]]; then
        if [ -d target/stores/minio ] || command -v micromamba >/dev/null; then
            run_tests ci all --ignored bucket::stores:: bucket::vault:: || failed+=("the tests with MinIO and Vault")
        else
            say "dev: skipped the tests with MinIO and Vault, because micromamba is not installed"
            [ -z "${IRONPAGE_NO_SKIPS:-}" ] || failed+=("the tests with MinIO")
        fi
    fi
    # This test needs the git history, and builds an earlier commit once into target/releases.
    if [[ -z $1 || $1 = *rolling_upgrade* ]]; then
        main_major=${majors[0]} run_tests ci all --ignored --nocapture rolling_upgrade:: || failed+=("the upgrade from an earlier commit")
    fi
}

soak() {
    export IRONPAGE_SOAK=1
    prepare_tests chromium:chromium npm:npm
    build release
    build_tests release --test system
    # A release build has no fault points: `./dev test --all faults` is the long form of those tests.
    run_tests release all --skip branches::faults --skip released::faults --skip safekeepers::faults --skip control::crashes \
        --skip finds_each_planted_bug "$@"
}

clients() {
    local major
    prepare
    command -v npm >/dev/null || die "clients: npm is missing; install Node.js 26 or later"
    [ -n "$chosen" ] || all_versions
    build ci
    for major in "${!pg_configs[@]}"; do
        [ -n "$chosen" ] && [ "$major" != "$main_major" ] || main_major=$major run_tests ci all --ignored control::clients:: ||
            failed+=("the clients on Postgres $major")
    done
    run_tests ci all --ignored control::cli::checkout:: || failed+=("the readers of .env")
    # With other features, cargo would build the daemons again.
    tests/schemathesis.sh cargo test --locked --profile ci --workspace --test system "${faults[@]}" -- || failed+=(schemathesis)
    [ ${#failed[@]} = 0 ] || die "failed: ${failed[*]}"
}

screenshot() {
    prepare_tests chromium:chromium npm:npm
    build ci
    run_tests ci all --ignored manual::screenshot::
}
