#!/bin/sh
# Prints the path of an earlier release build of hourhand, for make bench-check.
#   earlier.sh PROGRAM   that program
#   earlier.sh COMMIT    the build of that commit
#   earlier.sh release   the build of the newest release in tests/released
#   earlier.sh           the build of the commit at which this work left origin/main or main; without such work, the newest release
# A commit is built once. Its binary and its handlers stay beside the compiled dependencies (scripts/build/compiled.sh).
set -eu
cd "$(dirname "$0")/../.."
wanted=${1:-}
if [ -f "$wanted" ]; then
    echo "$wanted"
    exit
fi

if [ -z "$wanted" ]; then
    # On main itself, only a remote knows which commits have landed.
    wanted=$(git merge-base HEAD origin/main 2>/dev/null) ||
        { [ "$(git branch --show-current)" != main ] && wanted=$(git merge-base HEAD main 2>/dev/null); } || wanted=release
    [ "$wanted" = release ] || ! git diff --quiet "$wanted" -- || wanted=release
fi
# shellcheck disable=SC2046 # the directories are named after commits
[ "$wanted" != release ] || wanted=$(git rev-list --topo-order -1 $(basename -a tests/released/*/) --)
commit=$(git rev-parse --quiet --verify "$wanted^{commit}") || {
    echo "error: expected a program, a commit or 'release' in BEFORE, got '$wanted'" >&2
    exit 2
}
git log -1 --format='before: %h %s' "$commit" -- >&2

cache=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}
kept=$cache/earlier/$commit-$(rustc --version --verbose | cksum | cut -d' ' -f1)
if [ ! -d "$kept" ]; then
    mkdir -p "$cache/earlier"
    staged=$(mktemp -d "$cache/earlier/.staged.XXXXXX")
    trap 'rm -rf "$staged"' EXIT
    trap 'exit 2' INT TERM HUP
    mkdir -p "$staged/tree/target" "$staged/kept"
    # Cargo reuses this clone's compiled dependencies. It compiles the project's own crates again, because their files are newer.
    for built in release guests-build; do
        [ ! -d "target/$built" ] || cp -a --reflink=auto "target/$built" "$staged/tree/target/"
    done
    git archive "$commit" | tar -x --touch -C "$staged/tree"
    env -u MAKEFLAGS -u CARGO_TARGET_DIR make --no-print-directory -C "$staged/tree" build guests >&2
    cp -R "$staged/tree/target/release/hourhand" "$staged/tree/target/guests" "$staged/kept/"
    # Another clone may have been quicker.
    mv -T "$staged/kept" "$kept" 2>/dev/null || [ -d "$kept" ]
fi
echo "$kept/hourhand"
