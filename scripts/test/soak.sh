#!/bin/sh
# Tries the stores against the model with new seeds for SECONDS each (60), both at the same time. A seed that
# fails is printed: HOURHAND_TEST_SEED=<seed> make soak repeats it.
set -eu
cd "$(dirname "$0")/../.."
unset REDIS_URL HOURHAND_STORE HOURHAND_NAMESPACE || true
HOURHAND_SOAK_SECONDS=${1:-60}
export HOURHAND_SOAK_SECONDS
soak() { # store
    cargo test -q --test "stores_on_$1" -- --ignored --nocapture --exact soak
}
cargo test -q --no-run --test 'stores_on_*'
soak sqlite &
status=0
soak redis || status=$?
wait "$!"
exit "$status"
