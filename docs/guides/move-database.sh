#!/bin/bash
# Moves one Postgres database to another server with logical replication. move-a-database.md is its manual.
# All state is in the two databases, so each command can run on another machine. A move has the name of its slot. That name is the
# comment of the schema ironpage_move on the source, and of the subscription on the target. There " new" follows it until the slot
# exists, and " switched" after the switch.
set -euo pipefail

usage() {
    cat <<'TEXT'
usage: SOURCE=postgres://... TARGET=postgres://... bash move-database.sh COMMAND

  copy [--keep-owners] [--accept-differences]   copy the database, and let the target follow the source
  switch [--accept-differences]                 end writes to the source, and bring the target up to date
  compare                                       compare all rows of both sides, after the switch
  finish                                        remove the subscription and its slot, after the switch
  give-up                                       remove them at any time, and let the source take writes again
  drop-subscription                             remove only the target's subscription, without the source
TEXT
}

# ---- sessions and messages ----

# The variables of a client would hide the settings of the servers.
unset PGTZ PGDATESTYLE
export PGCLIENTENCODING=UTF8 PGCONNECT_TIMEOUT=${PGCONNECT_TIMEOUT:-60}

SESSION="SET search_path = ''; SET statement_timeout = 0; SET standard_conforming_strings = on; SET client_min_messages = error;
    SET synchronous_commit = on; SET default_transaction_read_only = off; SET default_transaction_isolation = 'read committed'"
# The tables and sequences that move. Objects below oid 16384 come from initdb.
RELATIONS="(SELECT oid AS id, relkind AS kind, format('%s.%I', relnamespace::regnamespace, relname) AS name FROM pg_class
    WHERE relkind IN ('r', 'p', 'S') AND relpersistence <> 't' AND (relpersistence = 'p' OR relkind <> 'r') AND oid >= 16384
    AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_class'::regclass AND deptype = 'e'))"
ROUTINES="(SELECT * FROM pg_proc WHERE oid >= 16384 AND pronamespace::regnamespace::text !~ '^(pg_|ironpage_move$)'
    AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_proc'::regclass AND deptype = 'e'))"
SUBSCRIPTIONS="(SELECT s.oid, subname, subenabled, subslotname FROM pg_subscription s JOIN pg_database d ON d.oid = subdbid
    WHERE datname = current_database())"
OURS="(SELECT s.*, split_part(note, ' ', 1) AS move, note LIKE '% new' AS new, note LIKE '% switched' AS switched
    FROM $SUBSCRIPTIONS s, coalesce(obj_description(oid, 'pg_subscription'), '?') note WHERE subname = 'ironpage_move')"
SLOTS="(SELECT * FROM pg_replication_slots WHERE database = current_database())"
# The key of an advisory lock: "iron" in ASCII.
LOCK=1769107310

