#!/bin/sh
# Runs cargo on the build that make demo, make test and make test-all share: linting-cargo.sh test --test e2e
# It has the same dependencies as plain cargo. The project's own crates differ, so that a first build costs less:
# - Clippy compiles them, and lints them on the way. `cargo clippy` would check them and all dependencies once more.
# - They have no line numbers and no incremental state, which help only while you edit.
set -eu
cd "$(dirname "$0")/../.."
command=$1
[ "$1" != nextest ] || { shift && command="nextest $1"; }
shift

set -- --config profile.dev.debug=false --config profile.dev.incremental=false "$@"
if clippy-driver --version >/dev/null 2>&1; then
    set -- --config 'build.rustc-workspace-wrapper="scripts/build/rustc-with-lints.sh"' "$@"
fi
# shellcheck disable=SC2086 # one or two words
exec cargo $command --locked "$@"
