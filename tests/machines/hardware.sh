# The names and addresses of the simulated machines, and the limits of their processes. init.sh and machines.sh source this.

machine_names=(db1 db2 db3 db4 store)

address_of() {
    case $1 in
        db[1-4]) echo "10.0.0.${1#db}" ;;
        store) echo 10.0.0.9 ;;
        *) echo "machines: there is no machine '$1'; the names are: ${machine_names[*]}" >&2; return 1 ;;
    esac
}

mac_of() {
    local address
    address=$(address_of "$1")
    echo "02:00:00:00:00:0${address##*.}"
}

# Runs a command with a clean environment, and without the capabilities that act on the real machine's kernel, clock or logs.
confined=(setpriv --bounding-set=-sys_module,-sys_time,-sys_rawio,-syslog,-audit_control,-audit_read,-mac_admin,-wake_alarm
    env -i --default-signal PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin)
