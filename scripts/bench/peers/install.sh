#!/bin/sh
# Installs what Hourhand is measured beside into target/peers, in the versions that the lists here name. What is there already stays.
#   install.sh node|celery|dbos|apalis|chasquimq|redis8
set -eu
cd "$(dirname "$0")"
home=$(cd ../../.. && pwd)/target/peers/$1
mkdir -p "$home"

case $1 in
node)
    # Modules are looked for from a program's own directory upwards.
    cp node/*.js node/*.json "$home/"
    cmp -s node/package-lock.json "$home/installed" && exit
    (cd "$home" && npm ci --no-audit --no-fund --loglevel=error >&2)
    cp node/package-lock.json "$home/installed"
    ;;
celery | dbos)
    cp "$1"/*.py "$home/"
    cmp -s "$1/requirements.txt" "$home/installed" && exit
    rm -rf "$home/venv"
    python3 -m venv "$home/venv"
    "$home/venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$1/requirements.txt"
    cp "$1/requirements.txt" "$home/installed"
    ;;
apalis | chasquimq)
    env -u RUSTFLAGS -u CARGO_ENCODED_RUSTFLAGS CARGO_TARGET_DIR="$home" \
        cargo build --quiet --locked --release --manifest-path "$1/Cargo.toml"
    ;;
redis8)
    version=8.8.0
    "$home/server/bin/redis-server" --version 2>/dev/null | grep -qF "v=$version " && exit
    command -v micromamba >/dev/null || {
        echo "install: micromamba is missing: put it on the PATH (one file, see https://mamba.readthedocs.io)" >&2
        exit 1
    }
    rm -rf "$home/server"
    micromamba create --yes --quiet --root-prefix "$home/mamba" --prefix "$home/server" \
        --override-channels --channel conda-forge "redis-server=$version" >&2
    ;;
*)
    echo "install: $1 is none of node, celery, dbos, apalis, chasquimq and redis8" >&2
    exit 2
    ;;
esac
