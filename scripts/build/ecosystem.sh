#!/bin/sh
# Lints and builds the examples of guest-examples/ecosystem, by default without optimisation. Flags go to cargo.
set -eu
cd "$(dirname "$0")/../../guest-examples/ecosystem"

# RUSTFLAGS would take the place of ../.cargo/config.toml.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings \
    cargo build --locked --target wasm32-wasip1 --target-dir ../../target/ecosystem "$@"
