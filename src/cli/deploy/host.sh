# Functions that kontiki deploy calls on a host, as root. All may be repeated after an interruption.
#
# Marks in /etc/kontiki:
#   package    digest of the installed package
#   changed    the member was not started since its files changed
#   prepared   the member waits for its first start; guard.sh permits no other start without data
#   started    a member has run here, so a missing data directory is a loss
#   data-lost  the operator has given up the data, or its deletion has begun
#   data-since its time is that of the last bootstrap, join or restore
#   served     incarnation of each data directory that has run here, newest last; guard.sh rejects the older ones.
#              If a line "only INCARNATION" names the newest, guard.sh rejects unlisted data too
#
# The caller sets $log_disk, which may be empty. There, each data directory has a log of its own, and a link `log` to it.
# So one rename moves both, and no crash can pair data with another log.
set -eu
umask 022
etc=/etc/kontiki
units=/etc/systemd/system
state=/var/lib/kontiki
logs=$log_disk/kontiki
schedule_files="$etc/backup.sh $units/kontiki-backup.service $timer"
follower_files="$etc/s3-credentials $units/kontiki-follower.service"
member_files="$etc/peer-ca.crt $etc/server.pem $etc/peer.pem $units/kontiki.service.d/deploy.conf $etc/guard.sh $etc/root-credentials
    $units/kontiki-mounted.service $etc/server-ca.crt $etc/setting-*"
all_files="$etc/ca.crt $member_files $etc/backup.pem $schedule_files $follower_files"
unit=/usr/lib/systemd/system/kontiki.service
mount_links="$units/var-lib-kontiki.mount.wants/kontiki.service $units/var-lib-kontiki.mount.wants/kontiki-mounted.service"
package_files="/usr/bin/kontiki /usr/bin/kontiki-load $unit"
# Copies of these files, from the start of an update until the member has returned.
previous=/var/lib/kontiki-previous
# Scratch directory of a restore. Its result becomes $staged, and then $state/data.
staging=$state/deploy-staging
staged=$state/deploy-staged
# File in that result which names its source.
label=deployed-from

fail() {
    printf '%s\n' "$1" >&2
    exit 1
}

# A call outlives its ssh connection, so a repeated command must wait for it.
lock=/run/kontiki-deploy.lock
(umask 077 && touch $lock)
exec 9<$lock
flock --wait 120 9 || fail "a step of another kontiki deploy still holds $lock; wait until it exits"

