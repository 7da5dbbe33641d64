#!/bin/sh
# Lints, runs every test, and lists what was not tried. Uses cargo-nextest where it is installed, else cargo test.
set -eu
cd "$(dirname "$0")/.."
# No test uses a store that it did not start itself.
unset REDIS_URL HOURHAND_STORE HOURHAND_NAMESPACE HOURHAND_HANDLERS HOURHAND_CONFIG HOURHAND_DEV_STORE || true

# The work beside the build. It runs at a low priority, and takes the time that the build leaves over.
if [ "${1:-}" = beside ]; then
    # Downloads. The tests that need them try again, and report a failure.
    { scripts/schemathesis.sh --version; scripts/promtool.sh; scripts/photographs.sh; } >/dev/null 2>&1 &
    scripts/guests.sh
    scripts/languages.sh deliver python c go plain-rust
    cargo test --locked --manifest-path guest-examples/Cargo.toml --workspace --target-dir target/guests-native
    scripts/types.sh
    scripts/advisories.sh if-possible
    # What make bench-peers makes of its figures; the queues themselves are measured by hand.
    cd scripts/peers
    python3 -m doctest report.py compare_builds.py
    python3 -m py_compile ./*.py celery/app.py
    for script in bee bullmq common; do
        node --check "node/$script.js"
    done
    wait
    exit
fi

mkdir -p target
export HOURHAND_TEST_NOT_TRIED="$PWD/target/not-tried"
: >"$HOURHAND_TEST_NOT_TRIED"

list_not_tried() {
    echo
    echo "Not tried in this run:"
    sort -u "$HOURHAND_TEST_NOT_TRIED" | sed 's/^/  /'
    [ -s "$HOURHAND_TEST_NOT_TRIED" ] || echo "  nothing was missing on this machine"
    echo "Full sizes and measurements, which run on demand:"
    make --no-print-directory help | sed -n '/^  make test /,$p' | tail -n +2
}

failed=""
attempt() { # name, command...
    name=$1
    shift
    "$@" || failed="$failed, $name"
}

# In a process group of its own, so that Ctrl-C or a failed build can end all of it.
setsid nice scripts/test.sh beside >target/beside.log 2>&1 &
beside=$!
trap 'kill -- "-$beside" 2>/dev/null || true' EXIT
trap 'exit 130' INT TERM HUP
scripts/lint.sh
echo "test: waiting for the example handlers and the checks of types (target/beside.log)" >&2
attempt "the examples or the checks of types" wait "$beside"
trap - EXIT
cat target/beside.log
# Before the tests, so that the next clone has the compiled dependencies even if one fails.
scripts/compiled.sh keep

# Tests wait more than they compute: for servers, due times and ends of processes.
threads=$(($(nproc) * 3))
if cargo nextest --version >/dev/null 2>&1; then
    attempt tests scripts/cargo.sh nextest run --config-file scripts/nextest.toml --no-fail-fast --test-threads "$threads"
    attempt "doc tests" scripts/cargo.sh test --doc
else
    attempt tests scripts/cargo.sh test --no-fail-fast -- --test-threads "$threads"
fi

list_not_tried
[ -z "$failed" ] || {
    echo "test: FAILED: ${failed#, }" >&2
    exit 1
}
