#!/bin/sh
# Prints the directory of a package of npm that tests or lints use: npm-package.sh axe-core 4.11.0
# It is installed beside the compiled dependencies (scripts/build/compiled.sh), and stays for the next time.
set -eu
name=$1 version=$2
command -v npm >/dev/null 2>&1 || { echo "$name: npm is missing: run make setup" >&2; exit 1; }
home=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}/$name-$version
mkdir -p "$home"
# One at a time: tests are processes of their own, and each may ask.
exec 9>"$home/.lock"
flock 9
if [ ! -e "$home/installed" ]; then
    npm install --prefix "$home" --no-save --ignore-scripts --no-audit --no-fund --loglevel=error "$name@$version" >&2
    touch "$home/installed"
fi
echo "$home/node_modules/$name"
