#!/usr/bin/env bash
# describe.sh PROGRAM ROOT: has a program write its man pages below ROOT, and the command line also its shell completions.
set -euo pipefail
program=$1 share=$2/usr/share

section=8
[ "${program##*/}" != ironpage ] || section=1
mkdir -p "$share/man/man$section"
"$program" --write-man-pages "$share/man/man$section"
if [ $section = 1 ]; then
    "$program" completions bash | install -D -m 644 /dev/stdin "$share/bash-completion/completions/ironpage"
    "$program" completions zsh | install -D -m 644 /dev/stdin "$share/zsh/vendor-completions/_ironpage"
    "$program" completions fish | install -D -m 644 /dev/stdin "$share/fish/vendor_completions.d/ironpage.fish"
fi
