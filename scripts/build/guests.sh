#!/bin/sh
# Builds the example handlers and the fixtures into target/guests, one file a kind: all, or those that are named.
set -eu
cd "$(dirname "$0")/../.."
scripts/build/setup.sh build
out=target/guests
mkdir -p "$out"
# Its time is the beginning of the build: what changes meanwhile is newer.
begun=$(mktemp "$out/.begun.XXXXXX")

# In the directory, so that its .cargo/config.toml counts; RUSTFLAGS would take that file's place.
packages=--workspace
[ $# -eq 0 ] || packages=$(printf -- '--package %s ' "$@")
# shellcheck disable=SC2086 # words
(cd guest-examples && env -u RUSTFLAGS -u CARGO_ENCODED_RUSTFLAGS CARGO_TARGET_DIR=../target/guests-build \
    cargo build --locked --release $packages --target wasm32-wasip1)

for module in target/guests-build/wasm32-wasip1/release/*.wasm; do
    name=$(basename "$module")
    [ -d "guest-examples/${name%.wasm}" ] || [ -d "guest-examples/fixtures/${name%.wasm}" ] || continue # of an example that is gone
    cmp -s "$module" "$out/$name" && continue
    staged=$(mktemp "$out/.staged.XXXXXX")
    cp "$module" "$staged"
    chmod 644 "$staged"
    mv "$staged" "$out/$name"
done
# Tests look at this file: all handlers are there.
if [ $# -eq 0 ]; then mv "$begun" "$out/.built"; else rm "$begun"; fi
