#!/bin/sh
# build.sh                     builds order_charge.wasm
# build.sh test [ARGUMENT...]  runs pytest, and without arguments also the cases of fixtures/ in the real sandbox
# Both first install requirements.txt into venv/, unless it has only plain names and nothing has changed.
set -eu
cd "$(dirname "$0")"

# An option other than an index, a path, a URL or an archive names something that can change while requirements.txt stays the same.
has_only_names() {
    ! sed -E 's/#.*//; s/[[:space:]]//g; /^--(extra-)?index-url=?https?:/d' requirements.txt |
        grep -Fvx -e '' -e '-e./vendor/hourhand[build]' |
        grep -Eiq '^[^a-z0-9]|[/@$\\]|\.(whl|zip|tar|t[bglx]z)'
}

wanted=$(pwd -P && cksum requirements.txt vendor/hourhand/pyproject.toml)
if [ ! -x venv/bin/python ] || [ "$wanted" != "$(cat venv/installed.txt 2>/dev/null)" ] || ! has_only_names; then
    rm -f venv/installed.txt
    echo "Installing requirements.txt into venv/" >&2
    venv/bin/python -c 'import pip' 2>/dev/null || python3 -m venv --clear venv || {
        echo "cannot create venv/: install Python 3.10 or newer with venv (on Debian and Ubuntu: python3-venv)" >&2
        exit 1
    }
    pip() { venv/bin/python -m pip --quiet --disable-pip-version-check "$@" >&2; }
    # pip would keep a local wheel that was built again with the same version.
    wheels=$(grep -ls '"file:[^"]*\.whl"' venv/lib/*/site-packages/*/direct_url.json | sed 's|.*site-packages/||; s|-.*||')
    for name in $wheels; do pip uninstall --yes "$name"; done
    pip install --requirement requirements.txt
    printf '%s\n' "$wanted" >venv/installed.txt
fi
case ${1:-build} in
build) exec venv/bin/python -m hourhand.build handlers order_charge.wasm ;;
test)
    shift
    venv/bin/python -m pytest --ignore vendor "$@"
    if [ $# -eq 0 ] && [ -d fixtures ]; then exec "${HOURHAND_BIN:-hourhand}" handler test; fi
    ;;
*) echo "usage: build.sh [test [ARGUMENT...]]" >&2 && exit 2 ;;
esac
