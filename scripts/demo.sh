#!/bin/sh
# Shows Hourhand at work in a temporary directory: a Rust handler closes an order, a second module is replaced
# without a restart, and a third one fails alone. Leaves nothing running, also after Ctrl-C or a failure.
#   demo.sh             on the embedded store
#   demo.sh REDIS_URL   on that Redis, in a new namespace
set -eu
cd "$(dirname "$0")/.."
bin=${HOURHAND_BIN:-$PWD/target/debug/hourhand}
modules=$PWD/target/guests
shop=$PWD/examples/shop
redis=${1:-}

case $redis in
"" | redis://* | rediss://* | redis+*://* | rediss+*://*) ;;
*)
    echo "demo: expected a URL such as REDIS=redis://127.0.0.1:6379, got other text" >&2
    exit 2
    ;;
esac

dir=$(mktemp -d)
runner=""
finish() {
    trap '' INT TERM HUP
    [ -z "$runner" ] || kill "$runner" 2>/dev/null || true
    [ -z "$runner" ] || wait "$runner" 2>/dev/null || true
    jobs -p >"$dir/waiting"
    while read -r pid; do
        kill -KILL "$pid" 2>/dev/null || true
    done <"$dir/waiting"
    wait
    rm -rf "$dir"
}
trap finish EXIT
trap 'exit 130' INT
trap 'exit 143' TERM HUP
cd "$dir"

bold=""
plain=""
if [ -t 1 ] && [ -z "${NO_COLOR:-}" ]; then
    bold=$(printf '\033[1m')
    plain=$(printf '\033[0m')
fi

say() { printf '\n%s%s%s\n' "$bold" "$*" "$plain"; }

hourhand() { "$bin" "$@"; }

# Prints a command as a user would type it, and runs it.
run() {
    printf '$ %s\n' "$1"
    eval "$1"
}

# Like `run`, for a command that waits for the runner. A shell handles Ctrl-C only after a command in the foreground has ended,
# and one that is just starting can miss the signal.
run_waiting() {
    printf '$ %s\n' "$1"
    eval "\"\$bin\" ${1#hourhand } &"
    wait "$!"
}

fail() {
    echo "demo: $*" >&2
    [ ! -s runner.log ] || { echo "demo: the runner's log:" >&2; cat runner.log >&2; }
    exit 1
}

wait_until() { # what, command...
    what=$1
    shift
    deadline=$(($(date +%s) + 60))
    until "$@"; do
        kill -0 "$runner" 2>/dev/null || fail "the runner ended"
        [ "$(date +%s)" -lt "$deadline" ] || fail "waited 60 s until $what"
        sleep 0.1
    done
}

serves() { # kind, module
    hash=$(sha256sum "$2" | cut -c1-12)
    hourhand runner list --json | grep -q "\"$1\":{\"version\":\"$hash"
}

has_left() { # id, states
    ! hourhand job list --state "$2" --json | grep -q "\"id\":\"$1\""
}

# No settings but those of the demo.
for name in $(env | sed -n 's/^\(HOURHAND_[A-Z_]*\)=.*/\1/p') REDIS_URL; do
    unset "$name"
done
export HOURHAND_STATE_DIR="$dir/state" HOURHAND_CACHE_DIR="$dir/cache" HOURHAND_HTTP=off HOURHAND_GRACE=1s

store="the embedded store"
if [ -n "$redis" ]; then
    namespace=demo-$(od -An -N6 -tx1 /dev/urandom | tr -d ' ')
    export HOURHAND_STORE="$redis" HOURHAND_NAMESPACE="$namespace"
    # The jobs of the demo needn't survive a restart.
    export HOURHAND_ACCEPT_LOSSY_REDIS=on
    store="Redis, in the namespace $namespace"
    # A runner would wait for a Redis that doesn't answer.
    hourhand runner list >/dev/null
fi

mkdir handlers
cp "$shop/hourhand.toml" .
for module in pay_timeout greet_v1 greet_v2 spin; do
    cp "$modules/$module.wasm" .
done
cp "$shop/handlers/order_close.toml" pay_timeout.toml
echo 'timeout = "3s"' >spin.toml
hourhand database schema shop >receipts.sql
cat "$shop/orders.sql" receipts.sql | sqlite3 shop.db

say "1. A module made with the Rust SDK closes unpaid orders, on $store."
run 'cp pay_timeout.toml pay_timeout.wasm handlers/'
echo '$ hourhand run &'
"$bin" run 2>runner.log &
runner=$!
wait_until "the runner serves" grep -qs "the runner serves" runner.log
run "hourhand enqueue pay_timeout '{\"id\": 8}' --id order-8 --delay 30m"
run 'hourhand job cancel order-8   # order 8 is paid in time'
run_waiting "hourhand enqueue pay_timeout '{\"id\": 7}' --id order-7 --delay 2s --wait"
echo "\$ sqlite3 shop.db 'select id, state from orders'"
sqlite3 -init /dev/null -batch -cmd '.timeout 5000' shop.db 'select id, state from orders'

say "2. Hot reload: a module is dropped in, and then replaced, while the runner serves."
for version in greet_v1 greet_v2; do
    run "cp $version.wasm handlers/greet.wasm"
    wait_until "$version serves" serves greet "$version.wasm"
    run_waiting "hourhand enqueue greet '\"Ada\"' --id $version --wait"
done

say "3. A handler that loops forever fails alone, at the timeout in its manifest."
run 'cp spin.toml spin.wasm handlers/'
wait_until "spin serves" serves spin spin.wasm
run 'hourhand enqueue spin --id endless --max-attempts 1'
wait_until "the loop begins" has_left endless scheduled,ready
run_waiting "hourhand enqueue greet '\"Grace\"' --id meanwhile --wait"
wait_until "the loop is stopped" has_left endless running
run "hourhand job show endless | grep -E '^(state|error) '"

say "Next: write a handler yourself, with the quick start in README.md."
if [ -n "$redis" ]; then
    echo "Its few keys stay in Redis. \`redis-cli --scan --pattern '*$namespace*'\` lists them."
fi
