#!/bin/sh
# Builds a handler of this directory as a user does, in a project of `handler new`: target/peers/PART/fetch.wasm.
# The installed packages stay for the next time.
#   build.sh BINARY javascript|javascript_whole|python|python_steps|python_whole|requests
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

# Libraries have the versions that the peers use.
build_python() { # source, packages...
    project python
    cp "$here/$1" handlers.py
    shift
    for package; do grep "^$package==" "$here/../celery/requirements.txt" >>requirements.txt; done
    sh build.sh
}

case $2 in
javascript*)
    project ts
    cp "$here/$2.ts" handler.ts
    cmp -s package-lock.json installed || npm ci --no-audit --no-fund --loglevel=error
    cp package-lock.json installed
    if [ "$2" = javascript_whole ]; then
        "$here/../install.sh" node
        rm -rf node_modules/zod
        cp -R ../node/node_modules/zod node_modules/
    fi
    npm run --silent build
    ;;
requests) build_python python_requests.py requests urllib3 ;;
python_whole) build_python python_whole.py requests urllib3 pydantic stripe ;;
*) build_python "$2.py" ;;
esac
