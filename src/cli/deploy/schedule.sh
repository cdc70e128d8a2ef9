# Names and times of the scheduled backups. Precedes both host.sh and backup.sh.
backups=/var/lib/kontiki-backups
timer=/etc/systemd/system/kontiki-backup.timer
metrics=/var/lib/kontiki-metrics
data_mark=/etc/kontiki/data-since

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

