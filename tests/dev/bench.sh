# Sourced by ./dev: builds and runs the benchmarks.

bench() {
    [ $# -gt 0 ] || die "bench: which? ./dev bench help lists them"
    if [ "$1" = engines ]; then
        # This crate is outside the workspace, so that building Ironpage does not build the libraries it is compared with.
        shift
        command -v cc >/dev/null || die "glommio's liburing needs a C compiler and make: apt-get install gcc make"
        cargo build --locked --release --manifest-path hw-bench/engines/Cargo.toml --target-dir target/engines
        exec target/engines/release/ironpage-bench-engines "$@"
    fi
    prepare
    # The pool's peer.
    [ "$1" != proxy ] || ! command -v apt-get >/dev/null || need pgbouncer:pgbouncer
    [[ $1 != postgres || $* != *oltp* ]] || ! command -v apt-get >/dev/null || need sysbench:sysbench
    build release
    exec target/release/ironpage-bench "$@"
}
