#!/bin/sh
# Installs what is missing on a Debian or Ubuntu machine with rustup. Does nothing when all is there.
#   setup.sh build   what the build needs
#   setup.sh demo    that, and sqlite3
#   setup.sh package that, and the tools that build and try the packages for PACKAGE_ARCH
#   setup.sh tests   what the demo needs, and the servers and tools of make test
#   setup.sh further that, and the toolchains and the browser of make test-all
#   setup.sh peers   that, and the web server of make bench-peers
set -eu

need() { # command, what to do
    command -v "$1" >/dev/null 2>&1 || { echo "setup: $1 is missing: $2" >&2; exit 1; }
}
missing=""
install_missing() {
    [ -n "$missing" ] || return 0
    need apt-get "install$missing"
    root=""
    if [ "$(id -u)" -ne 0 ]; then
        need sudo "as root: apt-get install$missing"
        root=sudo
    fi
    echo "setup: installing$missing" >&2
    $root apt-get update -qq
    # shellcheck disable=SC2086 # a list of packages
    $root env DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends $missing >/dev/null
}
has_server() { # Debian's PATH has /usr/sbin only for root.
    command -v "$1" >/dev/null 2>&1 || [ -x "/usr/sbin/$1" ]
}

need cargo "install Rust with rustup, https://rustup.rs"
need cc "install a C compiler, on Debian and Ubuntu with: apt-get install build-essential"

add_target() {
    [ ! -d "$(rustc --print sysroot)/lib/rustlib/$1" ] || return 0
    need rustup "the Rust target $1 comes with it"
    rustup target add "$1"
}
add_target wasm32-wasip1
[ "${1:-}" != build ] || exit 0

command -v sqlite3 >/dev/null 2>&1 || missing="$missing sqlite3"
if [ "${1:-}" = demo ]; then
    install_missing
    exit 0
fi

command -v python3 >/dev/null 2>&1 || missing="$missing python3"
if [ "${1:-}" != tests ]; then
    # A Python without ensurepip makes no virtual environments (Debian keeps it in a package of its own).
    python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing="$missing python3-venv"
    # What handlers in TypeScript and the npm package are built with.
    command -v node >/dev/null 2>&1 || missing="$missing nodejs"
    command -v npm >/dev/null 2>&1 || missing="$missing npm"
fi
if [ "${1:-}" = package ]; then
    # shellcheck source=scripts/build/architecture.sh
    . "$(dirname "$0")/architecture.sh"
    if [ -n "$cross" ]; then
        add_target "$rust_target"
        command -v "${cross}gcc" >/dev/null 2>&1 || missing="$missing gcc-$(echo "$machine" | tr _ -)-linux-gnu"
        [ -e "/usr/$machine-linux-gnu/include/stdio.h" ] || missing="$missing libc6-dev-$architecture-cross"
        # The binary writes its own man pages and completions.
        command -v "qemu-$machine" >/dev/null 2>&1 || missing="$missing qemu-user"
    fi
    install_missing
    exit 0
fi

# A toolchain of the minimal profile has neither.
for component in rustfmt clippy; do
    cargo "${component#rust}" --version >/dev/null 2>&1 || rustup component add "$component"
done

command -v redis-server >/dev/null 2>&1 || missing="$missing redis-server"
# Tests start these servers themselves, and don't use the system's services.
has_server postgres || ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || missing="$missing postgresql"
has_server pgbouncer || missing="$missing pgbouncer"
has_server mariadbd || missing="$missing mariadb-server"
command -v jq >/dev/null 2>&1 || missing="$missing jq"
command -v openssl >/dev/null 2>&1 || missing="$missing openssl"
# A library that is loaded into processes whose clocks are set: there is no command to look for.
[ -n "$(find /usr/lib -name libfaketime.so.1 -print -quit 2>/dev/null)" ] || missing="$missing faketime"
if [ "${1:-}" = tests ]; then
    echo "setup: make test needs Redis, PostgreSQL, PgBouncer, MariaDB, sqlite3, python3, jq, openssl and faketime. Missing:${missing:- none}" >&2
    install_missing
    exit 0
fi

# What enqueue.php and Enqueue.java in examples/enqueue run on.
command -v php >/dev/null 2>&1 || missing="$missing php-cli"
command -v javac >/dev/null 2>&1 || missing="$missing default-jdk-headless"
# The browser that tests the dashboard, with fonts by what it depends on. Ubuntu has it only as a snap, which can't use the tests' directories:
# there, the tests use a chromedriver on the PATH with its browser, and without one they print that they were not tried.
if ! command -v chromedriver >/dev/null 2>&1; then
    if grep -qs '^ID=ubuntu$' /etc/os-release; then
        echo "setup: no chromedriver: the dashboard isn't tested in a browser" >&2
    else
        missing="$missing chromium chromium-driver"
    fi
fi
if [ "${1:-}" = peers ]; then
    has_server nginx || missing="$missing nginx-light"
fi
install_missing
