#!/bin/sh
# Builds the engines as a new project builds them, with the same compilers: DIR/javascript.wasm and DIR/python.wasm.
#   engines.sh DIR
# They are the same for all architectures. `hourhand __compile-engines` compiles them for a package.
set -eu
mkdir -p "${1:?expected the directory for the engines}"
out=$(realpath "$1")
cd "$(dirname "$0")/../.."
root=$PWD

project=$(mktemp -d)
trap 'rm -rf "$project"' EXIT
cd "$project"
rm -f "$out/javascript.wasm" "$out/python.wasm"

compiler=$(grep -o 'componentize-py==[0-9.]*' "$root/sdk/python/pyproject.toml")
python3 -m venv venv
venv/bin/pip install --quiet --disable-pip-version-check "$compiler" >&2
engine=$(PYTHONPATH=$root/sdk/python venv/bin/python -c "from hourhand.build import engine; print(engine.find_or_build('${compiler#*==}'))")
cp "$engine" "$out/python.wasm"

# Debian 12 has Node.js 18. A package works without this engine, and try-package.sh fails for it.
if ! node -e 'process.exit(parseInt(process.versions.node) < 26 ? 1 : 0)'; then
    echo "engines: warning: the JavaScript engine is left out, so its first load is slow." \
        "It needs Node.js 26 or newer, got $(node --version || echo none)" >&2
    exit 0
fi

mkdir -p vendor/hourhand
cp -RL "$root/sdk/js/package.json" "$root/sdk/js/build" vendor/hourhand/
cp "$root/runner/crates/tools/templates/js/package.json.txt" package.json
cp "$root/runner/crates/tools/templates/js/package-lock.json" .
npm ci --no-audit --no-fund --loglevel=error >&2
cat >engine.js <<'END'
import { engine } from "./vendor/hourhand/build/engine.js";
console.log(await engine(process.argv[1]));
END
engine=$(node engine.js)
cp "$engine" "$out/javascript.wasm"
