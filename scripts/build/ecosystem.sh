#!/bin/sh
# Lints and builds examples of guest-examples/ecosystem, by default without optimisation.
#   ecosystem.sh [TARGET [flags for cargo]]
set -eu
cd "$(dirname "$0")/../../guest-examples/ecosystem"
target=${1:-wasm32-wasip1}
[ $# -eq 0 ] || shift

# RUSTFLAGS would take the place of ../.cargo/config.toml.
unset RUSTFLAGS CARGO_ENCODED_RUSTFLAGS
RUSTC_WORKSPACE_WRAPPER=clippy-driver CLIPPY_ARGS=-Dwarnings \
    cargo build --locked --target "$target" --target-dir ../../target/ecosystem "$@"
