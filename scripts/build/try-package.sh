#!/bin/sh
# Unpacks the tarball of scripts/build/package.sh, and runs real jobs on its binary: under qemu-user if it is for another architecture.
#   try-package.sh [DIR]   the tarball in target/package, or DIR. PACKAGE_ARCH names its architecture.
set -eu
cd "$(dirname "$0")/../.."
. scripts/build/architecture.sh
root=$PWD
dir=$(mktemp -d)
runner=""
finish() {
    [ -z "$runner" ] || { kill "$runner" && wait "$runner"; } 2>/dev/null || true
    rm -rf "$dir"
}
trap finish EXIT
trap 'exit 130' INT TERM HUP
fail() {
    [ ! -s "$dir/runner.log" ] || cat "$dir/runner.log" >&2
    echo "try-package: $*" >&2
    exit 1
}

set -- "${1:-target/package}"/hourhand-*-"$machine-linux.tar.gz"
[ -f "$1" ] || fail "there is no $1: run make package ARCH=$architecture"
tar -C "$dir" --strip-components=1 -xzf "$1"
cd "$dir"

# No settings but those of the trial.
for name in $(env | sed -n 's/^\(HOURHAND_[A-Z_]*\)=.*/\1/p' | grep -vx HOURHAND_BUILD_CACHE) REDIS_URL; do
    unset "$name"
done
export HOURHAND_STATE_DIR="$dir/state" HOURHAND_CACHE_DIR="$dir/cache" HOURHAND_HTTP=off
printf '#!/bin/sh\nexec %s "%s" "$@"\n' "$emulator" "$dir/bin/hourhand" >hourhand
chmod +x hourhand
[ -z "$emulator" ] || export HOURHAND_LAUNCHER="$dir/hourhand"

# Runs a job to its end, which must match the pattern.
job() { # kind, payload, pattern
    ended=$(timeout 120 ./hourhand enqueue "$1" "$2" --wait 2>&1) || true
    echo "$ended" | grep -q -- "$3" || fail "$1: expected $3, got: $ended"
    echo "ok  $1: $3"
}

./hourhand --version

mkdir handlers
cp "$root/examples/shop/hourhand.toml" .
cp "$root"/examples/shop/handlers/order_close.* handlers/
for name in echo spin recurse command; do
    cp "$root/target/guests/$name.wasm" handlers/
    printf '[retry]\nattempts = 1\n' >"handlers/$name.toml"
done
# The handlers of new projects. Their builds leave nothing in the runner's cache.
mkdir project
sed 's/{{kind}}/javascript/' "$root/runner/crates/tools/templates/js/handler.js.txt" >project/javascript.js
sed 's/{{kind}}/python/' "$root/runner/crates/tools/templates/python/handlers.py.txt" >project/python.py
for source in javascript.js python.py; do
    HOURHAND_BIN=$dir/hourhand HOURHAND_CACHE_DIR=$dir/build-cache "$root/scripts/build/languages.sh" --build "project/$source"
done
cp project/*.wasm handlers/
sed -i '1i timeout = "1s"' handlers/spin.toml
{ cat "$root/examples/shop/orders.sql" && ./hourhand database schema shop; } | sqlite3 shop.db

# qemu-user keeps a record of each page of address space, and each slot reserves gigabytes.
./hourhand run --concurrency 1 2>runner.log &
runner=$!
until grep -qs "the runner serves" runner.log; do
    kill -0 "$runner" 2>/dev/null || fail "the runner ended"
    sleep 1
done
grep -q 'kinds="command,.*echo,.*order_close,.*recurse,.*spin"' runner.log || fail "the runner doesn't serve all handlers"
job echo '"first job"' 'first job'
for language in javascript python; do
    job "$language" '{"name": "Ada"}' 'hello, Ada'
    grep -q "handler loaded.*/$language.wasm.*cached=true" runner.log ||
        fail "$language: expected that the runner uses the package's engine, but it compiled one"
    echo "ok  $language: the package's engine serves, with an empty cache"
done
job spin null timeout
job recurse null 'stack'
job command 'do trap' 'out of bounds'
job echo '"after the failures"' 'after the failures'
job order_close '{"id": 7}' completed
state=$(sqlite3 -init /dev/null -cmd '.timeout 5000' shop.db 'select state from orders where id = 7')
[ "$state" = closed ] || fail "order_close: expected a closed order, got $state"

kill "$runner"
wait "$runner" || fail "the runner stopped with exit code $?"
runner=""
echo "ok  the runner stops on SIGTERM"
./hourhand doctor --smoke >doctor.log 2>&1 || fail "doctor --smoke: $(cat doctor.log)"
echo "ok  doctor --smoke"
