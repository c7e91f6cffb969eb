# Sourced by ./dev: builds the programs and the libraries for Postgres.

# All programs of a build go into one directory, because ironpage looks for the others next to itself.
export CARGO_TARGET_DIR=$PWD/target

# Only ci builds have fault points: IRONPAGE_FAULT ends the pageserver in the middle of a change (pageserver/src/fault.rs). Only they
# have the pool's planted bugs (crates/pool/src/planted.rs).
faults=(--features ironpage-pageserver/fault-points,ironpage-proxy/planted)

# Every release build selects these crates, because other crates enable other features, and cargo would compile much again.
product=(--workspace --exclude ironpage-sim --exclude ironpage-tests --exclude ironpage-fuzz)

# build PROFILE [CARGO ARGUMENTS]: builds the programs and each version's two libraries into target/PROFILE. The profile ci also
# gets all tests, and target/ci/built.json lists them.
build() {
    local profile=$1
    shift
    if [ "$profile" = ci ]; then
        build_tests ci --all-targets "${faults[@]}" || return
    else
        [ $# -gt 0 ] || set -- --bins
        cargo build --locked --profile "$profile" "${product[@]}" --lib "$@" || return
        if grep -qs IRONPAGE_FAULT "target/$profile/pageserver" || grep -qs loses-unnamed-statement "target/$profile/ironpage-proxy"; then
            die "the programs in target/$profile have fault points or mutations, which are only for tests"
        fi
    fi
    # Two runs of ./dev would write the same temporary files.
    (flock 9 && build_libraries "$profile") 9>target/libraries.lock
}

# build_tests PROFILE CARGO ARGUMENTS
build_tests() {
    mkdir -p "target/$1"
    cargo build --locked --profile "$1" --workspace --message-format json-render-diagnostics "${@:2}" >"target/$1/built.json"
}

# build_for_up ARGUMENTS OF UP: builds only the programs that this `ironpage up` starts.
build_for_up() {
    local programs=(ironpage pageserver safekeeper ironpage-follow)
    if needs_control "$@"; then programs+=(ironpage-control ironpage-proxy); fi
    build release --config packaging/dev/quick.toml --exclude ironpage-bench "${programs[@]/#/--bin=}"
}

# A cluster remembers --control. Programs from an earlier build must not be older than the others.
needs_control() {
    local dir=.ironpage
    while [ $# -gt 0 ]; do
        case $1 in
            --control*) return ;;
            --dir) dir=${2:-} ;;
            --dir=*) dir=${1#*=} ;;
        esac
        shift
    done
    [ -e target/release/ironpage-control ] || grep -qs '"control":' "$dir/cluster.json"
}

# make_extension PROFILE MAJOR [ARGUMENTS OF MAKE]: cargo has built the Rust part already.
make_extension() {
    with_version "$2" make --no-print-directory -s -j"$(nproc)" -C compute-ext CARGO=: PROFILE="$1" \
        SO="../target/$1/$(library ironpage "$2")" "${@:3}"
}

build_libraries() {
    local profile=$1 major
    for major in "${!pg_configs[@]}"; do
        # Always link: after a switch between `./dev up` and `./dev build`, cargo brings back an archive with an old date.
        make_extension "$profile" "$major" --assume-new=shim/exports.map || return
        with_version "$major" make --no-print-directory -s -C pageserver/redo-worker SO="$(library redo "$major")" || return
        place "pageserver/redo-worker/$(library redo "$major")" "target/$profile/$(library redo "$major")"
    done
    # Keep the extension's C sources next to the programs: after an upgrade of Postgres, the next endpoint start compiles them.
    rm -rf "target/$profile/extension"
    mkdir "target/$profile/extension"
    cp -r compute-ext/Makefile compute-ext/shim "target/$profile/extension/"
}

# Replaces a file by renaming, so that processes that have mapped the old file are not affected.
place() {
    cmp -s "$1" "$2" && return
    cp "$1" "$2.new" && mv "$2.new" "$2"
}

install_extension() {
    local major libraries extensions
    for major in "${!pg_configs[@]}"; do
        libraries=$("${pg_configs[$major]}" --pkglibdir)
        extensions=$("${pg_configs[$major]}" --sharedir)/extension
        if [ -w "$libraries" ] && [ -w "$extensions" ]; then
            make_extension release "$major" install
            say "dev: extension installed in $libraries"
        else
            say "dev: extension left in target/release, where ironpage finds it; CREATE EXTENSION needs it in $libraries, which $(id -un) may not write"
        fi
    done
}
