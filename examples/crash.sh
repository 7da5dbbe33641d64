#!/usr/bin/env bash
# Kills a runner at the worst moment: a refund is booked, but its job isn't marked as completed.
# docs/guide/how-it-works.md explains why the customer is paid once. Needs hourhand and sqlite3.
set -eu

directory=$(mktemp -d)
trap 'jobs -pr | xargs -r kill; wait; rm -r "$directory"' EXIT
cd "$directory"
unset "${!HOURHAND_@}"
export HOURHAND_STORE=sqlite://hourhand.db HOURHAND_HTTP=off

# Holds the write lock of the file $1 for $2 seconds.
lock() {
    sqlite3 -cmd '.timeout 5000' "$1" 'begin immediate' ".shell sleep $2"
}

show_balance() {
    sqlite3 -cmd '.timeout 5000' shop.db "select cents || ' cents are booked' from accounts"
}

# The handler is one statement, which does harm if it runs twice.
mkdir handlers
echo 'update accounts set cents = cents + :cents where id = :account;' >handlers/refund.sql
echo 'allow.sql.shop = "write"' >handlers/refund.toml
echo 'databases.shop.url = "sqlite:shop.db"' >hourhand.toml
sqlite3 shop.db 'create table accounts (id integer, cents integer); insert into accounts values (1, 0)'
hourhand database schema shop | sqlite3 shop.db

hourhand run 2>runner.log &
runner=$!
sleep 2
hourhand enqueue refund '{"account": 1, "cents": 500}' --id refund-7 --delay 1h

# The job starts, and waits for shop.db.
lock shop.db 2 &
sleep 0.5
hourhand job reschedule refund-7 --delay 0s
sleep 0.5

# The job commits, but the runner can't store its outcome.
lock hourhand.db 3 &
sleep 2
kill -9 "$runner"
wait

echo "== The database and the store disagree"
show_balance
hourhand job show refund-7 | grep -E '^(state|attempt)'

echo "== Another runner completes the job"
hourhand run 2>runner.log &
sleep 3
hourhand job show refund-7 | tail -6
hourhand job logs refund-7
show_balance
