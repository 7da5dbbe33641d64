#!/bin/sh
# Records what a build stores and answers, for the tests that README.md names:
#   tests/released/record.sh PATH/TO/hourhand FOLDER      (redis-server and sqlite3 on the PATH)
# FOLDER holds `handlers` with echo.wasm and boom.wasm of that build's SDK. README.md has the other steps for a release.
set -eu
binary=$(realpath "$1")
here=$(realpath "$2")
work=$(mktemp -d)
cd "$work"
export HOME="$work" HOURHAND_STATE_DIR="$work/state"
port=$((20000 + $$ % 10000))
redis-server --bind 127.0.0.1 --port "$port" --dir "$work" --save '' --appendonly no --dbfilename redis.rdb >/dev/null &
server=$!
trap 'kill "$server" 2>/dev/null; rm -rf "$work"' EXIT
sleep 1
# Another server may have that port: only ours answers with its process id.
[ "$(redis-cli -p "$port" info server | tr -d '\r' | sed -n 's/^process_id://p')" = "$server" ]

# A line with the flags of this command, and one for each command below it.
flags() {
    help=$("$binary" "$@" --help)
    names=$(echo "$help" | grep -oE '^ {2,6}(-[a-zA-Z], )?--[a-z-]+' | tr -d , | tr ' ' '\n' | LC_ALL=C sort -u | xargs)
    echo "hourhand${*:+ $*}: $names"
    for command in $(echo "$help" | sed -nE '/COMMAND/,/^(Options|Flags of every command):/s/^  ([a-z][a-z-]*)  .*/\1/p'); do
        [ "$command" = help ] || flags "$@" "$command"
    done
}
flags >"$here/flags.txt"

record() {
    name=$1
    export HOURHAND_STORE="$2"
    "$binary" enqueue echo '{"n":1}' --id done --queue orders --meta from=shop --priority high >/dev/null
    "$binary" enqueue boom '{"msg":"no route"}' --id dead --max-attempts 1 >/dev/null
    "$binary" enqueue boom '{"msg":"once more"}' --id retried --queue orders >/dev/null
    "$binary" enqueue echo stopped --id stopped --delay 1h >/dev/null
    "$binary" job cancel stopped >/dev/null
    "$binary" run --handlers "$here/handlers" --completed-age none --name first >/dev/null 2>&1 &
    runner=$!
    until "$binary" job show retried --json | grep -q '"attempt": *1'; do sleep 0.1; done
    sleep 1
    kill "$runner"
    wait "$runner" || true
    "$binary" job reschedule retried --at 2090-01-01T00:00:00Z >/dev/null
    "$binary" enqueue echo '{"n":2}' --id later --at 2090-01-01T00:00:00Z --timeout 3s --max-attempts 7 >/dev/null
    "$binary" enqueue echo '{"n":3}' --id waits --queue frozen >/dev/null
    "$binary" queue pause frozen >/dev/null
    "$binary" state set orders n 7 >/dev/null
    "$binary" state set orders 'é/1' 'two words' >/dev/null
    while read -r question; do
        code=0
        # shellcheck disable=SC2086
        answer=$("$binary" $question --json 2>/dev/null) || code=$?
        printf '{"ask": "%s", "code": %s, "answer": %s}\n' "$question" "$code" "$(echo "${answer:-null}" | tr '\n' ' ')"
    done >"$here/$name.answers" <<END
job show done
job show dead
job show retried
job show stopped
job show later
job show waits
job show nobody
job logs done
job logs dead
job list
job list --state dead
queue list
queue show orders
queue show nowhere
dead list
state list
state list orders
state get orders n
state get orders nothing
stats
runner list
job show
enqueue
END
}
record sqlite "sqlite://$work/store.db"
sqlite3 "$work/store.db" "VACUUM INTO '$work/small.db'"
cp "$work/small.db" "$here/sqlite.db"
record redis "redis://127.0.0.1:$port"
redis-cli -p "$port" save >/dev/null
cp "$work/redis.rdb" "$here/redis.rdb"
"$binary" enqueue echo '{"n":4}' --id spooled --delay 1h --spool --spool-dir "$work/spool" --store redis://127.0.0.1:1 >/dev/null
sqlite3 "$work/spool/$(ls "$work/spool" | grep -v -- - | head -1)" "VACUUM INTO '$work/spool.db'"
cp "$work/spool.db" "$here/spool.db"
ls "$work/spool"
