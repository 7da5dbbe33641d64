#!/bin/sh
# Runs make targets, goes on after a failure, and prints a table of the results: long-tests.sh faults full-keys
# The name full-AREA stands for `make full AREA=AREA`.
# Most of them wait for much of their time, so LANES (3) run at once. Those that need the machine or the source to themselves run last.
# The output of each target is in target/long-tests/NAME.log. A test that this machine can't run prints "NOT RUN: REASON".
set -eu
cd "$(dirname "$0")/../.."
logs=target/long-tests
table=$logs/results.md

# Runs one target, and adds its row to the table.
run_target() { # name
    log=$logs/$1.log
    case $1 in
    full-*) arguments="full AREA=${1#full-}" ;;
    *) arguments=$1 ;;
    esac
    echo "long-tests: make $arguments >$log" >&2

    started=$(date +%s)
    # shellcheck disable=SC2086 # a target and a variable
    if ! make --no-print-directory $arguments >"$log" 2>&1 </dev/null; then
        result=FAILED
        echo "long-tests: $1 has failed" >&2
        tail -n 20 "$log" >&2
    elif ! result=$(grep -m 1 '^NOT RUN: ' "$log"); then
        result=passed
    fi
    seconds=$(($(date +%s) - started))

    echo "| $1 | $result | $seconds |" >>"$table"
}

# A lane calls this script again.
if [ "${1:-}" = --one ]; then
    run_target "$2"
    exit
fi

[ "$#" -gt 0 ] || { echo "error: expected make targets such as 'faults fuzz', got none" >&2; exit 2; }
lanes=${LANES:-3}
[ "$lanes" -ge 1 ] 2>/dev/null || { echo "error: expected a number from 1 in LANES, got '$lanes'" >&2; exit 2; }
mkdir -p "$logs"
printf '| test | result | seconds |\n|---|---|---|\n' >"$table"

together=""
alone=""
for name in "$@"; do
    case $name in
    mutants-crossings | mutants-rust | full-planning | cost) alone="$alone $name" ;;
    *) together="$together $name" ;;
    esac
done

echo "$together" | xargs --no-run-if-empty --max-args 1 --max-procs "$lanes" scripts/test/long-tests.sh --one
for name in $alone; do
    run_target "$name"
done

cat "$table"
! grep -q '| FAILED |' "$table"
