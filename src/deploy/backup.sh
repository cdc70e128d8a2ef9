# Saves a snapshot of the member at the URL $1. After a success, keeps the newest $2 snapshots.
set -eu
cd "$STATE_DIRECTORY"
kontiki ctl --endpoints "$1" --cacert /etc/kontiki/ca.crt --cert /etc/kontiki/backup.pem --key /etc/kontiki/backup.pem \
    snapshot save incomplete
mv incomplete "snapshot-$(date --utc +%Y%m%dT%H%M%S.%3NZ).db"
sync .
printf '%s\n' snapshot-*Z.db | head --lines "-$2" | xargs --delimiter '\n' rm -f
