#!/bin/sh
# Compiled dependencies are kept outside the clone, so that a fresh one builds only the project's own crates.
#   compiled.sh take   gives a clone without any what is kept: at once, by hard links where it can
#   compiled.sh keep   keeps what this clone has, unless the same is kept already
# They lie in HOURHAND_BUILD_CACHE, by default hourhand-build in the user's cache directory. It may be deleted at any time.
#
# Not one target directory for all clones: cargo compares times of files, and takes what one clone has built for what another one wants.
set -eu
cd "$(dirname "$0")/../.."
cache=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}
locks="Cargo.lock guest-examples/Cargo.lock guest-examples/ecosystem/Cargo.lock tests/clients/rust/Cargo.lock"
toolchain=$(rustc --version --verbose | cksum | cut -d' ' -f1)
kept=$cache/compiled-$toolchain

# The packages of these locks that come from no registry: the project's own.
# shellcheck disable=SC2086 # a list of files
own=$(awk 'BEGIN { RS = "" } /^\[\[package\]\]/ && !/\nsource = / { split($0, part, "\""); print part[2] }' $locks | sort -u)

# Cargo keeps each build of a package in PROFILE/build/PACKAGE/HASH.
builds_of_dependencies() {
    find . -path '*/build/*/*/fingerprint' -type d -prune -printf '%h\n' | grep -vF "$(echo "$own" | sed 's|.*|/build/&/|')"
}

# Copies the compiled dependencies of one tree into another, which must not exist. Libraries are linked: the compiler replaces them and never
# writes into them. All else is copied, because cargo does.
copy() ( # from, to
    mkdir -p "$2" && cd "$1" && builds=$(builds_of_dependencies) || exit
    # This format keeps the fractions of the files' times, which cargo compares.
    echo "$builds" | tar --create --format=posix --exclude='*.rlib' --exclude='*.rmeta' --exclude='*.so' --files-from=- |
        tar --extract --directory="$2" || exit
    # shellcheck disable=SC2086 # a list of directories
    libraries=$(find $builds -type f \( -name '*.rlib' -o -name '*.rmeta' -o -name '*.so' \)) || exit
    echo "$libraries" | xargs cp -al --parents -t "$2" 2>/dev/null || echo "$libraries" | xargs cp -a --parents -t "$2"
)

case ${1:-} in
take)
    [ ! -e target ] && [ -d "$kept" ] || exit 0
    rm -rf target.staged
    if copy "$kept/target" "$PWD/target.staged"; then
        mv target.staged target
        echo "compiled dependencies: from $cache" >&2
    else
        rm -rf target.staged # Somebody replaces them right now: they are built.
    fi
    ;;
keep)
    # Features and profiles decide too what is compiled.
    # shellcheck disable=SC2086 # a list of files
    wanted=$(cat $locks Cargo.toml runner/Cargo.toml runner/crates/*/Cargo.toml tests/*/Cargo.toml | cksum)
    [ "$(cat "$kept/locks" 2>/dev/null)" != "$wanted" ] || exit 0
    mkdir -p "$cache"
    staged=$(mktemp -d "$cache/.staged.XXXXXX")
    copy "$PWD/target" "$staged/target"
    echo "$wanted" >"$staged/locks"
    rm -rf "$kept"
    # Another clone may have been quicker.
    mv -T "$staged" "$kept" 2>/dev/null || rm -rf "$staged"
    ;;
*)
    echo "usage: scripts/build/compiled.sh take|keep" >&2
    exit 2
    ;;
esac
