# Keeps a member that has lost its data from starting empty. Only kontiki deploy permits that, for one start.
# Also rejects other data than the member last ran with, since a late mount would undo a restore or hide newer writes.
set -eu
etc=/etc/kontiki
data=/var/lib/kontiki/data
incarnations=$(grep -ahos '"incarnation":"[0-9a-f]*"' $data/identity $data/identity.copy || true)
incarnation=$(echo "$incarnations" | head --lines 1)
last=$(tail --lines 1 $etc/served 2>/dev/null || true)
is_other_data() {
    [ -n "$incarnation" ] && [ "$incarnation" != "$last" ]
}
# Without this line, kontiki deploy has announced new data, or an older guard wrote the list and may have missed a start.
is_strict() {
    grep -qsxF "only $last" $etc/served
}
case "$1" in
# Runs before each start, and writes nothing. systemd repeats it until the data is back.
check)
    [ -e $data/identity ] || [ -e $data/identity.copy ] || [ -e $etc/prepared ] || {
        echo "$data has no member data: mount its disk. If the data is lost, use kontiki deploy with --rejoin, --recover or --restore" >&2
        exit 1
    }
    [ ! -e $etc/served ] || cat $etc/served >/dev/null || {
        echo "$etc/served cannot be read, so $data may have superseded data: give the file mode 644, or remove it to accept this data" >&2
        exit 1
    }
    if is_other_data && grep -qsxF "$incarnation" $etc/served; then
        echo "$data has superseded data: this host has since run with other data, which a mount may hide." \
            "Put the newer data there, or use kontiki deploy with --rejoin or --restore. To go back to the old data, remove $etc/served" >&2
        exit 1
    fi
    # Either file may match, because the member repairs a corrupt identity from its copy.
    if is_other_data && is_strict && ! echo "$incarnations" | grep -qxF "$last"; then
        echo "$data has unknown data: this host last ran with other data, which a mount may hide." \
            "Put that data there, or use kontiki deploy with --rejoin or --restore. To accept this data, remove $etc/served" >&2
        exit 1
    fi
    ;;
# Runs as root after each start, because the first one may succeed after kontiki deploy has exited.
started)
    if is_other_data || { [ -n "$incarnation" ] && ! is_strict; }; then
        # A full system disk must not stop the member.
        { grep -sv -e '^only ' -e "$incarnation" $etc/served || true; printf '%s\n' "only $incarnation" "$incarnation"; } >$etc/served.new &&
            chmod 644 $etc/served.new && sync $etc/served.new && mv $etc/served.new $etc/served && sync $etc || true
    fi
    [ -e $etc/prepared ] || exit 0
    touch $etc/started
    rm $etc/prepared
    sync $etc
    ;;
esac
