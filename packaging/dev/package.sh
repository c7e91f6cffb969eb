# Sourced by ./dev: builds Debian packages, and tests them on simulated machines.

# package [--profile NAME | --from DIR] [--test]
package() {
    local profile=release from= test= fast=
    while [ $# -gt 0 ]; do
        case $1 in
            --profile) profile=${2:?a profile}; shift ;;
            --from) from=${2:?a directory}; shift ;;
            --test) test=1 ;;
            *) die "package: $1? There are --profile NAME, --from DIR and --test" ;;
        esac
        shift
    done
    # Only a release is worth minutes of compression.
    [ -z "$from" ] && [ "$profile" = release ] || fast=--fast
    if [ -z "$from" ]; then
        prepare
        build "$profile"
        from=target/$profile
    fi
    need dpkg-shlibdeps:dpkg-dev
    packaging/build.sh "$from" target/debian 1 $fast
    [ -n "$test" ] || return 0
    packaging/build.sh "$from" target/debian/upgrade 2 --fast >/dev/null
    machines packages
    machines scenario
    machines control
    machines cluster
}

# machines TEST [ARGS]
machines() {
    [[ -x tests/machines/${1:-}.sh && $1 != @(init|janitor|root|limits-guest) ]] || die "machines: there is no test '${1:-}' in tests/machines"
    need debootstrap:debootstrap ip:iproute2
    [ "$1" != limits ] || need qemu-system-x86_64:qemu-system-x86 mkfs.ext4:e2fsprogs
    # cargo-install builds as the user, whose toolchain root may not have.
    if [ "$1" = cargo-install ]; then "tests/machines/$1.sh" "${@:2}"; else as_root "tests/machines/$1.sh" "${@:2}"; fi
}
