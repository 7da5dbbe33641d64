create table orders (id integer primary key, customer text not null, cents integer not null);
insert into orders values (7, 'Ada', 1250);
