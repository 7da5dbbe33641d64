#!/bin/sh
# What a runner costs that is idle, cut off from its store, and flooded, in release mode: docs/dev/performance.md has the
# budgets. Each state is looked at for SECONDS (60); the flood has JOBS jobs (200,000).
set -eu
cd "$(dirname "$0")/../.."
unset REDIS_URL HOURHAND_STORE HOURHAND_NAMESPACE HOURHAND_HANDLERS || true
HOURHAND_COST_SECONDS=${1:-60}
HOURHAND_COST_JOBS=${2:-200000}
export HOURHAND_COST_SECONDS HOURHAND_COST_JOBS
# The listener of an embedded store alone. The build of the tests is enough for it.
cargo test -q --test stores_on_sqlite -- --ignored --nocapture a_listener_of_an_idle_store_costs_next_to_nothing
exec cargo test --release -q -p hourhand --test e2e -- --ignored --nocapture --test-threads=1 cost::
