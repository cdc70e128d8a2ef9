# Runs the command $1 after a line of input. Runs $2 when the input ends, or after $3 seconds (0: no limit).
# The input also ends when its writer is killed. $2 runs even if $1 has failed, which may have had an effect.
trap : HUP INT TERM PIPE
log=$(mktemp) || exit
trap 'rm -f "$log"' EXIT
# The output goes to a file, because a pipe without a reader would end the command.
run() {
    timeout -k 5 300 sh -c "$1" </dev/null >"$log" 2>&1 || { tail -n 20 "$log" >&2; false; }
}
echo guard:ready
read -r _ || exit 0
if run "$1"; then
    echo guard:begun
    timeout "$3" cat >/dev/null
fi
run "$2" || { sleep 2; run "$2"; } || { echo "cannot undo the change; run by hand: ${GUARD_PROGRAM:+GUARD_PROGRAM='$GUARD_PROGRAM'; }$2" >&2; false; }
