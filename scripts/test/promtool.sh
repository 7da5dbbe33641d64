#!/bin/sh
# Prints the path of promtool, which checks metrics, rules and their tests.
# Where it is not installed, it is taken out of Debian's package prometheus, without installing that and without root. It lies beside the
# compiled dependencies (scripts/build/compiled.sh), and stays for the next time.
set -eu
command -v promtool && exit
tools=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}/prometheus
mkdir -p "$tools"
# One at a time: tests are processes of their own, and each may ask.
exec 9>"$tools/.lock"
flock 9
if [ ! -x "$tools/promtool" ]; then
    staged=$(mktemp -d "$tools/.staged.XXXXXX")
    trap 'rm -rf "$staged"' EXIT
    mkdir -p "$staged/lists/partial"
    get() {
        apt-get -qq -o "Dir::State::Lists=$staged/lists" -o "Dir::Cache=$staged" -o APT::Sandbox::User= "$@" >&2
    }
    (cd "$staged" && get update && get download prometheus && dpkg-deb --fsys-tarfile prometheus_*.deb | tar -x ./usr/bin/promtool) || {
        echo "promtool: is missing, and Debian's package prometheus cannot be had: put promtool on the PATH (https://prometheus.io/download)" >&2
        exit 1
    }
    mv "$staged/usr/bin/promtool" "$tools/promtool"
fi
echo "$tools/promtool"
