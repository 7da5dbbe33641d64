#!/bin/sh
# Runs cargo on the one build that the demo, the lints and all tests share: cargo.sh test --test e2e -- keys::
# It selects the whole workspace, because each other selection of packages turns on other features, and compiles dependencies again.
set -eu
cd "$(dirname "$0")/../.."
command=$1
[ "$1" != nextest ] || { shift && command="nextest $1"; }
shift
# Clippy compiles the project's own crates like rustc, and lints them on the way. `cargo clippy` would check every dependency once more.
if clippy-driver --version >/dev/null 2>&1; then
    set -- --config 'build.rustc-workspace-wrapper="scripts/build/rustc-with-lints.sh"' "$@"
fi
# shellcheck disable=SC2086 # one or two words
exec cargo $command --locked --workspace "$@"
