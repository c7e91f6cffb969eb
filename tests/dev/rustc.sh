#!/usr/bin/env bash
# Runs rustc for the crates of the workspace (.cargo/config.toml), and turns optimisation off for some unit tests of the profile `ci`.
# Unit tests compile their whole crate a second time, and a profile cannot tell the two apart. For these crates, optimising that
# copy takes longer than running it. This needs bash: dash drops variables like CARGO_BIN_EXE_ironpage-bench.
if [[ " $* " = *" --crate-name ironpage_"@(compute|consensus|daemon|pageserver|proxy|sim)" "*" --test "*"/ci/build/"* ]]; then
    exec "$@" -C opt-level=0
fi
exec "$@"
