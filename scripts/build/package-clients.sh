#!/bin/sh
# Builds the packages for Python and JavaScript: a wheel and an npm tarball.
#   package-clients.sh DIR
set -eu
mkdir -p "${1:?expected the directory for the packages}"
out=$(realpath "$1")
cd "$(dirname "$0")/../.."
command -v npm >/dev/null || { echo "package: npm is missing: run make setup" >&2; exit 1; }
pip=$(scripts/build/languages.sh --tools pip)

# Copies, because npm leaves out symbolic links such as job.wit.
staged=$(mktemp -d)
trap 'rm -rf "$staged"' EXIT
mkdir "$staged/python" "$staged/js"
cp -RL LICENSE sdk/python/pyproject.toml sdk/python/hourhand "$staged/python"
cp -RL LICENSE sdk/js/package.json sdk/js/build sdk/js/src sdk/js/types "$staged/js"
"$pip/bin/python" -m flit_core.wheel --outdir "$staged" "$staged/python" >/dev/null
install -m 644 "$staged"/*.whl "$out"
cd "$staged/js"
npm pack --offline --loglevel=error --pack-destination "$out" >/dev/null