# survey [SCHEDULE]: prints one fact a line, and changes nothing.
survey() {
    [ -d /run/systemd/system ] || fail "this host needs systemd"
    [ $# -eq 0 ] || check_schedule "$1"
    for mark in changed prepared started; do
        if [ -e $etc/$mark ]; then echo $mark; fi
    done
    if [ -e /usr/bin/kontiki ] || [ -e $etc/package ]; then echo installed; fi
    if [ -e /usr/bin/kontiki ] && [ -e $etc/package ]; then echo "package $(cat $etc/package)"; fi
    if [ -e $state/data/identity ] && [ -L $state/data/log ] && [ ! -d $state/data/log/shard-0 ]; then
        printf '%s\n' started no-log
    elif [ -d $state/data ] && [ -n "$(ls --ignore log $state/data)" ]; then
        echo data
    fi
    if [ -L $state/data/log ]; then printf 'log %s\n' "$(readlink $state/data/log)"; fi
    if [ -e $etc/first-start.env ]; then sed -n 's/^ETCD_INITIAL_CLUSTER=/first-members /p' $etc/first-start.env; fi
    if systemctl --quiet is-active kontiki; then
        echo running
        [ -e $state/data/identity -o -e $state/data/identity.copy ] &&
            [ -d $state/data/shard-0/wal -o -d $state/data/log/shard-0/wal ] || echo data-missing
        print_disabled kontiki.service
        [ ! -e $units/kontiki-follower.service ] || print_disabled kontiki-follower.service
        [ ! -e $timer ] || print_disabled kontiki-backup.timer is-active
    fi
    if [ -e $units/kontiki-follower.service ]; then echo "follower $(follower_text)"; fi
    echo "now $(date +%s)"
    if [ -e $timer ]; then
        backup_metrics
        echo "snapshots $(ls -d $backups/snapshot-*Z.db 2>/dev/null | wc --lines)"
        if systemctl --quiet is-failed kontiki-backup; then echo backup-failed; fi
    fi
    if [ -e $previous ]; then echo previous; fi
    /usr/bin/kontiki --version 2>/dev/null | sed -n 's/^kontiki /version /p; s/^Git SHA: /source-commit /p'
    if [ -e $staged/$label ]; then echo "staged $(cat $staged/$label)"; fi
    if [ -e $state/data/$label ]; then echo "restored $(cat $state/data/$label)"; fi
    print_identity $state/data
    for file in $all_files; do
        [ -e "$file" ] || continue
        echo "file $(sha256sum "$file")"
        case "$file" in
        *.crt | *.pem) sed -n "/BEGIN CERTIFICATE/,/END CERTIFICATE/s|^|$file |p" "$file" ;;
        "$units"/*) sed "s|^|$file |" "$file" ;;
        esac
        echo
    done
}

# check_schedule SCHEDULE
check_schedule() {
    remedy="correct backup.schedule in the inventory, as in daily or '*-*-* 03:00'"
    times=$(systemd-analyze calendar -- "$1") || fail "the schedule '$1' is not a calendar event of systemd; $remedy"
    case "$times" in *"Next elapse: never"*) fail "the schedule '$1' has no future time, so no backup would run; $remedy" ;; esac
}

# print_disabled UNIT [is-active]: with the second argument, a stopped unit counts too.
print_disabled() {
    for query in is-enabled ${2:-}; do
        systemctl --quiet "$query" "$1" || echo "disabled $1"
    done | uniq
}

print_identity() {
    if [ -e "$1/identity" ]; then printf 'identity %s\n' "$(head --lines 1 "$1/identity")"; fi
}

as_member() {
    (cd / && runuser -u kontiki -- "$@")
}

# member_test ARGUMENT...: before the package makes the user, it has the rights of any other.
member_test() {
    if id kontiki >/dev/null 2>&1; then as_member test "$@"; else (cd / && runuser -u nobody -- test "$@"); fi
}

# check_read SETTING PATH
check_read() {
    member_test -r "$2" && [ ! -d "$2" ] ||
        fail "$1: the user kontiki cannot read $2; put the file on this host, or beside the inventory with a relative path"
}

# check_write SETTING PATH: systemd makes the member's own directories at each start.
check_write() {
    if member_test -e "$2"; then target=$2; else target=$(dirname -- "$2")/; fi
    case "$2" in "$state"/* | /run/kontiki/*) systemctl --quiet is-active kontiki || return 0 ;; esac
    [ ! -d "$2" ] && member_test -w "$target" ||
        fail "$1: the user kontiki cannot write the file $2; create its directory with that owner, or use a file in $state
On a new host, first run: useradd --system --user-group --home-dir $state kontiki"
}

# check_lookup NAME ADDRESS
check_lookup() {
    getent ahosts "$1" | cut --delimiter ' ' --fields 1 | grep -qxF "$2" ||
        fail "backups dial $1, which must resolve to $2 on this host; correct DNS or /etc/hosts"
}

check_movable() {
    [ -L $state/data ] || ! mountpoint --quiet $state/data ||
        fail "$state/data is a mount point, so it cannot be set aside; mount the disk at $state, with the files in its directory data"
}

# check_address ADDRESS
check_address() {
    command -v ip >/dev/null || return 0
    ip route get "$1" | grep -q ^local || fail "this host does not have the address $1; configure it, or correct peer-address"
}

# check_port ADDRESS:PORT
check_port() {
    command -v ss >/dev/null || return 0
    if ss -Hltnp | grep -F -e " $1 " -e " 0.0.0.0:${1##*:} " -e " *:${1##*:} " | grep -vF '"kontiki"'; then
        fail "another program listens on $1; stop it, or set another client-port or peer-port"
    fi
}

# Fails without the mount, which would later hide a new log.
check_log_disk() {
    [ -z "$log_disk" ] || mountpoint --quiet "$log_disk" || fail "log-disk: $log_disk is not a mount point; mount the disk there"
}

prepare_log_disk() {
    check_log_disk
    mkdir -p --mode 700 "$logs"
    own_logs
    as_member test -w "$logs" || fail "log-disk: the user kontiki cannot write $logs; check the mount and the modes of its parents"
}

# On a reinstalled system, the user may have another id. systemd corrects only $state.
own_logs() {
    if [ -n "$log_disk" ] && [ -d "$logs" ] && [ "$(stat --format %U "$logs")" != kontiki ]; then chown -R kontiki: "$logs"; fi
}

# link_new_log DIRECTORY: without a log disk, only removes the link of an earlier attempt.
link_new_log() {
    if [ -L "$1/log" ]; then rmdir "$(readlink "$1/log")" 2>/dev/null || true; fi
    rm -f "$1/log"
    [ -n "$log_disk" ] || return 0
    prepare_log_disk
    log=$(as_member mktemp --directory "$logs/log-$(date --utc +%Y%m%dT%H%M%SZ)-XXXX")
    install --directory --mode 700 --owner kontiki --group kontiki $state
    as_member mkdir -p --mode 700 "$1"
    as_member ln -s "$log" "$1/log"
    sync "$logs" "$log_disk" "$1" $state
}

# delete_logs DIRECTORY...: deletes the logs that these link to. Any other log may belong to data that is kept or unmounted.
delete_logs() {
    for directory; do
        log=$(readlink "$directory/log") || continue
        case "$log" in /*/log-*Z-????) ;; *) continue ;; esac
        [ -d "$log" ] || mountpoint --quiet "${log%/kontiki/*}" ||
            fail "cannot delete the log $log; mount its disk. If that disk is lost, remove the link $directory/log"
        rm -rf "$log"
    done
}

