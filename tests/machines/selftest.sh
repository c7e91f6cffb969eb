#!/usr/bin/env bash
# Checks that the simulated machines and the manual's runner do what other tests rely on. It needs no build of Ironpage.
source "$(dirname "${BASH_SOURCE[0]}")/machines.sh"
source "$machines_source/manual.sh"

# refused TEXT COMMAND...: the command must fail, and say TEXT.
refused() {
    local said
    ! said=$("${@:2}" 2>&1) || fail "this should have failed: ${*:2}"
    [[ $said = *"$1"* ]] || fail "${*:2} should have said '$1', and said: $said"
}

# curl's status is 28 for silence, and 7 if an error comes back.
hears_nothing() {
    local status=0
    on "$1" curl -s --max-time 1 "http://$2:1" || status=$?
    [ $status = 28 ] || fail "$1 should hear nothing from $2, and curl's status is $status"
}

boot db1 db2
boot_store
say "machines are separate, and reach only each other"
[ "$(on db1 cat /proc/1/comm)" = systemd ] || fail "PID 1 is not systemd"
echo kept | on db1 tee file >/dev/null
on db2 test ! -e file
on db1 scp -q file db2:copy
[ "$(on db2 ssh db1 hostname)" = db1 ] || fail "ssh does not reach db1"
[ -z "$(on db1 ip route show default)" ] || fail "db1 has a route out"
on db1 test ! -w /proc/sys/vm/swappiness
on db1 curl -fsS --aws-sigv4 aws:amz:us-east-1:s3 --user ironpage:secret-of-the-test-store -H 'x-amz-content-sha256: UNSIGNED-PAYLOAD' \
    -T file http://store:9000/ironpage/file
on db1 dd if=/dev/zero of=/var/lib/direct bs=4096 count=1 oflag=direct status=none

say "outages are silent"
cut_off db2
hears_nothing db1 db2
hears_nothing db2 db1
reconnect db2
on db1 ssh db2 true
power_off db2
hears_nothing db1 db2
boot db2
[ "$(on db1 ssh db2 cat copy)" = kept ] || fail "power_off lost the disk"
lose db2
boot db2
on db1 ssh db2 test ! -e copy

say "a manual is followed as printed"
cat >"$machines/example.md" <<'MANUAL'
## Greet

1. In a list:

   ```sh
   # on db1 and db2: a remark
   ssh store true
   cat >greeting <<END
   hello from $(hostname)
   END
   ```

```text
# Not a heading
```

## Fail

```sh
# on db1
false | cat
touch reached
```
MANUAL
open_manual "$machines/example.md"
follow Greet
[ "$(on db2 cat greeting)" = "hello from db2" ] || fail "the block did not run on db2"
refused "line 21 failed" follow Fail
on db1 test ! -e reached
refused "no commands under" follow "Not a heading"
refused "no block 2" follow Greet 2
refused "example.md:20, under 'Fail'" close_manual
printf '```sh\ntrue\n```\n' >"$machines/example.md"
refused "must begin with" open_manual "$machines/example.md"
say "passed"
