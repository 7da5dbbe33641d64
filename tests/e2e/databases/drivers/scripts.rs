//! Scripts for the handler `sqlx_script`: each line with the beginning of its output.

pub(super) type Script = &'static [(&'static str, &'static str)];

pub(super) const SCHEMA: &str =
    "drop table if exists items, orders, other.orders; create schema if not exists other;
    create table orders (id bigint primary key, note text, visits int not null default 0);
    create table items (order_id bigint references orders deferrable initially deferred);
    create table other.orders as select 'elsewhere' as note;
    insert into orders values (1, 'green tea');";

/// These have the same output on connections of their own, and leave the orders 1, 2, 4 and 6.
pub(super) const AS_AT_HOME: Script = &[
    ("a: insert into orders values (1)", "23505 duplicate key"),
    ("a: insert into orders values (2) returning id", "2"),
    ("a: insert into orders values (2)", "23505 duplicate key"),
    ("a: select missing", "42703 column"),
    ("a: select extract(timezone from now())::int", "0"),
    // A rollback, with another connection's read.
    ("a: begin", ""),
    ("a: insert into orders values (3)", ""),
    ("b: select note from other.orders", "elsewhere"),
    ("b: select 1 / 0", "22012"),
    ("a: rollback", ""),
    // A savepoint, and a setting for the transaction.
    ("b: begin", ""),
    ("b: set local search_path = other", ""),
    ("b: select note from orders", "elsewhere"),
    ("a: select current_schema()::text", "public"),
    ("b: declare c cursor for select 1", ""),
    ("b: insert into public.orders values (4)", ""),
    ("b: savepoint s", ""),
    ("b: insert into public.orders values (5), (1)", "23505"),
    ("b: select 1", "25P02"),
    ("b: rollback to s", ""),
    ("b: commit", ""),
    ("b: select max(id) from orders", "4"),
    // Cursors end with their transaction.
    ("b: simple begin; declare c cursor for select 1; commit", ""),
    // The commit of a failed transaction, and one that only reads.
    ("a: begin", ""),
    ("a: delete from orders", ""),
    ("a: select 1 / 0", "22012"),
    ("a: commit", ""),
    ("a: begin read only", ""),
    ("a: delete from orders", "25006"),
    ("a: rollback", ""),
    (
        "a: simple insert into orders values (6); select count(*)::text from orders",
        "4",
    ),
    ("a: simple delete from orders; select 1 / 0", "22012"),
    // A setting belongs to its connection.
    ("b: set search_path = other", ""),
    ("a: select count(*) from orders", "4"),
    ("b: select count(*) from orders", "1"),
    ("b: set no_such_setting = 1", "42704"),
    // Transactions that end with their connections.
    ("a: begin", ""),
    ("a: delete from orders", ""),
    ("a: close", ""),
    ("c: begin", ""),
    ("c: delete from orders where id = 2 returning id", "2"),
];

/// With every grant, these fail at once and spoil nothing.
pub(super) const REFUSED: Script = &[
    ("a: listen news", "0A000 LISTEN is not supported"),
    ("a: copy orders to stdout", "0A000 COPY is not supported"),
    (
        "a: delete from hourhand_receipts",
        "0A000 the table hourhand_receipts is the runner's own",
    ),
    (
        "a: prepare transaction 'x'",
        "0A000 expected a statement that leaves transactions",
    ),
    (
        "a: commit and chain",
        "0A000 expected a statement that leaves transactions",
    ),
    (
        "a: select 1; commit",
        "42601 cannot insert multiple commands",
    ),
    ("a: simple rollback to hourhand_statement", "25P01"),
    (
        "a: set default_transaction_isolation = serializable",
        "0A000 choose the isolation level",
    ),
    (
        "a: select set_config('a.b', 'c', false)",
        "0A000 this SET_CONFIG would not last",
    ),
    ("a: begin", ""),
    ("a: select 1", "1"),
    (
        "b: begin",
        "0A000 another connection of this job has an open transaction",
    ),
    (
        "b: delete from orders",
        "0A000 while a job has an open transaction",
    ),
    (
        "b: select id from orders for update",
        "25006 cannot execute SELECT FOR UPDATE in a read-only transaction: while a job has",
    ),
    ("a: select 1 / 0", "22012"),
    (
        "b: select 1",
        "25P02 the transaction of another connection has failed",
    ),
    ("a: rollback", ""),
    ("b: select count(*) from orders", "1"),
];

/// Values of many types. A replay must give the driver the same bytes.
pub(super) const VALUES: &str = "a: select true, (-32768)::int2, 9223372036854775807, 1.1::float4, 'NaN'::float8, 1e308::float8, \
    0.00::numeric, -12.50, 1e30, 0.000001, 'NaN'::numeric, 1e200, '', 'Zoë 😀', 'a'::char(3), '\\x00ff'::bytea, \
    '1990-01-02'::date, '0044-03-15 BC'::date, 'infinity'::date, '24:00'::time, '01:02:03+04'::timetz, \
    '2027-03-28 01:30:00.123456'::timestamp, '2027-03-28 01:30+09'::timestamptz, '-infinity'::timestamptz, \
    '1 year 2 days 3.5 seconds'::interval, '6f1b0c1e-8f0a-4c7e-9d55-0123456789ab'::uuid, '{\"a\": 1e2}'::json, \
    '{\"b\": [null]}'::jsonb, '::1'::inet, '10.0.0.0/8'::cidr, B'101', 12.5::money, point(1, 2), int4range(1, 5), \
    array['a', null, 'NULL'], array[[1, 2], [3, 4]], array[]::int8[], array[1.50, 2], row(1, 'a'), null::int";