# Runs the statements $2, or those of standard input, on the server $1.
run() {
    if [ $# = 2 ]; then printf '%s\n' "$2"; else cat; fi |
        psql -d "$1" -XAtqw -v ON_ERROR_STOP=1 -v relations="$RELATIONS" -v subscriptions="$SUBSCRIPTIONS" -v ours="$OURS" \
            -v slots="$SLOTS" -v slot="${slot:-}" -v lock=$LOCK -c "$SESSION" -f - 2>&1 >&3 | sed 's/^psql:<stdin>:[0-9]*: //' >&2
} 3>&1
on_source() { run "$SOURCE" "$@"; }
on_target() { run "$TARGET" "$@"; }

say() { printf '%s\n' "$@" >&2; }
fail() { say "error: $1" "${@:2}"; exit 1; }
# Ends the script after a command with the status $1. psql exits with 2 if it has no connection.
finish_with() {
    rm -rf "$scratch"
    [ "$1" != 0 ] || return 0
    [ "$1" != 2 ] || : "${after_failure:="A server does not answer. Run $command again when it is back."}"
    [ -z "$after_failure" ] || say "$after_failure"
    exit 1
}
# Fails with the message $3 unless the query $2 is true on the side $1.
require() {
    local holds
    holds=$("on_$1" "$2")
    [ "$holds" = t ] || fail "${@:3}"
}

# A replica has the state of a move too, but would refuse a write in the middle of a command.
refuse_replica() { require "$1" 'SELECT NOT pg_is_in_recovery()' "the $1 is a replica: use the address of the server that takes writes"; }

# Keeps a second command off this source until the script ends.
lock_source() {
    local holder
    on_source '' || fail 'check SOURCE, or try again when the source is back. If it is gone for good, drop-subscription frees the target'
    refuse_replica source
    coproc LOCKER { exec psql -d "$SOURCE" -XAtqw -v ON_ERROR_STOP=1; }
    exec 4<&"${LOCKER[0]}" 5>&"${LOCKER[1]}"
    echo "SET idle_session_timeout = 0; SELECT CASE WHEN pg_try_advisory_lock($LOCK) THEN 'none' ELSE
        (SELECT min(pid)::text FROM pg_locks l JOIN pg_database d ON d.oid = database WHERE datname = current_database() AND locktype = 'advisory' AND objid = $LOCK) END;" >&5
    read -r holder <&4 || fail 'the source does not answer: try again'
    [ "$holder" = none ] || fail "another command of this script is running on the source, in the session with pid $holder: wait for it, or interrupt it"
}

move_of_source() { on_source "SELECT coalesce(obj_description(oid, 'pg_namespace'), '?') FROM pg_namespace WHERE nspname = 'ironpage_move'"; }
move_of_target() { on_target 'SELECT move FROM :ours o'; }
refuse_other_move() {
    fail 'the target belongs to a move that this source has no part in, so check SOURCE and TARGET' \
        'If that move was given up, or its source is gone, run drop-subscription.'
}

# Sets $slot, and fails unless both sides belong to one move.
find_move() {
    local of_source
    refuse_replica target
    slot=$(move_of_target)
    [ -n "$slot" ] || fail 'the target is part of no move: copy has not run there, or the move has ended'
    of_source=$(move_of_source)
    [[ $of_source == "$slot" && $slot =~ ^[a-z0-9_]+$ ]] || refuse_other_move
}

dump_definitions() { pg_dump -d "$SOURCE" -w --schema-only --no-publications --no-subscriptions --no-tablespaces --exclude-schema=ironpage_move "$@"; }

# Changes with every definition and compared setting of the source, except those that the switch adds. A dump does not show that a
# table was replaced, or rewritten with ALTER COLUMN ... USING, but both write new rows into pg_attribute.
fingerprint() {
    {
        dump_definitions >"$scratch/definitions.sql" && settings_of source && own_settings_of source &&
            LC_ALL=C grep -avE '^(--|$|\\(un)?restrict )| TRIGGER ironpage_move( |;)' "$scratch/definitions.sql" &&
            on_source "SELECT id, attnum, a.xmin FROM :relations r JOIN pg_attribute a ON attrelid = id WHERE kind = 'r' ORDER BY 1, 2"
    } | sha256sum | cut -c1-64
}

# ---- checks before the copy ----

check_servers() {
    refuse_replica target
    require source "SELECT current_setting('server_version_num')::int >= 150000" 'the source needs Postgres 15 or later'
    require target "SELECT current_setting('server_version_num')::int >= 150000" 'the target needs Postgres 15 or later'
    require source "SELECT current_setting('wal_level') = 'logical'" 'the source needs wal_level = logical, and then a restart'
    require source "SELECT count(*) + 2 <= current_setting('max_replication_slots')::int FROM pg_replication_slots" \
        'the source needs two free replication slots: drop one, or raise max_replication_slots'
    require source "SELECT count(*) = 0 FROM pg_settings WHERE name ~ '^(statement|transaction|idle_in_transaction_session)_timeout$' AND reset_val <> '0'" \
        'a timeout on the source would cancel the copy of a large table' \
        'Set statement_timeout, idle_in_transaction_session_timeout and, from Postgres 17 on, transaction_timeout to 0 with ALTER ROLE CURRENT_USER SET.'
    require source "SELECT coalesce(obj_description(to_regnamespace('ironpage_move'), 'pg_namespace') ~ '^ironpage_move_',
        to_regnamespace('ironpage_move') IS NULL AND 'ironpage_move' NOT IN (SELECT pubname FROM pg_publication))" \
        'the source has its own schema or publication named ironpage_move: rename it, because this script needs the name'
    require source "SELECT to_regnamespace('ironpage_move') IS NULL" 'the source is part of another move: check SOURCE and TARGET' \
        'If that move has failed, run give-up first.'
    require target "SELECT current_setting('array_nulls')::bool" 'with array_nulls = off, the target would store NULL in arrays as a text' \
        'Reset it on the target until the switch is done. If the source has it off, pass --accept-differences.'
    require target 'SELECT count(*) = 0 FROM :relations r' "the target's database is not empty: create a new one"
}

