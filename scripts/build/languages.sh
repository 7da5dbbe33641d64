#!/bin/sh
# Builds the examples in other languages into target/languages: typescript.wasm, python.wasm, c.wasm, go.wasm, plain-rust.wasm.
# The first two need target/debug/hourhand, or the binary that HOURHAND_BIN names.
# The compilers, packages and engines are kept beside the compiled dependencies (scripts/build/compiled.sh) for the next time.
#   languages.sh [LANGUAGE...]
#   languages.sh --build SOURCE    builds a .ts, .js or .py file into a module beside it
#   languages.sh --lend PROJECT    gives a project its node_modules or venv, as links to the installed packages
#   languages.sh --tools [npm|pip] prints the directory of all tools, or installs these and prints theirs
set -eu
caller=$PWD
cd "$(dirname "$0")/../.."
root=$PWD out=$PWD/target/languages
tools=${HOURHAND_BUILD_CACHE:-${XDG_CACHE_HOME:-${HOME:?}/.cache}/hourhand-build}/languages
mkdir -p "$out" "$tools"
# Python packages for tests and checks, besides those of the examples.
PIP_TOOLS="anthropic==2.25.0 openai==3.76.1 httpx2==2.18.4 jiter==0.21.0 pyjwt==2.15.1 alembic==1.20.1 django==5.2.20 django-tasks==0.12.0 dnspython==2.9.2 peewee==4.5.5 pymongo==4.20.3 pymysql==1.2.4 tzdata==2026.6 sqlalchemy==2.1.10 flit_core<4 httpx==0.29.0 ruff==0.17.8"
NPM_TOOLS="@date-fns/tz@1.5.0 axios@1.23.0 date-fns@4.4.0 dayjs@1.11.23 luxon@3.7.2 slugify@1.6.9 drizzle-orm@0.45.4 jose@6.3.3 kysely@0.29.10"

# One at a time: tests are processes of their own, and each may ask. It ends the lock taken before.
lock() { # name
    exec 9>"$tools/.$1.lock"
    flock 9
}

need() { # command, package
    command -v "$1" >/dev/null 2>&1 || {
        echo "languages: $1 is missing: make setup installs it (the package $2)" >&2
        exit 1
    }
}

# The packages of a new project, and those of the example.
install_npm() {
    need node nodejs
    need npm npm
    lock npm
    home=$tools/npm
    wanted=$(cat runner/crates/tools/templates/js/package-lock.json examples/typescript/package.json | cksum)$NPM_TOOLS
    [ "$(cat "$home/installed" 2>/dev/null)" != "$wanted" ] || return 0
    mkdir -p "$home/vendor/hourhand"
    cp sdk/js/package.json "$home/vendor/hourhand/"
    cp runner/crates/tools/templates/js/package-lock.json examples/typescript/package.json "$home/"
    # shellcheck disable=SC2086 # a list of packages
    (cd "$home" && npm install --no-audit --no-fund --loglevel=error $NPM_TOOLS >&2)
    echo "$wanted" >"$home/installed"
}

install_pip() {
    need python3 "python3 and python3-venv"
    lock pip
    home=$tools/pip
    wanted="$(grep -ho '^[a-z].*' examples/python/requirements.txt examples/checkout/requirements.txt) $(grep -o 'componentize-py==[0-9.]*' sdk/python/pyproject.toml) $PIP_TOOLS"
    [ "$(cat "$home/installed" 2>/dev/null)" != "$wanted" ] || return 0
    python3 -m venv --clear "$home"
    # shellcheck disable=SC2086 # a list of packages
    "$home/bin/pip" install --quiet --disable-pip-version-check $wanted >&2
    echo "$wanted" >"$home/installed"
}

# The package `hourhand` is the project's own copy, or else sdk/js.
lend_npm() { # project
    install_npm
    mkdir -p "$1/node_modules/.bin"
    ln -sfn "$tools/npm/node_modules/"* "$1/node_modules/"
    cp -P "$tools/npm/node_modules/.bin/"* "$1/node_modules/.bin/"
    package=../vendor/hourhand
    [ -d "$1/vendor/hourhand" ] || package=$root/sdk/js
    ln -sfn "$package" "$1/node_modules/hourhand"
    ln -sfn ../hourhand/build/cli.js "$1/node_modules/.bin/hourhand-build"
}

