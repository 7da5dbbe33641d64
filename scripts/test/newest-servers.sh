#!/bin/sh
# Runs the stores' suite on the newest Redis and the newest Valkey of conda-forge. Arguments go to the tests: newest-servers.sh access::
# Each server is installed anew below target/servers, apart from the other one: both packages have a program redis-server.
set -eu
cd "$(dirname "$0")/../.."
command -v micromamba >/dev/null || {
    echo "newest-servers: micromamba is missing: put it on the PATH (one file, see https://mamba.readthedocs.io)" >&2
    exit 1
}
servers=$PWD/target/servers

test_store() ( # filters...
    export PATH="$servers/path:$PATH"
    status=0
    cargo test -q --no-fail-fast --test stores_on_redis --test redis_details -- --test-threads "$(($(nproc) * 3))" "$@" || status=1
    cargo test -q --test e2e protocol_python:: || status=1
    exit "$status"
)

failed=""
results=""
for package in redis-server valkey-server; do
    rm -rf "${servers:?}/$package" "$servers/path"
    micromamba create --yes --quiet --root-prefix "$servers/mamba" --prefix "$servers/$package" --override-channels --channel conda-forge "$package"
    # Only the server goes on the PATH: the package also brings programs such as openssl.
    mkdir "$servers/path"
    ln -s "$servers/$package/bin/$package" "$servers/path/redis-server"
    version=$("$servers/path/redis-server" --version | sed 's/.* v=\([^ ]*\).*/\1/')
    echo "newest-servers: $package $version" >&2
    result=passed
    test_store "$@" || result=FAILED failed=1
    results="$results
  $package $version: $result"
done
echo "The stores' suite:$results"
[ -z "$failed" ]