check_objects() {
    local problems
    problems=$(on_source <<'SQL'
SELECT name || problem FROM :relations r JOIN pg_class c ON c.oid = id
    LEFT JOIN pg_index ON indrelid = id AND (indexrelid = pg_get_replica_identity_index(id) OR relreplident = 'f' AND indisprimary AND indimmediate),
    unnest(ARRAY[
        CASE WHEN kind = 'r' AND relreplident <> 'n' AND (indkey IS NULL OR EXISTS (SELECT FROM pg_attribute
            WHERE attrelid = id AND attgenerated <> '' AND (relreplident = 'f' OR attnum = ANY (indkey))))
            THEN ' has no key to replicate by' END,
        CASE WHEN kind = 'r' AND relreplident = 'n' AND id IN (SELECT conrelid FROM pg_constraint
            WHERE contype = 'f' AND NOT (confdeltype IN ('a', 'r') AND confupdtype IN ('a', 'r')))
            THEN ' has no key to replicate by, but a foreign key that changes its rows' END,
        CASE WHEN NOT relispartition AND id IN (SELECT inhrelid FROM pg_inherits) AND reltype IN (SELECT unnest(ARRAY[t.oid, typelem, typbasetype])
            FROM pg_attribute JOIN pg_class u ON u.oid = attrelid JOIN pg_type t ON t.oid = atttypid WHERE u.relkind IN ('r', 'c'))
            THEN ' inherits, and is the type of a column' END,
        CASE WHEN row_security_active(id) THEN ' hides rows from your role' END,
        CASE WHEN id IN (SELECT tgrelid FROM pg_trigger WHERE tgenabled IN ('A', 'R') UNION SELECT ev_class FROM pg_rewrite WHERE ev_enabled IN ('A', 'R'))
            THEN ' has a trigger or rule that would fire again' END,
        CASE WHEN id IN (SELECT inhrelid FROM pg_inherits WHERE inhparent NOT IN (SELECT p.id FROM :relations p))
            THEN ' has a parent that is not copied' END,
        CASE WHEN id IN (SELECT partrelid FROM pg_partitioned_table JOIN pg_opclass o ON o.oid = ANY (partclass) WHERE partstrat = 'h' AND opcname = 'enum_ops')
            THEN ' is partitioned by the hash of an enum' END,
        CASE WHEN name ~ '\n' THEN ' has a line break in its name' END,
        CASE WHEN NOT pg_has_role(relowner, 'USAGE') THEN ' is not yours' END]) problem
    WHERE problem IS NOT NULL ORDER BY 1;
SELECT pg_describe_object(tableoid, oid, 0) || ' is not validated' FROM pg_constraint
    WHERE NOT convalidated AND contype IN ('c', 'n') AND (contypid <> 0 OR conrelid IN (SELECT id FROM :relations r))
    AND pg_get_constraintdef(oid) !~ 'NOT ENFORCED$' ORDER BY 1;
SELECT evtname || ' is an event trigger' FROM pg_event_trigger WHERE evtenabled <> 'D'
    AND oid NOT IN (SELECT objid FROM pg_depend WHERE classid = 'pg_event_trigger'::regclass AND deptype = 'e') ORDER BY 1;
SQL
    )
    [ -z "$problems" ] || fail 'these objects of the source need a fix, which the guide gives:' "$problems"
}

# Postgres replicates into a table with forced row security only for roles that bypass it.
check_row_security() {
    local roles
    roles=$(on_source <<SQL | on_target
SELECT DISTINCT format('SELECT quote_ident(rolname) FROM pg_roles WHERE rolname IN (current_user, %L) AND NOT (rolsuper OR rolbypassrls);',
    CASE WHEN $keeps_owners THEN pg_get_userbyid(relowner) END) FROM :relations r JOIN pg_class c ON c.oid = id WHERE relrowsecurity AND relforcerowsecurity
SQL
    )
    [ -z "$roles" ] || fail 'the source forces row security, so run this on the target, and undo it after the move:' \
        "$(sort -u <<<"$roles" | sed 's/.*/ALTER ROLE & BYPASSRLS;/')"
}

# Prints what decides the results of queries and is in no dump, with one spelling for equal values.
settings_of() {
    "on_$1" <<'SQL'
\set names '\'{TimeZone,DateStyle,IntervalStyle,lc_monetary,lc_numeric,lc_time,search_path,default_text_search_config,default_transaction_isolation,standard_conforming_strings,bytea_output,array_nulls,extra_float_digits,timezone_abbreviations,transform_null_equals,xmlbinary,xmloption}\''
SELECT name || ' = ' || CASE WHEN name = 'TimeZone' THEN regexp_replace(value, '^(Etc/)?(UTC|GMT)$', 'UTC')
        WHEN name ~ '^lc_(monetary|numeric|time)' AND value ~ '^(C|POSIX)(\.|$)' THEN 'C'
        ELSE regexp_replace(regexp_replace(value, '\.utf-?8', '.UTF-8', 'i'), '^POSIX$', 'C') END
    FROM (SELECT name, reset_val FROM pg_settings WHERE name = ANY (:names)
        UNION ALL SELECT format('%s of role %s', option_name, setrole::regrole), option_value FROM pg_db_role_setting, pg_options_to_table(setconfig)
            WHERE option_name = ANY (:names) AND setrole >= 16384 AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))
        UNION ALL SELECT p.* FROM pg_database d, to_jsonb(d) j, LATERAL (VALUES
            ('encoding', pg_encoding_to_char(encoding)::text), ('lc_collate', datcollate), ('lc_ctype', datctype),
            ('locale provider', concat_ws(' ', CASE datlocprovider WHEN 'c' THEN 'libc' WHEN 'i' THEN 'icu' ELSE 'builtin' END,
                j->>'daticulocale', j->>'datlocale', j->>'daticurules'))) p
        WHERE datname = current_database()) s(name, value)
    ORDER BY name COLLATE "C"
SQL
}

# Prints the names of the settings with a dot that the dump of the last `fingerprint` reads, with commas between them.
names_in_definitions() {
    { LC_ALL=C grep -azoiE "current_setting\s*\(\s*'+\w+(\.\w+)+" "$scratch/definitions.sql" || [ $? = 1 ]; } | sed -z "s/.*'//" | tr '\0' ,
}

# Prints the settings with a dot that the source's database or roles have, or that its definitions read. Immutable functions need
# more: on the source, any role may have written with its own value, and on the target, replication has that of our session.
own_settings_of() {
    local names choices="pg_db_role_setting, pg_options_to_table(setconfig)
        WHERE setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))"
    names=$(names_in_definitions) || return
    on_source <<SQL | "on_$1"