# log_flag DIRECTORY
log_flag() {
    if [ -L "$1/log" ]; then echo "--wal-dir=$1/log"; fi
}

# check_version VERSION, as the program prints it.
check_version() {
    case "$1" in "kontiki 0."[0-4].*)
        fail "this package is older than 0.5.0; name a newer package in the inventory, or use the kontiki deploy of its own version" ;;
    esac
}

# check_program FLAG...
check_program() {
    check_version "$(/usr/bin/kontiki --version)"
    /usr/bin/kontiki "$@" --help >/dev/null || fail "the program of this package does not run here, or rejects a setting"
}

check_backup_program() {
    /usr/bin/kontiki backup --as-snapshots --help >/dev/null 2>&1 ||
        fail "this package is too old for this program's scheduled backups; use the kontiki deploy of its own version"
}

# The copies of an interrupted update stay, because they are the last files that have worked.
keep_previous() {
    [ ! -e $previous ] || return 0
    rm -rf $previous.new
    mkdir --mode 700 $previous.new
    for file in $all_files $package_files $etc/package; do
        if [ -e "$file" ]; then cp -p "$file" $previous.new; fi
    done
    sync $previous.new/* $previous.new
    mv -T $previous.new $previous
}

restore_member() {
    [ -d $previous ] || fail "$previous is missing"
    touch $etc/changed
    [ -e $previous/kontiki-backup.timer ] || remove_backup_schedule
    [ -e $previous/kontiki-follower.service ] || remove_follower
    restore_previous
}

restore_previous() {
    [ -d $previous ] || fail "$previous is missing"
    touch $etc/changed
    # dpkg still lists the new package, so the next run must install again.
    [ "$(cat $etc/package 2>&1)" = "$(cat $previous/package 2>&1)" ] || rm -f $etc/package
    for file in $all_files $package_files $(ls $previous | sed -n "s|^setting-|$etc/&|p"); do
        if [ -e "$previous/${file##*/}" ]; then
            cp -p "$previous/${file##*/}" "$file.new"
            commit "$file"
        else
            rm -f "$file"
        fi
    done
    systemctl daemon-reload
}

# The rename ensures that no incomplete set of copies remains.
drop_previous() {
    rm -rf $previous.new
    if [ -e $previous ]; then mv -T $previous $previous.new; fi
    rm -rf $previous.new
}

