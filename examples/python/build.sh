#!/bin/sh
# build.sh                     builds order_charge.wasm
# build.sh test [ARGUMENT...]  runs pytest
# Both first install requirements.txt into venv/, if the file has changed or the project has moved.
set -eu
cd "$(dirname "$0")"
wanted=$(pwd -P && cat requirements.txt)
if [ ! -x venv/bin/python ] || [ "$wanted" != "$(cat venv/installed.txt 2>/dev/null)" ]; then
    echo "Installing requirements.txt into venv/" >&2
    venv/bin/python -c 'import pip' 2>/dev/null || python3 -m venv --clear venv || {
        echo "cannot create venv/: install Python 3.10 or newer with venv (on Debian and Ubuntu: python3-venv)" >&2
        exit 1
    }
    venv/bin/python -m pip install --quiet --disable-pip-version-check --requirement requirements.txt >&2
    printf '%s\n' "$wanted" >venv/installed.txt
fi
case ${1:-build} in
build) exec venv/bin/python -m hourhand.build handlers order_charge.wasm ;;
test) shift && exec venv/bin/python -m pytest --ignore vendor "$@" ;;
*) echo "usage: build.sh [test [ARGUMENT...]]" >&2 && exit 2 ;;
esac
