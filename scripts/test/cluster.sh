#!/bin/sh
# The conformance suite and the faults on a cluster of three nodes, then the tests of runners with each Redis as a cluster of one node.
# Left out are tests that put something between a runner and its server: a node tells its own address.
# So are the stores of the releases, which come from single servers.
set -eu
cd "$(dirname "$0")/../.."
cargo test -q --test e2e -- --test-threads=4 cluster::
skips=$(sed -n 's/^[a-z]/--skip three_shards::&/p' tests/stores/conformance/not_with_shards.txt)
# shellcheck disable=SC2086 # a list of flags
HOURHAND_TEST_FULL=1 cargo test -q --test redis_details --features hourhand-store-tests/cluster -- \
    --test-threads=8 one_shard:: three_shards:: $skips
export HOURHAND_TEST_CLUSTER=1
cargo test -q --test scenarios_on_redis -- --test-threads=4 --skip released::
cargo test -q --test e2e -- --test-threads=4 on_redis:: on_one_store:: \
    --skip network --skip released:: --skip on_sqlite
