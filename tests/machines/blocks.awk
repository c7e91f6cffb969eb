# Splits a Markdown file for manual.sh. For the ```sh block whose text begins in line N, it writes DIR/N.sh and DIR/N.machines.
# DIR/index has one line for each block: N, the line of its heading, and the heading.

function refuse(reason) {
    print FILENAME ":" NR ": " reason >"/dev/stderr"
    refused = 1
    exit 1
}

function begin_block(text, names, i) {
    if (text !~ /^# on [a-z0-9]+((, | and |, and )[a-z0-9]+)*(:.*)?$/) refuse("a block must begin with a line like '# on db1 and db2'")
    names = substr(text, 6)
    sub(/:.*/, "", names)
    gsub(/, and |, | and /, " ", names)
    print names >(dir "/" NR ".machines")
    printf "%d\t%d\t%s\n", NR, heading_line, heading >(dir "/index")
    script = dir "/" NR ".sh"
    # Empty lines keep the line numbers of bash's messages equal to the manual's.
    for (i = 1; i < NR; i++) print "" >script
}

BEGIN { printf "" >(dir "/index") }

!fenced && /^ *```/ {
    fenced = NR
    # Blocks in lists are indented, and readers do not see that indentation.
    indent = index($0, "`") - 1
    language = substr($0, indent + 4)
    gsub(/ /, "", language)
    if (language ~ /^(bash|shell|console)$/) refuse("only ```sh blocks are tested, so use that name")
    next
}

fenced && /^ *``` *$/ { fenced = 0; next }

fenced && language == "sh" {
    text = substr($0, indent + 1)
    if (NR == fenced + 1) begin_block(text)
    print text >script
}

!fenced && /^#+ / {
    heading = $0
    sub(/^#+ +/, "", heading)
    heading_line = NR
}

END { if (fenced && !refused) refuse("the block in line " fenced " does not end") }
