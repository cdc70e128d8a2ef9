# Keeps a member that has lost its data from starting empty. Only kontiki deploy permits that, for one start.
set -eu
etc=/etc/kontiki
data=/var/lib/kontiki/data
case "$1" in
# Runs before each start, and writes nothing. systemd repeats it until the data is back.
check)
    [ -e $data/identity ] || [ -e $data/identity.copy ] || [ -e $etc/prepared ] || {
        echo "$data has no member data: mount its disk. If the data is lost, use kontiki deploy with --rejoin, --recover or --restore" >&2
        exit 1
    }
    ;;
# Runs as root after each start, because the first one may succeed after kontiki deploy has exited.
started)
    [ -e $etc/prepared ] || exit 0
    touch $etc/started
    rm $etc/prepared
    sync $etc
    ;;
esac
