# Runs the commands of a manual on simulated machines, exactly as they are printed. Source this file after machines.sh.
#
#   open_manual FILE   reads the ```sh blocks of a Markdown file. Each must begin with a line like `# on db1` or `# on db1, db2 and db3`;
#                      a remark may follow after a colon
#   follow HEADING [N...]   runs the blocks between that heading and the next one of any level, or only the Nth of them
#   close_manual       fails if a block has never run
#
# A block runs on its machines one after the other, as root in /root, in a new `bash -e -o pipefail` without input.
# Blocks in other languages, such as ```text or ```toml, are not run.

open_manual() {
    manual_file=$1 manual=$machines/manual
    rm -rf "$manual"
    mkdir "$manual"
    awk -v dir="$manual" -f "$machines_source/blocks.awk" "$manual_file" || fail "$manual_file cannot be followed"
}

follow() {
    local heading=$1 lines=() line section sections=() title number
    shift
    while IFS=$'\t' read -r line section title; do
        [ "$title" != "$heading" ] || { lines+=("$line"); sections+=("$section"); }
    done <"$manual/index"
    [ ${#lines[@]} -gt 0 ] || fail "$manual_file has no commands under the heading '$heading'"
    [ "${sections[0]}" = "${sections[-1]}" ] || fail "$manual_file has commands under several headings '$heading'"
    [ $# -gt 0 ] || set -- $(seq ${#lines[@]})
    for number; do
        [[ $number =~ ^[1-9][0-9]*$ && $number -le ${#lines[@]} ]] || fail "'$heading' has no block $number"
        run_block "${lines[number - 1]}" "$heading"
    done
}

run_block() {
    local line=$1 heading=$2 name
    for name in $(<"$manual/$line.machines"); do
        say "$heading ($manual_file:$line) on $name"
        # The block is a file, because a command like ssh would read the rest of it from the input. Line numbers are the manual's.
        on "$name" sh -c 'cat >/run/manual.sh' <"$manual/$line.sh"
        on "$name" timeout --foreground "${MANUAL_BLOCK_SECONDS:-600}" bash -e -o pipefail -c \
            'trap "echo \"line \$LINENO failed: \$BASH_COMMAND\" >&2" ERR; source /run/manual.sh' </dev/null ||
            fail "the block at $manual_file:$line ended with status $? on $name"
    done
    touch "$manual/$line.ran"
}

close_manual() {
    local line title missed=0
    while IFS=$'\t' read -r line _ title; do
        [ -e "$manual/$line.ran" ] || { say "never run: $manual_file:$line, under '$title'"; missed=$((missed + 1)); }
    done <"$manual/index"
    [ $missed = 0 ] || fail "$missed of the blocks in $manual_file never ran"
    say "all $(wc -l <"$manual/index") blocks of $manual_file have run"
}
