#!/bin/sh
# A runner with JOBS short jobs (200,000), of which a fifth trap and a tenth run out of time, and RELOADS replacements
# of its handlers (500): what it holds must stay what it was. HOURHAND_SOAK_REDIS=1 does it on Redis. Then random modules of many shapes are loaded
# and run for SECONDS (60), and for as long again random deployments, restarts and ways back happen to two runners: HOURHAND_TEST_SEED repeats them.
set -eu
cd "$(dirname "$0")/../.."
unset REDIS_URL HOURHAND_STORE HOURHAND_NAMESPACE HOURHAND_HANDLERS || true
HOURHAND_SOAK_JOBS=${1:-200000}
HOURHAND_SOAK_RELOADS=${2:-500}
HOURHAND_SOAK_SECONDS=${3:-60}
export HOURHAND_SOAK_JOBS HOURHAND_SOAK_RELOADS HOURHAND_SOAK_SECONDS
cargo test -q --test e2e -- --ignored --nocapture soak_handlers::
cargo test -q --test e2e -- --nocapture deploys::runners_follow_files_and_pins rollouts::
exec cargo test -q --test handlers -- --nocapture odd::
