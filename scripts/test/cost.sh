#!/bin/sh
# Checks that a runner neither polls nor grows while it is idle, cut off from its store, or flooded.
# usage: cost.sh RELEASE_BINARY [SECONDS] [JOBS]
# Each state is looked at for SECONDS (60); the flood has JOBS jobs (200,000).
set -eu
HOURHAND_TEST_BIN=$(realpath "$1")
cd "$(dirname "$0")/../.."
unset REDIS_URL HOURHAND_STORE HOURHAND_NAMESPACE HOURHAND_HANDLERS || true
HOURHAND_COST_SECONDS=${2:-60}
HOURHAND_COST_JOBS=${3:-200000}
export HOURHAND_TEST_BIN HOURHAND_COST_SECONDS HOURHAND_COST_JOBS
# The listener of an embedded store alone. The build of the tests is enough for it.
cargo test -q --test stores_on_sqlite -- --ignored --nocapture a_listener_of_an_idle_store_costs_next_to_nothing
exec cargo test -q --test e2e -- --ignored --nocapture --test-threads=1 cost::
