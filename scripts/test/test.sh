#!/bin/sh
# Runs one tier of the tests, and lists what it left out.
#   test.sh            the lints, `cargo test`, and the same rules and scenarios on Redis
#   test.sh further    all other tests, and the checks that need other toolchains
#   test.sh packages   only the native tests of the packages for JavaScript and Python
# The modes `guests` and `checks` are the parts of a tier that run beside its build.
set -eu
cd "$(dirname "$0")/../.."
# No test uses a store that it did not start itself.
unset REDIS_URL HOURHAND_STORE HOURHAND_NAMESPACE HOURHAND_HANDLERS HOURHAND_CONFIG HOURHAND_DEV_STORE || true
mkdir -p target
export HOURHAND_TEST_NOT_TRIED="$PWD/target/not-tried"
: >"$HOURHAND_TEST_NOT_TRIED"

failed=""
attempt() { # command...
    "$@" || failed="$failed; $*"
}

# Many tests wait for servers, due times and ends of processes, so three run on each core.
threads=$(($(nproc) * 3))

cargo_test() { # targets...
    scripts/build/linting-cargo.sh test --no-fail-fast "$@" -- --quiet --test-threads "$threads"
}

# Cargo repeats the warnings of crates that are built already. So the demo, which must not fail on a lint, can share this build.
build_without_warnings() { # targets...
    scripts/build/linting-cargo.sh build "$@"

    messages=$(scripts/build/linting-cargo.sh build --quiet --message-format json "$@")
    case $messages in
    *'"level":"warning"'*)
        echo "test: fix the warnings above" >&2
        exit 1
        ;;
    esac
}

test_further() {
    if cargo nextest --version >/dev/null 2>&1; then
        # Most tests take two slots there.
        scripts/build/linting-cargo.sh nextest run --test e2e --test redis_details --config-file scripts/test/nextest.toml --no-fail-fast --test-threads "$((threads * 2))"
    else
        cargo_test --test e2e --test redis_details
    fi
}

# What the benchmarks make of their figures. The measurements themselves run on demand.
check_benchmarks() (
    cd scripts/bench/peers && python3 -m doctest report.py nginx.py updates.py compare_builds.py kinds.py && python3 -m py_compile ./*.py celery/*.py dbos/app.py &&
        printf '%s\n' node/*.js | xargs -n 1 node --check
)

# The workspace builds the SDK without its feature `log`, which would make cargo compile wasmtime a second time.
check_sdk_features() {
    set -- --locked --package hourhand-sdk --all-features --target-dir target/guests-native
    cargo clippy "$@" -- --deny warnings && cargo test --quiet --doc "$@"
}

# The same holds for the client and the receiver.
check_jobs_features() {
    set -- --locked --package hourhand-jobs --target-dir target/guests-native
    cargo clippy "$@" --features client,tls-from-app -- --deny warnings && cargo clippy "$@" --features receiver -- --deny warnings &&
        cargo clippy "$@" --all-features --all-targets -- --deny warnings && cargo test --quiet "$@" --all-features
}

test_packages() (
    npm=$(scripts/build/languages.sh --tools npm) && pip=$(scripts/build/languages.sh --tools pip) &&
        (cd sdk/js && NODE_PATH=$npm/node_modules npm test --silent) &&
        cd sdk/python && "$pip/bin/python" -m pytest --quiet -p no:cacheprovider
)

# Runs a mode of this script at a low priority beside a command, and prints its output afterwards.
beside() { # mode, command...
    # In a process group of its own, so that Ctrl-C or a failed command can end all of it.
    setsid nice scripts/test/test.sh "$1" >target/beside.log 2>&1 &
    beside=$!
    trap 'kill -- "-$beside" 2>/dev/null || true' EXIT
    trap 'exit 130' INT TERM HUP
    shift
    "$@"
    wait "$beside" || failed="$failed; see target/beside.log"
    trap - EXIT
    cat target/beside.log
}

# The tools and modules that the further tests use. The engines of TypeScript and Python compile here, once for all tests.
prepare_further() {
    # Downloads. The tests that need them try again, and report a failure.
    { scripts/test/schemathesis.sh --version || :; scripts/test/promtool.sh || :; scripts/test/standardwebhooks.sh -V || :; scripts/test/photographs.sh || :; } >/dev/null 2>&1 &
    build_without_warnings --test e2e --test redis_details
    attempt scripts/build/languages.sh typescript python c go plain-rust
    wait "$!"
}

case ${1:-} in
"")
    # Without Clippy, the build would skip the lints.
    clippy-driver --version >/dev/null
    beside guests build_without_warnings --workspace --lib --bins --tests
    build_without_warnings --test '*_on_redis'
    # Before the tests, so that the next clone has the compiled dependencies even if one fails.
    scripts/build/compiled.sh keep
    attempt cargo_test
    attempt cargo_test --test '*_on_redis'
    ;;
further)
    beside checks prepare_further
    attempt test_further
    attempt scripts/build/linting-cargo.sh test --workspace --lib -- --quiet --ignored outbox::model::
    ;;
guests) attempt scripts/build/guests.sh ;;
checks)
    attempt cargo test --locked --manifest-path guest-examples/Cargo.toml --workspace --target-dir target/guests-native
    attempt check_sdk_features
    attempt check_jobs_features
    attempt scripts/build/ecosystem.sh
    attempt scripts/build/ecosystem.sh wasm32-wasip2 --package sqlx_script
    attempt scripts/build/applications.sh
    attempt scripts/test/types.sh
    attempt luacheck --quiet lua
    attempt test_packages
    attempt scripts/test/advisories.sh if-possible
    attempt check_benchmarks
    attempt scripts/test/kubernetes.sh
    attempt scripts/build/docs.sh
    ;;
packages) attempt test_packages ;;
*)
    echo "usage: scripts/test/test.sh [further|packages]" >&2
    exit 2
    ;;
esac

# After a failure, the output ends with that of the failed tests.
if [ -n "$failed" ]; then
    echo "test: FAILED: ${failed#; }" >&2
    exit 1
fi
if [ -s "$HOURHAND_TEST_NOT_TRIED" ]; then
    printf '\nNot tried in this run:\n'
    sort -u "$HOURHAND_TEST_NOT_TRIED" | sed 's/^/  /'
fi
case ${1:-} in
"") printf '\nLeft out: the details of Redis, and most end-to-end tests. make test-all runs them.\n' ;;
further) printf '\nLeft out: the full sizes, the soaks, the mutants and the benchmarks. docs/dev/testing.md lists them.\n' ;;
esac
