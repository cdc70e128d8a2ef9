# Keeps a member that has lost its data from starting empty. Only kontiki deploy permits that, for one start.
# Also rejects other data than the member last ran with, since a late mount would undo a restore or hide newer writes.
set -eu
etc=/etc/kontiki
data=/var/lib/kontiki/data
if_lost="If the data is lost, use kontiki deploy with --rejoin, --recover or --restore"

fail() {
    echo "$*" >&2
    exit 1
}

# Fails on an empty file, and on a read error, which `test -e` and `grep -s` would take for an empty list.
read_served() {
    served=
    names=$(ls $etc) || return
    if has_line "$names" served; then served=$(grep . $etc/served) || return; fi
    last=$(echo "$served" | tail --lines 1)
}

# has_line TEXT LINE
has_line() {
    echo "$1" | grep -qxF "$2"
}

# Without this line, kontiki deploy has announced new data, or an older guard wrote the list and may have missed a start.
is_strict() {
    has_line "$served" "only $last"
}

# record INCARNATION
record() {
    read_served || return
    if [ "$1" = "$last" ] && is_strict; then return; fi
    older=$(echo "$served" | sed "/^only /d; /$1/d") || return
    printf '%s\n' ${older:+"$older"} "only $1" "$1" >$etc/served.new &&
        chmod 644 $etc/served.new && sync $etc/served.new && mv $etc/served.new $etc/served && sync $etc
}

# Either file suffices, because the member repairs a corrupt identity from its copy.
incarnations=$(grep -ahos '"incarnation":"[0-9a-f]*"' $data/identity $data/identity.copy || true)
incarnation=$(echo "$incarnations" | head --lines 1)
case "$1" in
# check [log-disk]: runs before each start, and writes nothing. systemd repeats it until the data is back.
check)
    if [ -e $data/identity ] || [ -e $data/identity.copy ]; then
        [ -n "$incarnation" ] || fail "$data/identity and its copy are unreadable or corrupt: check the disk. $if_lost"
    else
        [ -e $etc/prepared ] || fail "$data has no member data: mount its disk. $if_lost"
    fi
    [ $# -eq 1 ] || { [ -L $data/log ] && [ -d $data/log ]; } ||
        fail "$data/log does not lead to the member's log: mount the log disk. $if_lost"
    read_served ||
        fail "$etc/served cannot be read or is empty, so $data may have superseded data: repair the file, with mode 644, or remove it to accept this data"
    [ -n "$incarnation" ] && [ "$incarnation" != "$last" ] || exit 0
    if has_line "$served" "$incarnation"; then
        fail "$data has superseded data: this host has since run with other data, which a mount may hide." \
            "Put the newer data there, or use kontiki deploy with --rejoin or --restore. To go back to the old data, remove $etc/served"
    fi
    if is_strict && ! has_line "$incarnations" "$last"; then
        fail "$data has unknown data: this host last ran with other data, which a mount may hide." \
            "Put that data there, or use kontiki deploy with --rejoin or --restore. To accept this data, remove $etc/served"
    fi
    ;;
# Runs as root after each start, because the first one may succeed after kontiki deploy has exited.
started)
    # A full system disk must not stop the member.
    if [ -n "$incarnation" ] && ! record "$incarnation"; then
        echo "cannot update $etc/served; retrying while the member runs. Check the system disk" >&2
        systemd-run --quiet --no-block /bin/sh "$0" retry "$incarnation" "$MAINPID" || true
    fi
    [ -e $etc/prepared ] || exit 0
    touch $etc/started
    rm $etc/prepared
    sync $etc
    ;;
# retry INCARNATION PID: a later mount may hide the data with which that process runs.
retry)
    while [ -e "/proc/$3" ] && ! record "$2" 2>/dev/null; do sleep 5; done
    ;;
esac