# install_package DIGEST: installs standard input. A running member goes on with its old program.
install_package() {
    command -v dpkg >/dev/null || fail "this host has no dpkg; set package to a release archive"
    receive "$1"
    [ "$(dpkg-deb --field "$work/package" Package)" = kontiki ] || fail "this is not a package of kontiki"
    check_version "kontiki $(dpkg-deb --field "$work/package" Version)"
    forget_package
    dpkg --force-confold --install "$work/package"
    put $etc/package "$1"
}

# install_archive DIGEST UNIT: the same for a release archive, with the paths of the package.
install_archive() {
    receive "$1"
    tar --extract --gzip --file "$work/package" --directory "$work" --strip-components 1 --no-same-owner
    [ -f "$work/bin/kontiki" ] || fail "this is not a release archive of kontiki"
    # If programs cannot run from this directory, check_program rejects the version after the installation.
    check_version "$("$work/bin/kontiki" --version 2>/dev/null)"
    forget_package
    echo "u kontiki - Kontiki $state" | systemd-sysusers -
    for program in kontiki kontiki-load; do
        [ -f "$work/bin/$program" ] || continue
        install "$work/bin/$program" /usr/bin/$program.new
        commit /usr/bin/$program
    done
    put $unit "$2"
    systemctl daemon-reload
    put $etc/package "$1"
}

# receive DIGEST: stores standard input as $work/package, until the script exits.
receive() {
    work=$(mktemp --directory)
    trap 'rm -rf "$work"' EXIT
    cat >"$work/package"
    echo "$1  $work/package" | sha256sum --check --quiet
}

forget_package() {
    mkdir -p $etc
    rm -f $etc/package
    touch $etc/changed
}

# put PATH TEXT
put() {
    touch $etc/changed
    printf %s "$2" | replace "$1"
}

# put_encoded PATH BASE64
put_encoded() {
    touch $etc/changed
    printf %s "$2" | base64 --decode | replace "$1"
}

# renew TEXT: the member reloads its certificate. A rollback must not bring the old one back.
renew() {
    [ ! -d $previous ] || printf %s "$1" | replace $previous/server.pem
    printf %s "$1" | replace $etc/server.pem
}

# replace PATH: stores standard input in one step. Only the member reads keys.
replace() {
    case "$1" in *.pem | *-credentials | "$etc"/setting-*) mode=640 ;; *) mode=644 ;; esac
    install -D --mode $mode --group kontiki /dev/null "$1.new"
    cat >"$1.new"
    # backup_metrics needs the time of the last change.
    if [ -f "$1" ] && [ "$(cat "$1")" = "$(cat "$1.new")" ]; then touch --reference "$1" "$1.new"; fi
    commit "$1"
}

commit() {
    sync "$1.new"
    mv "$1.new" "$1"
}

remove_backup_schedule() {
    if [ -e $timer ]; then systemctl disable --now kontiki-backup.timer; fi
    rm -rf $schedule_files $metrics
}

remove_follower() {
    if [ -e $units/kontiki-follower.service ]; then systemctl disable --now kontiki-follower; fi
    rm -f $follower_files $etc/s3-credentials.new
}

# Prints the status that a running backup process has reported.
follower_text() {
    if systemctl --quiet is-active kontiki-follower; then systemctl show --value --property StatusText kontiki-follower; fi
}

# Starts the backup process. Prints its status, and then the end of its log.
follower_status() {
    systemctl start kontiki-follower || true
    follower_text
    journalctl --unit kontiki-follower --lines 10 --output cat
}

