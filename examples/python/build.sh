#!/bin/sh
# build.sh                     builds order_charge.wasm
# build.sh test [ARGUMENT...]  runs pytest
# Both first install requirements.txt into venv/, if something that it names has changed or the project has moved.
set -eu
cd "$(dirname "$0")"

# Prints the paths that pip reads: a file of requirements, the files that it includes, and local packages.
inputs() { # file, depth
    [ -f "$1" ] && [ "$2" -lt 9 ] || return 0
    printf '%s\n' "$1"
    sed -E 's/[[:space:]]*([#;[].*)?$//; s|^[^/]*@ *file:|file:|; s|file:(//)?||
        s/^ *--?([rce])(equirement|onstraint|ditable)?[ =]*/-\1/' "$1" | while read -r line || [ -n "$line" ]; do
        case $line in
        -[rc]/*) inputs "${line#-?}" $(($2 + 1)) ;;
        -[rc]*) inputs "$(dirname "$1")/${line#-?}" $(($2 + 1)) ;;
        -e*) [ ! -f "${line#-e}/pyproject.toml" ] || printf '%s\n' "${line#-e}/pyproject.toml" ;;
        *) [ ! -e "$line" ] || printf '%s\n' "$line" ;;
        esac
    done
}

wanted=$(pwd -P && inputs requirements.txt 0 | while read -r path; do
    find -L "$path" \( -name '.[!.]*' -o -name __pycache__ -o -name '*.egg-info' -o -name venv -o -path "${path%/}/build" \) \
        -prune -o -type f -exec cksum {} +
done)
if [ ! -x venv/bin/python ] || [ "$wanted" != "$(cat venv/installed.txt 2>/dev/null)" ]; then
    echo "Installing requirements.txt into venv/" >&2
    venv/bin/python -c 'import pip' 2>/dev/null || python3 -m venv --clear venv || {
        echo "cannot create venv/: install Python 3.10 or newer with venv (on Debian and Ubuntu: python3-venv)" >&2
        exit 1
    }
    install() { venv/bin/python -m pip install --quiet --disable-pip-version-check "$@" >&2; }
    # pip keeps what it has if a wheel has the same version.
    inputs requirements.txt 0 | grep '\.whl$' | while read -r wheel; do install --force-reinstall --no-deps "$wheel"; done
    install --requirement requirements.txt
    printf '%s\n' "$wanted" >venv/installed.txt
fi
case ${1:-build} in
build) exec venv/bin/python -m hourhand.build handlers order_charge.wasm ;;
test) shift && exec venv/bin/python -m pytest --ignore vendor "$@" ;;
*) echo "usage: build.sh [test [ARGUMENT...]]" >&2 && exit 2 ;;
esac