SELECT format(\$\$SELECT %L || ' = ' || coalesce(current_setting(%1\$L, true),
            (SELECT min(option_value) FROM $choices AND lower(option_name) = %1\$L AND %L), '(not set)');
        SELECT concat(%1\$L, ' of role ', setrole::regrole, ' = ', option_value) COLLATE "C"
            FROM $choices AND lower(option_name) = %1\$L AND setrole >= 16384 ORDER BY 1;\$\$, lower(name), bool_or(is_stored) AND '$1' = 'source')
    FROM (SELECT found[1], true FROM $ROUTINES r, regexp_matches(CASE WHEN provolatile = 'i' AND prokind = 'f' THEN pg_get_functiondef(oid) END,
            'current_setting\s*\(\s*''([^'']+\.[^'']+)', 'gi') found
        UNION SELECT option_name, false FROM $choices AND (setrole = 0 OR setrole >= 16384)
            AND option_name !~* '^(auto_explain|ironpage|pg_stat_statements|pgaudit)\.'
        UNION SELECT string_to_table('$names', ','), false) s(name, is_stored)
    WHERE name ~ '\.' GROUP BY lower(name) ORDER BY 1
SQL
}

# Prints the lines that only one of the texts $1 and $2 has.
differences() { diff <(echo "$1") <(echo "$2") | sed -n 's/^</  source:/p; s/^>/  target:/p' | sort -s -k2,2 || true; }

check_settings() {
    local source target
    source=$(settings_of source && own_settings_of source)
    target=$(settings_of target && own_settings_of target)
    [ "$source" != "$target" ] || return 0
    say 'These settings differ, so queries can give other results on the target:' "$(differences "$source" "$target")"
    $accepts_differences || fail "the target's settings are not the source's" \
        'CREATE DATABASE chooses the encoding, lc_collate, lc_ctype and the provider, and ALTER DATABASE or ALTER ROLE ... SET the others.' \
        'If you want the differences, pass --accept-differences.'
}

PUBLISH="SELECT concat('CREATE PUBLICATION ironpage_move', ' FOR TABLE ' || string_agg('ONLY ' || name, ', ')) FROM :relations r WHERE kind = 'r' \\gexec"
SUBSCRIBE="\\getenv source SOURCE
CREATE SUBSCRIPTION ironpage_move CONNECTION :'source' PUBLICATION ironpage_move"

# Tries the commands that need rights or a connection, and rolls them back.
rehearse() {
    on_source "BEGIN; ALTER DATABASE :\"DBNAME\" SET default_transaction_read_only = on; $PUBLISH
        ROLLBACK" || fail 'your role must own the database and its tables on the source'
    on_target "BEGIN; $SUBSCRIBE WITH (create_slot = false, enabled = false, slot_name = NONE); ROLLBACK" ||
        fail "the target's server cannot subscribe to \$SOURCE"
}

name_empty_tables() {
    local names
    names=$(on_source "SELECT string_agg(oid::regclass::text, ', ' ORDER BY oid) FROM pg_class WHERE relkind IN ('r', 'm') AND relpersistence <> 't'
        AND (oid >= 16384 AND oid NOT IN (SELECT id FROM :relations r) OR relname = 'pg_largeobject' AND EXISTS (SELECT FROM pg_largeobject_metadata))")
    [ -z "$names" ] || say "warning: the rows of these are not copied: $names"
}

name_other_rights() {
    on_source >&2 <<SQL
SELECT format('warning: the database itself belongs to %s and has %s privileges on the source, and neither is copied',
    datdba::regrole, coalesce(datacl::text, 'the default')) FROM pg_database WHERE datname = current_database() AND ($keeps_owners OR datacl IS NOT NULL);
SELECT 'warning: these run with the rights of your role on the target: ' || string_agg(oid::regprocedure::text, ', ')
    FROM $ROUTINES r WHERE prosecdef AND NOT $keeps_owners HAVING count(*) > 0;
SELECT 'warning: without --keep-owners, the target has default privileges, also where the source has revoked one' WHERE NOT $keeps_owners;
SELECT format('warning: your role cannot read the options of the user mapping for %I on %I, so they are not copied', usename, srvname)
    FROM pg_user_mappings WHERE umoptions IS NULL AND NOT current_setting('is_superuser')::bool;
SQL
    on_target "SELECT 'warning: ALTER DEFAULT PRIVILEGES on the target adds to the privileges that are copied'
        WHERE $keeps_owners AND EXISTS (SELECT FROM pg_default_acl)" >&2
}

# ---- copy ----

# A new function is open to everybody, also if the source's is not.
dump_without_owners() {
    dump_definitions --no-owner --no-privileges
    on_source "SELECT format('REVOKE ALL ON ROUTINE %s FROM PUBLIC;', oid::regprocedure) FROM $ROUTINES r WHERE NOT has_function_privilege('public', oid, 'EXECUTE')"
}

# The operators and functions that views, checks and other stored expressions use. Postgres does not record its own.
USES="(SELECT DISTINCT refclassid, refobjid, format('%s %s uses %s', u.type, u.identity, used.identity) AS line
    FROM pg_depend d, pg_identify_object(classid, objid, objsubid) u, pg_identify_object(refclassid, refobjid, 0) used
    WHERE deptype = 'n' AND refclassid = ANY ('{pg_operator,pg_proc}'::regclass[]) AND u.identity || used.identity !~ 'pg_temp'
    AND classid = ANY ('{pg_attrdef,pg_class,pg_constraint,pg_policy,pg_proc,pg_rewrite,pg_statistic_ext,pg_trigger,pg_type}'::regclass[])
    AND NOT EXISTS (SELECT FROM (SELECT tableoid, oid FROM pg_constraint WHERE contype <> 'c'
        UNION ALL SELECT 'pg_class'::regclass, indexrelid FROM pg_index WHERE NOT indisvalid
        UNION ALL SELECT classid, objid FROM pg_depend WHERE deptype = 'e' OR deptype IN ('a', 'i')
            AND (refclassid, refobjid) IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e')
    ) skipped WHERE (skipped.tableoid, skipped.oid) = (d.classid, d.objid)))"

