#!/bin/sh
# Packages a binary and that of the last release, and runs service.py with both: service.sh BINARY [BEFORE]
# BEFORE is the release's binary, beside its directory guests. Without it, the release is built.
set -eu
cd "$(dirname "$0")/../.."
binary=$(realpath "${1:?expected the binary}")
[ "$(id -u)" -eq 0 ] || { echo "NOT RUN: it needs root"; exit 0; }
unshare --mount --pid --net --fork true || { echo "NOT RUN: this machine allows no namespaces"; exit 0; }
scripts/build/setup.sh service

before=$(realpath "$(scripts/bench/earlier.sh "${2:-release}")")
# shellcheck disable=SC2046 # the directories are named after commits
release=$(git rev-list --topo-order -1 $(basename -a tests/released/*/) --)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP

# The release is packaged by its own script, with its own unit.
mkdir "$work/release"
git archive "$release" | tar -x -C "$work/release"
export PACKAGE_COMPRESSION=fast PACKAGE_ENGINES=
HOURHAND_BIN=$before "$work/release/scripts/build/package.sh" "$work/before" >/dev/null
HOURHAND_BIN=$binary scripts/build/package.sh "$work/now" >/dev/null

python3 -B scripts/test/service.py "$work"/now/*.deb --before "$work"/before/*.deb --before-guests "$(dirname "$before")/guests" \
    --cache "${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}"