# The project's build.sh then finds all requirements installed, except `hourhand`.
lend_pip() { # project
    install_pip
    python3 -m venv --without-pip "$1/venv"
    for packages in "$1"/venv/lib/*/site-packages; do
        echo "$tools"/pip/lib/*/site-packages >"$packages/lent.pth"
    done
}

# Under the lock of its tools, so that only the first build compiles the engine, into the cache that the tests share.
compile() ( # directory, source, module
    case $2 in
    *.py) install_pip; set -- "$1" "$tools/pip/bin/python" -m hourhand.build "${2%.py}" "$3" ;;
    *) lend_npm "$1"; set -- "$1" node node_modules/hourhand/build/cli.js "$2" "$3" ;;
    esac
    cd "$1"
    shift
    XDG_CACHE_HOME=$tools HOURHAND_CACHE_DIR=${HOURHAND_CACHE_DIR:-$root/target/tmp/compiled} PYTHONPATH=$root/sdk/python \
        HOURHAND_BIN=${HOURHAND_BIN:-$root/target/debug/hourhand} "$@"
)

# These take seconds, and are built every time.
example() { # language, source
    copy=$(mktemp -d "$out/.$1.XXXXXX")
    trap 'rm -rf "$copy"' EXIT
    find "examples/$1" -maxdepth 1 -type f -exec cp {} "$copy/" \;
    compile "$copy" "$2" "$out/$1.wasm"
    rm -rf "$copy"
}

# Whether a module is newer than all that it is made of, which are whole directories.
fresh() { # language
    [ -e "$out/$1.wasm" ] && [ -z "$(find "examples/$1" wit scripts/build/languages.sh -newer "$out/$1.wasm" -type f \
        ! -path '*/venv/*' ! -path '*/target/*' | head -n 1)" ]
}

# Its time is the beginning of the build: what changes meanwhile is newer.
build() { # language
    lock "$1"
    fresh "$1" && return
    begun=$(mktemp "$out/.begun.XXXXXX")
    "build_$(echo "$1" | tr - _)"
    touch -r "$begun" "$out/$1.wasm"
    rm "$begun"
}

# A copy of the example, with a virtual environment that has what it requires.
venv() { # language
    need python3 "python3 and python3-venv"
    home=$tools/$1
    mkdir -p "$home"
    find "examples/$1" -maxdepth 1 -type f -exec cp {} "$home/" \;
    cmp -s "$home/requirements.txt" "$home/installed.txt" && return
    rm -rf "$home/venv"
    python3 -m venv "$home/venv"
    "$home/venv/bin/pip" install --quiet --disable-pip-version-check --requirement "$home/requirements.txt"
    cp "$home/requirements.txt" "$home/installed.txt"
}

build_c() {
    venv c
    # What it has compiled of its library, for the next time.
    ZIG_GLOBAL_CACHE_DIR="$home/cache" ZIG_LOCAL_CACHE_DIR="$home/cache" \
        "$home/build.sh" "$home/receipt_c.c" "$out/c.wasm"
}

build_go() {
    venv go
    GOCACHE="$home/cache" GOFLAGS=-trimpath "$home/build.sh" "$home/receipt.go" "$out/go.wasm"
}

build_plain_rust() {
    (cd examples/plain-rust && env -u RUSTFLAGS -u CARGO_ENCODED_RUSTFLAGS CARGO_TARGET_DIR="$out/plain-rust" \
        cargo build --quiet --locked --release --target wasm32-wasip1)
    cp "$out/plain-rust/wasm32-wasip1/release/receipt_rs.wasm" "$out/.plain-rust.staged"
    mv "$out/.plain-rust.staged" "$out/plain-rust.wasm"
}

case ${1:-} in
--tools)
    [ $# -eq 1 ] || "install_$2"
    echo "$tools${2:+/$2}"
    ;;
--lend)
    project=$(cd "$caller" && realpath "$2")
    if [ -e "$project/requirements.txt" ]; then lend_pip "$project"; else lend_npm "$project"; fi
    ;;
--build)
    source=$(cd "$caller" && realpath "$2")
    compile "${source%/*}" "${source##*/}" "${source%.*}.wasm"
    ;;
*)
    [ $# -gt 0 ] || set -- typescript python c go plain-rust
    for language; do
        case $language in
        typescript) example typescript handler.ts ;;
        python) example python handlers.py ;;
        *) build "$language" ;;
        esac
    done
    ;;
esac
