# Names and times of the scheduled backups. Precedes both host.sh and backup.sh.
backups=/var/lib/kontiki-backups
timer=/etc/systemd/system/kontiki-backup.timer
metrics=/var/lib/kontiki-metrics
data_mark=/etc/kontiki/data-since

# unconfirmed_name HISTORY: names the last snapshot without a majority. The next snapshot of that history replaces it.
unconfirmed_name() {
    echo "unconfirmed${1:+-$1}.db"
}

# Prints the time of the newest complete snapshot of the present data. Earlier data may have had another history.
snapshot_time() {
    for path in $(ls -dt $data_mark $backups/snapshot-*Z.db 2>/dev/null); do
        [ "$path" != $data_mark ] || break
        if [ -d "$path" ]; then set -- "$path"/shard-*.db; else set -- "$path"; fi
        for file; do
            # A snapshot consists of whole pages and a checksum.
            size=$(stat --dereference --format %s "$file") && [ $((size % 512)) -eq 32 ] || continue 2
        done
        stat --format %Y "$path" && break
    done
}

# Prints the time of the newest snapshot, and when the next is due, as metrics for Prometheus.
backup_metrics() {
    # No snapshot was due before its schedule and the data were deployed.
    since=$(stat --format %Y $timer $data_mark 2>/dev/null | sort --numeric-sort | tail --lines 1)
    newest=$(snapshot_time || true)
    if [ -n "$newest" ]; then echo "kontiki_snapshot_saved_timestamp_seconds $newest"; fi
    if [ "${newest:-0}" -gt "$since" ]; then since=$newest; fi
    # Empty if the schedule has ended, or if systemd is older than 244.
    due=$(systemd-analyze calendar --base-time "@$since" -- "$(sed -n 's/^OnCalendar=//p' $timer)" |
        sed -n 's/^.*: [A-Za-z]* \([0-9-]* [0-9:]* UTC\) *$/\1/p' | tail --lines 1)
    if [ -n "$due" ]; then echo "kontiki_snapshot_due_timestamp_seconds $(date --date "$due" +%s)"; fi
}

# Saves a snapshot of the member at the URL $1 as snapshot-TIME.db. With shards, that is a directory.
#
# `kontiki backup --keep $2` decides which snapshots stay. It expects directories backup-TIME with labels inside, but
# operators copy snapshot-TIME.db, whose labels are in .NAME.LABEL. So each snapshot gets a placeholder for the run.
set -eu
cd "$STATE_DIRECTORY"
export ETCDCTL_ENDPOINTS="$1" ETCDCTL_CACERT=/etc/kontiki/ca.crt ETCDCTL_CERT=/etc/kontiki/backup.pem ETCDCTL_KEY=/etc/kontiki/backup.pem
labels="history-id lineage.json"
times=$(ls | sed -n 's/^snapshot-\([0-9T.]*Z\)\.db$/\1/p')

# The member may be restarting. A third argument marks the only retry.
retry() {
    [ $# -eq 2 ] || exit 1
    for _ in $(seq 12); do kontiki ctl endpoint health && break || sleep 5; done
    exec /bin/sh /etc/kontiki/backup.sh "$@" retry
}

rm -rf incomplete incomplete.part
for time in $times; do
    mkdir -p "incomplete/backup-$time"
    for label in $labels; do
        if [ -r ".snapshot-$time.db.$label" ]; then cp ".snapshot-$time.db.$label" "incomplete/backup-$time/$label"; fi
    done
done
# A member also sends a snapshot while it is cut off. Unlike a health check, this read passes alarms and migrations.
has_majority=true
kontiki ctl --local member list >/dev/null || has_majority=false
output=$(kontiki backup "$PWD/incomplete" --keep "$2" 2>&1) || {
    echo "$output" >&2
    retry "$@"
}

saved=$(dirname incomplete/*/manifest.json)
data=$saved
[ -e "$saved/shard-1.db" ] || data=$saved/shard-0.db
unconfirmed=$(unconfirmed_name "$(cat "$saved/history-id" 2>/dev/null)")
if ! $has_majority; then
    # A rename replaces only a file.
    [ ! -d "$unconfirmed" ] || mv "$unconfirmed" incomplete
    mv -T "$data" "$unconfirmed"
    sync .
    rm -rf incomplete
    echo "The member reaches no majority, so $PWD/$unconfirmed may lack writes: check its peers" >&2
    retry "$@"
fi

new="snapshot-${saved#*-}.db"
has_history=false
for label in $labels; do
    [ -e "$saved/$label" ] || continue
    cp "$saved/$label" ".$new.$label"
    sync ".$new.$label"
    has_history=true
done
mv -T "$data" "$new"
sync .
echo "$output" | sed 's|/incomplete||; s/backup-\([0-9T.]*Z\)/snapshot-\1.db/g'

if $has_history; then
    [ ! -e "$unconfirmed" ] || mv "$unconfirmed" incomplete
    for time in $times; do
        # After a crash, a partly removed directory must not look complete.
        [ -e "incomplete/backup-$time" ] || mv "snapshot-$time.db" ".snapshot-$time.db".* incomplete
    done
else
    echo "Warning: this package is too old to tell histories apart, so no snapshot is removed: upgrade it" >&2
fi
rm -rf incomplete
backup_metrics >$metrics/backup.new && chmod 644 $metrics/backup.new && mv $metrics/backup.new $metrics/backup.prom ||
    echo "Warning: the snapshot is saved, but $metrics/backup.prom is outdated: check that disk" >&2
