#!/bin/sh
# Builds all tests and benchmarks, and fails on any warning. Cargo repeats the warnings of crates that are built already, so
# the demo, which must not fail on a lint, can share this build.
set -eu
cd "$(dirname "$0")/../.."
clippy-driver --version >/dev/null
build() {
    scripts/build/cargo.sh build --lib --bins --tests --bench '*' "$@"
}
build
messages=$(build --quiet --message-format json)
case $messages in
*'"level":"warning"'*)
    echo "lint: fix the warnings above" >&2
    exit 1
    ;;
esac
