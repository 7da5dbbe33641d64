#!/bin/sh
# Checks the types of JavaScript, TypeScript and Python, and the lints and formatting of the handlers and their packages.
set -eu
cd "$(dirname "$0")/../.."
npm=$(scripts/build/languages.sh --tools npm) pip=$(scripts/build/languages.sh --tools pip)
pyright=$(scripts/build/npm-package.sh pyright 1.1.414)
biome=$(scripts/build/npm-package.sh @biomejs/biome 2.6.13)
tsc() {
    "$npm/node_modules/.bin/tsc" --noEmit --checkJs --strict "$@"
}
handlers="examples/typescript examples/python examples/checkout examples/workflows scripts/bench/peers/handlers tests/e2e/languages tests/e2e/neighbours tests/e2e/databases/values"

tsc --target es2022 --lib es2022,dom,dom.iterable --types '' runner/crates/web/src/dashboard/assets/script.js

# A copy, so that imports find the installed packages without a node_modules in the source.
copy=target/languages/types
rm -rf "$copy"
mkdir -p "$copy"
cp -R --parents sdk/js/package.json sdk/js/build sdk/js/src sdk/js/types sdk/js/test/types.ts examples/typescript/*.ts examples/workflows/*.ts \
    scripts/bench/peers/handlers/*.ts tests/e2e/languages/cases.ts tests/e2e/neighbours/kinds.ts tests/e2e/steps/saga.ts tests/e2e/languages/packages "$copy"
cp examples/typescript/tsconfig.json "$copy"
scripts/build/languages.sh --lend "$copy"
ln -sfn ../sdk/js "$copy/node_modules/hourhand"
tsc --project "$copy"

node "$pyright/index.js" --project sdk/python --pythonpath "$pip/bin/python"
PYTHONPATH=$PWD/sdk/python node "$pyright/index.js" --pythonpath "$pip/bin/python" --pythonversion 3.11 \
    examples/python/*.py examples/checkout/*.py examples/checkout/order examples/workflows/*.py \
    scripts/bench/peers/handlers tests/e2e/languages/cases.py tests/e2e/languages/packages tests/e2e/neighbours tests/e2e/steps/saga.py
node "$pyright/index.js" --pythonversion 3.11 scripts/bench/peers/*.py scripts/build/*.py
PYTHONPATH=$PWD/sdk/python:$PWD/scripts/bench/peers node "$pyright/index.js" --pythonpath "$pip/bin/python" --pythonversion 3.11 \
    scripts/test/*_upgrade*.py scripts/test/service*.py tests/mutants

# shellcheck disable=SC2086 # a list of directories
{
    "$pip/bin/ruff" format --no-cache --config sdk/python/pyproject.toml --check sdk/python scripts/build scripts/test/*_upgrade*.py scripts/test/service*.py tests/mutants $handlers
    "$pip/bin/ruff" check --no-cache sdk/python
    "$pip/bin/ruff" check --no-cache --config sdk/python/pyproject.toml --config 'src = ["examples/python", "examples/checkout"]' scripts/build scripts/test/*_upgrade*.py scripts/test/service*.py tests/mutants $handlers
    node "$biome/bin/biome" check --error-on-warnings --indent-style=space --line-width=120 --json-formatter-enabled=false sdk/js tests/clients/*.mjs \
        tests/e2e/steps/saga.ts examples/typescript examples/workflows scripts/bench/peers/handlers tests/e2e/languages tests/e2e/neighbours tests/e2e/databases/values
}
