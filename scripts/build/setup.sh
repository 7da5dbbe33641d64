#!/bin/sh
# Installs what is missing on a Debian or Ubuntu machine with rustup. Does nothing when all is there.
#   setup.sh build   what the build needs
#   setup.sh demo    that, and sqlite3
#   setup.sh package that, and the tools that build and try the packages for PACKAGE_ARCH
#   setup.sh profile what the build needs, and the servers and the tool of profiled.sh
#   setup.sh tests   what the build needs, and rustfmt, clippy and Redis for make test
#   setup.sh further that, and the databases, the toolchains and the browser of make test-all
#   setup.sh service what the build needs, and the tools that boot a system and build an image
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
    rustup target add "$1" && return 0
    echo "setup: the Rust target $1 is missing. Install it with: rustup target add $1" >&2
    exit 1
}
add_target wasm32-wasip1

want() { # command, the Debian package that has it
    command -v "$1" >/dev/null 2>&1 || missing="$missing $2"
}

for_demo() {
    want sqlite3 sqlite3
}

# What handlers in Python and TypeScript, the wheel and the npm package are built with.
for_languages() {
    want python3 python3
    # A Python without ensurepip makes no virtual environments (Debian keeps it in a package of its own).
    python3 -c 'import ensurepip, venv' >/dev/null 2>&1 || missing="$missing python3-venv"
    want node nodejs
    want npm npm
}

for_package() {
    for_demo
    for_languages
    # shellcheck source=scripts/build/architecture.sh
    . "$(dirname "$0")/architecture.sh"
    [ -n "$cross" ] || return 0

    add_target "$rust_target"
    want "${cross}gcc" "gcc-$(echo "$machine" | tr _ -)-linux-gnu"
    [ -e "/usr/$machine-linux-gnu/include/stdio.h" ] || missing="$missing libc6-dev-$architecture-cross"
    # The binary writes its own man pages and completions.
    want "qemu-$machine" qemu-user
}

for_profile() {
    want python3 python3
    want redis-server redis-server
    want openssl openssl
    ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || missing="$missing postgresql"
    has_server nginx || missing="$missing nginx-light"

    # shellcheck source=scripts/build/llvm-profdata.sh
    . "$(dirname "$0")/llvm-profdata.sh"
    [ -n "$llvm_profdata" ] || rustup component add llvm-tools || missing="$missing llvm-$llvm_version"
}

for_service() {
    has_server debootstrap || missing="$missing debootstrap"
    want systemd-nspawn systemd-container
    want buildah buildah
    want pgrep procps
}

for_tests() {
    # A toolchain of the minimal profile has neither.
    for component in rustfmt clippy; do
        cargo "${component#rust}" --version >/dev/null 2>&1 || rustup component add "$component"
    done
    want redis-server redis-server
}

for_further() {
    for_demo
    for_tests
    for_languages
    # Handlers with a driver of PostgreSQL.
    add_target wasm32-wasip2

    # Tests start these servers themselves, and don't use the system's services.
    has_server postgres || ls /usr/lib/postgresql/*/bin/postgres >/dev/null 2>&1 || missing="$missing postgresql"
    has_server pgbouncer || missing="$missing pgbouncer"
    has_server mariadbd || missing="$missing mariadb-server"
    has_server nginx || missing="$missing nginx-light"
    want jq jq
    want luacheck lua-check
    want openssl openssl
    # A library that is loaded into processes whose clocks are set: there is no command to look for.
    [ -n "$(find /usr/lib -name libfaketime.so.1 -print -quit 2>/dev/null)" ] || missing="$missing faketime"

    # What enqueue.php and Enqueue.java in examples/enqueue run on.
    want php php-cli
    want javac default-jdk-headless

    # The browser that tests the dashboard, with fonts by what it depends on. Ubuntu has it only as a snap, which can't use the tests' directories:
    # there, the tests use a chromedriver on the PATH with its browser, and without one they print that they were not tried.
    if ! grep -qs '^ID=ubuntu$' /etc/os-release; then
        want chromedriver "chromium chromium-driver"
    elif ! command -v chromedriver >/dev/null 2>&1; then
        echo "setup: no chromedriver: the dashboard isn't tested in a browser" >&2
    fi
}

case ${1:-} in
build) ;;
demo | package | profile | service | tests | further) "for_$1" ;;
*)
    echo "usage: scripts/build/setup.sh build|demo|package|profile|service|tests|further" >&2
    exit 2
    ;;
esac
install_missing
