create table products (
  id    text primary key,
  stock integer not null check (stock >= 0)
);

create table orders (
  id       text primary key,
  product  text not null references products,
  quantity integer not null check (quantity > 0),
  state    text not null default 'new' -- then 'sold out' or 'unpaid'; then 'closed', or 'paid' and 'shipped'
);

create table events (
  order_id text not null references orders,
  event    text not null, -- 'placed', 'reserved', 'sold out', 'closed', 'paid' or 'shipped'
  at       timestamptz not null default clock_timestamp()
);

insert into products (id, stock) values ('teapot', 10);