# JOIN USING, IS DISTINCT FROM, NULLIF and CASE find their operator in the search_path, which a dump empties. So they would compare
# citext as text. This prints the statement that sets a path with the operators in use, or nothing if there are none.
operator_path() {
    on_source "SELECT format('SELECT pg_catalog.set_config(''search_path'', %L, false);', string_agg(DISTINCT oprnamespace::regnamespace::text, ', '))
        FROM $USES u JOIN pg_operator o ON (o.tableoid, o.oid) = (refclassid, refobjid) HAVING count(*) > 0"
}

check_uses() {
    local query="SELECT line FROM $USES u ORDER BY line COLLATE \"C\"" source target
    source=$(on_source "$query")
    target=$(on_target "$query")
    [ "$source" != "$target" ] || return 0
    say 'These definitions use other operators or functions, so they can give other results on the target:' "$(differences "$source" "$target")"
    $accepts_differences || fail "the target's definitions are not the source's: create its database anew" \
        'On the source, create those objects again with ON instead of USING, or with explicit casts. Or pass --accept-differences.'
}

load_definitions() {
    local load=(psql -d "$TARGET" -Xqw -v ON_ERROR_STOP=1 -o /dev/null -f "$scratch/definitions.sql") errors
    local empty_path="/^SELECT pg_catalog.set_config('search_path'/"
    operator_path >"$scratch/path.sql"
    if $keeps_owners; then dump_definitions; else dump_without_owners; fi |
        LC_ALL=C sed -e "1,$empty_path {" -e "$empty_path r $scratch/path.sql" -e '}' >"$scratch/definitions.sql"
    errors=$("${load[@]}" --single-transaction 2>&1) && return
    [[ $errors == *max_locks_per_transaction* ]] ||
        fail "the target does not take the source's definitions, and nothing has changed:" "${errors//"psql:$scratch/"/}"
    # Thousands of tables need more locks than one transaction gets.
    "${load[@]}" || fail "the target has only some of the source's definitions: create its database anew"
}

# Replication has an empty search_path, so a function in an index or a generated column could silently treat citext as text. These
# functions get the paths of the target's sessions until the move ends. The last name in their path marks them.
give_paths_to_functions() {
    on_target >/dev/null <<SQL
SELECT concat_ws(', ', nullif(reset_val, ''), (SELECT string_agg(nullif(option_value, ''), ', ' ORDER BY setrole, setdatabase DESC)
        FROM pg_db_role_setting, pg_options_to_table(setconfig) WHERE option_name = 'search_path' AND setrole NOT IN (0, to_regrole(quote_ident(current_user)))
        AND setdatabase IN (0, (SELECT oid FROM pg_database WHERE datname = current_database()))), 'ironpage_move') AS path
    FROM pg_settings WHERE name = 'search_path' \\gset
SELECT format('SELECT set_config(''search_path'', %L, true); ALTER FUNCTION %s SET search_path FROM CURRENT', :'path', oid::regprocedure)
    FROM $ROUTINES r WHERE prolang NOT IN (SELECT oid FROM pg_language WHERE lanname IN ('c', 'internal'))
    AND NOT EXISTS (SELECT FROM unnest(proconfig) setting WHERE setting ~ '^search_path=')
    AND oid IN (SELECT refobjid FROM pg_depend WHERE refclassid = 'pg_proc'::regclass
        AND classid <> ALL ('{pg_proc,pg_rewrite,pg_policy,pg_trigger,pg_event_trigger}'::regclass[])) \\gexec
SQL
}
TAKE_PATHS="SELECT format('ALTER FUNCTION %s RESET search_path', oid::regprocedure) FROM pg_proc, unnest(proconfig) setting
    WHERE setting ~ '^search_path=(.*, )?ironpage_move$' \\gexec"

check_target_follows() {
    require target 'SELECT NOT new FROM :ours o' 'the copy has not begun: run copy again'
    require target 'SELECT NOT switched FROM :ours o' 'the switch is done already: the next command is finish'
    require target 'SELECT subenabled FROM :ours o' "the target's subscription is disabled" \
        'If you did that, enable it again. After a restore of the target, run give-up, and copy into a new database.'
    require source "SELECT count(*) = 1 FROM :slots s WHERE slot_name = :'slot' AND wal_status IS DISTINCT FROM 'lost'" \
        "this source has no usable slot $slot: check that SOURCE is no copy or branch of the real one" \
        'If the real one has lost its slot, run give-up, and copy into a new database. Never create the slot again: the target would miss changes.'
    require source "SELECT 'ironpage_move' IN (SELECT pubname FROM pg_publication)" \
        'the source has lost the publication ironpage_move: run give-up, and copy into a new database'
}

