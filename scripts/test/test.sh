#!/bin/sh
# Lints, runs every test, and lists what was not tried. Uses cargo-nextest where it is installed, else cargo test.
set -eu
cd "$(dirname "$0")/../.."
# No test uses a store that it did not start itself.
unset REDIS_URL HOURHAND_STORE HOURHAND_NAMESPACE HOURHAND_HANDLERS HOURHAND_CONFIG HOURHAND_DEV_STORE || true

failed=""
attempt() { # command...
    "$@" || failed="$failed; $*"
}
finish() {
    [ -n "$failed" ] || exit 0
    echo "test: FAILED: ${failed#; }" >&2
    exit 1
}

# What make bench-peers makes of its figures; the queues themselves are measured by hand.
check_peers() (
    cd scripts/bench/peers && python3 -m doctest report.py nginx.py updates.py compare_builds.py && python3 -m py_compile ./*.py celery/app.py dbos/app.py &&
        node --check node/bee.js && node --check node/bullmq.js && node --check node/common.js && node --check node/orders.js
)

# The native tests of the packages for JavaScript and Python.
test_packages() (
    npm=$(scripts/build/languages.sh --tools npm) && pip=$(scripts/build/languages.sh --tools pip) &&
        (cd sdk/js && NODE_PATH=$npm/node_modules npm test --silent) &&
        cd sdk/python && "$pip/bin/python" -m pytest --quiet -p no:cacheprovider
)
if [ "${1:-}" = packages ]; then
    attempt test_packages
    finish
fi

# The work beside the build. It runs at a low priority, and takes the time that the build leaves over.
if [ "${1:-}" = beside ]; then
    # Downloads. The tests that need them try again, and report a failure.
    { scripts/test/schemathesis.sh --version || :; scripts/test/promtool.sh || :; scripts/test/standardwebhooks.sh -V || :; scripts/test/photographs.sh || :; } >/dev/null 2>&1 &
    attempt scripts/build/guests.sh
    attempt scripts/build/languages.sh c go plain-rust
    attempt cargo test --locked --manifest-path guest-examples/Cargo.toml --workspace --target-dir target/guests-native
    attempt scripts/test/types.sh
    attempt test_packages
    attempt scripts/test/advisories.sh if-possible
    attempt check_peers
    attempt scripts/test/kubernetes.sh
    attempt scripts/build/docs.sh
    wait
    finish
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

# In a process group of its own, so that Ctrl-C or a failed build can end all of it.
setsid nice scripts/test/test.sh beside >target/beside.log 2>&1 &
beside=$!
trap 'kill -- "-$beside" 2>/dev/null || true' EXIT
trap 'exit 130' INT TERM HUP
scripts/test/lint.sh
echo "test: waiting for the example handlers and the checks of types (target/beside.log)" >&2
wait "$beside" || failed="; see target/beside.log"
trap - EXIT
cat target/beside.log
# Before the tests, so that the next clone has the compiled dependencies even if one fails.
scripts/build/compiled.sh keep
# This compiles both engines for all tests. A runner compiles at a low priority, and beside busy tests it could reach its time limit.
attempt scripts/build/languages.sh typescript python

# Tests wait more than they compute: for servers, due times and ends of processes.
threads=$(($(nproc) * 3))
if cargo nextest --version >/dev/null 2>&1; then
    # --doc ignores `doctest = false`, and that package repeats the source of `hourhand` under another name.
    attempt scripts/build/cargo.sh test --doc --no-fail-fast --exclude hourhand-without-runner
    # Most tests take two slots there.
    attempt scripts/build/cargo.sh nextest run --config-file scripts/test/nextest.toml --no-fail-fast --test-threads "$((threads * 2))"
else
    attempt scripts/build/cargo.sh test --no-fail-fast -- --test-threads "$threads"
fi

# After a failure, the output ends with that of the failed tests.
[ -n "$failed" ] || list_not_tried
finish
