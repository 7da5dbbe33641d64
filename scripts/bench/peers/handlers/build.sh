#!/bin/sh
# Builds a handler of this directory as a user does, in a project of `handler new`: target/peers/PART/fetch.wasm.
# The installed packages stay for the next time.
#   build.sh BINARY javascript|python|python_steps|requests
set -eu
here=$(cd "$(dirname "$0")" && pwd)
home=$(cd "$here/../../../.." && pwd)/target/peers/$2
export HOURHAND_BIN="$1"

project() { # language
    rm -rf "$home/new" "$home/vendor"
    mkdir -p "$home"
    cd "$home"
    "$HOURHAND_BIN" handler new fetch --lang "$1" --dir new
    cp -R new/. .
    rm -r new
}

if [ "$2" = javascript ]; then
    project ts
    cp "$here/javascript.ts" handler.ts
    cmp -s package-lock.json installed || npm ci --no-audit --no-fund --loglevel=error
    cp package-lock.json installed
    npm run --silent build
elif [ "$2" != requests ]; then
    project python
    cp "$here/$2.py" handlers.py
    sh build.sh
else
    project python
    cp "$here/python_requests.py" handlers.py
    grep '^requests==' "$here/../celery/requirements.txt" >>requirements.txt
    sh build.sh
fi