# Writes to the source's WAL, and prints the place.
mark_source() { on_source "SELECT pg_logical_emit_message(true, 'ironpage_move', '')"; }
is_confirmed() { on_source "SELECT confirmed_flush_lsn >= '$1' FROM :slots s WHERE slot_name = :'slot'"; }

PROGRESS="SELECT count(*) FILTER (WHERE srsubstate = 'r'), count(*) FROM pg_subscription_rel JOIN :ours o ON o.oid = srsubid"

await_copy() {
    local errors="SELECT coalesce(sum(sync_error_count + apply_error_count), 0) FROM pg_stat_subscription_stats JOIN :ours o ON o.oid = subid"
    local hint="The target's log says why."
    local before now progress shown='' waiting end='' connected=$SECONDS
    before=$(on_target "$errors")
    while true; do
        progress=$(on_target "$PROGRESS")
        [ "$progress" = "$shown" ] || say "Copied ${progress/|/ of } tables."
        shown=$progress
        if [ "${progress%|*}" = "${progress#*|}" ]; then
            # A target that has all tables may still fail at a later change.
            [ -n "$end" ] || end=$(mark_source)
            [ "$(is_confirmed "$end")" != t ] || break
        fi
        now=$(on_target "$errors")
        if [ "$now" -ge $((before + 3)) ]; then
            waiting=$(on_target "SELECT srrelid::regclass FROM pg_subscription_rel JOIN :ours o ON o.oid = srsubid WHERE srsubstate <> 'r' ORDER BY srsubstate = 'i', 1 LIMIT 10")
            [ -n "$waiting" ] || fail 'the target has failed three times to apply a change' "$hint"
            fail 'the target has failed three times. These are among the tables that it lacks:' "$waiting" "$hint"
        fi
        if [ "$(on_source "SELECT active FROM :slots s WHERE slot_name = :'slot'")" = t ]; then connected=$SECONDS; fi
        [ $((SECONDS - connected)) -lt 60 ] || fail 'the target has not been connected to the source for a minute' "$hint"
        sleep 1
    done
}

check_target_has_all_tables() {
    local progress tables
    progress=$(on_target "$PROGRESS")
    tables=$(on_source "SELECT count(*) FROM :relations r WHERE kind = 'r'")
    [ "${progress%|*}" = "$tables" ] || fail "the target has copied ${progress%|*} of $tables tables" \
        'If tables were added or dropped, run give-up, and copy into a new database. If the copy is still under way, run copy again to wait.'
    require source "SELECT count(*) = $tables FROM pg_publication_tables WHERE pubname = 'ironpage_move'" \
        'tables were replaced since the copy began: run give-up, and copy into a new database'
}

begin_copy() {
    local definitions
    check_servers
    definitions=$(fingerprint)
    check_objects
    check_row_security
    check_settings
    rehearse
    name_empty_tables
    name_other_rights
    load_definitions
    [ ! -s "$scratch/path.sql" ] || check_uses
    give_paths_to_functions || fail "the target has the source's definitions, but no rows: create its database anew"
    after_failure='The copy has not begun. Run give-up, and copy into a new database.'
    slot=ironpage_move_$(date +%s)_$RANDOM
    on_source "BEGIN; CREATE SCHEMA ironpage_move; COMMENT ON SCHEMA ironpage_move IS :'slot'; $PUBLISH
        COMMENT ON PUBLICATION ironpage_move IS '$definitions'; COMMIT"
    on_target "BEGIN; $SUBSCRIBE WITH (create_slot = false, enabled = false, slot_name = :'slot');
        COMMENT ON SUBSCRIPTION ironpage_move IS '$slot new'; COMMIT"
}

# If CREATE SUBSCRIPTION made the slot, it would wait for itself where both databases are on one server.
create_slot() {
    say 'The target has the definitions. The copy begins when the transactions that are open on the source have ended.'
    after_failure='Run copy again to go on.'
    on_source "SELECT pg_create_logical_replication_slot(:'slot', 'pgoutput') WHERE :'slot' NOT IN (SELECT slot_name FROM :slots s)" >/dev/null
    on_target "BEGIN; ALTER SUBSCRIPTION ironpage_move ENABLE; COMMENT ON SUBSCRIPTION ironpage_move IS :'slot'; COMMIT"
}

copy() {
    local is_new
    slot=$(move_of_target)
    [ -n "$slot" ] || begin_copy
    after_failure=''
    find_move
    is_new=$(on_target 'SELECT new FROM :ours o')
    [ "$is_new" = f ] || create_slot
    check_target_follows
    after_failure='The target goes on by itself when it can. Run copy again to wait.'
    await_copy
    after_failure=''
    check_target_has_all_tables
    on_target ANALYZE
    echo 'The target follows the source.'
}

# ---- switch ----

check_target_is_complete() {
    local definitions
    require source 'SELECT count(*) = 0 FROM pg_prepared_xacts WHERE database = current_database()' 'finish the prepared transactions on the source first'
    require source 'SELECT count(*) = 0 FROM :subscriptions s WHERE subenabled' "disable the source's own subscriptions first: no trigger can refuse their writes"
    check_target_has_all_tables
    ! $accepts_differences || return 0
    definitions=$(fingerprint)
    require source "SELECT obj_description(oid, 'pg_publication') = '$definitions' FROM pg_publication WHERE pubname = 'ironpage_move'" \
        'settings or definitions on the source have changed since the copy began, or this pg_dump has another version' \
        'If it was a setting, change it back. Otherwise run give-up, and copy into a new database. If you have made the same changes on the target, pass --accept-differences, which compares all rows.'
}

