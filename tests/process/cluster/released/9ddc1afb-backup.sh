# Names and times of the scheduled backups. Precedes both host.sh and backup.sh.
backups=/var/lib/kontiki-backups
timer=/etc/systemd/system/kontiki-backup.timer
metrics=/var/lib/kontiki-metrics
data_mark=/etc/kontiki/data-since

# unconfirmed_name HISTORY: names the snapshot with the highest revisions among those without a majority.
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
labels="history-id lineage.json revisions"
times=$(ls | sed -n 's/^snapshot-\([0-9T.]*Z\)\.db$/\1/p')

# The member may be restarting. A third argument marks the only retry.
retry() {
    [ $# -eq 2 ] || exit 1
    for _ in $(seq 12); do kontiki ctl endpoint health && break || sleep 5; done
    exec /bin/sh /etc/kontiki/backup.sh "$@" retry
}

# placeholder SNAPSHOT NAME
placeholder() {
    mkdir -p "incomplete/$2"
    if [ -d "$1" ]; then ln -s "$PWD/$1"/shard-*.db "incomplete/$2"; else ln -s "$PWD/$1" "incomplete/$2/shard-0.db"; fi
    for label in $labels; do
        if [ -r ".$1.$label" ]; then cp ".$1.$label" "incomplete/$2/$label"; fi
    done
}

# has_reached NEW OLD: fails if any shard of OLD has a higher revision, or is unreadable.
has_reached() {
    for file in "$2" "$2"/shard-*.db; do
        [ ! -f "$file" ] || [ "$(revision "$file")" -le "$(revision "$1${file#"$2"}")" ] || return 1
    done
}

revision() {
    kontiki ctl snapshot status "$1" 2>/dev/null | cut -d , -f 2 | tr -d ' '
}

rm -rf incomplete incomplete.part
for time in $times; do placeholder "snapshot-$time.db" "backup-$time"; done
for name in unconfirmed*.db; do [ ! -e "$name" ] || placeholder "$name" "${name%.db}"; done
# With 0.4.0, a backup also succeeds at a member that is cut off. Unlike a health check, this read passes alarms and migrations.
is_confirmed=true has_leader=true
kontiki ctl --local member list >/dev/null || has_leader=false
output=$(kontiki backup "$PWD/incomplete" --keep "$2" 2>&1) || is_confirmed=false
saved=$(dirname incomplete/*/manifest.json)
$has_leader || [ -e "$saved/revisions" ] || is_confirmed=false
output=$(echo "$output" | sed 's|/incomplete||; s/backup-\([0-9T.]*Z\)/snapshot-\1.db/g
    s|/unconfirmed-[0-9T.]*Z|/unconfirmed|; s|/unconfirmed[-0-9a-f]*|&.db|')
$is_confirmed || echo "$output" >&2

# A failed backup may still have saved the last copy of the data.
[ -e "${saved%.part}/manifest.json" ] || retry "$@"
data=$saved
[ -e "$saved/shard-1.db" ] || data=$saved/shard-0.db
unconfirmed=$(unconfirmed_name "$(cat "$saved/history-id" 2>/dev/null)")
if ! $is_confirmed; then
    # The program removes the placeholder only if it has compared the revisions itself.
    if [ -L "incomplete/${unconfirmed%.db}/shard-0.db" ] && ! has_reached "$data" "$unconfirmed"; then
        rm -rf incomplete
        echo "no snapshot was saved: the member reaches no majority, and $PWD/$unconfirmed has a higher revision or is unreadable: move it away to save one" >&2
        retry "$@"
    fi
    # A rename replaces only a file.
    [ ! -d "$unconfirmed" ] || mv "$unconfirmed" incomplete
    mv -T "$data" "$unconfirmed"
    sync .
    rm -rf incomplete
    echo "$PWD/$unconfirmed may lack writes: the member reaches no majority, or has an alarm" >&2
    retry "$@"
fi

new="snapshot-${saved#*-}.db"
for label in $labels; do
    [ -e "$saved/$label" ] || continue
    cp "$saved/$label" ".$new.$label"
    sync ".$new.$label"
done
mv -T "$data" "$new"
sync .
echo "$output"

[ ! -e "$unconfirmed" ] || [ -e "incomplete/${unconfirmed%.db}" ] || mv "$unconfirmed" incomplete
for time in $times; do
    # After a crash, a partly removed directory must not look complete.
    [ -e "incomplete/backup-$time" ] || mv "snapshot-$time.db" ".snapshot-$time.db".* incomplete
done
rm -rf incomplete
backup_metrics >$metrics/backup.new && chmod 644 $metrics/backup.new && mv $metrics/backup.new $metrics/backup.prom ||
    echo "Warning: the snapshot is saved, but $metrics/backup.prom is outdated: check that disk" >&2
