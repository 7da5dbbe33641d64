#!/bin/sh
# Builds greet.wasm. The first time, and when requirements.txt has changed, it gets the compiler into venv/.
set -eu
cd "$(dirname "$0")"
if ! cmp -s requirements.txt venv/installed.txt; then
    rm -rf venv
    python3 -m venv venv
    venv/bin/pip install --quiet --disable-pip-version-check --requirement requirements.txt
    cp requirements.txt venv/installed.txt
fi
sh compile.sh job_handler 'greet.wasm'