catch_up() {
    local end limit=$((SECONDS + 20))
    end=$(mark_source)
    until [ "$(is_confirmed "$end")" = t ]; do
        [ $SECONDS -lt $limit ] || fail 'the target is behind: see its log, and try again'
        sleep 0.1
    done
}

# A read-only default alone stops neither pooled clients nor drivers that send BEGIN READ WRITE, so each table gets a trigger.
refuse_writes() {
    on_source >/dev/null <<'SQL'
SET lock_timeout = '20s';
CREATE OR REPLACE FUNCTION ironpage_move.refuse() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN RAISE read_only_sql_transaction USING MESSAGE = 'this database has moved'; END $$;
ALTER DATABASE :"DBNAME" SET default_transaction_read_only = on;
SELECT pg_terminate_backend(pid) FROM pg_stat_activity a JOIN pg_roles r ON r.oid = usesysid WHERE datname = current_database()
    AND backend_type = 'client backend' AND pid <> pg_backend_pid() AND (NOT rolsuper OR current_setting('is_superuser')::bool)
    AND NOT EXISTS (SELECT FROM pg_locks l WHERE l.pid = a.pid AND locktype = 'advisory' AND objid = :lock);
SELECT format('CREATE OR REPLACE TRIGGER ironpage_move BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON %s
        EXECUTE FUNCTION ironpage_move.refuse(); ALTER TABLE ONLY %1$s ENABLE ALWAYS TRIGGER ironpage_move', name)
    FROM :relations r WHERE kind <> 'S' \gexec
SQL
}

copy_sequences() {
    on_source <<'SQL' | on_target >/dev/null
SELECT format($$SELECT format('SELECT setval(%%L, %%s, %%L);', %L, last_value, is_called) FROM %1$s$$, name) FROM :relations r WHERE kind = 'S' \gexec
SQL
}

switch() {
    local views
    find_move
    check_target_follows
    check_target_is_complete
    views=$(on_target "SELECT format('REFRESH MATERIALIZED VIEW %s;', oid::regclass) FROM pg_class WHERE relkind = 'm' ORDER BY oid")
    name_empty_tables
    say 'Waiting for the target to catch up. The source still takes writes.'
    catch_up
    say 'Ending writes to the source.'
    after_failure='The source may refuse writes now. Fix the cause and run switch again, or run give-up.'
    refuse_writes
    # The application could change definitions until now.
    check_target_is_complete
    catch_up
    # The same change can fill a column with other values on each side, as DEFAULT now() does.
    if $accepts_differences; then compare >&2; fi
    copy_sequences
    on_target "BEGIN; ALTER SUBSCRIPTION ironpage_move DISABLE; COMMENT ON SUBSCRIPTION ironpage_move IS '$slot switched'; $TAKE_PATHS
        COMMIT"
    [ -z "$views" ] || say 'Replication does not fill materialized views. Run this on the target:' "$views"
    echo 'The switch is done.'
}

# ---- afterwards ----

sums_of() {
    "on_$1" <<'SQL'
SET row_security = off; SET TimeZone = UTC; SET DateStyle = ISO; SET IntervalStyle = postgres; SET extra_float_digits = 1;
SET bytea_output = hex; SET lc_monetary = 'C';
SELECT format($$SELECT format('%%s has %%s rows, with the checksum %%s', %L, count(*),
        coalesce(sum(hashtextextended(md5(convert_to(to_json(ROW(%s))::text, 'UTF8')), 0)), 0)) FROM ONLY %1$s$$, name,
        (SELECT string_agg(quote_ident(attname), ', ' ORDER BY convert_to(attname, 'UTF8')) FROM pg_attribute WHERE attrelid = id AND attnum > 0 AND NOT attisdropped))
    FROM :relations r WHERE kind = 'r' ORDER BY convert_to(name, 'UTF8') \gexec
SQL
}

compare() {
    local source target
    source=$(move_of_source)
    [ -n "$source" ] || fail 'the source is part of no move: check SOURCE and TARGET'
    require target "SELECT to_regnamespace('ironpage_move') IS NULL" 'the target is the source of a move: check SOURCE and TARGET'
    source=$(sums_of source)
    target=$(sums_of target)
    [ "$source" = "$target" ] || fail 'these tables differ:' "$(differences "$source" "$target")"
    echo 'The tables are equal.'
}

unsubscribe() {
    on_target "BEGIN; SELECT 'ALTER SUBSCRIPTION ironpage_move DISABLE', 'ALTER SUBSCRIPTION ironpage_move SET (slot_name = NONE)',
        'DROP SUBSCRIPTION ironpage_move' FROM :ours o \\gexec
        $TAKE_PATHS
        COMMIT"
}

unpublish() {
    local others
    others=$(on_source <<'SQL'
DROP PUBLICATION IF EXISTS ironpage_move;
SELECT format('DO $$ BEGIN PERFORM pg_terminate_backend(%s, 10000); END $$', active_pid) FROM :slots s WHERE slot_name = :'slot' AND active \gexec
SELECT format('DO $$ BEGIN PERFORM pg_drop_replication_slot(%L); END $$', slot_name) FROM :slots s WHERE slot_name = :'slot' \gexec
SELECT slot_name FROM :slots s WHERE slot_name ~ '^pg_.*_sync_';
SQL
    )
    [ -z "$others" ] || say "warning: these slots keep WAL on the source. Drop them with pg_drop_replication_slot, unless they are another subscriber's:" "$others"
}

finish() {
    require target 'SELECT count(*) = 0 FROM :ours o WHERE NOT switched' 'the switch is not done: run switch, or give-up'
    find_move
    require source "SELECT count(*) = 1 FROM pg_db_role_setting JOIN pg_database d ON d.oid = setdatabase
        WHERE datname = current_database() AND setrole = 0 AND 'default_transaction_read_only=on' = ANY (setconfig)" \
        'the source takes writes again, perhaps because give-up was interrupted: run give-up'
    require source "SELECT :'slot' IN (SELECT slot_name FROM :slots s) OR 'ironpage_move' NOT IN (SELECT pubname FROM pg_publication)" \
        "this source lacks the slot $slot: check that SOURCE is no copy or branch of the real one" 'If the real one has lost its slot, run drop-subscription.'
    unpublish
    unsubscribe
    echo 'The move is finished. The source refuses writes.'
}

give_up() {
    local of_target has_slot=f
    slot=$(move_of_source)
    if ! of_target=$(PGCONNECT_TIMEOUT=10 move_of_target); then
        say 'warning: the target does not answer, so it keeps its subscription. Check TARGET, and run drop-subscription when it answers.'
    elif [ -z "$of_target" ]; then
        require source "SELECT :'slot' NOT IN (SELECT slot_name FROM :slots s)" "the source's move has another target: check SOURCE and TARGET" \
            "If that target has no subscription any more, run SELECT pg_drop_replication_slot('$slot') on the source, and give-up again."
    fi
    [ -z "$of_target" ] || [ "$of_target" = "$slot" ] || refuse_other_move
    [[ $slot == ironpage_move_* ]] || fail 'the source is part of no move, so there is nothing to give up: check SOURCE and TARGET'
    if [ -n "$of_target" ]; then
        refuse_replica target
        # A branch of the target has a disabled copy of its subscription.
        if [ "$(on_target 'SELECT subenabled OR switched FROM :ours o')" = f ]; then
            require source "SELECT count(*) = 0 FROM :slots s WHERE slot_name = :'slot' AND active" \
                'another target follows the source: check that TARGET is no copy or branch of the real one'
        fi
        has_slot=$(on_source "SELECT :'slot' IN (SELECT slot_name FROM :slots s)")
        [ "$has_slot" = t ] || say 'warning: this source lacks the slot, so the target keeps its subscription.' \
            'Unless SOURCE is a copy or branch of the real one, run drop-subscription.'
    fi
    after_failure='Run give-up again.'
    on_source <<'SQL'
SELECT format('ALTER DATABASE %I RESET default_transaction_read_only', current_database()) WHERE to_regproc('ironpage_move.refuse') IS NOT NULL \gexec
-- Writes work from here on. A drop waits for all readers of its table, and new queries wait behind it.
CREATE OR REPLACE FUNCTION ironpage_move.refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN NULL; END $$;
SET lock_timeout = '3s';
SELECT format('DROP TRIGGER ironpage_move ON %s', tgrelid::regclass) FROM pg_trigger WHERE tgname = 'ironpage_move' \gexec
SQL
    [ "$has_slot" = f ] || unsubscribe
    unpublish
    on_source 'DROP SCHEMA ironpage_move CASCADE'
    echo 'The source takes writes from new sessions. Another copy needs an empty target.'
}

drop_subscription() {
    require target 'SELECT count(*) = 1 FROM :ours o' 'the target is part of no move'
    unsubscribe
    echo 'The subscription is dropped. If the source still has its slot, that keeps WAL.'
}

# ---- the command line ----

command=${1:-} keeps_owners=false accepts_differences=false after_failure=''
for option in "${@:2}"; do
    case "$command $option" in
        'copy --keep-owners') keeps_owners=true ;;
        'copy --accept-differences' | 'switch --accept-differences') accepts_differences=true ;;
        *) say "error: $command has no option $option"; usage >&2; exit 2 ;;
    esac
done
case $command in
    copy | switch | compare | finish | give-up | drop-subscription) ;;
    -h | --help | help) usage; exit ;;
    *) usage >&2; exit 2 ;;
esac
# With an empty string, psql would connect to this machine's default database.
[ -n "${SOURCE:-}" ] && [ -n "${TARGET:-}" ] || fail 'export SOURCE and TARGET, each with a connection string'
[ "$SOURCE" != "$TARGET" ] || fail 'SOURCE and TARGET are the same'
type psql pg_dump >/dev/null || fail "put Postgres's client programs into PATH"
scratch=$(mktemp -d)
trap 'finish_with $?' EXIT
trap 'exit 1' INT TERM
[[ $command == compare || $command == drop-subscription ]] || lock_source
"${command/-/_}"
