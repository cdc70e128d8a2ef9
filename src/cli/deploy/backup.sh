# Saves a snapshot of the member at the URL $1, or a directory with one for each shard.
# After a success, keeps the newest $2 of its history. The file .NAME.history-id has the history of the backup NAME.
set -eu
cd "$STATE_DIRECTORY"
export ETCDCTL_ENDPOINTS="$1" ETCDCTL_CACERT=/etc/kontiki/ca.crt ETCDCTL_CERT=/etc/kontiki/backup.pem ETCDCTL_KEY=/etc/kontiki/backup.pem
rm -rf incomplete incomplete.part
kontiki backup incomplete
saved=incomplete
[ -e incomplete/shard-1.db ] || saved=incomplete/shard-0.db
new="snapshot-$(date --utc +%Y%m%dT%H%M%S.%3NZ).db"
if [ -e incomplete/history-id ]; then
    history=$(cat incomplete/history-id)
else
    # An older package or a migration's source reports no id. A new data directory or a lower revision starts a history.
    # `kontiki backup --keep` cannot decide this: in an older package, it also removes the backups of other histories.
    incarnation=$(grep -o '"incarnation":[^,}]*' /var/lib/kontiki/data/identity) || incarnation=$new
    revision=$(kontiki ctl snapshot status --write-out fields incomplete/shard-0.db | sed -n 's/^"Revision" : //p')
    [ -e .lineage ] && read -r history old_revision old_incarnation <.lineage &&
        [ "$incarnation" = "$old_incarnation" ] && [ "$revision" -ge "$old_revision" ] || history=since-$new
    echo "$history $revision $incarnation" >.lineage
fi
echo "$history" >".$new.history-id"
sync ".$new.history-id"
mv "$saved" "$new"
rm -rf incomplete
sync .
echo "Moved the backup to $PWD/$new"

printf '%s\n' snapshot-*Z.db | sort --reverse | {
    own=1 others=0
    while read -r old; do
        [ "$old" != "$new" ] || continue
        if [ "$(cat ".$old.history-id" 2>/dev/null)" = "$history" ]; then
            own=$((own + 1))
            [ $own -le "$2" ] || rm -rf "$old" ".$old.history-id"
        else
            others=$((others + 1)) first=$old last=${last:-$old}
        fi
    done
    [ $others = 0 ] || echo "Warning: $PWD has $others backups of another or an unknown history, from $first to $last." \
        "They are never removed: delete them when you no longer need them" >&2
}
