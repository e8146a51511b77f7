#!/usr/bin/env bash
# Runs parts of the Makefile, and says how long each of them took:
#   run_parts.sh PART... -- WAITING... -- BUSY... -- LAST...
# The first ones run one after the other. Then the waiting parts do, which leave the processor idle most of the time,
# and the busy parts beside them, with the lowest priority. The last ones run when both have ended.
set -uo pipefail

times=$(mktemp)
beside=$(mktemp)
trap 'rm -f "$times" "$beside"' EXIT

options=()

# Runs the parts up to the first that fails.
run() {
    local part started status
    for part in "$@"; do
        started=$SECONDS
        "${MAKE:-make}" --no-print-directory "${options[@]}" "$part"
        status=$?
        printf '%6d s  %s\n' $((SECONDS - started)) "$part" >> "$times"
        [ $status = 0 ] || { echo "          failed: $part" >> "$times"; return $status; }
    done
}

groups=("" "" "" "")
group=0
for argument in "$@"; do
    if [ "$argument" = -- ]; then group=$((group + 1)); else groups[group]+=" $argument"; fi
done

# Words are split on purpose: a group is a list.
# shellcheck disable=SC2086
run ${groups[0]}
status=$?
if [ $status = 0 ]; then
    # The programs are built. Asking cargo again would wait for the builds of the busy parts.
    options=(--old-file=programs)
    # shellcheck disable=SC2086
    (renice -n 19 "$BASHPID" > /dev/null; run ${groups[2]}) > "$beside" 2>&1 &
    busy=$!
    # shellcheck disable=SC2086
    run ${groups[1]}
    status=$?
    wait "$busy" || status=$?
    cat "$beside"
fi
if [ $status = 0 ]; then
    # shellcheck disable=SC2086
    run ${groups[3]}
    status=$?
fi

printf '\n== time ==\n'
cat "$times"
printf '%6d s  in all\n' "$SECONDS"
exit "$status"
