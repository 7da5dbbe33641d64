#!/bin/sh
# Runs a Python that has the library of Standard Webhooks: standardwebhooks.sh ARGUMENT...
# The library is installed beside the compiled dependencies (scripts/build/compiled.sh), and stays for the next time.
set -eu
version=1.4.2
home=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}/standardwebhooks-$version
mkdir -p "$home"
# One at a time: tests are processes of their own, and each may ask.
exec 9>"$home/.lock"
flock 9
if [ ! -e "$home/installed" ]; then
    python3 -m venv "$home/venv"
    "$home/venv/bin/pip" install --quiet --disable-pip-version-check "standardwebhooks==$version" >&2
    touch "$home/installed"
fi
exec "$home/venv/bin/python" "$@" 9>&-
