#!/bin/sh
# Compares a server with its OpenAPI document: schemathesis.sh ARGUMENT...
# Schemathesis is installed beside the compiled dependencies (scripts/build/compiled.sh), and stays for the next time.
set -eu
version=4.32.5
home=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}/schemathesis-$version
if [ ! -e "$home/installed" ]; then
    mkdir -p "$home"
    python3 -m venv "$home/venv"
    "$home/venv/bin/pip" install --quiet --disable-pip-version-check "schemathesis==$version" >&2
    touch "$home/installed"
fi
exec "$home/venv/bin/schemathesis" "$@"