# preflight [--fix]: a fix that fails leaves its warning, and does not stop the run.
preflight() {
    [ -z "$log_disk" ] || prepare_log_disk
    for disk in $state ${log_disk:+"$log_disk"}; do
        [ $# -eq 0 ] || kontiki preflight --data-dir "$disk" --seconds 0 --fix >/dev/null 2>&1 || true
        printf 'disk %s\n' "$disk"
        kontiki preflight --data-dir "$disk" --seconds 0
    done
}

# Lets the next start use data that has never run here. guard.sh then records it, and is strict again.
expect_new_data() {
    touch $data_mark
    [ -s $etc/served ] || rm -f $etc/served
    [ -e $etc/served ] || return 0
    sed '/^only /d' $etc/served >$etc/served.new
    commit $etc/served
    sync $etc
}

# prepare VARIABLES: tells a new member its cluster.
prepare() {
    put $etc/first-start.env "$1"
    # An earlier attempt may still be starting, and must not lose its link meanwhile.
    [ -e $state/data/identity ] || [ ! -L $state/data/log ] || stop
    if [ ! -e $state/data/identity ] && [ ! -e $state/data/identity.copy ]; then
        link_new_log $state/data
        expect_new_data
    fi
    touch $etc/prepared
    sync $etc
}

# start [SECONDS]: after that time, the call fails, and systemd keeps trying.
start() {
    # The unit needs this file, which a reinstalled system lacks. A member with data needs none of its variables.
    touch $etc/first-start.env
    own_logs
    # The link of 0.5.0 starts the member in rescue mode, and a rollback leaves ours without its unit.
    rm -f $mount_links
    systemctl daemon-reload
    systemctl --quiet enable kontiki
    systemctl reset-failed kontiki 2>/dev/null || true
    timeout --foreground "${1:-0}" systemctl restart kontiki || {
        [ $? -ne 124 ] || echo "the member has not started within $1 s; if it is only slow, raise --patience" >&2
        fail "$(journalctl --unit kontiki --lines 10 --output cat)"
    }
    if [ -e $timer ]; then
        # The alert must also fire if no backup ever succeeds. A full disk must not stop a repair.
        install --directory --owner kontiki $metrics &&
            backup_metrics | as_member sh -c "umask 022; cat >$metrics/backup.prom" || true
        systemctl --quiet enable kontiki-backup.timer
        systemctl restart kontiki-backup.timer
    fi
    if [ -e $units/kontiki-follower.service ]; then
        systemctl --quiet enable kontiki-follower
        # Fails without the archive's mount. The member has started all the same, and follower_status has the cause.
        systemctl restart kontiki-follower || true
    fi
    touch $etc/started
    rm -f $etc/changed $etc/prepared $etc/data-lost
}

stop() {
    if [ -e $unit ] || systemctl --quiet is-active kontiki; then systemctl disable --now kontiki; fi
}

set_aside() {
    stop
    drop_previous
    rm -f $etc/prepared
    if [ -e $state/data ]; then
        rm -f $state/data/$label
        mv -T $state/data "$state/data-until-$(date --utc +%Y%m%dT%H%M%SZ)"
        sync $state
    fi
}

# verify DIRECTORY
verify() {
    set -- --data-dir "$1" $(log_flag "$1")
    # After a failure, the operator needs the text.
    output=$(as_member /usr/bin/kontiki verify --write-out=json "$@" 2>&1) ||
        fail "$(as_member /usr/bin/kontiki verify "$@" 2>&1 && printf '%s\n' "$output")"
    printf '%s\n' "$output"
}

# newest_snapshot HISTORY: prints the path of the last scheduled backup that may have this history.
newest_snapshot() {
    for path in $backups/snapshot-*Z.db ${1:+"$backups/unconfirmed-$1.db"}; do
        [ -e "$path" ] || continue
        history=$(grep -sx '[0-9a-f]\{16\}' "$backups/.${path##*/}.history-id" || true)
        if [ -z "$1" ] || [ "${history:-$1}" = "$1" ]; then echo "path $path"; fi
    done | tail --lines 1
}

# snapshot_status PATH: prints the status of each shard.
snapshot_status() {
    for file in "$1" "$1"/shard-?.db "$1"/shard-??.db; do
        if [ -f "$file" ]; then as_member /usr/bin/kontiki ctl snapshot status --write-out json "$file"; fi
    done
}

# list_archive ARCHIVE FLAG...
list_archive() {
    as_member timeout --verbose 120 /usr/bin/kontiki restore --list --write-out=json "$@"
}

delete_staging() {
    delete_logs $staging $staging/data $staging/superseded
    rm -rf $staging
}

clear_staging() {
    delete_staging
    install --directory --mode 700 --owner kontiki --group kontiki $state $staging
}

# upload NAME: stores standard input.
upload() {
    as_member mkdir -p "$(dirname "$staging/$1")"
    as_member tee "$staging/$1" >/dev/null
}

# check_backup PATH: verifies and prints the checksum at the end of each snapshot. Needs no package.
check_backup() {
    if [ -f "$1/manifest.json" ]; then set -- "$1"/shard-*.db; fi
    for file; do
        [ -f "$file" ] ||
            fail "$file is neither a snapshot nor a directory of kontiki backup; after --keep, name a backup inside it.
For a continuous backup, first run: kontiki restore ARCHIVE --save DIRECTORY"
        sum=$(tail --bytes 32 "$file" | od -An -v -tx1 | tr -d ' \n')
        [ "$(head --bytes -32 "$file" | sha256sum)" = "$sum  -" ] || fail "$file is truncated or corrupt; use another copy"
        echo "sum $sum"
    done
}

# copy_backup PATH
copy_backup() {
    if [ -d "$1" ]; then
        for file in "$1/manifest.json" "$1"/shard-*.db; do upload "backup/${file##*/}" <"$file"; done
    else
        upload backup <"$1"
    fi
}

back_up_data() {
    clear_staging
    as_member /usr/bin/kontiki backup $staging/backup --data-dir $state/data $(log_flag $state/data)
    if [ -e $staging/backup/history-id ]; then echo "history $(cat $staging/backup/history-id)"; fi
    print_identity $state/data
}

# restore FLAG...
restore() {
    trap 'rm -rf $staging/backup' EXIT
    # The data directory must be empty at first.
    link_new_log $staging
    as_member /usr/bin/kontiki restore $staging/backup --data-dir $staging/data $(log_flag $staging) --mark-compacted "$@" 2>&1
    [ -z "$log_disk" ] || mv $staging/log $staging/data
    print_identity $staging/data
}

# stage LABEL
stage() {
    echo "$1" | upload data/$label
    sync $staging/data/$label $staging/data
    if [ -e $staged ]; then mv -T $staged $staging/superseded; fi
    mv -T $staging/data $staged
    sync $state
    delete_staging
}

# activate VARIABLES
activate() {
    [ -e $staged/$label ] || fail "$staged is missing"
    set_aside
    put $etc/first-start.env "$1"
    expect_new_data
    mv -T $staged $state/data
    sync $state
}

finish_restore() {
    rm -f $state/data/$label
    sync $state/data
}

# Keeps the files that tie the data to its cluster.
uninstall() {
    drop_previous
    remove_backup_schedule
    remove_follower
    stop
    if command -v dpkg >/dev/null; then dpkg --purge kontiki; fi
    rm -f $package_files $member_files $mount_links $etc/backup.pem $etc/package
    rmdir $units/kontiki.service.d 2>/dev/null || true
    systemctl daemon-reload
    [ -e $state/data ] || [ -e $etc/started ] || delete_marks
}

# Succeeds if the data that has last run here is in sight. Without a list of that data, any data on the disk counts.
sees_last_data() {
    last=
    if ls $etc | grep -qx served; then
        last=$(tail --lines 1 $etc/served | grep -x '"incarnation":"[0-9a-f]*"') ||
            fail "cannot read $etc/served, which names the member's data; repair that file, or mount the disk and remove it"
    elif [ "$(systemctl show --value --property LoadState var-lib-kontiki.mount)" = loaded ]; then
        mountpoint --quiet $state || return 1
    fi
    grep -qsaF -e "$last" $state/data/identity* $state/data-until-*/identity*
}

delete_data() {
    if [ -e $etc/started ]; then
        [ -e $etc/data-lost ] || sees_last_data ||
            fail "cannot delete the member's data, because $state does not have it; mount its disk.
If that disk is lost, run this on the host: touch $etc/data-lost${log_disk:+
Then also delete the logs of that data in $logs}"
    fi
    delete_staging
    delete_logs $state/data-until-* $staged $state/data
    # A repeated call no longer sees the data.
    [ ! -e $etc/started ] || touch $etc/data-lost
    rm -rf $state/data $state/data-until-* $staged
    delete_marks
}

delete_marks() {
    rm -f $etc/first-start.env $etc/ca.crt $etc/changed $etc/prepared $etc/started $etc/served $etc/served.new $data_mark
    rm -f $etc/data-lost
    rmdir $etc 2>/dev/null || true
}
