#!/usr/bin/env bash
# describe.sh PROGRAM ROOT: has a program write its man pages below ROOT, and the command line also its shell completions.
set -euo pipefail
program=$1 share=$2/usr/share

mkdir -p "$share/man/man1"
"$program" --write-man-pages "$share/man/man1"
if [ "${program##*/}" = ironpage ]; then
    "$program" completions bash | install -D -m 644 /dev/stdin "$share/bash-completion/completions/ironpage"
    "$program" completions zsh | install -D -m 644 /dev/stdin "$share/zsh/vendor-completions/_ironpage"
    "$program" completions fish | install -D -m 644 /dev/stdin "$share/fish/vendor_completions.d/ironpage.fish"
fi
