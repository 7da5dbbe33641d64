#!/bin/sh
# Fails where a dependency has a known advisory, or a licence or source that deny.toml does not allow.
#   advisories.sh             needs cargo-deny and its database, which it fetches
#   advisories.sh if-possible says what is missing, and fails for nothing else
set -eu
cd "$(dirname "$0")/../.."
cannot() { # what is missing
    echo "advisories: NOT CHECKED: $1" >&2
    [ -z "${HOURHAND_TEST_NOT_TRIED:-}" ] || echo "advisories of dependencies: $1" >>"$HOURHAND_TEST_NOT_TRIED"
    [ "$strict" = no ] && exit 0
    exit 1
}
strict=yes
[ "${1:-}" != if-possible ] || strict=no
command -v cargo-deny >/dev/null 2>&1 || cannot "cargo-deny is missing: cargo install --locked cargo-deny"
cargo deny fetch db || cannot "the database of advisories cannot be fetched"
for manifest in Cargo.toml guest-examples/Cargo.toml guest-examples/ecosystem/Cargo.toml examples/plain-rust/Cargo.toml; do
    cargo deny --manifest-path "$manifest" check --disable-fetch --config "$PWD/deny.toml"
done
