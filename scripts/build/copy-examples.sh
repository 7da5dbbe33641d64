#!/bin/sh
# Copies the examples and the other files that the manual links to: copy-examples.sh DIR
set -eu
out=$(realpath "${1:?expected a directory}")
cd "$(dirname "$0")/../.."
# In a checkout, only tracked files: an example that has run leaves its store and its secrets behind.
set -- examples monitoring lua/enqueue.lua wit/job.wit
files=$(git ls-files --error-unmatch "$@" 2>/dev/null) || {
    echo "warning: git lists no examples here, so all files in examples are copied: check that none is a store or a secret" >&2
    files=$(printf '%s\n' "$@")
}
# The links in vendor become copies of the SDKs.
echo "$files" | tar --create --dereference --files-from=- | tar --extract --directory="$out" --no-same-owner --no-same-permissions \
    --exclude=__pycache__ --exclude=node_modules --exclude='*/vendor/hourhand/test*'
