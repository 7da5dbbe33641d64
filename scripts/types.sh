#!/bin/sh
# Checks the types of the dashboard's script, which are in its comments, and those of Python programs.
set -eu
cd "$(dirname "$0")/.."
typescript=$(scripts/npm-package.sh typescript 7.1.2)
"$typescript/bin/tsc" --noEmit --allowJs --checkJs --strict --target es2022 --lib es2022,dom,dom.iterable \
    --types '' runner/src/web/dashboard/assets/script.js

pyright=$(scripts/npm-package.sh pyright 1.1.414)
node "$pyright/index.js" --pythonversion 3.11 scripts/peers/*.py scripts/native.py scripts/loop.py
