#!/bin/sh
# Compares a blocking POST with an awaited one, on two copies of one binary: async.sh BINARY [--rounds N]
set -eu
binary=$(realpath "$1")
shift
cd "$(dirname "$0")/../.."

# compare_builds.py gives a binary the modules of the directory guests beside it.
out=target/bench-async
mkdir -p "$out/guests"
cp "$binary" "$out/hourhand"
(cd guest-examples && env -u RUSTFLAGS -u CARGO_ENCODED_RUSTFLAGS \
    cargo build --locked --release --package fetch --features awaited --target wasm32-wasip1 --target-dir "../$out")
cp "$out/wasm32-wasip1/release/fetch.wasm" "$out/guests/"

# The two differ on purpose, so only exit code 2 is a failure.
scripts/bench/peers/compare_builds.py "$binary" "$out/hourhand" --part post "$@" || [ $? -ne 2 ]
