#!/bin/sh
# Checks the workflows of GitHub Actions with actionlint, and their commands with ShellCheck.
# Unless both are installed, they come from conda-forge, and stay beside the compiled dependencies (scripts/build/compiled.sh).
set -eu
cd "$(dirname "$0")/../.."
if ! command -v actionlint >/dev/null || ! command -v shellcheck >/dev/null; then
    version=1.7.12
    tools=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}/actionlint-$version
    if [ ! -x "$tools/env/bin/actionlint" ]; then
        command -v micromamba >/dev/null || {
            echo "workflows: put actionlint and shellcheck on the PATH, or micromamba (one file, see https://mamba.readthedocs.io)" >&2
            exit 1
        }
        micromamba create --yes --quiet --root-prefix "$tools/mamba" --prefix "$tools/env" --override-channels --channel conda-forge \
            "actionlint=$version" shellcheck
    fi
    PATH=$tools/env/bin:$PATH
fi
actionlint .github/workflows/*.yml
echo "workflows: actionlint found nothing"
