# Saves a snapshot of the member at the URL $1, or a directory with one for each shard. After a success, keeps the newest $2.
set -eu
cd "$STATE_DIRECTORY"
export ETCDCTL_ENDPOINTS="$1" ETCDCTL_CACERT=/etc/kontiki/ca.crt ETCDCTL_CERT=/etc/kontiki/backup.pem ETCDCTL_KEY=/etc/kontiki/backup.pem
rm -rf incomplete incomplete.part
kontiki backup incomplete
saved=incomplete
[ -e incomplete/shard-1.db ] || saved=incomplete/shard-0.db
mv "$saved" "snapshot-$(date --utc +%Y%m%dT%H%M%S.%3NZ).db"
rm -rf incomplete
sync .
printf '%s\n' snapshot-*Z.db | head --lines "-$2" | xargs --delimiter '\n' rm -rf
