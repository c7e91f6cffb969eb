# Sourced by ./dev: runs the simulations with new seeds.

# sim [--seed N] [--minutes M] [--scenario NAME] [--encrypted]
sim() {
    local minutes=5 seed= scenario= encrypted=
    while [ $# -gt 0 ]; do
        case $1 in
            --seed) seed=${2:?a number}; shift ;;
            --minutes) minutes=${2:?a number}; shift ;;
            --scenario) scenario=${2:?a name}; shift ;;
            --encrypted) encrypted=$1 ;;
            *) die "sim: $1? There are --seed N, --minutes M, --scenario NAME and --encrypted" ;;
        esac
        shift
    done
    cargo build --locked --profile ci -p ironpage-sim
    if [ -n "$seed" ]; then exec target/ci/ironpage-sim $encrypted --seed "$seed" ${scenario:+--scenario "$scenario"}; fi
    if [ -n "$scenario" ]; then exec target/ci/ironpage-sim $encrypted --scenario "$scenario" --seconds $((minutes * 60)); fi
    target/ci/ironpage-sim $encrypted --seconds $((minutes * 60))
    consensus_schedules $((minutes * 60))
}

# consensus_schedules SECONDS [FILTER]: runs each test of the simulation of consensus for so long.
consensus_schedules() {
    IRONPAGE_SIM_SECONDS=$1 cargo test --locked --profile ci -p ironpage-consensus --test simulation -- --nocapture "${@:2}"
}
