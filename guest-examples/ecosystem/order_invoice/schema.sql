create table orders (id bigint primary key, cents integer not null, note text, invoiced_at timestamptz);
create table invoices (id bigserial primary key, order_id bigint not null references orders, cents integer not null);
