# shellcheck shell=sh
# Saves a snapshot of the member at the URL $1, and keeps $2 of them. Follows schedule.sh.
set -eu
cd "$STATE_DIRECTORY"
export ETCDCTL_ENDPOINTS="$1" ETCDCTL_CACERT=/etc/kontiki/ca.crt ETCDCTL_CERT=/etc/kontiki/backup.pem ETCDCTL_KEY=/etc/kontiki/backup.pem
if [ -e /etc/kontiki/server-ca.crt ]; then ETCDCTL_CACERT=/etc/kontiki/server-ca.crt; fi

# An interrupted script of 0.5.0 leaves a whole snapshot here.
rm -rf incomplete incomplete.part
if ! kontiki backup "$PWD" --keep "$2" --as-snapshots; then
    # The member may be restarting. A third argument marks the only retry.
    [ $# -eq 2 ] || exit 1
    for _ in $(seq 12); do
        if kontiki ctl endpoint health; then break; fi
        sleep 5
    done
    exec /bin/sh /etc/kontiki/backup.sh "$@" retry
fi
file="${metrics:?}/backup"
{ backup_metrics >"$file.new" && chmod 644 "$file.new" && mv "$file.new" "$file.prom"; } ||
    echo "Warning: the snapshot is saved, but $file.prom is outdated: check that disk" >&2
