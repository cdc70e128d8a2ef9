# Keeps a member that has lost its data from starting empty. Only kontiki deploy permits that, for one start.
# Also rejects data that other data has replaced on this host, since a late mount would undo a restore.
set -eu
etc=/etc/kontiki
data=/var/lib/kontiki/data
incarnation=$(grep -ahos '"incarnation":"[0-9a-f]*"' $data/identity $data/identity.copy | head --lines 1)
is_other_data() {
    [ -n "$incarnation" ] && [ "$incarnation" != "$(tail --lines 1 $etc/served 2>/dev/null)" ]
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
    ;;
# Runs as root after each start, because the first one may succeed after kontiki deploy has exited.
started)
    if is_other_data; then
        # A full system disk must not stop the member.
        { cat $etc/served 2>/dev/null || true; echo "$incarnation"; } >$etc/served.new &&
            chmod 644 $etc/served.new && sync $etc/served.new && mv $etc/served.new $etc/served && sync $etc || true
    fi
    [ -e $etc/prepared ] || exit 0
    touch $etc/started
    rm $etc/prepared
    sync $etc
    ;;
esac
