#!/bin/sh
# Runs Rust tests at their full sizes: full.sh [AREA [SECONDS [SEED]]]
# AREA is a part of the tests' names, or one of the areas below, which docs/dev/testing.md describes. Without it, all tests run.
set -eu
cd "$(dirname "$0")/../.."
area=${1:-}
export HOURHAND_TEST_FULL=1
[ -z "${3:-}" ] || export HOURHAND_TEST_SEED="$3"

if [ -z "$area" ]; then
    cargo test -q --no-fail-fast --lib --test '*'
    exec cargo test -q --doc
fi

# Only random tests and the schedule of seconds read this. All other tests have their own duration.
export HOURHAND_TEST_SECONDS="${2:-60}"

run() { # test program, filters and flags...
    program=$1
    shift
    cargo test -q --test "$program" -- --nocapture "$@"
}

case $area in
canaries)
    run handlers --test-threads=1 rules::
    run e2e --test-threads=1 canar replays::
    ;;
copies) run e2e copying_random:: ;;
crossings) run e2e crossings::random:: ;;
databases | steps) run e2e --test-threads=2 "$area::" ;;
keys | month) run e2e --test-threads=1 "$area::" ;;
outbox)
    run e2e --test-threads=2 outbox::
    cargo test --lib -- --include-ignored outbox::model::
    ;;
planning) run e2e --test-threads=1 --include-ignored planning:: ;;
scale) run redis_details --ignored scale:: ;;
schedules) run e2e --test-threads=1 schedules::on_ ;;
*)
    names=$(cargo test -q --lib --test '*' -- --list "$area")
    echo "$names" | grep -q ': test$' || {
        echo "error: expected an area of docs/dev/testing.md or a part of a test's name in AREA, got '$area'" >&2
        exit 2
    }
    cargo test -q --no-fail-fast --lib --test '*' -- "$area"
    ;;
esac
