#!/bin/sh
# Runs make targets one after the other, goes on after a failure, and prints a table of the results: long-tests.sh faults full-keys
# The output of each target is in target/long-tests/NAME.log. A test that this machine can't run prints "NOT RUN: REASON".
set -eu
cd "$(dirname "$0")/../.."
[ "$#" -gt 0 ] || { echo "error: expected make targets such as 'faults fuzz', got none" >&2; exit 2; }
logs=target/long-tests
mkdir -p "$logs"

table=$logs/results.md
printf '| test | result | seconds |\n|---|---|---|\n' >"$table"

status=0
for name in "$@"; do
    log=$logs/$name.log
    echo "long-tests: make $name >$log" >&2

    started=$(date +%s)
    if ! make --no-print-directory "$name" >"$log" 2>&1; then
        result=FAILED
        status=1
        tail -n 20 "$log" >&2
    elif ! result=$(grep -m 1 '^NOT RUN: ' "$log"); then
        result=passed
    fi
    seconds=$(($(date +%s) - started))

    echo "| $name | $result | $seconds |" >>"$table"
done

cat "$table"
exit "$status"
