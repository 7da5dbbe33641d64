create table users (id int auto_increment primary key, name text) auto_increment 100;
create table things (id int primary key, user_id int, price decimal(10, 2), big bigint, flag boolean, day date,
    doc json, seen timestamp(3) null, made datetime(3));
