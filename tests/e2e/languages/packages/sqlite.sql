create table users (id integer primary key, name text);
create table things (id int primary key, user_id int, price decimal(10, 2), big bigint, flag boolean, day date,
    doc json, seen integer, made integer);
