#!/bin/sh
# Checks examples/kubernetes against the schemas of Kubernetes. An unknown key is an error.
#   kubernetes.sh [VERSION...]   for these versions of Kubernetes; by default the oldest that the manual names, and the newest
#   kubernetes.sh --json         prints the manifests as one JSON object, by their kinds
# The validator is installed beside the compiled dependencies (scripts/build/compiled.sh), and stays for the next time.
set -eu
cd "$(dirname "$0")/../../examples/kubernetes"
version=1.37.0
home=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}/kubernetes-validate-$version
mkdir -p "$home"
# One at a time: tests are processes of their own, and each may ask.
exec 9>"$home/.lock"
flock 9
if [ ! -e "$home/installed" ]; then
    python3 -m venv "$home/venv"
    "$home/venv/bin/pip" install --quiet --no-compile --disable-pip-version-check "kubernetes-validate==$version" >&2
    touch "$home/installed"
fi
exec 9>&-

if [ "${1:-}" = --json ]; then
    exec "$home/venv/bin/python" -c 'import json, sys, yaml
print(json.dumps({it["kind"]: it for name in sys.argv[1:] for it in yaml.safe_load_all(open(name))}))' ./*.yaml
fi
[ $# -gt 0 ] || set -- 1.30 "${version%.*}"
for kubernetes; do
    said=$("$home/venv/bin/kubernetes-validate" --strict --kubernetes-version "$kubernetes" ./*.yaml 2>&1) || :
    echo "$said"
    # Not by its exit code, which is 0 for a kind that it has no schema for.
    if echo "$said" | grep -qv '^INFO .* passed '; then exit 1; fi
done
