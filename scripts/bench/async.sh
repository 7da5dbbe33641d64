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

# Its verdict is for builds that should cost the same, so only its figures count.
scripts/bench/peers/compare_builds.py "$binary" "$out/hourhand" --part post "$@" | tee "$out/table"
awk '/^POST from Rust: run/ { is_within_bound = $7 + 0 <= 10 } END { exit !is_within_bound }' "$out/table" || {
    echo "error: expected the awaited POST to cost at most 10 % more" >&2
    exit 1
}
